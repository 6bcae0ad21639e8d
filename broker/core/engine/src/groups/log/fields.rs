//! Encodes and decodes the fields in the value of a group log record.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use felix_model::RetryPolicy;
use felix_model::codec::{Cursor, Encoding, Field, Prefixed, Varint};
use roaring::RoaringTreemap;

use crate::groups::ranges::Run;

/// The first byte of every value.
pub(super) const VERSION: u8 = 1;

/// Encodes the value of a group log record.
#[derive(Clone, Debug)]
pub(in crate::groups) struct Writer(pub(in crate::groups) BytesMut);

impl Writer {
    pub(in crate::groups) fn new() -> Self {
        Self(BytesMut::with_capacity(64))
    }

    pub(in crate::groups) fn of(kind: u8) -> Self {
        let mut out = Self::new();
        out.kind(kind);
        out
    }

    pub(super) fn kind(&mut self, kind: u8) {
        [VERSION, kind].put(&mut self.0);
    }

    pub(super) fn kind_and_runs(&mut self, kind: u8, runs: &[Run]) {
        self.kind(kind);
        self.runs(runs.iter().copied(), runs.len());
    }

    pub(in crate::groups) fn number(&mut self, number: u64) {
        Varint(number).put(&mut self.0);
    }

    pub(in crate::groups) fn bytes(&mut self, bytes: &[u8]) {
        Prefixed::<Varint>::put_slice(bytes, &mut self.0);
    }

    /// Encodes nothing as 0, and any number as the next higher one.
    pub(in crate::groups) fn optional(&mut self, number: Option<u64>) {
        self.number(number.map_or(0, |number| number.saturating_add(1)));
    }

    pub(in crate::groups) fn optional_bytes(&mut self, bytes: Option<&[u8]>) {
        self.number(bytes.is_some().into());
        if let Some(bytes) = bytes {
            self.bytes(bytes);
        }
    }

    pub(in crate::groups) fn bitmap(&mut self, offsets: &RoaringTreemap) {
        let mut bitmap = Vec::with_capacity(offsets.serialized_size());
        // Writing to memory cannot fail.
        let _ = offsets.serialize_into(&mut bitmap);
        self.bytes(&bitmap);
    }

    pub(in crate::groups) fn policy(&mut self, policy: Option<RetryPolicy>) {
        self.number(policy.is_some().into());
        if let Some(policy) = policy {
            self.number(policy.attempts.into());
            self.number(policy.backoff_ms());
            self.number(policy.backoff_max_ms());
            self.number(policy.multiplier.into());
            self.number(policy.jitter_percent.into());
        }
    }

    pub(in crate::groups) fn number_pairs(
        &mut self,
        pairs: impl ExactSizeIterator<Item = (u64, u64)>,
    ) {
        self.number(pairs.len() as u64);
        for (first, second) in pairs {
            self.number(first);
            self.number(second);
        }
    }

    /// Encodes ranges of offsets, which must be in ascending order and must not overlap.
    pub(in crate::groups) fn runs(&mut self, runs: impl Iterator<Item = Run>, count: usize) {
        self.number(count as u64);
        let mut end = 0;
        for run in runs {
            self.number(run.start.saturating_sub(end));
            self.number(run.count);
            end = run.start.saturating_add(run.count);
        }
    }
}

/// Decodes the value of a group log record. Allocations are bounded by the input's length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) struct Fields(pub(in crate::groups) Bytes);

impl Fields {
    pub(in crate::groups) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.0.field()
    }

    pub(in crate::groups) fn number(&mut self) -> Option<u64> {
        self.0.field().map(|Varint(number)| number)
    }

    pub(in crate::groups) fn small(&mut self) -> Option<u32> {
        self.number()?.try_into().ok()
    }

    pub(in crate::groups) fn bytes(&mut self) -> Option<Bytes> {
        Prefixed::<Varint>::read(&mut self.0)
    }

    pub(in crate::groups) fn text(&mut self) -> Option<Arc<str>> {
        Prefixed::<Varint>::read(&mut self.0)
    }

    pub(in crate::groups) fn optional(&mut self) -> Option<Option<u64>> {
        Some(self.number()?.checked_sub(1))
    }

    pub(in crate::groups) fn optional_bytes(&mut self) -> Option<Option<Bytes>> {
        match self.number()? {
            0 => Some(None),
            _ => self.bytes().map(Some),
        }
    }

    pub(in crate::groups) fn bitmap(&mut self) -> Option<RoaringTreemap> {
        RoaringTreemap::deserialize_from(&*self.bytes()?).ok()
    }

    /// Decodes an optional retry policy. The outer `None` means that the field is malformed.
    pub(in crate::groups) fn policy(&mut self) -> Option<Option<RetryPolicy>> {
        if self.number()? == 0 {
            return Some(None);
        }
        let mut policy = RetryPolicy::default();
        policy.attempts = self.small()?;
        policy.backoff = Duration::from_millis(self.number()?);
        policy.backoff_max = Duration::from_millis(self.number()?);
        policy.multiplier = self.small()?;
        policy.jitter_percent = self.small()?;
        Some(Some(policy))
    }

    pub(in crate::groups) fn runs(&mut self) -> Option<Vec<Run>> {
        let mut end = 0_u64;
        self.pairs(|fields| {
            let start = end.checked_add(fields.number()?)?;
            let count = fields.number()?;
            end = start.checked_add(count)?;
            Some(Run { start, count })
        })
    }

    pub(in crate::groups) fn number_pairs(&mut self) -> Option<Vec<(u64, u64)>> {
        self.pairs(|fields| Some((fields.number()?, fields.number()?)))
    }

    pub(in crate::groups) fn pairs<T>(
        &mut self,
        mut one: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let count = self.number()?;
        // Each item takes at least two bytes. Cap the allocation by the input's length, in case the count is corrupt.
        let mut list = Vec::with_capacity(usize::try_from(count).ok()?.min(self.0.len() / 2));
        for _ in 0..count {
            list.push(one(self)?);
        }
        Some(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn numbers_and_bytes_keep_their_encoding() {
        let numbers = [0, 127, 128, 300, u64::MAX];
        let mut out = Writer::of(7);
        numbers.iter().for_each(|number| out.number(*number));
        out.bytes(b"reason");
        let value = ([VERSION, 7], numbers.to_vec(), Bytes::from("reason"));
        golden::check("group-log-fields", &value, &out.0, |bytes| {
            let mut fields = Fields(Bytes::copy_from_slice(bytes));
            let head = [fields.byte()?, fields.byte()?];
            let numbers: Option<_> = numbers.iter().map(|_| fields.number()).collect();
            Some((head, numbers?, fields.bytes()?))
        });
    }
}
