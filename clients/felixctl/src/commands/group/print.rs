//! Prints claimed records. A closed pipe counts as an error here, so that an unprinted record is not acknowledged.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::time::Duration;

use felix_client::GroupRecord;
use serde_json::Value;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use super::in_json;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Format, ReadRecord, escape_json, write_for_people};

/// Appends one record to `line`, in the chosen output format.
pub(super) fn format(app: &App, stream: &str, record: &GroupRecord, line: &mut Vec<u8>) {
    let seen = ReadRecord {
        stream: stream.to_owned(),
        shard: record.shard,
        offset: Some(record.offset),
        timestamp_ms: Some(record.timestamp_ms).filter(|&ms| ms != 0),
        key: record.key.clone(),
        value: record.value.clone(),
        headers: record.headers.clone(),
        skipped_before: record.skipped_before,
        publisher: None,
    };
    if in_json(app.output.shape) {
        let mut json = seen.json();
        if let Value::Object(object) = &mut json {
            object.insert("attempts".into(), record.attempts.into());
        }
        line.extend_from_slice(escape_json(&json.to_string()).as_bytes());
        line.push(b'\n');
    } else if app.output.terminal {
        write_for_people(&seen, line);
    } else {
        Format::raw().write(&seen, false, line);
    }
}

pub(super) fn write(text: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text)?;
    out.flush()
}

/// Whether another program reads standard output. Node.js, for example, connects its children through sockets.
pub(super) fn is_pipe() -> bool {
    let out = io::stdout().as_fd().try_clone_to_owned();
    let kind = out
        .and_then(|out| File::from(out).metadata())
        .map(|it| it.file_type());
    kind.is_ok_and(|kind| kind.is_fifo() || kind.is_socket())
}

/// Whether standard output is a pipe that has lost its reader.
pub(super) async fn is_closed() -> bool {
    /// How long to wait for standard output to become writable. It is short, because a full pipe may never do so.
    const READY_TIMEOUT: Duration = Duration::from_millis(100);
    // Use the unchecked constructor. The checked constructor would make standard output non-blocking, which would also
    // affect the jobs that share it.
    let out = io::stdout().as_fd().try_clone_to_owned();
    let Ok(out) = out.and_then(Sender::from_owned_fd_unchecked) else {
        return false;
    };
    let ready = tokio::time::timeout(READY_TIMEOUT, out.ready(Interest::WRITABLE)).await;
    matches!(ready, Ok(Ok(ready)) if ready.is_write_closed())
}

pub(super) fn failure(error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write to standard output: {error}"))
        .with_code("output_failed")
        .with_hint("the records that were not written stay in the queue")
}

/// Writes a line to standard error. Unlike `eprintln!`, this does not panic if standard error is closed.
pub(super) fn note(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
