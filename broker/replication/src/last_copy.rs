//! Reads a leader's whole log before the set shrinks to it, while damage can still be mended from the other copies.

use felix_model::Generation;
use tokio::time::sleep;

use crate::context::{Command, blocking, lock};
use crate::limits::CLEANUP_RETRY;
use crate::store::Store;

/// Whether the set is changing to this broker alone.
pub(crate) fn is_next(store: &Store) -> bool {
    let assignment = lock(&store.repairs.assignment);
    assignment.joining == [assignment.leader]
}

/// Posts [`Command::Intact`] once every batch has passed its checks. It gives up when the change does.
pub(crate) fn check(store: &Store, generation: Generation) {
    let mut store = store.clone();
    // The handle would keep the log open.
    let Some(reader) = store.log.take().map(|log| log.reader()) else {
        return;
    };
    tokio::spawn(async move {
        let mut is_logged = false;
        while is_next(&store) && lock(&store.repairs.assignment).generation == generation {
            let reader = reader.clone();
            let Err(error) = blocking(move || reader.scrub(|_| {})).await else {
                return store
                    .mailbox
                    .post(Command::Intact(store.opening, generation));
            };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::error!(log = &*store.id, %error, "the other copies stay, because the one that should remain is damaged");
            }
            tokio::select! {
                () = sleep(CLEANUP_RETRY) => {}
                () = store.mailbox.closed() => return,
            }
        }
    });
}
