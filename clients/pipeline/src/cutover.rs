//! Translates a consumer group's offset in a source partition into an offset in its copy.
//!
//! Each copied record names its source record in a header. The group starts at its current offset in the copy, and
//! moves past a record only if the header proves that the group has read it at the source. So the group never moves
//! back and skips nothing, even if the copy has gaps, duplicates or other writers' records. No state is kept outside
//! the records.

use std::ops::ControlFlow;

use crate::record::{Partition, Record};

/// The header that names a copied record's source, as `PIPELINE/TOPIC/PARTITION/OFFSET`.
pub const SOURCE_HEADER: &str = "x-felix-source";

/// The expression that gives [`SOURCE_HEADER`] its value.
pub(crate) fn header_expression(pipeline: &str) -> String {
    format!("'{pipeline}/' + topic + '/' + string(partition) + '/' + string(offset)")
}

/// Translates a group's offset by scanning one partition of the copied topic.
pub struct Translation {
    /// The header's value without the offset.
    prefix: String,
    /// The group's offset in the source.
    committed: u64,
    /// The group's offset in the copy, as far as the scan has advanced it.
    pub offset: u64,
    /// The highest source offset that the group has moved past.
    pub passed: Option<u64>,
}

/// The record that a group must read next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The copy of a record that the group has not read. The value is that record's source offset.
    Unread(u64),
    /// A record whose source header is missing, or names another pipeline or source partition.
    Foreign,
}

impl Translation {
    /// Starts a translation at offset `from` in the copy. `committed` is the group's offset in the `source` partition.
    pub fn new(pipeline: &str, source: &Partition, committed: u64, from: u64) -> Self {
        Self {
            prefix: format!("{pipeline}/{source}/"),
            committed,
            offset: from,
            passed: None,
        }
    }

    /// Moves past the copy's next record if the group has read it. After `Break`, the translation is complete.
    pub fn advance(&mut self, record: &Record) -> ControlFlow<Next> {
        let header = record.header(SOURCE_HEADER);
        match header.and_then(|header| header.strip_prefix(&self.prefix)?.parse().ok()) {
            None => ControlFlow::Break(Next::Foreign),
            Some(source) if source >= self.committed => ControlFlow::Break(Next::Unread(source)),
            Some(source) => {
                self.offset = self.offset.max(record.offset.saturating_add(1));
                self.passed = self.passed.max(Some(source));
                ControlFlow::Continue(())
            }
        }
    }
}
