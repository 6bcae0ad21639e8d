//! Reads the input of `pub` on its own thread, with bounded read-ahead.

use std::collections::BTreeSet;
use std::io::{self, BufRead, IsTerminal as _, Read as _};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::limits::RECORD_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::record::Record;
use super::tally::REFUSED_LINE;
use crate::cli::{Pub, ValueSource};
use crate::commands::cache::keys::value_of;
use crate::exit::Failure;
use crate::output::Output;
use crate::parse::show_size;

/// The most bytes of records that may be read but not yet sent, as measured by [`Record::bytes`].
const READ_AHEAD_BYTES: usize = 2 << 20;
/// The longest line of NDJSON. JSON can need six bytes for one byte of a record, as in `\u0001`.
const JSON_LINE_BYTES_MAX: usize = 6 * RECORD_BYTES_MAX;
/// Limits warnings, so that input with many different field names cannot flood the terminal.
const WARNINGS_MAX: usize = 20;
const AS_IT_IS: &str = "to publish each line as it is, leave out --ndjson";

/// A record and its place in the input.
#[derive(Debug)]
pub(super) struct Line {
    /// The record's line number, together with the numbers of any blank lines just before it.
    pub(super) numbers: RangeInclusive<u64>,
    pub(super) record: Record,
}

/// The records to publish, in order. No record follows an error.
pub(super) struct Input {
    queue: mpsc::UnboundedReceiver<(Result<Line, Failure>, OwnedSemaphorePermit)>,
    peeked: Option<Result<Line, Failure>>,
}

impl Input {
    pub(super) fn open(args: &Pub, output: Output) -> Result<Self, Failure> {
        let headers = args.headers.iter().map(|text| header(text));
        let mut defaults = Record {
            key: args.key.clone().map(Bytes::from),
            headers: headers.collect::<Result<_, _>>()?,
            ..Record::default()
        };
        if !args.reads_lines() {
            if args.data.as_deref() == Some("-") {
                output.warn("the record is the text `-`; to publish standard input, leave it out");
            }
            let value = args.data.clone();
            let file = args.source.file.clone();
            defaults.value = Some(value_of(&ValueSource { value, file })?);
            let copies = (1..=args.count).map(move |number| {
                Ok(Line {
                    numbers: number..=number,
                    record: defaults.clone(),
                })
            });
            return Ok(Self::spawn(|| copies));
        }
        if args.count != 1 {
            return Err(Failure::usage("--count needs DATA, --file or --whole"));
        }
        if io::stdin().is_terminal() {
            output.note("Each line you type is published. Press Ctrl-D to finish.");
        }
        let mut parser = Parser {
            args: args.clone(),
            defaults,
            output,
            number: 0,
            warned: BTreeSet::new(),
        };
        Ok(Self::spawn(move || {
            let mut from = crate::text::to_utf8(io::stdin().lock());
            std::iter::from_fn(move || match &mut from {
                Ok(from) => parser.next(from).transpose(),
                Err(error) => Some(Err(Failure::failed(format!("standard input: {error}")))),
            })
        }))
    }

    fn spawn<I: Iterator<Item = Result<Line, Failure>>>(
        lines: impl FnOnce() -> I + Send + 'static,
    ) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(READ_AHEAD_BYTES));
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            for line in lines() {
                let failed = line.is_err();
                let bytes = line.as_ref().map_or(0, |line| line.record.bytes());
                let permit =
                    Arc::clone(&room).acquire_many_owned(bytes.min(READ_AHEAD_BYTES) as u32);
                let Ok(permit) = runtime.block_on(permit) else {
                    return;
                };
                if sender.send((line, permit)).is_err() || failed {
                    return;
                }
            }
        });
        Self {
            queue,
            peeked: None,
        }
    }

    /// Waits for the next record; `None` at the end of the input. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Line>, Failure> {
        match self.peeked.take() {
            Some(line) => line.map(Some),
            None => self.queue.recv().await.map(|(line, _)| line).transpose(),
        }
    }

    /// Takes the next record if it is already buffered and `fits` accepts it.
    pub(super) fn next_if(&mut self, fits: impl FnOnce(&Record) -> bool) -> Option<Line> {
        if self.peeked.is_none() {
            self.peeked = self.queue.try_recv().ok().map(|(line, _)| line);
        }
        self.peeked
            .take_if(|line| line.as_ref().is_ok_and(|line| fits(&line.record)))?
            .ok()
    }
}

/// Turns lines into records.
struct Parser {
    args: Pub,
    defaults: Record,
    output: Output,
    /// The number of the line that was read last.
    number: u64,
    warned: BTreeSet<String>,
}

impl Parser {
    fn next(&mut self, from: &mut impl BufRead) -> Result<Option<Line>, Failure> {
        let mut first = self.number + 1;
        while let Some(line) = self.read_line(from)? {
            if self
                .args
                .skip_lines
                .as_ref()
                .is_some_and(|skip| skip.contains(self.number))
            {
                first = self.number + 1;
                continue;
            }
            let record = if !self.args.source.ndjson {
                self.plain(line)
            } else if line.trim_ascii().is_empty() {
                continue;
            } else {
                self.json(&line)?
            };
            return Ok(Some(Line {
                numbers: first..=self.number,
                record,
            }));
        }
        Ok(None)
    }

    fn read_line(&mut self, from: &mut impl BufRead) -> Result<Option<Vec<u8>>, Failure> {
        self.number += 1;
        let limit = if self.args.source.ndjson {
            JSON_LINE_BYTES_MAX
        } else {
            RECORD_BYTES_MAX
        };
        let mut line = Vec::new();
        let read = from.take(limit as u64 + 1).read_until(b'\n', &mut line);
        let unreadable =
            |error: io::Error| Failure::usage(format!("line {}: {error}", self.number));
        let is_skipped = self
            .args
            .skip_lines
            .iter()
            .any(|skip| skip.contains(self.number));
        match read.map_err(unreadable)? {
            0 => return Ok(None),
            read if read > limit && is_skipped && !line.ends_with(b"\n") => {
                from.skip_until(b'\n').map_err(unreadable)?;
            }
            read if read > limit && !is_skipped => {
                return Err(self.refuse(&format!("it is longer than {}", show_size(limit as u64))));
            }
            _ => {}
        }
        if line.pop_if(|byte| *byte == b'\n').is_some() {
            line.pop_if(|byte| *byte == b'\r');
        }
        Ok(Some(line))
    }

    fn plain(&mut self, line: Vec<u8>) -> Record {
        if line.contains(&0) {
            self.warn("it contains zero bytes; if this input is UTF-16, convert it to UTF-8");
        } else if line.contains(&b'\r') {
            self.warn("a CR alone does not end a line; to split there, use tr '\\r' '\\n'");
        }
        Record {
            value: Some(line.into()),
            ..self.defaults.clone()
        }
    }

    fn json(&mut self, line: &[u8]) -> Result<Record, Failure> {
        let (mut record, ignored) = Record::from_json(line, &self.defaults)
            .map_err(|why| self.refuse(&why).with_hint(AS_IT_IS))?;
        for name in ignored {
            self.warn(&format!(
                "the field \"{name:.80}\" is not stored; {AS_IT_IS}"
            ));
        }
        if self.args.is_scheduled() && record.value.is_none() {
            return Err(self.refuse("--at and --in cannot carry a null value"));
        }
        if self.args.is_scheduled() && record.timestamp_ms.take().is_some() {
            self.warn("timestamps are not kept with --at or --in");
        }
        Ok(record)
    }

    fn refuse(&self, why: &str) -> Failure {
        Failure::usage(format!("line {}: {why}", self.number))
            .with_detail(REFUSED_LINE, self.number)
    }

    /// Prints each warning once, at the first line it applies to.
    fn warn(&mut self, warning: &str) {
        if self.warned.len() < WARNINGS_MAX && self.warned.insert(warning.to_owned()) {
            self.output
                .warn(&format!("line {}: {warning}", self.number));
        }
    }
}

fn header(text: &str) -> Result<(Bytes, Option<Bytes>), Failure> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => {
            Ok((name.to_owned().into(), Some(value.to_owned().into())))
        }
        _ => Err(Failure::usage(format!(
            "{text:?} is not a header; write it as name=value"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn a_header_needs_a_name_and_an_equals_sign() {
        assert_eq!(header("a=b=c"), Ok(("a".into(), Some("b=c".into()))));
        assert!(header("a").is_err() && header("=b").is_err());
    }

    #[tokio::test]
    async fn reading_ahead_is_bounded_in_bytes() {
        static READ: AtomicU64 = AtomicU64::new(0);
        let record = Record {
            value: Some(vec![0; READ_AHEAD_BYTES].into()),
            ..Record::default()
        };
        let mut input = Input::spawn(|| {
            (1..=200).map(move |number| {
                READ.store(number, Ordering::SeqCst);
                Ok(Line {
                    numbers: number..=number,
                    record: record.clone(),
                })
            })
        });
        for taken in 1..=200 {
            assert!(input.next().await.unwrap().is_some());
            // One record is queued, and the thread holds the next.
            assert!(READ.load(Ordering::SeqCst) <= taken + 2);
        }
    }
}
