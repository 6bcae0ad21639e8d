//! Tells a worker about the records that retention removed before its group received them, and about a stream that
//! was removed and created again.

use felix_client::{Client, GroupRecord, PageLimits, ReadFailed};

use crate::commands::stream_stats::RESTORED_OFFSET_MIN;
use crate::commands::stream_stats::without_shards;
use crate::output::{Output, counted};

/// Reports offset gaps that retention caused. Transaction markers and compaction also leave gaps. To tell them apart,
/// it asks the broker whether the gap starts before the shard's oldest offset.
pub(super) struct Removals<'a> {
    output: Output,
    client: &'a Client,
    stream: &'a str,
    /// Whether to keep asking the broker about gaps. Cleared after a `forbidden` error, because a token that is limited
    /// to one group may lack the right to read the stream, and for a queue.
    may_ask: bool,
    /// The newest incarnation of the stream that was seen; 0 if none was.
    incarnation: u64,
}

impl<'a> Removals<'a> {
    pub(super) fn new(output: Output, client: &'a Client, stream: &'a str) -> Self {
        Self {
            output,
            client,
            stream,
            may_ask: true,
            incarnation: 0,
        }
    }

    /// Learns the stream's incarnation now, so that a worker that has had no record yet also notices a change.
    pub(super) async fn learn_incarnation(&mut self, namespace: &str) {
        let described = without_shards(self.client, namespace, self.stream).await;
        self.incarnation = described.map_or(0, |it| it.incarnation);
    }

    fn report_recreation(&mut self, incarnation: u64) {
        if (1..incarnation).contains(&self.incarnation) {
            self.output.warn(&format!(
                "stream {} was removed and created again or restored, so the group's limits and retry policy may have changed; \
                 see `felixctl group settings`",
                self.stream
            ));
        }
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// A queue removes only the records that every group has finished.
    async fn is_queue(&self) -> bool {
        let streams = self.client.list_streams().await.unwrap_or_default();
        streams
            .iter()
            .any(|it| it.name == self.stream && it.queue.is_some())
    }

    /// Warns if retention removed records just before this batch. Only the batch's first gap is checked, because
    /// retention always removes the oldest records.
    pub(super) async fn report(&mut self, records: impl IntoIterator<Item = &GroupRecord>) {
        let mut after_gap = None;
        for record in records {
            self.report_recreation(record.origin.incarnation);
            if after_gap.is_none() && record.skipped_before > 0 {
                after_gap = Some(record);
            }
        }
        let Some(record) = after_gap.filter(|_| self.may_ask) else {
            return;
        };
        let shard = record.shard;
        let from = record.offset.saturating_sub(record.skipped_before);
        let nothing = PageLimits {
            end: Some(from),
            ..PageLimits::default()
        };
        let page = self.client.stream_read(self.stream, shard, from, nothing);
        match page.await {
            Err(ReadFailed::TooOld { .. }) if self.is_queue().await => self.may_ask = false,
            Err(ReadFailed::TooOld { oldest, .. }) => {
                let lost = match oldest.min(record.offset).saturating_sub(from) {
                    RESTORED_OFFSET_MIN.. => "an unknown number of records".into(),
                    offsets => format!("up to {}", counted(offsets, "record")),
                };
                self.output.warn(&format!(
                    "shard {shard}: retention or a purge removed {lost} before the group received them, and any older jobs that were unfinished"
                ));
            }
            Err(failed) => self.may_ask = failed.code() != "forbidden",
            Ok(_) => {}
        }
    }
}
