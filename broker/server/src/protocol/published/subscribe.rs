//! Starts subscriptions, and encodes their records.

use std::sync::Arc;

use felix_model::ShardIndex;
use felix_wire::extension::Extension;
use felix_wire::flags::Flags;
use felix_wire::message::{
    LogReset, Message, StreamDeleted, Subscribe, Subscribed, SubscriptionLagged,
};
use felix_wire::negotiate::Ending;

use super::egress::{Egress, Stop, open_event_stream};
use crate::logs::registry::spec::Spec;
use crate::logs::stream::Kind;
use crate::logs::stream::shard::Stream;
use crate::operations::subscribe::reader::NotStarted;
use crate::operations::subscribe::subscriptions::Listing;
use crate::operations::subscribe::{ReadShard, check};
use crate::protocol::event_stream::ReadAccess;
use crate::protocol::events::{Form, frames};
use crate::protocol::stream::StreamState;

/// Answers `subscribe`, and starts the event stream.
pub(crate) async fn subscribe(state: &StreamState, request: Subscribe) {
    match begin(state, &request).await {
        Ok((answer, subscription)) => {
            state.answers.push(answer.encode());
            state.connection.tasks.spawn(subscription.run());
        }
        Err(NotStarted::Cursor(mut error)) => {
            if let Ok(id) =
                state
                    .client
                    .stream_id(&request.tenant_id, &request.namespace, &request.stream)
            {
                super::trim::explain(state, &id, request.shard.unwrap_or(0), &mut error).await;
            }
            state.answers.push(Message::from(error).encode());
        }
        Err(NotStarted::Failed(failure)) => state.answers.push(state.peer.error(failure).encode()),
    }
}

async fn begin(
    state: &StreamState,
    request: &Subscribe,
) -> Result<(Message, Subscription), NotStarted> {
    let connection = &state.connection;
    let id = state
        .client
        .stream_id(&request.tenant_id, &request.namespace, &request.stream)?;
    let shard = request.shard.unwrap_or(0);
    let opened = ReadShard::open(&state.client, &id, shard).await?;
    let spec = &opened.spec;
    let open = connection
        .open_subscription(&state.client.used, state.client.user(id.namespace.as_str()))?;
    let positions = state.peer.extensions.contains(Extension::Positions);
    let log = positions.then(|| opened.log_id());
    let (reader, reset) = opened.attach(request, log).await?;
    let start = reader.position;
    let live = reader.live;
    let send = open_event_stream(connection).await?;
    let durable = matches!(spec.kind, Kind::Durable { .. });
    let offsets = durable && state.peer.flags.contains(Flags::EVENT_OFFSETS);
    let listing = Listing::add(
        &connection.shared,
        connection.id,
        connection.remote,
        &state.client.principal,
        spec,
        shard,
        &reader,
    );
    let subscription_id = listing.id();
    let answer = Subscribed {
        subscription_id,
        start_offset: offsets.then_some(start.0),
        live_offset: offsets.then_some(live.0),
        queue_capacity: request.queue_capacity,
        log,
        reset: reset.map(|reset| LogReset {
            offset: start.0,
            ..reset
        }),
    };
    let records = request.records && state.peer.extensions.contains(Extension::Records);
    let form = Form::choose(&state.peer, subscription_id, offsets, records, &spec.id);
    let egress = Egress {
        connection: Arc::clone(connection),
        peer: state.peer,
        reader,
        send,
        subscription_id,
        key: spec.key(ShardIndex(shard)),
        durable,
        access: ReadAccess::on(state, move |principal| check(principal, &id)),
        _open: open,
    };
    Ok((
        answer.into(),
        Subscription {
            egress,
            form,
            listing,
        },
    ))
}

struct Subscription {
    egress: Egress<Stream>,
    form: Form,
    listing: Listing,
}

impl Subscription {
    async fn run(mut self) {
        if self.egress.write_hello().await.is_err() {
            return;
        }
        let shared = Arc::clone(&self.egress.connection.shared);
        let following = self.egress.follow(|delivery, position, out| {
            let delivered = frames(&self.form, delivery, out).map_err(|error| {
                tracing::error!(%error, "a stored batch cannot be delivered");
                Stop::unreadable(position)
            })?;
            self.listing.delivered(delivered.next, delivery.lost);
            let metrics = &shared.metrics;
            metrics.delivered_messages.increment(delivered.records);
            metrics.delivered_bytes.increment(delivered.bytes);
            Ok(delivered.next)
        });
        let stop = following.await;
        let subscription_id = self.egress.subscription_id;
        let ending = match stop {
            Stop::Silent => return,
            Stop::Lagged(position) => Ending::Lagged(SubscriptionLagged {
                subscription_id,
                resume_from: position.0,
            }),
            Stop::Deleted => Ending::Deleted(StreamDeleted { subscription_id }),
            Stop::Ending(ending) => ending,
        };
        self.egress.end(Some(ending)).await;
    }
}
