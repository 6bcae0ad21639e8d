//! Tells a worker about the records that retention removed before its group received them.

use felix_client::{Client, GroupRecord, PageLimits, ReadFailed};

use crate::output::{Output, counted};

/// Explains the gaps before delivered records. Markers and compaction leave gaps too, so it asks where the shard starts.
pub(super) struct Removals<'a> {
    output: Output,
    client: &'a Client,
    stream: &'a str,
    /// A token for one group may not read the stream. One refusal is enough to learn that.
    may_ask: bool,
}

impl<'a> Removals<'a> {
    pub(super) fn new(output: Output, client: &'a Client, stream: &'a str) -> Self {
        Self {
            output,
            client,
            stream,
            may_ask: true,
        }
    }

    /// Checks the records of one claim. Retention removes the oldest records, so only the first gap can be its work.
    pub(super) async fn report(&mut self, records: impl IntoIterator<Item = &GroupRecord>) {
        let after_gap = records.into_iter().find(|it| it.skipped_before > 0);
        let Some(record) = after_gap.filter(|_| self.may_ask) else {
            return;
        };
        let (shard, from) = (
            record.shard,
            record.offset.saturating_sub(record.skipped_before),
        );
        let nothing = PageLimits {
            end: Some(from),
            ..PageLimits::default()
        };
        let page = self.client.stream_read(self.stream, shard, from, nothing);
        match page.await {
            Err(ReadFailed::TooOld { oldest, .. }) => {
                let lost = counted(oldest.min(record.offset).saturating_sub(from), "record");
                self.output.warn(&format!(
                    "shard {shard}: retention or a purge removed up to {lost} before the group received them"
                ));
            }
            Err(failed) => self.may_ask = failed.code() != "forbidden",
            Ok(_) => {}
        }
    }
}
