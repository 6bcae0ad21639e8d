//! Decides how much of a shard a raw reader sees, and what it learns of aborted transactions.

use std::collections::BTreeSet;

use bytes::Bytes;
use felix_model::transaction::{is_transactional, placeholder};
use felix_model::{BatchHeader, Offset, ProducerId};
use felix_wire::extension::raw::RawError;

use crate::logs::log::Marks;
use crate::logs::stream::transactions::aborts::{AbortLookup, OutcomeUnknown};

/// How a reader sees the records of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum View {
    /// Committed records only. The broker hides the aborted ones.
    Filtered,
    /// Kafka's `read_committed`: the broker lists the aborted transactions, and the client drops their records.
    ReadCommitted,
    /// Kafka's `read_uncommitted`.
    ReadUncommitted,
}

pub(super) struct FetchEnds {
    pub(super) high_watermark: Offset,
    pub(super) stable: Offset,
}

impl View {
    pub(crate) fn of_kafka(committed: bool) -> Self {
        match committed {
            true => Self::ReadCommitted,
            false => Self::ReadUncommitted,
        }
    }

    /// The high watermark and the last stable offset in a fetch's reply.
    pub(super) fn ends(self, marks: &Marks) -> FetchEnds {
        let (all, stable) = match self {
            Self::Filtered => (marks.stable, marks.stable),
            Self::ReadCommitted | Self::ReadUncommitted => {
                (marks.kafka.fetched, marks.stable_kafka.fetched)
            }
        };
        FetchEnds {
            high_watermark: all.max(marks.start),
            stable: stable.max(marks.start),
        }
    }

    /// The offset at which the reader stops.
    pub(super) fn until(self, marks: &Marks) -> Offset {
        let ends = self.ends(marks);
        if self == Self::ReadUncommitted {
            ends.high_watermark
        } else {
            ends.stable
        }
    }

    /// The answer to a lookup of the latest offset.
    pub(super) fn latest(self, marks: &Marks) -> Offset {
        let end = match self {
            Self::Filtered => marks.visible,
            Self::ReadCommitted => marks.stable_kafka.listed,
            Self::ReadUncommitted => marks.kafka.listed,
        };
        end.max(marks.start)
    }

    /// Depending on the view, either hides a reply's aborted batches or lists the aborted
    /// transactions. Each is listed with the offset of its first batch in the reply. A transaction
    /// with no batch in the reply must not be listed, because a client drops a listed producer's
    /// records until it sees that producer's next abort marker.
    pub(super) fn aborted(
        self,
        mut lookup: AbortLookup<'_>,
        batches: &mut [Bytes],
    ) -> Result<Vec<(ProducerId, Offset)>, RawError> {
        let mut listed = Vec::new();
        let mut open = BTreeSet::new();
        let is_checked =
            |batch: &&mut Bytes| self != Self::ReadUncommitted && is_transactional(batch);
        for batch in batches.iter_mut().filter(is_checked) {
            let header = BatchHeader::parse(batch).map_err(|_| RawError::CorruptMessage)?;
            let Some(producer) = header.producer() else {
                continue;
            };
            if !lookup.is_aborted(&header).map_err(|it| refusal(&it))? {
                open.remove(&producer);
            } else if self == Self::Filtered {
                *batch = placeholder(&header)
                    .map_err(|_| RawError::CorruptMessage)?
                    .freeze();
            } else if open.insert(producer) {
                listed.push((producer, header.base()));
            }
        }
        Ok(listed)
    }
}

fn refusal(error: &OutcomeUnknown) -> RawError {
    if let OutcomeUnknown::BelowStart { .. } = error {
        return RawError::OffsetOutOfRange;
    }
    tracing::warn!(%error, "a fetch failed");
    RawError::StorageError
}
