//! Tests logs with very many aborted transactions. Aborting that many takes too long, so the tests write the logs.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use felix_client::raw::RawFetch;
use felix_client::{PageLimits, Record};
use felix_e2e::cluster::{Outcome, PATIENCE, until};
use felix_e2e::{Home, Node};
use felix_model::batch::{BatchBuilder, BatchOptions, ProducerStamp, checksum};
use felix_model::transaction::{
    self, Control, IdHash, ProducerEpoch, Stamp, Step, is_native_producers, set_transactional,
};
use felix_model::{BatchHeader, Offset, ProducerId, ShardIndex, patch};
use tokio::time::timeout;

use crate::transactions::{fetch_from, values};

const PRODUCER: ProducerEpoch = ProducerEpoch {
    id: ProducerId(7),
    epoch: 0,
};

/// A stopped node with the stream `s`.
struct Written {
    home: Home,
    /// The shard's directory.
    shard: PathBuf,
    committed: Vec<String>,
    end: u64,
}

impl Written {
    /// Writes a plain record and `count` transactions of one record each. Only every thousandth commits.
    async fn new(cleanup: &str, count: u32) -> Outcome<Self> {
        let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
        let node = home.start().await?;
        (home.ok(&["stream", "create", "s", "--cleanup", cleanup])).await?;
        let plain = Record::new("plain").key("plain");
        node.client().await?.publish("s", plain).await?;
        node.stop().await?;
        let mut segments = home.segments("/s@")?.into_iter();
        let segment = segments.rfind(|it| it.parent().is_some_and(|it| it.ends_with("data")));
        let segment = segment.ok_or("no segment")?;
        let mut log = fs::read(&segment)?;
        let generation = BatchHeader::parse(&log)?.generation().unwrap_or_default();
        let (mut committed, mut end) = (vec!["plain".to_owned()], 1);
        for number in 1..=count {
            let commits = number % 1000 == 0;
            committed.extend(commits.then(|| number.to_string()));
            let stamp = Stamp {
                generation,
                end: Offset(number.into()),
            };
            for mut batch in batches(number, stamp, commits)? {
                patch(&mut batch, Offset(end), generation);
                log.extend_from_slice(&batch);
                end += 1;
            }
        }
        fs::write(&segment, log)?;
        let shard = segment.ancestors().nth(2).ok_or("no shard")?.to_owned();
        fs::write(shard.join("producers"), "")?;
        Ok(Self {
            home,
            shard,
            committed,
            end,
        })
    }

    /// Checks that a subscriber, a paged read and a raw fetch each get exactly the committed records.
    async fn check_readers(&self, node: &Node) -> Outcome {
        let client = node.client().await?;
        let mut subscriber = client.subscribe("s").from_earliest().await?;
        for expected in &self.committed {
            let event = timeout(PATIENCE, subscriber.next()).await??;
            assert_eq!(event.ok_or("ended")?.payload, *expected);
        }
        let (mut paged, mut next) = (Vec::new(), 0);
        while next < self.end {
            let page = (client.stream_read("s", 0, next, PageLimits::default())).await?;
            paged.extend(page.records.iter().map(|it| it.payload.clone()));
            next = page.next_offset;
        }
        assert_eq!(paged, self.committed);
        let (mut fetched, mut next) = (Vec::new(), 0);
        while next < self.end {
            let fetch = RawFetch {
                max_bytes: 1 << 20,
                min_bytes: 0,
                max_wait_ms: 0,
                committed: false,
                streams: fetch_from(next)?,
            };
            let batches = client.raw().fetch(fetch).await?.batches.joined();
            next = headers(&batches).last().ok_or("no batch")?.next_offset().0;
            fetched.extend(values(batches)?);
        }
        assert_eq!(fetched, self.committed);
        Ok(())
    }

    /// Starts the node, checks its readers, and stops it once it has compacted the log.
    async fn compact(&self) -> Outcome {
        let node = self.home.start().await?;
        self.check_readers(&node).await?;
        until(async || {
            let bytes = node.metric("felix_compaction_bytes_in_total").await?;
            (bytes > 0.0).then_some(()).ok_or_else(|| "no pass".into())
        })
        .await?;
        self.check_readers(&node).await?;
        node.stop().await?;
        Ok(())
    }
}

/// The `Begin`, the record and the marker of a transaction. The record's key and value are its number.
fn batches(number: u32, stamp: Stamp, commits: bool) -> Outcome<[BytesMut; 3]> {
    let control = |step| Control {
        producer: PRODUCER,
        coordinator: ShardIndex::ZERO,
        number: stamp,
        position: stamp,
        step,
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(ProducerStamp {
            id: PRODUCER.id,
            epoch: PRODUCER.epoch,
            base_sequence: i32::try_from(number)?,
        }),
        ..BatchOptions::default()
    });
    let text = number.to_string();
    builder.push(0, Some(text.as_bytes()), Some(text.as_bytes()), &[])?;
    let mut record = builder.finish()?;
    set_transactional(&mut record, true);
    let (id, timeout_ms) = (IdHash([0; 16]), 1000);
    let outcome = match commits {
        true => transaction::Outcome::Commit,
        false => transaction::Outcome::Abort,
    };
    let begin = control(Step::Begin { id, timeout_ms }).batch(0)?;
    Ok([begin, record, control(Step::Marker(outcome)).batch(0)?])
}

fn headers(mut batches: &[u8]) -> impl Iterator<Item = BatchHeader> {
    std::iter::from_fn(move || {
        let header = BatchHeader::parse(batches).ok()?;
        batches = batches.get(header.total_bytes()..)?;
        Some(header)
    })
}

fn files(directory: &Path, extension: &str) -> Outcome<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        files.push(entry?.path());
    }
    files.retain(|path| path.extension().is_some_and(|it| it == extension));
    files.sort();
    Ok(files)
}

#[tokio::test]
async fn no_reader_sees_an_aborted_record_when_the_files_of_aborts_are_lost_or_damaged() -> Outcome
{
    let written = Written::new("delete", 25_000).await?;
    let node = written.home.start().await?;
    written.check_readers(&node).await?;
    node.stop().await?;
    let snapshot = fs::metadata(written.shard.join("producers.snapshot"))?;
    assert!(snapshot.len() < 20_000, "{snapshot:?}");

    let saved = files(&written.shard, "aborted")?;
    let [lost, damaged, replaced] = saved.as_slice() else {
        return Err(format!("expected three files: {saved:?}").into());
    };
    fs::rename(lost, replaced)?;
    let intact = fs::read(damaged)?;
    let mut flipped = intact.clone();
    *flipped.get_mut(1000).ok_or("a short file")? ^= 1;
    fs::write(damaged, flipped)?;
    let node = written.home.start().await?;
    written.check_readers(&node).await?;
    assert_eq!(files(&written.shard, "aborted")?, saved);
    assert!(fs::read(damaged)? == intact, "the file was not rebuilt");
    Ok(())
}

#[tokio::test]
async fn aborted_records_stay_hidden_when_an_uncompacted_copy_replaces_the_log() -> Outcome {
    let written = Written::new("compact", 10_000).await?;
    let (data, copy) = (written.shard.join("data"), written.home.path().join("copy"));
    fs::create_dir(&copy)?;
    for entry in fs::read_dir(&data)? {
        let name = entry?.file_name();
        fs::copy(data.join(&name), copy.join(&name))?;
    }
    written.compact().await?;
    // The next snapshot comes from a replay of the compacted log, so it lists no abort.
    fs::remove_file(written.shard.join("producers.snapshot"))?;
    let node = written.home.start().await?;
    written.check_readers(&node).await?;
    node.stop().await?;
    assert_eq!(files(&written.shard, "aborted")?, Vec::<PathBuf>::new());

    fs::remove_dir_all(&data)?;
    fs::rename(&copy, &data)?;
    written.check_readers(&written.home.start().await?).await
}

#[tokio::test]
async fn the_day_for_which_markers_stay_counts_across_a_restart() -> Outcome {
    let written = Written::new("compact", 5_000).await?;
    written.compact().await?;
    // Date the notes back to 1970.
    let path = written.shard.join("emptied");
    let mut notes = fs::read(&path)?;
    notes.truncate(notes.len() - 4);
    notes.get_mut(12..20).ok_or("a short file")?.fill(0);
    notes.extend(checksum(&notes).to_be_bytes());
    fs::write(&path, notes)?;

    let node = written.home.start().await?;
    let client = node.client().await?;
    for _ in 0..4 {
        let filler = Record::new(Bytes::from(vec![b'x'; 500_000])).key("filler");
        client.publish("s", filler).await?;
    }
    until(async || {
        let mut controls = 0;
        for segment in files(&written.shard.join("data"), "log")? {
            let batches = fs::read(segment)?;
            // The filler's overwritten batches leave stubs of their own.
            let of_transactions = headers(&batches).filter(|it| !is_native_producers(it));
            controls += of_transactions.filter(BatchHeader::is_control).count();
        }
        let is_done = controls == 2 * (written.committed.len() - 1);
        (is_done.then_some(())).ok_or_else(|| format!("{controls} control records remain").into())
    })
    .await
}
