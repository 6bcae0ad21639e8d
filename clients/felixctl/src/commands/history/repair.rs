//! Finds and skips damaged objects, and resumes deletion after a loss.

use felix_client::raw::{HistoryFaults, ObjectFault, RawStream};

use super::faults::{self, may_reach};
use super::{History, overview, refusal};
use crate::commands::Collection;
use crate::confirm::{self, Confirmation};
use crate::exit::{Exit, Failure};
use crate::output::{counted, row};

/// The most damaged objects that a broker lists for one shard.
const LISTED_MAX: usize = 100;

impl History<'_> {
    async fn streams_with_history(&self) -> Result<Vec<String>, Failure> {
        let all = Collection::open(self.app, self.settings, "stream").await?;
        let mut streams = all.streams().await?;
        streams.retain(|it| it.may_have_history);
        Ok(streams.iter().map(|it| it.stream.to_string()).collect())
    }

    pub(super) async fn verify(&self, stream: Option<String>) -> Result<(), Failure> {
        row! {
            struct Row {
                stream: String,
                shard: u32,
                pieces: u64,
                faults: Vec<String>,
            }
        }
        let streams = match stream {
            Some(stream) => vec![stream],
            None => {
                let namespace = self.settings.namespace();
                self.app.output.note(&format!(
                    "checking only the namespace {namespace}; all namespaces and tenants share the store and its keys"
                ));
                self.streams_with_history().await?
            }
        };
        let mut rows = Vec::new();
        let mut all_faults = Vec::new();
        let mut unchecked = Vec::new();
        for stream in streams {
            let raw = self.client.raw();
            let raw = raw.stream(self.settings.namespace(), &stream)?;
            for shard in 0..self.shard_count(&stream).await? {
                let (pieces, faults) = match self.verify_shard(&raw, shard).await {
                    Ok(checked) => checked,
                    Err(failure) if failure.code.as_deref() == Some("forbidden") => {
                        return Err(failure);
                    }
                    Err(failure) => {
                        let text = format!("cannot check shard {shard} of {stream}: {failure}");
                        self.app.output.warn(&text);
                        unchecked.push(failure);
                        continue;
                    }
                };
                let lines = Vec::from_iter(faults.iter().map(ToString::to_string));
                all_faults.extend(faults);
                rows.push(Row {
                    stream: stream.clone(),
                    shard,
                    pieces,
                    faults: lines,
                });
            }
        }
        self.app.output.list("felixctl.history.verify/1", rows)?;
        if all_faults.is_empty() {
            let count = counted(unchecked.len() as u64, "shard");
            let Some(mut failure) = unchecked.into_iter().next() else {
                // A clean result must not read as permission to remove a key that a broker has added again.
                if let Some(keys) = self.keys_in_use().await.filter(|keys| keys.len() > 1) {
                    self.app.output.note(&format!(
                        "keep the keys {} in every key file: objects may need them. A forgotten key is listed here while a broker still encrypts with it",
                        keys.join(", ")
                    ));
                }
                return Ok(());
            };
            failure.message = format!("{count} could not be checked: {failure}");
            if failure.code.as_deref() == Some("storage") {
                // Scripts must be able to tell an outage from damage.
                failure.exit = Exit::Unavailable;
                failure = failure.with_hint("`felixctl doctor` says what to repair");
            }
            return Err(failure);
        }
        Err(summarise(&all_faults))
    }

    /// The keys that the catalogue names, if this caller may see them.
    async fn keys_in_use(&self) -> Option<Vec<String>> {
        let store = overview(&self.api().await.ok()?).await.ok()?.store?;
        Some(Vec::from_iter(store.keys))
    }

    /// Counts a stream's shards, even if their leaders are down.
    pub(super) async fn shard_count(&self, stream: &str) -> Result<u32, Failure> {
        let width = self.client.stream_shards(stream).await;
        match width.map_or(0, |it| it.shards) {
            // `open` explains why the stream was not found.
            0 => {
                let (_, shards) = self.open(stream).await?;
                Ok(shards.len() as u32)
            }
            count => Ok(count),
        }
    }

    async fn verify_shard(
        &self,
        raw: &RawStream,
        shard: u32,
    ) -> Result<(u64, Vec<ObjectFault>), Failure> {
        let history = raw.history(shard).await?;
        let mut next = Some(0);
        let mut pieces = 0;
        let mut found = Vec::new();
        while let Some(from) = next {
            let stream = &history.stream;
            let end = history.uploaded_end;
            if from > 0 {
                let progress = format!("{stream}/{shard}: checked to offset {from} of {end}");
                self.app.output.note(&progress);
            }
            let verify_from = Some(from);
            let page = raw
                .history_faults(HistoryFaults { shard, verify_from })
                .await?;
            pieces += page.pieces;
            found.extend(page.faults.iter());
            next = page.next;
        }
        Ok((pieces, found))
    }

    pub(super) async fn skip(
        &self,
        stream: &str,
        shard: u32,
        asking: Confirmation,
    ) -> Result<(), Failure> {
        row! { struct Row { skipped_from: u64, continues_at: u64 } }
        let raw = self.client.raw();
        let raw = raw.stream(self.settings.namespace(), stream)?;
        let status = raw.history(shard).await.map_err(refusal)?;
        let damaged = faults::known(&raw, &status).await.map_err(refusal)?;
        if damaged.is_empty() {
            let message = format!("shard {shard} of {stream} reports no damaged object");
            return Err(Failure::new(Exit::NotFound, message)
                .with_hint(format!("`felixctl history verify {stream}` looks for one")));
        }
        let objects = Vec::from_iter(damaged.iter().map(ToString::to_string));
        let mut what = format!("the records that need {}", objects.join(", "));
        let is_partial = damaged.len() >= LISTED_MAX;
        if is_partial {
            what += ", and the other objects that `felixctl history verify` lists";
        }
        if damaged.iter().any(|it| it.is_manifest != 0) {
            what += ". Unless the leader can write the manifest again from memory, that is all of the shard's history that has left the disk, even if its pieces are intact";
        }
        let reaches_disk = is_partial || damaged.iter().any(|it| may_reach(it, status.local_start));
        if status.local_start < status.uploaded_end && reaches_disk {
            what += &format!(
                ". Those from offset {} on are still on disk. The leader keeps those that it can upload again; export the rest first with `felixctl read`",
                status.local_start
            );
        }
        what += ". The leader may still serve some of them from memory until the skip, so first try to export them with `felixctl read`";
        confirm::destroy(&what, stream, asking)?;
        let skipped = raw.skip_history(shard).await?.skipped;
        if skipped.is_empty() {
            let text = "nothing was skipped, because the objects can be read again, or their records are uploaded again from the disk";
            self.app.output.note(text);
        }
        if raw.history(shard).await.is_ok_and(|it| it.paused != 0) {
            self.app.output.note(&format!(
                "deletion from the store is paused; copy what you need, and run `felixctl history resume {stream}`"
            ));
        }
        let rows = skipped.iter().map(|it| Row {
            skipped_from: it.start,
            continues_at: it.end,
        });
        Ok(self.app.output.list("felixctl.history.skip/1", rows)?)
    }

    pub(super) async fn resume(&self, stream: &str, asking: Confirmation) -> Result<(), Failure> {
        let (raw, mut shards) = self.open(stream).await?;
        shards.retain(|it| it.paused != 0);
        if !shards.is_empty() {
            let what =
                format!("objects of stream {stream} that may be the only copy of lost records");
            confirm::destroy(&what, stream, asking)?;
        }
        for shard in &shards {
            raw.resume_history(shard.shard).await?;
        }
        let count = counted(shards.len() as u64, "shard");
        let text = format!("resumed deletion on {count} of {stream}");
        Ok(self.app.output.say(&text)?)
    }
}

/// Counts the faults of each kind, and gives advice for the kinds that were found.
fn summarise(faults: &[ObjectFault]) -> Failure {
    let forgotten = faults.iter().filter(|it| it.key.is_some()).count() as u64;
    let damaged = faults.len() as u64 - forgotten;
    let mut found = Vec::new();
    let mut hints = Vec::new();
    if damaged > 0 {
        found.push(counted(damaged, "missing or damaged object"));
        hints.push("a piece whose records are on disk is uploaded again within a minute, unless its shard has commits or was compacted. Put other objects back from a backup, or see `felixctl history skip --help`");
    }
    if forgotten > 0 {
        found.push(counted(forgotten, "object") + " encrypted with a forgotten key");
        hints.push("keep the key in every broker's `history_key_file`, or put it back and restart the broker. If it is lost for good, see `felixctl history skip --help`");
    }
    Failure::failed(format!("found {}", found.join(" and ")))
        .with_code("history_damaged")
        .with_hint(hints.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(end: u64, key: Option<&str>) -> ObjectFault {
        ObjectFault {
            object: "a.piece".into(),
            start: 0,
            end,
            key: key.map(Into::into),
            is_manifest: 0,
            is_intact: 0,
        }
    }

    #[test]
    fn the_summary_counts_forgotten_keys_apart_from_damage() {
        let faults = [fault(10, None), fault(20, Some("k")), fault(30, Some("k"))];
        assert_eq!(
            summarise(&faults).message,
            "found 1 missing or damaged object and 2 objects encrypted with a forgotten key"
        );
    }

    #[test]
    fn skip_mentions_the_disk_only_if_it_may_have_lost_records() {
        assert!(!may_reach(&fault(10, None), 10));
        assert!(may_reach(&fault(11, None), 10));
    }
}
