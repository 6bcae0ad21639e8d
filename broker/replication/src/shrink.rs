//! Reads a leader's whole log before its set shrinks, while damage can still be mended from the copies that will go.

use felix_journal::LogReader;
use felix_model::Generation;
use tokio::time::sleep;

use crate::context::{Command, blocking, lock};
use crate::limits::CLEANUP_RETRY;
use crate::store::Store;

/// Whether members leave the set and none joins it. A newcomer's copy was checked when it was sent.
pub(crate) fn is_shrinking(store: &Store) -> bool {
    let assignment = lock(&store.repairs.assignment);
    let (replicas, next) = (&assignment.replicas, &assignment.joining);
    !next.is_empty() && next.iter().all(|id| replicas.contains(id))
}

/// Posts [`Command::Intact`] once every batch has passed its checks. It gives up when the change does.
pub(crate) fn check(store: &Store, generation: Generation) {
    let mut store = store.clone();
    // The handle would keep the log open.
    let Some(reader) = store.log.take().map(|log| log.reader()) else {
        return;
    };
    tokio::spawn(async move {
        loop {
            let turn = store.context.scrub.acquire().await;
            if !is_shrinking(&store) || lock(&store.repairs.assignment).generation != generation {
                return;
            }
            let reader = reader.clone();
            let Err(error) = blocking(move || scrub(&reader)).await else {
                return store
                    .mailbox
                    .post(Command::Intact(store.opening, generation));
            };
            drop(turn);
            tracing::error!(
                log = &*store.id,
                error,
                "no copy is dropped while the leader's is damaged"
            );
            tokio::select! {
                () = sleep(CLEANUP_RETRY) => {}
                () = store.mailbox.closed() => return,
            }
        }
    });
}

fn scrub(log: &LogReader) -> Result<(), String> {
    log.scrub(|_| {}).map_err(|error| error.to_string())?;
    // An open file can be read after it was removed.
    match log.missing_segment() {
        Some(file) => Err(format!("{} is missing", file.display())),
        None => Ok(()),
    }
}
