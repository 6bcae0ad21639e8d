//! Tests how compaction treats the records, `Begin`s and markers of transactions.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use felix_journal::compact::{
    Decisions, EmptyTransactions, NewestByKey, ProducerBatches, Threshold, WithTransactions,
    is_due, is_due_below,
};
use felix_journal::replica::Survivors;
use felix_journal::{Compacted, Log, LogOptions, SimDisk};
use felix_model::transaction::{
    Control, IdHash, Outcome, ProducerEpoch, Stamp, Step, is_stub, set_transactional,
};
use felix_model::{
    BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, ProducerId, ProducerStamp,
    Records, ShardIndex, TimeMs, patch, verify,
};

use crate::common::keyed::upto;
use crate::common::{Dice, batch_at, open, small};

const GRACE_MS: u64 = 100;

/// The writes of a shard so far, and its knowledge of their transactions. Producer `n` has coordinator `n % 2`.
#[derive(Default)]
struct History {
    batches: Vec<Bytes>,
    /// The `Begin` of each open transaction, and the offsets of its batches.
    open: BTreeMap<u64, (Offset, Vec<Offset>)>,
    aborted: BTreeSet<Offset>,
    fences: BTreeMap<ShardIndex, Stamp>,
    last_batches: BTreeMap<u64, Offset>,
    /// A batch whose outcome cannot be found out.
    unknown: Option<Offset>,
}

impl Decisions for History {
    fn is_aborted(&self, batch: &BatchHeader) -> Option<bool> {
        (self.unknown != Some(batch.base())).then(|| self.aborted.contains(&batch.base()))
    }

    fn is_fence(&self, marker: &Control) -> bool {
        self.fences.get(&marker.coordinator) == Some(&marker.position)
    }
}

struct Leader {
    log: Log,
    history: History,
    emptied: EmptyTransactions,
    leaves_stubs: bool,
}

impl Leader {
    fn new() -> Self {
        Self {
            log: open(&SimDisk::new(1), small()).0,
            history: History::default(),
            emptied: EmptyTransactions::default(),
            leaves_stubs: true,
        }
    }

    fn append(&mut self, mut batch: BytesMut) -> Offset {
        let base = self.log.end();
        patch(&mut batch, base, Generation(1));
        let batch = batch.freeze();
        self.log.append(std::slice::from_ref(&batch)).unwrap();
        self.history.batches.push(batch);
        base
    }

    fn control(&mut self, producer: u64, begun: Offset, step: Step) -> Control {
        let stamp = |end: Offset| Stamp {
            generation: Generation(1),
            end,
        };
        let control = Control {
            producer: ProducerEpoch {
                id: ProducerId(producer),
                epoch: 0,
            },
            coordinator: ShardIndex(producer as u32 % 2),
            number: stamp(begun),
            position: stamp(self.log.end()),
            step,
        };
        self.append(control.batch(0).unwrap());
        control
    }

    fn begin(&mut self, producer: u64) {
        let (begun, id, timeout_ms) = (self.log.end(), IdHash([0; 16]), 1);
        self.control(producer, begun, Step::Begin { id, timeout_ms });
        self.history.open.insert(producer, (begun, Vec::new()));
    }

    /// Appends one batch of `key=value` pairs to a producer's transaction. Producer 0 writes plain records. The value
    /// `null` deletes its key.
    fn write(&mut self, producer: u64, pairs: &str) {
        let stamp = ProducerStamp {
            id: ProducerId(producer),
            epoch: 0,
            base_sequence: 40,
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: (producer > 0).then_some(stamp),
            ..BatchOptions::default()
        });
        for (key, value) in pairs.split(' ').map(|it| it.split_once('=').unwrap()) {
            let value = (value != "null").then_some(value.as_bytes());
            builder.push(0, Some(key.as_bytes()), value, &[]).unwrap();
        }
        let mut batch = builder.finish().unwrap();
        set_transactional(&mut batch, producer > 0);
        let base = self.append(batch);
        if let Some((_, batches)) = self.history.open.get_mut(&producer) {
            batches.push(base);
        }
    }

    /// Makes the shard remember the producer's newest batch, which must be in its open transaction.
    fn remember(&mut self, producer: u64) {
        let (_, batches) = self.history.open.get(&producer).unwrap();
        let last = *batches.last().unwrap();
        self.history.last_batches.insert(producer, last);
    }

    fn end(&mut self, producer: u64, outcome: Outcome) {
        let (begun, batches) = self.history.open.remove(&producer).unwrap();
        let marker = self.control(producer, begun, Step::Marker(outcome));
        let history = &mut self.history;
        history.fences.insert(marker.coordinator, marker.position);
        if outcome == Outcome::Abort {
            history.aborted.extend(batches);
        }
    }

    fn transaction(&mut self, producer: u64, pairs: &str, outcome: Outcome) {
        self.begin(producer);
        self.write(producer, pairs);
        self.end(producer, outcome);
    }

    fn compact(&mut self, now: u64) {
        self.compact_and_report(now, true);
    }

    fn compact_and_report(&mut self, now: u64, is_complete: bool) {
        let end = self.log.close_segment().unwrap();
        let history = &self.history;
        let stable = history.open.values().map(|it| it.0).min().unwrap_or(end);
        let last = BTreeSet::from_iter(history.last_batches.values().copied());
        let remembered = ProducerBatches {
            last: last.clone(),
            ..ProducerBatches::default()
        };
        let mut newest = NewestByKey::gather_committed(
            usize::MAX,
            &self.log.reader(),
            upto(stable),
            &|batch| history.is_aborted(batch) != Some(false),
            &mut |_| ControlFlow::Continue(()),
        )
        .unwrap()
        .with_remembered(remembered, TimeMs(0))
        .with_stubs(self.leaves_stubs)
        .with_tombstones_expired_below(if now < GRACE_MS { Offset::ZERO } else { stable });
        let (earlier, time) = (std::mem::take(&mut self.emptied), TimeMs(now));
        let mut keep = WithTransactions::new(&mut newest, history, &last, earlier, time, GRACE_MS);
        let done = self.log.compact(upto(stable), &mut keep).unwrap();
        assert_eq!(done.is_complete, history.unknown.is_none());
        let done = Compacted {
            is_complete,
            ..done
        };
        let mut file = Vec::new();
        keep.finish(Some(&done), time).put(&mut file);
        self.emptied = EmptyTransactions::read(&file, time).unwrap();
    }

    /// Appends the missing batches to a follower, and repeats the compaction there.
    fn replicate(&self, follower: &mut Log) {
        let end = follower.end();
        let missing = self.history.batches.iter();
        for batch in missing.filter(|it| BatchHeader::parse(it).unwrap().base() >= end) {
            follower.append(std::slice::from_ref(batch)).unwrap();
        }
        follower.close_segment().unwrap();
        let list = Survivors::list(&self.log.reader()).unwrap();
        let mut survivors = Survivors::parse(list).unwrap();
        let options = upto(survivors.below());
        follower.compact(options, &mut survivors).unwrap();
    }

    /// One word for each record: `key=value`, or the kind of control record and its producer.
    fn words(&self) -> String {
        let mut words = Vec::new();
        for batch in batches(&self.log) {
            let header = verify(&batch).unwrap();
            let kind = match Control::parse(&batch).map(|it| it.step) {
                Some(Step::Begin { .. }) => "begin",
                Some(Step::Marker(Outcome::Commit)) => "commit",
                Some(Step::Marker(Outcome::Abort)) => "abort",
                None if is_stub(&header) => "stub",
                None => {
                    words.extend(pairs(&batch).map(|(key, value)| format!("{key}={value}")));
                    continue;
                }
            };
            words.push(format!("{kind}{}", header.producer_id));
        }
        words.join(" ")
    }
}

fn batches(log: &Log) -> Vec<Bytes> {
    let (mut found, mut next) = (Vec::new(), log.start());
    while next < log.end() {
        let page = log.reader().read(next, 4096, log.end()).unwrap();
        found.extend(page.batches);
        next = page.next;
    }
    found
}

fn pairs(batch: &Bytes) -> impl Iterator<Item = (String, String)> + use<> {
    let text = |bytes: Option<Bytes>| {
        String::from_utf8(bytes.as_deref().unwrap_or(b"null").to_vec()).unwrap()
    };
    let records = Records::new(batch).unwrap().map(Result::unwrap);
    records.map(move |record| (text(record.key), text(record.value)))
}

/// Each key's committed value and the open transactions, as a replica finds them that has only these batches.
fn replay(batches: &[Bytes]) -> (BTreeMap<String, String>, Vec<i64>) {
    let (mut open, mut committed) = (BTreeMap::<_, Vec<&Bytes>>::new(), Vec::new());
    for batch in batches {
        let header = BatchHeader::parse(batch).unwrap();
        let producer = header.producer_id;
        match Control::parse(batch).map(|it| it.step) {
            Some(Step::Begin { .. }) => assert_eq!(open.insert(producer, Vec::new()), None),
            Some(Step::Marker(Outcome::Abort)) => drop(open.remove(&producer)),
            Some(Step::Marker(Outcome::Commit)) => {
                committed.extend(open.remove(&producer).unwrap_or_default());
            }
            None if header.is_control() => {}
            None if header.is_transactional() => open.get_mut(&producer).unwrap().push(batch),
            None => committed.push(batch),
        }
    }
    committed.sort_by_key(|batch| BatchHeader::parse(batch).unwrap().base());
    let values = committed.into_iter().flat_map(pairs).collect();
    (values, open.into_keys().collect())
}

#[test]
fn aborted_records_are_removed_and_replace_nothing() {
    let mut leader = Leader::new();
    leader.write(0, "a=plain b=plain");
    leader.transaction(1, "a=aborted c=aborted", Outcome::Abort);
    leader.transaction(1, "b=committed", Outcome::Commit);
    leader.compact(0);
    assert_eq!(
        leader.words(),
        "a=plain begin1 abort1 begin1 b=committed commit1"
    );
}

#[test]
fn a_transaction_that_ended_above_the_stable_mark_is_judged_by_its_marker() {
    let mut leader = Leader::new();
    leader.write(0, "a=plain b=plain c=plain");
    for (producer, pair) in [(1, "a=aborted"), (2, "b=committed"), (3, "c=open")] {
        leader.begin(producer);
        leader.write(producer, pair);
    }
    leader.end(1, Outcome::Abort);
    leader.end(2, Outcome::Commit);
    leader.transaction(1, "d=later", Outcome::Commit);
    for pass in 0..3 {
        leader.compact(pass * GRACE_MS);
        assert_eq!(
            leader.words(),
            "a=plain c=plain begin1 begin2 b=committed begin3 c=open abort1 commit2 begin1 d=later commit1"
        );
    }
}

#[test]
fn a_producers_aborted_last_batch_leaves_only_its_sequences_until_the_next_one() {
    let mut leader = Leader::new();
    leader.write(0, "a=plain");
    leader.begin(1);
    leader.write(1, "a=aborted b=aborted");
    leader.remember(1);
    leader.end(1, Outcome::Abort);
    leader.compact(0);
    assert_eq!(leader.words(), "a=plain begin1 stub1 abort1");
    let stub = verify(batches(&leader.log).get(2).unwrap()).unwrap();
    assert_eq!((stub.base_sequence, stub.offsets()), (40, 2));

    leader.begin(1);
    leader.write(1, "c=next");
    leader.remember(1);
    leader.end(1, Outcome::Commit);
    leader.compact(1);
    assert_eq!(
        leader.words(),
        "a=plain begin1 abort1 begin1 c=next commit1"
    );
}

#[test]
fn a_deleted_value_leaves_its_producers_last_batch() {
    let mut leader = Leader::new();
    let mut follower = open(&SimDisk::new(2), small()).0;
    leader.begin(1);
    leader.write(1, "a=secret b=secret");
    leader.remember(1);
    leader.end(1, Outcome::Commit);
    for (deleted, left) in [
        ("a=null", "begin1 b=secret commit1 a=null"),
        ("b=null", "begin1 stub1 commit1 a=null b=null"),
    ] {
        leader.write(0, deleted);
        leader.compact(0);
        assert_eq!(leader.words(), left);
        leader.replicate(&mut follower);
        assert_eq!(batches(&follower), batches(&leader.log));
        let last = verify(batches(&follower).get(1).unwrap()).unwrap();
        assert_eq!((last.base_sequence, last.offsets()), (40, 2));
    }
}

#[test]
fn control_records_go_a_grace_period_after_their_records_but_the_fence_stays() {
    let mut leader = Leader::new();
    leader.transaction(1, "a=old", Outcome::Commit);
    leader.transaction(3, "b=kept", Outcome::Commit);
    leader.transaction(2, "c=aborted", Outcome::Abort);
    leader.compact(0);
    leader.write(0, "a=new");
    // The first transaction is older than the grace period, but loses its record only now.
    leader.compact(GRACE_MS);
    let waiting = "begin1 commit1 begin3 b=kept commit3 abort2 a=new";
    assert_eq!(leader.words(), waiting);
    leader.compact(2 * GRACE_MS - 1);
    assert_eq!(leader.words(), waiting);
    leader.compact(2 * GRACE_MS);
    assert_eq!(leader.words(), "begin3 b=kept commit3 abort2 a=new");

    leader.transaction(4, "d=fence", Outcome::Commit);
    leader.compact(3 * GRACE_MS);
    assert_eq!(
        leader.words(),
        "begin3 b=kept commit3 a=new begin4 d=fence commit4"
    );
}

#[test]
fn a_pass_that_was_stopped_starts_no_grace_period() {
    let mut leader = Leader::new();
    leader.transaction(1, "a=aborted", Outcome::Abort);
    leader.compact_and_report(0, false);
    leader.compact(GRACE_MS);
    assert_eq!(leader.words(), "begin1 abort1");
}

#[test]
fn a_pass_stops_at_a_batch_whose_outcome_is_unknown() {
    let mut leader = Leader::new();
    leader.transaction(1, "a=aborted", Outcome::Abort);
    leader.history.unknown = Some(Offset(1));
    leader.compact_and_report(0, false);
    assert_eq!(leader.words(), "begin1 a=aborted abort1");
    assert_eq!(leader.log.reader().cleaned_to(), Offset::ZERO);
}

#[test]
fn a_deleted_key_does_not_return_because_a_remembered_batch_kept_its_value() {
    let mut leader = Leader::new();
    leader.leaves_stubs = false;
    leader.write(0, "b=old");
    leader.begin(1);
    leader.write(1, "a=old");
    leader.remember(1);
    leader.end(1, Outcome::Commit);
    leader.write(0, "a=null b=null");
    for pass in 1..3 {
        leader.compact(pass * GRACE_MS);
        assert_eq!(leader.words(), "begin1 a=old commit1 a=null");
        leader.history.last_batches.clear();
    }
}

#[test]
fn an_open_transaction_does_not_keep_a_log_due() {
    let (mut log, _) = open(&SimDisk::new(1), LogOptions::default());
    for base in 0..4 {
        log.append(&[batch_at(base, 1, 0, 600_000)]).unwrap();
    }
    log.close_segment().unwrap();
    let (reader, stable) = (log.reader(), Offset(1));
    assert!(
        is_due(&reader, Threshold::default())
            && is_due_below(&reader, log.end(), Threshold::default())
    );
    assert!(!is_due_below(&reader, stable, Threshold::default()));
}

#[test]
fn followers_and_new_replicas_reach_the_leaders_state() {
    for seed in 0..20 {
        let (mut dice, mut leader) = (Dice::new(seed), Leader::new());
        leader.leaves_stubs = seed % 4 > 0;
        let mut followers = [2, 3].map(|disk| open(&SimDisk::new(disk), small()).0);
        for step in 1..=400 {
            let producer = dice.below(4);
            let pairs = format!("{}={step} {}={step}", dice.below(9), dice.below(9));
            match (leader.history.open.contains_key(&producer), dice.below(4)) {
                _ if producer == 0 => leader.write(0, &pairs),
                (false, _) => leader.begin(producer),
                (true, 0) => leader.end(producer, Outcome::Abort),
                (true, 1) => leader.end(producer, Outcome::Commit),
                (true, _) => {
                    leader.write(producer, &pairs);
                    leader.remember(producer);
                }
            }
            if step % 20 == 0 {
                leader.compact(step * 2);
                let compacted = batches(&leader.log);
                assert_eq!(
                    replay(&compacted),
                    replay(&leader.history.batches),
                    "{seed}"
                );
                // The second follower repeats ten passes at once.
                for follower in followers.iter_mut().take(1 + usize::from(step % 200 == 0)) {
                    leader.replicate(follower);
                    assert_eq!(batches(follower), compacted, "{seed}");
                }
            }
        }
        let is_control = |batch: &&Bytes| Control::parse(batch).is_some();
        let controls = |batches: &[Bytes]| batches.iter().filter(is_control).count();
        assert!(controls(&batches(&leader.log)) < controls(&leader.history.batches) * 2 / 3);
    }
}
