//! Detects files that were removed or truncated while their log is open. Without this check, an idle replica that lost
//! files would count as up to date forever.

use std::sync::{Arc, Weak};

use felix_engine::replica::{Fault, Input};
use felix_journal::LogReader;

use crate::context::{Command, Context, SweptLog, blocking};
use crate::limits::WATCH_FILES;

/// Periodically checks all open logs. A replica that lacks a segment reopens its log, and so finds out what it has
/// lost.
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
        |(id, log): (_, &SweptLog)| (Arc::clone(id), log.reader.clone(), log.mailbox.clone());
    let logs: Vec<_> = context.open_logs.lock().iter().map(parts).collect();
    for (id, reader, task) in logs {
        if let Some(file) = reader.missing_segment() {
            tracing::error!(log = &*id, file = %file.display(), "a segment was removed from the disk or cut short; reopening the replica to compare it with its peers");
            task.post(Command::Input(Input::Failed(Fault::Refused)));
        } else {
            mark_first(context, &reader);
        }
    }
}

/// Records which segment is the log's oldest, so that its loss can be detected. Does nothing until the broker has
/// joined its cluster.
pub(crate) fn mark_first(context: &Context, log: &LogReader) {
    if context.promises.progress() > 0
        && let Err(error) = log.mark_first()
    {
        tracing::warn!(%error, "cannot record which segment is the oldest, so its loss would look like retention");
    }
}
