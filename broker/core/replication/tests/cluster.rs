//! Three brokers in one process, with real connections and real journals on simulated disks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use felix_journal::{
    Completions, Disk, DiskError, Journal, JournalOptions, LogOptions, LogReader, SimDisk,
    SyncMode, WriteFailure,
};
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, Records};
use felix_replication::{
    Assignment, Event, Leader, LogId, MemberId, Options, Peer, Phase, Replicas, Snapshots,
    StartFailed, Status, Storage,
};
use tokio::sync::{mpsc, watch};

/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    pub(crate) disks: Vec<SimDisk>,
    pub(crate) brokers: BTreeMap<usize, Broker>,
    pub(crate) assignment: Assignment,
    pub(crate) storage: Storage,
    pub(crate) root: tempfile::TempDir,
}

pub(crate) struct Broker {
    pub(crate) replicas: Replicas,
    pub(crate) discarded: Arc<Discarded>,
    events: mpsc::UnboundedReceiver<(LogId, Event)>,
}

impl Broker {
    pub(crate) async fn start(disk: Arc<dyn Disk>, root: &Path) -> Result<Self, StartFailed> {
        felix_journal::durable::create_dirs(disk.as_ref(), root)?;
        let journal = Arc::new(Journal::start(
            Arc::clone(&disk),
            root,
            JournalOptions::default(),
        )?);
        let discarded = Arc::new(Discarded::default());
        let options = Options {
            dir: root.join("replication"),
            listen: ([127, 0, 0, 1], 0).into(),
            journal,
            disk,
            snapshots: Arc::clone(&discarded) as _,
            commit_deadline: PATIENCE,
            clock: || {
                felix_model::TimeMs(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64)
            },
        };
        let (sender, events) = mpsc::unbounded_channel();
        let replicas = Replicas::start(options, sender).await?;
        Ok(Self {
            replicas,
            discarded,
            events,
        })
    }

    pub(crate) fn peer(&self) -> Peer {
        Peer {
            address: self.replicas.address().to_string(),
            fingerprint: self.replicas.fingerprint().to_owned(),
        }
    }

    pub(crate) async fn event(&mut self) -> Event {
        patiently(self.events.recv()).await.unwrap().1
    }
}

impl Cluster {
    /// Brokers 0, 1 and 2, with no assignment yet.
    pub(crate) async fn start(sync: SyncMode) -> Self {
        let root = tempfile::tempdir().unwrap();
        let options = LogOptions {
            segment_bytes: 4096,
            ..LogOptions::default()
        };
        let mut cluster = Self {
            disks: (0..3).map(SimDisk::new).collect(),
            brokers: BTreeMap::new(),
            assignment: Assignment {
                generation: Generation::ZERO,
                leader: id(0),
                replicas: (0..3).map(id).collect(),
                joining: Vec::new(),
                loss: None,
            },
            storage: Storage {
                dir: root.path().join("shard/data"),
                options,
                sync,
                starts_bare: false,
            },
            root,
        };
        for broker in 0..3 {
            cluster.restart(broker).await;
        }
        cluster
    }

    pub(crate) async fn restart(&mut self, broker: usize) {
        let started = Broker::start(Arc::new(self.disks[broker].clone()), self.root.path());
        self.brokers.insert(broker, started.await.unwrap());
        self.announce();
    }

    /// Ends a broker and leaves its disk as `kill -9` would.
    pub(crate) async fn kill(&mut self, broker: usize) {
        let ended = self.brokers.remove(&broker).unwrap();
        self.announce();
        self.disks[broker] = self.disks[broker].fork();
        self.disks[broker].kill();
        patiently(ended.replicas.stop()).await;
    }

    pub(crate) fn announce(&self) {
        let peers: BTreeMap<_, _> = self
            .brokers
            .iter()
            .map(|(index, broker)| (id(*index), broker.peer()))
            .collect();
        for (index, Broker { replicas, .. }) in &self.brokers {
            replicas.set_peers(peers.clone());
            if self.assignment.generation > Generation::ZERO {
                replicas.assign(
                    &log(),
                    id(*index),
                    self.storage.clone(),
                    self.assignment.clone(),
                );
            }
        }
    }

    /// Names a leader, and gives it the generations that it asks for until it serves.
    pub(crate) async fn elect(&mut self, broker: usize) -> Writer {
        self.assignment.leader = id(broker);
        self.assignment.generation.0 += 1;
        loop {
            self.announce();
            let generation = self.assignment.generation;
            let event = self.event(broker).await;
            if event == (Event::Leading { generation }) {
                return Writer::of(self.replicas(broker)).await;
            }
            if let Event::NeedsGeneration { above, .. } = event {
                self.assignment.generation = generation.max(Generation(above.0 + 1));
            }
        }
    }

    pub(crate) async fn event(&mut self, broker: usize) -> Event {
        self.brokers.get_mut(&broker).unwrap().event().await
    }

    pub(crate) fn replicas(&self, broker: usize) -> &Replicas {
        &self.brokers[&broker].replicas
    }

    pub(crate) async fn status(&self, broker: usize) -> Status {
        self.replicas(broker)
            .status(&log())
            .await
            .unwrap_or_default()
    }

    pub(crate) async fn reader(&self, broker: usize) -> LogReader {
        self.replicas(broker).reader(&log()).await.unwrap().0
    }

    /// Waits until a follower holds all that the leader wrote, and has saved that it does.
    pub(crate) async fn caught_up(&self, broker: usize, writer: &Writer) -> LogReader {
        until(async || {
            let Status {
                phase,
                generation,
                end,
                may_have_forgotten,
                ..
            } = self.status(broker).await;
            (phase, generation, end, may_have_forgotten)
                == (
                    Phase::Following,
                    writer.leader.generation,
                    writer.end,
                    false,
                )
        })
        .await;
        self.reader(broker).await
    }

    pub(crate) fn promises(&self) -> PathBuf {
        self.root.path().join("replication/promises")
    }
}

pub(crate) struct Writer {
    pub(crate) leader: Leader,
    pub(crate) end: Offset,
    outcome: watch::Receiver<Result<Offset, Offset>>,
}

impl Writer {
    pub(crate) async fn of(replicas: &Replicas) -> Self {
        let (sender, outcome) = watch::channel(Ok(Offset::ZERO));
        let leader = patiently(replicas.lead(&log(), Arc::new(Outcome(sender))))
            .await
            .unwrap();
        Self {
            end: leader.end,
            leader,
            outcome,
        }
    }

    pub(crate) fn send(&mut self, records: &[(&str, Option<&str>)]) {
        let batch = batch(self.end, self.leader.generation, records);
        self.end = self.end.plus(records.len() as u64);
        self.leader.write(batch, self.end);
    }

    /// Commits batches of two records: one overwrites the key `hot`, the other one of 20 keys.
    pub(crate) async fn commit(&mut self, batches: usize) {
        for index in 0..batches {
            let (key, value) = (format!("key-{}", index % 20), format!("{:050}", self.end.0));
            self.send(&[("hot", Some(&value)), (&key, Some(&value))]);
        }
        assert_eq!(self.outcome().await, Ok(self.end));
    }

    /// The end once all is committed, or the offset from which writes failed.
    pub(crate) async fn outcome(&mut self) -> Result<Offset, Offset> {
        let settled = self
            .outcome
            .wait_for(|outcome| outcome.is_err() || *outcome == Ok(self.end));
        *patiently(settled).await.unwrap()
    }

    pub(crate) fn records(&self) -> Contents {
        records(&self.leader.log.reader())
    }
}

pub(crate) struct Outcome(pub(crate) watch::Sender<Result<Offset, Offset>>);

impl Completions for Outcome {
    fn written(&self, _end: Offset) {}

    fn flushed(&self, end: Offset) {
        let _ = self.0.send(Ok(end));
    }

    fn failed(&self, from: Offset, _why: WriteFailure) {
        let _ = self.0.send(Err(from));
    }
}

/// The offsets from which snapshots were discarded, and whether that fails.
#[derive(Debug, Default)]
pub(crate) struct Discarded(pub(crate) Mutex<Vec<Offset>>, pub(crate) AtomicBool);

impl Snapshots for Discarded {
    fn discard(&self, dir: &Path, from: Offset) -> Result<(), DiskError> {
        self.0.lock().unwrap().push(from);
        if self.1.load(Ordering::SeqCst) {
            return Err(DiskError::new(
                "remove",
                dir,
                &std::io::ErrorKind::Other.into(),
            ));
        }
        Ok(())
    }
}

pub(crate) fn id(broker: usize) -> MemberId {
    MemberId(broker as u32)
}

pub(crate) fn log() -> LogId {
    "orders/0".into()
}

pub(crate) fn batch(
    base: Offset,
    generation: Generation,
    records: &[(&str, Option<&str>)],
) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for (key, value) in records {
        builder
            .push(1, Some(key.as_bytes()), value.map(str::as_bytes), &[])
            .unwrap();
    }
    let mut batch = builder.finish().unwrap();
    felix_model::patch(&mut batch, base, generation);
    batch.freeze()
}

pub(crate) type Contents = Vec<(Offset, Option<Bytes>, Option<Bytes>)>;

/// Offset, key and value of every record but the start records.
pub(crate) fn records(log: &LogReader) -> Contents {
    let (mut found, mut next) = (Vec::new(), log.start());
    while next < log.end() {
        let page = log.read(next, 1 << 20, log.end()).unwrap();
        let batches = page
            .batches
            .iter()
            .map(|batch| Records::new(batch).unwrap());
        let records = batches
            .filter(|records| !records.header().is_control())
            .flatten();
        found.extend(
            records
                .map(Result::unwrap)
                .map(|record| (record.offset, record.key, record.value)),
        );
        next = page.next;
    }
    found
}

pub(crate) async fn patiently<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap()
}

/// Polls a state that has no event.
pub(crate) async fn until(is_reached: impl AsyncFn() -> bool) {
    let mut polls = tokio::time::interval(Duration::from_millis(10));
    patiently(async {
        while !is_reached().await {
            polls.tick().await;
        }
    })
    .await;
}
