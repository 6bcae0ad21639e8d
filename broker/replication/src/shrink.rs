//! Checks a leader's whole log before its set shrinks, while the departing copies can still repair any damage.

use std::ops::ControlFlow;

use felix_journal::LogReader;
use felix_model::Generation;
use tokio::time::sleep;

use crate::context::{Command, blocking};
use crate::limits::CLEANUP_RETRY;
use crate::store::Store;

/// Whether a connected member leaves the set and none joins it. A newcomer's copy was checked when it was sent, and a
/// member that is down cannot help with a repair.
pub(crate) fn needs_check(store: &Store) -> bool {
    let assignment = store.repairs.assignment.lock().clone();
    let (replicas, next) = (&assignment.replicas, &assignment.joining);
    let mut leaving = replicas.iter().filter(|id| !next.contains(id));
    !next.is_empty()
        && next.iter().all(|id| replicas.contains(id))
        && leaving.any(|id| store.context.peers.is_connected(*id))
}

/// Posts [`Command::Intact`] once every batch has passed its checks. It stops if the change of the set is abandoned.
pub(crate) fn check(store: &Store, generation: Generation) {
    let mut store = store.clone();
    // The handle would keep the log open.
    let Some(reader) = store.log.take().map(|log| log.reader()) else {
        return;
    };
    tokio::spawn(async move {
        while is_current(&store, generation) {
            let turn = store.context.scrub.acquire().await;
            let (copy, reader) = (store.clone(), reader.clone());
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
    // An open file can be read after it was removed.
    match log.missing_segment() {
        Some(file) => Err(format!("{} is missing", file.display())),
        None => Ok(()),
    }
}
