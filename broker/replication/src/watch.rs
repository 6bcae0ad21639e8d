//! Notices files that were removed or cut under an open log. Without this, an idle copy would count as current for ever.

use std::sync::{Arc, Weak};

use felix_engine::replica::{Fault, Input};
use felix_journal::LogReader;

use crate::context::{Command, Context, Watched, blocking};
use crate::limits::WATCH_FILES;

/// Makes each replica that lacks a segment reopen its log, which finds out what it has lost.
pub(crate) async fn run(context: Weak<Context>) {
    loop {
        tokio::time::sleep(WATCH_FILES).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        blocking(move || check_all(&context)).await;
    }
}

fn check_all(context: &Context) {
    let parts =
        |(id, log): (_, &Watched)| (Arc::clone(id), log.reader.clone(), log.mailbox.clone());
    let logs: Vec<_> = context.open_logs.lock().iter().map(parts).collect();
    for (id, reader, task) in logs {
        if let Some(file) = reader.missing_segment() {
            tracing::error!(log = &*id, file = %file.display(), "a segment was removed from the disk or cut; the replica is compared with its peers");
            task.post(Command::Input(Input::Failed(Fault::Refused)));
        } else {
            mark_first(context, &reader);
        }
    }
}

/// Marks the log's oldest segment, but only after `cluster finalize`: an earlier release would remove segments without
/// moving the marker.
pub(crate) fn mark_first(context: &Context, log: &LogReader) {
    if context.promises.progress() > 0
        && let Err(error) = log.mark_first()
    {
        tracing::warn!(%error, "the oldest segment is not marked, so its loss would look like retention");
    }
}
