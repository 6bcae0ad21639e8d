//! Makes sure that a write which timed out or was cancelled cannot take effect after the later calls on its key.

use std::sync::{Arc, Weak};

use felix_wire::error::Code;
use felix_wire::extension::requests::{CacheDelete, SERIES_UNKNOWN, Text, WriteNumber};
use felix_wire::publish::Names;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::retry::{CallOptions, Repeat};
use super::series::HeldSlot;
use super::turns::Turn;
use crate::client::Inner;
use crate::error::{CallFailed, Retry};

/// A write that changes nothing, in the slot of an abandoned write. A shard that has logged it refuses the slot's earlier
/// writes. It holds the abandoned write's turn until then.
pub(super) struct Fence {
    pub(super) names: Names,
    pub(super) key: Text,
    pub(super) slot: HeldSlot,
    pub(super) turn: Turn,
}

impl Fence {
    pub(super) fn start(self, client: &Arc<Inner>) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(self.run(Arc::downgrade(client)));
        }
    }

    async fn run(mut self, client: Weak<Inner>) {
        self.slot.advance();
        let request = CacheDelete {
            key: self.key,
            // No entry has this version.
            version: Some(u64::MAX),
            want_value: false,
            // A shard logs a write that changes nothing only if it is a repeat.
            number: Some(WriteNumber {
                repeats: 1,
                ..self.slot.number()
            }),
            follows: None,
        };
        while let Some(client) = client.upgrade() {
            let how = CallOptions::new(Repeat::Always);
            let outcome = client.ask(&self.names, request.clone(), how).await;
            if !outcome.as_ref().is_err_and(may_pass) {
                break;
            }
            let pause = client.brokers.config.reconnect.first;
            drop(client);
            sleep(pause).await;
        }
        drop(self.turn);
    }
}

/// Whether the fence must be sent again. After any other failure, the shard has logged the fence, or would refuse the
/// abandoned write for the same reason.
fn may_pass(failed: &CallFailed) -> bool {
    let is_forgotten = matches!(failed, CallFailed::Refused(refused)
        if refused.reason.as_deref() == Some(SERIES_UNKNOWN));
    failed.retry() != Retry::Fatal && failed.code() != Code::NotFound.name() && !is_forgotten
}
