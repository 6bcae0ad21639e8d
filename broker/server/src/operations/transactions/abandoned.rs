//! Aborts the transactions that a client leaves open when its connection ends, so that readers need not wait for their
//! timeouts.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use felix_engine::transactions::{Call, Coordinator, ParticipantKind, State, TransactionalId};
use felix_model::transaction::Stamp;
use parking_lot::Mutex;

use crate::logs::transactions::TransactionShard;

/// Whether a call opens a transaction that ends with its connection. A Kafka producer's must outlive the listener's
/// connection, and its `Add` either has no stamp or names a group.
pub(super) fn is_bound_to_connection(call: &Call) -> bool {
    matches!(call, Call::Add { stamp: Some(_), participants, .. }
        if participants.iter().all(|it| it.kind == ParticipantKind::Stream))
}

/// The transactions that one connection has opened, each with its coordinator and number. Dropping it aborts those
/// that are still open.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactions(
    Mutex<HashMap<TransactionalId, (Weak<TransactionShard>, Stamp)>>,
);

impl OpenTransactions {
    pub(super) fn opened(
        &self,
        id: TransactionalId,
        coordinator: Weak<TransactionShard>,
        number: Stamp,
    ) {
        let mut open = self.0.lock();
        // Before the map grows, forget the transactions that ended in another way.
        if open.len() == open.capacity() {
            open.retain(|id, (coordinator, number)| still_open(id, coordinator, *number).is_some());
        }
        open.insert(id, (coordinator, number));
    }
}

impl Drop for OpenTransactions {
    fn drop(&mut self) {
        for (id, (coordinator, number)) in self.0.get_mut().drain() {
            if let Some(coordinator) = still_open(&id, &coordinator, number) {
                coordinator.call(id.clone(), Call::Abort, BTreeMap::new(), move |answer| {
                    if answer.result.is_ok() {
                        tracing::info!(
                            tenant = &*id.tenant,
                            id = &*id.id,
                            "aborted a transaction whose client is gone"
                        );
                    }
                });
            }
        }
    }
}

fn still_open(
    id: &TransactionalId,
    coordinator: &Weak<TransactionShard>,
    number: Stamp,
) -> Option<Arc<TransactionShard>> {
    let is_open = |core: &Coordinator| {
        let record = core.record(id);
        record.is_some_and(|it| it.state() == State::Open && it.stamp == number)
    };
    coordinator.upgrade().filter(|it| it.with_state(is_open))
}
