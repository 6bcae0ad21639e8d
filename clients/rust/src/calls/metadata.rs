//! Asks the default (entry) broker how many shards a stream has, and which brokers lead them.

use std::sync::Arc;

use felix_model::Routing;
use felix_wire::error::{Code, Failure};
use felix_wire::message::{ObjectKind, ShardOwner, ShardOwners, StreamShards};
use felix_wire::negotiate::Features;
use felix_wire::publish::Names;

use super::message::{MessageCall, answer, next_request_id};
use crate::brokers::Brokers;
use crate::error::CallFailed;

/// A stream's shard count, and how keys map to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Width {
    /// At least 1.
    pub shards: u32,
    /// The function that maps a key to its shard.
    pub routing: Routing,
    /// Whether records without a key use every shard. Otherwise they go to shard 0.
    pub spread_keyless: bool,
}

impl Width {
    pub(crate) fn keyed(shards: u32, routing: Routing) -> Self {
        Self {
            shards,
            routing,
            spread_keyless: false,
        }
    }

    /// Chooses the shard for a record with this key. Without a key, that is a random shard if the stream spreads such
    /// records.
    #[must_use]
    pub fn choose_shard(self, key: Option<&[u8]>) -> u32 {
        if self.spread_keyless && key.is_none() {
            // Any shard is correct, so a failure to draw a number does no harm.
            return getrandom::u32().unwrap_or(0) % self.shards.max(1);
        }
        self.routing.shard(key, self.shards).0
    }
}

pub(crate) async fn ask_width(brokers: &Arc<Brokers>, names: &Names) -> Result<Width, CallFailed> {
    let tenant_id = names.tenant().to_owned();
    let namespace = names.namespace().to_owned();
    let stream = names.stream().to_owned();
    let request_id = next_request_id();
    let request = StreamShards {
        tenant_id,
        namespace,
        stream,
        request_id,
    };
    let call = MessageCall::new(brokers, request).needs(Features::STREAM_SHARDS, "stream_shards");
    let view = answer!(call.answer().await?, StreamShardsView, request_id)?;
    let shards = view.shards;
    if shards == 0 {
        let namespace = names.namespace();
        let stream = names.stream();
        let message = format!("the broker does not know the stream {namespace}/{stream}");
        return Err(CallFailed::Refused(
            Failure::new(Code::NotFound, message).into(),
        ));
    }
    let routing = view.routing.as_deref();
    let routing = routing.map_or(Ok(Routing::Modulo), str::parse);
    let routing = routing.map_err(|_| CallFailed::Unsupported {
        feature: "this stream's key routing method",
    })?;
    Ok(Width {
        shards,
        routing,
        spread_keyless: view.spread_keyless,
    })
}

pub(crate) async fn ask_owners(
    brokers: &Arc<Brokers>,
    names: &Names,
    kind: ObjectKind,
) -> Result<Vec<ShardOwner>, CallFailed> {
    let tenant_id = names.tenant().to_owned();
    let namespace = names.namespace().to_owned();
    let name = names.stream().to_owned();
    let request_id = next_request_id();
    let request = ShardOwners {
        tenant_id,
        namespace,
        name,
        kind,
        request_id,
    };
    let mut call = MessageCall::new(brokers, request).needs(Features::SHARD_OWNERS, "shard_owners");
    // Ask for the `requests` extension. Otherwise the answer omits the addresses of a cache's leaders.
    call.wants.requests = true;
    answer!(call.answer().await?, ShardOwnersView, request_id).map(|view| view.owners)
}
