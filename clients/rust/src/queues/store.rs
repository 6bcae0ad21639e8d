//! Keeps ids, progress and results in a queue's cache. Every entry expires.
//!
//! Keys name the stream's incarnation, because a stream that is created again repeats its offsets.
//!
//! | Key | Value |
//! |---|---|
//! | `id/INCARNATION/ID` | a [`Whereabouts`] |
//! | `progress/INCARNATION/SHARD/OFFSET/ATTEMPT/GROUP` | the progress |
//! | `result/INCARNATION/SHARD/OFFSET/RECEIPT/GROUP` | the attempt, then a space and the result if there is one |

use std::time::Duration;

use bytes::Bytes;

use super::{Queue, cache_name};
use crate::error::{CacheFailed, CallFailed};
use crate::groups::JobAddress;
use crate::keyed::Condition;

/// Stands for the receipt of a plain acknowledgement.
pub(super) const NO_RECEIPT: u64 = 0;

/// Where a job with an id is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whereabouts {
    /// It was scheduled or published in a transaction, and its offset is not known yet.
    Scheduled(Schedule),
    Appended(JobAddress),
    /// It was cancelled before it was due, so its id is free.
    Cancelled,
    /// It is neither scheduled nor in the stream.
    Gone,
}

/// Where and when a job was scheduled, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Schedule {
    pub(super) shard: u32,
    pub(super) added_ms: u64,
    pub(super) due_ms: u64,
}

/// An id's entry, and the condition under which nobody has changed it since.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdEntry {
    pub(super) whereabouts: Option<Whereabouts>,
    pub(super) unchanged: Condition,
}

/// What the attempt that finished a job has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finished {
    pub(super) attempts: u32,
    pub(super) result: Option<Bytes>,
}

/// The entries of one incarnation of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Store<'a> {
    pub(super) queue: &'a Queue,
    pub(super) incarnation: u64,
}

impl Store<'_> {
    pub(super) async fn id(self, id: &str) -> Result<IdEntry, CallFailed> {
        let entry = self.queue.0.cache.get(&self.id_key(id)).await;
        let entry = entry.map_err(|failed| self.explained(failed))?;
        let version = entry.as_ref().and_then(|entry| entry.version);
        Ok(IdEntry {
            whereabouts: entry.map(|it| self.whereabouts(&it.value)).transpose()?,
            unchanged: version.map_or(Condition::Absent, Condition::Version),
        })
    }

    pub(super) fn whereabouts(self, value: &[u8]) -> Result<Whereabouts, CallFailed> {
        Whereabouts::parse(value).ok_or_else(|| self.foreign_entry())
    }

    /// Changes nothing unless the condition holds. The entry is kept for longer by `delay`.
    pub(super) async fn set_id_if(
        self,
        id: &str,
        whereabouts: Whereabouts,
        condition: Condition,
        delay: Duration,
    ) -> Result<(), CallFailed> {
        let value = whereabouts.text().into();
        let key = self.id_key(id);
        self.put_if(&key, value, condition, delay).await.map(drop)
    }

    pub(super) async fn set_cancelled(self, id: &str) -> Result<(), CallFailed> {
        let value = Whereabouts::Cancelled.text().into();
        self.put(&self.id_key(id), value).await
    }

    /// A queue without a cache has no progress.
    pub(super) async fn progress(
        self,
        job: JobAddress,
        attempt: u32,
    ) -> Result<Option<Bytes>, CallFailed> {
        match self.get(&self.key("progress", job, attempt.into())).await {
            Err(failed) if failed.code() == "not_found" => Ok(None),
            progress => progress,
        }
    }

    pub(super) async fn set_progress(
        self,
        job: JobAddress,
        attempt: u32,
        progress: Bytes,
    ) -> Result<(), CallFailed> {
        let key = self.key("progress", job, attempt.into());
        self.put(&key, progress).await
    }

    pub(super) async fn result(
        self,
        job: JobAddress,
        receipt: u64,
    ) -> Result<Option<Finished>, CallFailed> {
        let value = self.get(&self.key("result", job, receipt)).await?;
        let parse = |value| Finished::parse(&value).ok_or_else(|| self.foreign_entry());
        value.map(parse).transpose()
    }

    /// Returns `false` if another attempt has stored its result under this receipt.
    pub(super) async fn add_result(
        self,
        job: JobAddress,
        receipt: u64,
        finished: &Finished,
    ) -> Result<bool, CallFailed> {
        let key = self.key("result", job, receipt);
        let value = finished.bytes();
        self.put_if(&key, value, Condition::Absent, Duration::ZERO)
            .await
    }

    /// Checks that the cache exists, and that this client may write to it.
    pub(super) async fn check_writable(self) -> Result<(), CallFailed> {
        self.put("writable", Bytes::new()).await
    }

    pub(super) fn id_key(self, id: &str) -> String {
        format!("id/{}/{id}", self.incarnation)
    }

    fn key(self, kind: &str, job: JobAddress, number: u64) -> String {
        let group = self.queue.group().name();
        format!("{kind}/{}/{job}/{number}/{group}", self.incarnation)
    }

    async fn get(self, key: &str) -> Result<Option<Bytes>, CallFailed> {
        let entry = self.queue.0.cache.get(key).await;
        let entry = entry.map_err(|failed| self.explained(failed))?;
        Ok(entry.map(|entry| entry.value))
    }

    async fn put(self, key: &str, value: Bytes) -> Result<(), CallFailed> {
        let keep = self.queue.0.options.keep;
        let stored = self.queue.0.cache.put_with_ttl(key, value, keep).await;
        stored.map(drop).map_err(|failed| self.explained(failed))
    }

    async fn put_if(
        self,
        key: &str,
        value: Bytes,
        condition: Condition,
        delay: Duration,
    ) -> Result<bool, CallFailed> {
        let ttl = Some(self.queue.0.options.keep.saturating_add(delay));
        match self.queue.0.cache.put_if(key, value, condition, ttl).await {
            Ok(_) => Ok(true),
            Err(CacheFailed::VersionMismatch { .. }) => Ok(false),
            Err(failed) => Err(self.explained(failed)),
        }
    }

    fn explained(self, failed: CacheFailed) -> CallFailed {
        match failed {
            CacheFailed::Call(CallFailed::Refused(mut refused))
                if matches!(refused.code.as_str(), "not_found" | "forbidden") =>
            {
                let cache = cache_name(self.queue.name());
                refused.message += &format!(
                    "; a queue keeps ids, progress and results in the cache {cache}, which its option `create` makes"
                );
                refused.into()
            }
            CacheFailed::Call(failed) => failed,
            CacheFailed::VersionMismatch { .. } => CallFailed::Protocol {
                what: "a call without a condition met a version mismatch".to_owned(),
            },
        }
    }

    fn foreign_entry(self) -> CallFailed {
        let cache = cache_name(self.queue.name());
        let what = format!("the cache {cache} has an entry that no queue has written");
        CallFailed::Protocol { what }
    }
}

impl Whereabouts {
    pub(super) fn text(self) -> String {
        match self {
            Self::Scheduled(it) => format!("scheduled {} {} {}", it.shard, it.added_ms, it.due_ms),
            Self::Appended(address) => format!("appended {address}"),
            Self::Cancelled => "cancelled".to_owned(),
            Self::Gone => "gone".to_owned(),
        }
    }

    fn parse(value: &[u8]) -> Option<Self> {
        let words: Vec<&str> = str::from_utf8(value).ok()?.splitn(5, ' ').collect();
        Some(match words.as_slice() {
            ["scheduled", shard, added_ms, due_ms] => Self::Scheduled(Schedule {
                shard: shard.parse().ok()?,
                added_ms: added_ms.parse().ok()?,
                due_ms: due_ms.parse().ok()?,
            }),
            ["appended", address] => Self::Appended(address.parse().ok()?),
            ["cancelled"] => Self::Cancelled,
            ["gone"] => Self::Gone,
            _ => return None,
        })
    }
}

impl Finished {
    fn bytes(&self) -> Bytes {
        let mut bytes = self.attempts.to_string().into_bytes();
        if let Some(result) = &self.result {
            bytes.push(b' ');
            bytes.extend_from_slice(result);
        }
        bytes.into()
    }

    fn parse(value: &Bytes) -> Option<Self> {
        let mut parts = value.splitn(2, |byte| *byte == b' ');
        Some(Self {
            attempts: str::from_utf8(parts.next()?).ok()?.parse().ok()?,
            result: parts.next().map(|result| value.slice_ref(result)),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn stored_entries_keep_their_text() {
        let schedule = Schedule {
            shard: 1,
            added_ms: 20,
            due_ms: 300,
        };
        let address = "1/41".parse().unwrap();
        for (whereabouts, text) in [
            (Whereabouts::Scheduled(schedule), "scheduled 1 20 300"),
            (Whereabouts::Appended(address), "appended 1/41"),
            (Whereabouts::Cancelled, "cancelled"),
            (Whereabouts::Gone, "gone"),
        ] {
            assert_eq!(whereabouts.text(), text);
            assert_eq!(Whereabouts::parse(text.as_bytes()), Some(whereabouts));
        }
        for (result, text) in [(None, "2"), (Some(""), "2 "), (Some("a b"), "2 a b")] {
            let finished = Finished {
                attempts: 2,
                result: result.map(Bytes::from),
            };
            assert_eq!(finished.bytes(), text);
            assert_eq!(Finished::parse(&text.into()), Some(finished));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_entry_that_parses_means_the_same_when_written_again(
            text in "(scheduled|appended|gone|[0-9]{1,11}|\\PC)([ /][0-9]{0,21}){0,4}"
        ) {
            if let Some(whereabouts) = Whereabouts::parse(text.as_bytes()) {
                prop_assert_eq!(Whereabouts::parse(whereabouts.text().as_bytes()), Some(whereabouts));
            }
            if let Some(finished) = Finished::parse(&text.into()) {
                prop_assert_eq!(Finished::parse(&finished.bytes()), Some(finished));
            }
        }
    }
}
