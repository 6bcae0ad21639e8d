//! Runs subscriptions. Each pulls its next delivery only after writing the last, so a slow reader delays nobody else.

use std::sync::Arc;
use std::time::Duration;

use felix_auth::Action;
use felix_engine::{CloseReason, ReaderEnd, ReaderId, Start, SubscribeRefused};
use felix_model::{Offset, ShardIndex, StreamId};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Extension;
use felix_wire::flags::Flags;
use felix_wire::message;
use felix_wire::message::{
    CursorReason, EventStreamHello, LogReset, Message, ResetCause, StreamDeleted, Subscribe,
    SubscribeCursorError, Subscribed, SubscriptionLagged,
};
use felix_wire::negotiate::{Ending, Peer};

use crate::errors::{closed, unreadable_at};
use crate::limits::PULL_BYTES;
use crate::logs::cluster::ShardKey;
use crate::logs::mailbox::{Mailbox, ReaderEvent};
use crate::logs::position;
use crate::logs::spec::Spec;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{Kind, StreamSpec};
use crate::operations::permissions::check_stream;
use crate::operations::subscriptions::Listing;
use crate::protocol::connection::{Conn, OpenSubscription};
use crate::protocol::event_stream::{Barred, ReadAccess, last_words, moved, write_until_revoked};
use crate::protocol::events::{Form, frames};
use crate::protocol::link::SendStream;
use crate::protocol::stream::StreamState;

/// How long a client may take to grant the event stream. Published clients grant a thousand ahead.
const EVENT_STREAM_WAIT: Duration = Duration::from_secs(5);

/// Answers `subscribe`, and starts the event stream.
pub(crate) async fn subscribe(state: &StreamState, ask: Subscribe) {
    match begin(state, &ask).await {
        Ok(subscription) => {
            state.answers.push(subscription.answer.encode());
            state.conn.tasks.spawn(subscription.egress.run());
        }
        Err(NotSubscribed::Cursor(mut error)) => {
            if let Ok(id) = state
                .client
                .stream_id(&ask.tenant_id, &ask.namespace, &ask.stream)
            {
                super::trim::explain(state, &id, ask.shard.unwrap_or(0), &mut error).await;
            }
            state.answers.push(Message::from(error).encode());
        }
        Err(NotSubscribed::Failed(failure)) => {
            state.answers.push(state.peer.error(failure).encode());
        }
    }
}

struct Subscription {
    answer: Message,
    egress: Egress,
}

enum NotSubscribed {
    Failed(Failure),
    Cursor(SubscribeCursorError),
}

impl From<Failure> for NotSubscribed {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The shard that a read names, opened.
pub(crate) async fn open_shard(
    state: &StreamState,
    id: &StreamId,
    shard: u32,
) -> Result<(Arc<StreamSpec>, Arc<StreamActor>), Failure> {
    let shared = &state.conn.shared;
    let handle = shared.stream(id, &state.client.principal).await?;
    let actor = shared.shards.open(&handle, handle.index(shard)?).await?;
    Ok((handle.spec(), actor))
}

async fn begin(state: &StreamState, ask: &Subscribe) -> Result<Subscription, NotSubscribed> {
    let conn = &state.conn;
    let id = state
        .client
        .stream_id(&ask.tenant_id, &ask.namespace, &ask.stream)?;
    check_stream(&state.client.principal, Action::StreamSubscribe, &id)?;
    let shard = ask.shard.unwrap_or(0);
    let (spec, actor) = open_shard(state, &id, shard).await?;
    let open =
        conn.open_subscription(&state.client.used, state.client.user(id.namespace.as_str()))?;
    let mut start = match ask.start.unwrap_or(message::Start::Latest) {
        message::Start::Latest => Start::Latest,
        message::Start::Earliest => Start::Earliest,
        message::Start::Offset(offset) => Start::Offset(Offset(offset)),
    };
    let positions = state.peer.extensions.contains(Extension::Positions);
    let log = positions.then(|| actor.log_id(spec.incarnation));
    let mut reset = None;
    if let (Some(log), Some(known), Start::Offset(offset)) = (log, ask.log, start) {
        reset = position::check((actor.log(), actor.marks()), log, (known, offset)).await?;
        start = match reset {
            // The start of a busy stream moves on.
            Some(LogReset {
                cause: ResetCause::Recreated,
                ..
            }) => Start::Earliest,
            Some(reset) => Start::Offset(Offset(reset.offset)),
            None => start,
        };
    }
    let (reader, mailbox) = actor.subscribe(start);
    let reader = Reader {
        actor,
        id: reader,
        mailbox: Arc::clone(&mailbox),
    };
    let (start, live) = match mailbox.take().await {
        ReaderEvent::Subscribed { start, live } => (start, live),
        ReaderEvent::Refused(why) => return Err(not_subscribed(why, start)),
        ReaderEvent::Deliver(_) | ReaderEvent::Ended(_) => {
            return Err(Failure::new(Code::Internal, "the shard answered out of turn").into());
        }
    };
    // Not before the subscription stands: a stream that was opened and is dropped reaches the client as one that
    // ends without a hello.
    let stream = tokio::time::timeout(EVENT_STREAM_WAIT, conn.open_uni()).await;
    let Ok(Some(send)) = stream else {
        return Err(Failure::new(
            Code::LimitExceeded,
            "the client granted no stream to send events on",
        )
        .with_reason("event_streams")
        .into());
    };
    let durable = matches!(spec.kind, Kind::Durable { .. });
    let offsets = durable && state.peer.flags.contains(Flags::EVENT_OFFSETS);
    let listing = Listing::add(
        &conn.shared,
        (conn.id, conn.remote),
        &state.client.principal,
        (&spec, shard),
        &reader.actor,
        (reader.id, start),
    );
    let subscription_id = listing.id();
    let answer = Subscribed {
        subscription_id,
        start_offset: offsets.then_some(start.0),
        live_offset: offsets.then_some(live.0),
        queue_capacity: ask.queue_capacity,
        log,
        reset: reset.map(|reset| LogReset {
            offset: start.0,
            ..reset
        }),
    };
    let records = ask.records && state.peer.extensions.contains(Extension::Records);
    let form = Form::choose(&state.peer, subscription_id, offsets, records, &spec.id);
    Ok(Subscription {
        answer: answer.into(),
        egress: Egress {
            conn: Arc::clone(conn),
            peer: state.peer,
            reader,
            mailbox,
            send,
            form,
            subscription_id,
            key: spec.key(ShardIndex(shard)),
            durable,
            position: start,
            access: ReadAccess::on(state, move |principal| {
                check_stream(principal, Action::StreamSubscribe, &id)
            }),
            listing,
            open,
        },
    })
}

fn not_subscribed(why: SubscribeRefused, start: Start) -> NotSubscribed {
    let requested = match start {
        Start::Offset(offset) => offset.0,
        Start::Latest | Start::Earliest => 0,
    };
    let cursor = |reason, available: Offset| {
        NotSubscribed::Cursor(SubscribeCursorError {
            reason,
            requested,
            available: available.0,
            trim_headers: None,
        })
    };
    match why {
        SubscribeRefused::TooOld { oldest } => cursor(CursorReason::TooOld, oldest),
        SubscribeRefused::InFuture { next } => cursor(CursorReason::InFuture, next),
        SubscribeRefused::TooManyReaders { .. } => {
            Failure::new(Code::LimitExceeded, why.to_string())
                .with_reason("subscriptions")
                .into()
        }
        SubscribeRefused::Duplicate => Failure::new(Code::Internal, why.to_string()).into(),
        SubscribeRefused::Closed { reason } => closed(reason).into(),
    }
}

/// A reader of a shard; dropped, it unsubscribes.
struct Reader {
    actor: Arc<StreamActor>,
    id: ReaderId,
    mailbox: Arc<Mailbox>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.actor.unsubscribe(self.id, &self.mailbox);
    }
}

/// Writes one subscription out.
struct Egress {
    conn: Arc<Conn>,
    peer: Peer,
    reader: Reader,
    mailbox: Arc<Mailbox>,
    send: Box<dyn SendStream>,
    form: Form,
    subscription_id: u64,
    key: ShardKey,
    durable: bool,
    /// Everything below it was written. Exclusive.
    position: Offset,
    access: ReadAccess,
    listing: Listing,
    open: OpenSubscription,
}

impl Egress {
    async fn run(mut self) {
        // The hello is the first thing on the stream and goes out in one write: a client waits for it before it
        // looks at any other stream.
        let hello = EventStreamHello {
            subscription_id: self.subscription_id,
        };
        let mut chunks = vec![Message::from(hello).encode()];
        let mut stopped = self.send.stopped();
        let login = Arc::clone(self.access.login());
        let moved = login.changed();
        tokio::pin!(moved);
        loop {
            if !chunks.is_empty()
                && write_until_revoked(self.send.as_mut(), &login, &mut chunks)
                    .await
                    .is_err()
            {
                return;
            }
            self.reader.actor.pull(self.reader.id, PULL_BYTES);
            let said = loop {
                if let Err(barred) = self.access.look() {
                    return self.barred(barred).await;
                }
                tokio::select! {
                    biased;
                    said = self.mailbox.take() => break said,
                    () = &mut moved => moved.set(login.changed()),
                    _ = &mut stopped => return,
                }
            };
            match said {
                ReaderEvent::Deliver(delivery) => {
                    match frames(&self.form, &delivery, &mut chunks) {
                        Ok(delivered) => {
                            self.position = delivered.next;
                            self.listing.delivered(delivered.next, delivery.lost);
                            let metrics = &self.conn.shared.metrics;
                            metrics.delivered_messages.increment(delivered.records);
                            metrics.delivered_bytes.increment(delivered.bytes);
                        }
                        Err(error) => {
                            tracing::error!(%error, "a stored batch cannot be delivered");
                            let failure = unreadable_at(self.position);
                            return self.end(Ending::Failed(failure)).await;
                        }
                    }
                }
                // What was revoked with a deletion is told as revoked.
                ReaderEvent::Ended(why) => match self.access.look() {
                    Err(barred) => return self.barred(barred).await,
                    Ok(()) => return self.ended(why).await,
                },
                ReaderEvent::Subscribed { .. } | ReaderEvent::Refused(_) => return,
            }
        }
    }

    async fn barred(self, why: Barred) {
        let ending = match why {
            Barred::Expired => self.goes_on_at(self.position),
            Barred::Refused(failure) => Ending::Failed(failure),
        };
        self.end(ending).await;
    }

    /// The client is to subscribe again, from this offset.
    fn goes_on_at(&self, offset: Offset) -> Ending {
        let resume_from = self.durable.then_some(offset);
        moved(
            &self.conn.shared,
            &self.key,
            self.subscription_id,
            resume_from,
        )
    }

    async fn ended(self, why: ReaderEnd) {
        let subscription_id = self.subscription_id;
        let ending = match why {
            ReaderEnd::TooOld { position, .. } => Ending::Lagged(SubscriptionLagged {
                subscription_id,
                resume_from: position.0,
            }),
            ReaderEnd::Unreadable { position } => Ending::Failed(unreadable_at(position)),
            ReaderEnd::Closed {
                reason: CloseReason::Deleted,
                ..
            } => Ending::Deleted(StreamDeleted { subscription_id }),
            // The connection is about to be closed, which is what makes a client resume elsewhere; a finished
            // stream would mean the end.
            ReaderEnd::Closed {
                reason: CloseReason::Stopping,
                ..
            } => {
                self.conn.closed().await;
                return;
            }
            ReaderEnd::Closed {
                reason: CloseReason::Moved | CloseReason::Reopening,
                resume: offset,
            } => self.goes_on_at(offset),
        };
        self.end(ending).await;
    }

    async fn end(mut self, ending: Ending) {
        let last = self.peer.ending(ending).map(|last| last.encode());
        last_words(self.send.as_mut(), last).await;
        drop(self.open);
    }
}
