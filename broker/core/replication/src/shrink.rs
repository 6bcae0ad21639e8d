//! Checks a leader's whole log before its replica set shrinks, while the departing replicas can still repair any
//! damage.

use std::ops::ControlFlow;

use felix_journal::LogReader;
use felix_model::Generation;
use tokio::time::sleep;

use crate::context::{Command, blocking};
use crate::limits::CLEANUP_RETRY;
use crate::store::Store;

/// Whether the log must be checked: a connected member is leaving the replica set, and no member is joining. If one
/// joins, the log was already checked as it was copied to that member. If the leaving members are down, they cannot
/// help with a repair.
pub(crate) fn needs_check(store: &Store) -> bool {
    let assignment = store.repairs.assignment.lock().clone();
    let replicas = &assignment.replicas;
    let next = &assignment.joining;
    let mut leaving = replicas.iter().filter(|id| !next.contains(id));
    !next.is_empty()
        && next.iter().all(|id| replicas.contains(id))
        && leaving.any(|id| store.context.peers.is_connected(*id))
}

/// Checks the log in the background, and posts [`Command::Intact`] once every batch has passed. Stops if the change of
/// the replica set is abandoned.
pub(crate) fn check(store: &Store, generation: Generation) {
    let mut store = store.clone();
    // Keep only a reader, because the log handle would keep the log open.
    let Some(reader) = store.log.take().map(|log| log.reader()) else {
        return;
    };
    tokio::spawn(async move {
        while is_current(&store, generation) {
            let turn = store.context.scrub.acquire().await;
            let copy = store.clone();
            let reader = reader.clone();
            let checked = blocking(move || scrub(&reader, || is_current(&copy, generation))).await;
            drop(turn);
            match checked {
                _ if !is_current(&store, generation) => return,
                Ok(()) => {
                    return store
                        .mailbox
                        .post(Command::Intact(store.opening, generation));
                }
                Err(error) => tracing::error!(
                    log = &*store.id,
                    error,
                    "the leader's copy is damaged; no replica is removed until it is repaired"
                ),
            }
            sleep(CLEANUP_RETRY).await;
        }
    });
}

fn is_current(store: &Store, generation: Generation) -> bool {
    let assignment = store.repairs.assignment.lock();
    assignment.generation == generation
        && !assignment.joining.is_empty()
        && !store.mailbox.0.is_closed()
}

fn scrub(log: &LogReader, is_wanted: impl Fn() -> bool) -> Result<(), String> {
    let go_on = |_| {
        if is_wanted() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    log.scrub_until(go_on).map_err(|error| error.to_string())?;
    // Also check that no segment was deleted. The scrub can miss that, because a deleted file stays readable while
    // open.
    match log.missing_segment() {
        Some(file) => Err(format!("{} is missing", file.display())),
        None => Ok(()),
    }
}
