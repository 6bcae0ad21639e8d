//! Compares a cache's shard with a serial model, under random transactions, plain operations, repeated and late
//! messages, failed writes, compaction and crashes.
//!
//! The model changes only when the shard answers. Writes are answered in log order, so each answer must be right for
//! the model as it is then.

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, VecDeque};

    use bytes::Bytes;
    use felix_engine::cache::{
        CacheAnswer, CacheControl, CacheEffect, CacheInput, CacheOp, CacheOptions, CacheRefused,
        CacheShard, CacheTicket, Compaction, Condition, Fold, LOCK_WAIT_MS, Tell, TransactionWrite,
    };
    use felix_engine::keyed::{Change, snapshot};
    use felix_engine::transactions::RejectionKind;
    use felix_engine::{
        AppendRefused, CloseReason, CommitWhen, Effect, Input, ProducerTable, Shard, ShardOptions,
        WriteFailure,
    };
    use felix_model::forms::{Keyed, TransactionRecord};
    use felix_model::transaction::{
        Control, IdHash, Outcome, ProducerEpoch, Stamp, Step, is_transactional,
    };
    use felix_model::{Generation, Offset, ProducerId, Record, Records, ShardIndex, TimeMs};

    const SEEDS: u64 = 200;
    const STEPS: u64 = 500;
    const PRODUCERS: u64 = 4;
    const GRACE_MS: u64 = 50;

    struct Transaction {
        begin: Control,
        writes: Vec<TransactionWrite>,
        marker: Option<Control>,
        /// The step at which the shard accepted its `Begin`.
        prepared: Option<u64>,
        is_finished: bool,
    }

    impl Transaction {
        fn is_locking(&self) -> bool {
            self.prepared.is_some() && !self.is_finished
        }

        fn touches(&self, key: &[u8], how: fn(&Change) -> bool) -> bool {
            (self.writes.iter()).any(|write| write.key == key && how(&write.change))
        }
    }

    fn adds(change: &Change) -> bool {
        matches!(change, Change::Add(_))
    }

    fn uses_entry(change: &Change) -> bool {
        !adds(change)
    }

    fn changes_entry(change: &Change) -> bool {
        matches!(change, Change::Put { .. } | Change::Delete)
    }

    enum Asked {
        Plain { op: CacheOp, step: u64, at: u64 },
        Begin(usize),
        Marker(usize),
    }

    struct World {
        dice: u64,
        now: u64,
        step: u64,
        cache: CacheShard,
        log: Vec<Record>,
        in_flight: VecDeque<Vec<Record>>,
        snapshot: Option<Vec<u8>>,
        asked: BTreeMap<u64, Asked>,
        /// Numbers tickets, values and the coordinators' positions.
        serial: u64,
        transactions: Vec<Transaction>,
        /// The model's values and expiry times. Each value is unique.
        entries: BTreeMap<Bytes, (Bytes, Option<u64>)>,
        sums: BTreeMap<Bytes, i64>,
        /// The offset at which each value was last written.
        versions: BTreeMap<Bytes, Offset>,
        seen: BTreeSet<&'static str>,
    }

    fn open(end: Offset, fold: Fold) -> CacheShard {
        let mut shard = ShardOptions::durable(CommitWhen::Written);
        shard.end = end;
        let options = CacheOptions {
            tombstone_grace_ms: GRACE_MS,
            ..CacheOptions::default()
        };
        CacheShard::new(Shard::new(shard, ProducerTable::new(0)), options, fold)
    }

    fn empty() -> Fold {
        Fold::new(CacheOptions::default().once)
    }

    fn write(key: &'static str, change: Change) -> TransactionWrite {
        TransactionWrite {
            key: key.into(),
            change,
            condition: None,
        }
    }

    impl World {
        fn new(seed: u64) -> Self {
            Self {
                dice: seed,
                now: 1_000,
                step: 0,
                cache: open(Offset::ZERO, empty()),
                log: Vec::new(),
                in_flight: VecDeque::new(),
                snapshot: None,
                asked: BTreeMap::new(),
                serial: 0,
                transactions: Vec::new(),
                entries: BTreeMap::new(),
                sums: BTreeMap::new(),
                versions: BTreeMap::new(),
                seen: BTreeSet::new(),
            }
        }

        fn roll(&mut self, sides: u64) -> u64 {
            self.dice = (self.dice.wrapping_mul(0x5851_f42d_4c95_7f2d)).wrapping_add(1);
            (self.dice >> 33) % sides
        }

        fn next(&mut self) -> u64 {
            self.serial += 1;
            self.serial
        }

        fn position(&mut self) -> Stamp {
            Stamp {
                generation: Generation(1),
                end: Offset(self.next()),
            }
        }

        fn key(&mut self) -> Bytes {
            format!("k{}", self.roll(6)).into()
        }

        fn value(&mut self) -> Bytes {
            format!("v{}", self.next()).into()
        }

        fn delta(&mut self) -> i64 {
            match self.roll(8) {
                0 => i64::MAX / 2 + 1,
                1 => i64::MIN / 2 - 1,
                delta => delta as i64 - 4,
            }
        }

        fn live(&self, key: &[u8]) -> Option<&Bytes> {
            let (value, expires) = self.entries.get(key)?;
            expires.is_none_or(|at| at > self.now).then_some(value)
        }

        fn version(&self, key: &[u8]) -> Option<Offset> {
            self.live(key).map(|value| self.versions[value])
        }

        fn holds(&self, write: &TransactionWrite) -> bool {
            write.condition.is_none_or(|condition| match condition {
                Condition::Absent => self.live(&write.key).is_none(),
                Condition::Version(version) => self.version(&write.key) == Some(version),
            })
        }

        fn locking(&self) -> impl Iterator<Item = &Transaction> {
            self.transactions.iter().filter(|it| it.is_locking())
        }

        fn ask(&mut self, op: CacheOp) {
            let (ticket, step, at) = (self.next(), self.step, self.now);
            let input = CacheInput::Ops(vec![(CacheTicket(ticket), op.clone())]);
            self.asked.insert(ticket, Asked::Plain { op, step, at });
            self.handle(input);
        }

        fn random_op(&mut self) -> CacheOp {
            let key = self.key();
            match self.roll(10) {
                0 | 1 => CacheOp::Put {
                    key,
                    value: self.value(),
                    ttl_ms: None,
                    condition: None,
                },
                2 => CacheOp::Delete {
                    key,
                    version: None,
                    tell: Tell::Done,
                },
                3 | 4 => CacheOp::Add {
                    key,
                    delta: self.delta(),
                    id: None,
                },
                5 => CacheOp::DeleteCounter { key },
                6 => CacheOp::Sum { key },
                7 => CacheOp::List {
                    prefix: key,
                    after: None,
                    limit: 9,
                    value_bytes: 0,
                },
                _ => CacheOp::Get { key },
            }
        }

        fn random_write(&mut self) -> TransactionWrite {
            let key = self.key();
            let change = match self.roll(7) {
                0 | 1 => Change::Put {
                    value: self.value(),
                    ttl_ms: (self.roll(3) == 0).then_some(30),
                },
                2 => Change::Delete,
                3 | 4 => Change::Check,
                _ => Change::Add(self.delta()),
            };
            let current = self.version(&key);
            let condition = match self.roll(8) {
                _ if adds(&change) => None,
                0 => Some(Condition::Absent),
                1..5 => Some(current.map_or(Condition::Absent, Condition::Version)),
                _ => None,
            };
            TransactionWrite {
                key,
                change,
                condition,
            }
        }

        fn begin(&mut self, producer: u64, writes: Vec<TransactionWrite>) -> usize {
            let number = self.position();
            let begin = Control {
                producer: ProducerEpoch {
                    id: ProducerId(producer + 1),
                    epoch: 0,
                },
                coordinator: ShardIndex((producer % 2) as u32),
                number,
                position: number,
                step: Step::Begin {
                    id: IdHash([0; 16]),
                    timeout_ms: 1_000,
                },
            };
            self.transactions.push(Transaction {
                begin,
                writes,
                marker: None,
                prepared: None,
                is_finished: false,
            });
            let index = self.transactions.len() - 1;
            self.send_begin(index);
            index
        }

        fn send(&mut self, asked: Asked, control: Control, writes: Vec<TransactionWrite>) {
            let ticket = CacheTicket(self.next());
            self.asked.insert(ticket.0, asked);
            self.handle(CacheInput::Control(Box::new(CacheControl {
                ticket,
                control,
                writes,
            })));
        }

        fn send_begin(&mut self, index: usize) {
            let Transaction { begin, writes, .. } = &self.transactions[index];
            self.send(Asked::Begin(index), *begin, writes.clone());
        }

        /// Sends a transaction's marker. It gets this outcome unless it is decided already.
        fn end(&mut self, index: usize, outcome: Outcome) {
            let position = self.position();
            let transaction = &mut self.transactions[index];
            let marker = *transaction.marker.get_or_insert(Control {
                position,
                step: Step::Marker(outcome),
                ..transaction.begin
            });
            self.send(Asked::Marker(index), marker, Vec::new());
        }

        /// Takes one producer's transaction a step further, as its coordinator would.
        fn coordinate(&mut self) {
            let producer = self.roll(PRODUCERS);
            let is_its = |it: &Transaction| it.begin.producer.id.0 == producer + 1;
            let open = (self.transactions.iter()).rposition(|it| is_its(it) && !it.is_finished);
            let Some(index) = open else {
                let writes = (0..=self.roll(3)).map(|_| self.random_write()).collect();
                self.begin(producer, writes);
                return;
            };
            let commits = self.roll(4) > 0 && self.transactions[index].prepared.is_some();
            self.end(
                index,
                if commits {
                    Outcome::Commit
                } else {
                    Outcome::Abort
                },
            );
        }

        /// Delivers a copy of a recent message.
        fn repeat(&mut self) {
            let back = 1 + self.roll(12) as usize;
            let Some(index) = self.transactions.len().checked_sub(back) else {
                return;
            };
            match self.roll(2) == 0 && self.transactions[index].marker.is_some() {
                true => self.end(index, Outcome::Abort),
                false => self.send_begin(index),
            }
        }

        fn handle(&mut self, input: CacheInput) {
            let mut effects = Vec::new();
            self.cache.handle(TimeMs(self.now), input, &mut effects);
            for effect in effects {
                match effect {
                    CacheEffect::Log(Effect::Write { batch, .. }) => {
                        self.written(batch.log().unwrap());
                    }
                    CacheEffect::Log(_) => {}
                    CacheEffect::Answer { ticket, outcome } => {
                        match (self.asked.remove(&ticket.0).unwrap(), outcome) {
                            (Asked::Begin(_), Err(CacheRefused::Append(why))) => {
                                self.note(why == AppendRefused::LateBegin, "late begin");
                            }
                            (_, Err(CacheRefused::Append(why))) => assert!(
                                matches!(
                                    why,
                                    AppendRefused::StorageFull | AppendRefused::Closed { .. }
                                ),
                                "{why}"
                            ),
                            (Asked::Plain { at, .. }, Err(CacheRefused::Locked)) => {
                                assert!(
                                    self.now >= at + LOCK_WAIT_MS && self.locking().count() > 0
                                );
                                self.note(true, "timeout");
                            }
                            (Asked::Plain { op, step, .. }, outcome) => {
                                self.plain_answered(op, step, outcome);
                            }
                            (Asked::Begin(index), Ok(CacheAnswer::Transaction(rejection))) => {
                                self.begin_answered(index, rejection.map(|it| it.kind));
                            }
                            (Asked::Marker(index), Ok(CacheAnswer::Transaction(None))) => {
                                self.marker_answered(index);
                            }
                            (_, other) => panic!("{other:?}"),
                        }
                    }
                }
            }
        }

        fn note(&mut self, happened: bool, case: &'static str) {
            self.seen.extend(happened.then_some(case));
        }

        /// Watches show every record that has a key, so none may hold an undecided or aborted value.
        fn written(&mut self, batch: &Bytes) {
            let records: Vec<Record> = Records::new(batch).unwrap().map(Result::unwrap).collect();
            assert_eq!(is_transactional(batch), records[0].key.is_none());
            for record in records.iter().filter(|record| record.key.is_some()) {
                let Keyed::Put { value, .. } = Keyed::read(record).unwrap() else {
                    continue;
                };
                let is_it = |write: &TransactionWrite| matches!(&write.change, Change::Put { value: own, .. } if *own == value);
                let mut all = self.transactions.iter();
                if let Some(writer) = all.find(|it| it.writes.iter().any(is_it)) {
                    let step = writer.marker.map(|marker| marker.step);
                    assert_eq!(step, Some(Step::Marker(Outcome::Commit)));
                }
                self.versions.insert(value, record.offset);
            }
            self.in_flight.push_back(records);
        }

        fn plain_answered(
            &mut self,
            op: CacheOp,
            step: u64,
            outcome: Result<CacheAnswer, CacheRefused>,
        ) {
            let (key, how): (_, fn(&Change) -> bool) = match &op {
                CacheOp::Get { key } | CacheOp::List { prefix: key, .. } => (key, changes_entry),
                CacheOp::Put { key, .. } | CacheOp::Delete { key, .. } => (key, uses_entry),
                CacheOp::Add { key, .. }
                | CacheOp::Sum { key }
                | CacheOp::DeleteCounter { key }
                | CacheOp::ListCounters { prefix: key, .. } => (key, adds),
            };
            let is_write = matches!(op, CacheOp::Put { .. } | CacheOp::Delete { .. });
            let must_precede = |it: &Transaction| is_write || it.prepared < Some(step);
            let overtook = (self.locking()).any(|it| must_precede(it) && it.touches(key, how));
            assert!(!overtook, "{op:?} did not wait for a locked key");
            let (version, sum) = (self.version(key), self.sums.get(key).copied());
            let is_read = matches!(op, CacheOp::Get { .. });
            self.note(is_read && step < self.step, "waiting read");
            match (op, outcome) {
                (CacheOp::Get { .. }, Ok(CacheAnswer::Value(found))) => {
                    assert_eq!(found.map(|it| it.version), version);
                }
                (CacheOp::List { .. }, Ok(CacheAnswer::Page { rows, .. })) => {
                    assert_eq!(rows.first().map(|(_, it)| it.version), version);
                }
                (CacheOp::Put { key, value, .. }, Ok(CacheAnswer::Put { .. })) => {
                    self.entries.insert(key, (value, None));
                }
                (CacheOp::Delete { key, .. }, Ok(CacheAnswer::Deleted(_))) => {
                    self.entries.remove(&key);
                }
                (CacheOp::Sum { .. }, Ok(CacheAnswer::Sum { sum: told, .. })) => {
                    assert_eq!(told, sum);
                }
                (CacheOp::DeleteCounter { key }, Ok(CacheAnswer::Sum { sum: told, .. })) => {
                    assert_eq!(told, self.sums.remove(&key));
                }
                (CacheOp::Add { key, delta, .. }, Ok(CacheAnswer::Sum { sum: told, .. })) => {
                    assert_eq!(told, sum.unwrap_or(0).checked_add(delta));
                    self.sums.insert(key, told.unwrap());
                }
                (CacheOp::Add { delta, .. }, Err(CacheRefused::Overflow { .. })) => {
                    assert_eq!(sum.unwrap_or(0).checked_add(delta), None);
                }
                other => panic!("{other:?}"),
            }
        }

        fn begin_answered(&mut self, index: usize, rejection: Option<RejectionKind>) {
            let transaction = &self.transactions[index];
            assert!(!transaction.is_finished, "a late `Begin` was not fenced");
            if transaction.prepared.is_some() {
                assert_eq!(rejection, None, "a repeat must be acknowledged");
                return self.note(true, "repeated begin");
            }
            let writes = &transaction.writes;
            let holds = writes.iter().all(|write| self.holds(write));
            let meets = |own: fn(&Change) -> bool, other| {
                let mut own = writes.iter().filter(|write| own(&write.change));
                own.any(|write| self.locking().any(|it| it.touches(&write.key, other)))
            };
            let collides = meets(changes_entry, uses_entry) || meets(uses_entry, changes_entry);
            let shares = [meets(adds, adds), meets(uses_entry, uses_entry)];
            match rejection {
                None => {
                    assert!(holds && !collides);
                    self.transactions[index].prepared = Some(self.step);
                    self.note(shares[0], "shared counter");
                    self.note(shares[1], "shared check");
                }
                Some(RejectionKind::ConditionFailed) => {
                    assert!(!holds);
                    self.note(true, "failed condition");
                }
                Some(RejectionKind::WriteRefused) => {
                    assert!(writes.iter().any(|write| adds(&write.change)));
                    self.note(true, "overflow");
                }
                Some(RejectionKind::Conflict) => self.note(true, "conflict"),
                Some(RejectionKind::ClaimLost) => panic!("a cache has no claims"),
            }
        }

        fn marker_answered(&mut self, index: usize) {
            let transaction = &mut self.transactions[index];
            let is_repeat = std::mem::replace(&mut transaction.is_finished, true);
            if is_repeat || transaction.marker.unwrap().step != Step::Marker(Outcome::Commit) {
                return;
            }
            for TransactionWrite { key, change, .. } in transaction.writes.clone() {
                match change {
                    Change::Put { value, ttl_ms } => {
                        let expires = ttl_ms.map(|ttl| self.now + ttl);
                        self.entries.insert(key, (value, expires));
                    }
                    Change::Delete => drop(self.entries.remove(&key)),
                    Change::Add(delta) => {
                        let sum = self.sums.entry(key).or_default();
                        *sum = sum.checked_add(delta).expect("a commit never overflows");
                    }
                    Change::Check => {}
                }
            }
            self.note(true, "commit");
        }

        fn commit(&mut self) {
            if let Some(records) = self.in_flight.pop_front() {
                let end = records.last().unwrap().offset.plus(1);
                self.log.extend(records);
                self.handle(CacheInput::Log(Input::Written { end }));
            }
        }

        fn commit_all(&mut self) {
            while !self.in_flight.is_empty() {
                self.commit();
            }
        }

        /// Fails some of the newest batches, as a full disk does.
        fn fail(&mut self) {
            let kept = self.roll(self.in_flight.len() as u64 + 1) as usize;
            if let Some(first) = self.in_flight.split_off(kept).front() {
                let (from, why) = (first[0].offset, WriteFailure::Full);
                self.handle(CacheInput::Log(Input::WriteFailed { from, why }));
            }
        }

        /// Time passes only while no write is in flight, so that the model knows when each write was made.
        fn pass(&mut self, ms: u64) {
            self.commit_all();
            self.now += ms;
            let before = self.in_flight.len();
            self.handle(CacheInput::Expire);
            for record in self.in_flight.iter().skip(before).flatten() {
                let key = record.key.as_ref().unwrap();
                let is_locked = self.locking().any(|it| it.touches(key, uses_entry));
                assert!(!is_locked, "a locked key expired");
            }
        }

        fn save(&mut self) {
            let mut writer = snapshot::Writer::default();
            let mut out = snapshot::head(self.cache.shard().committed());
            out.extend(writer.intents(&self.cache.intents().encode()));
            out.extend(writer.entries(self.cache.walk(b"", None)));
            out.extend(writer.sums(self.cache.counters(None)));
            out.extend(writer.end());
            self.snapshot = Some(out);
        }

        fn compact(&mut self) {
            self.save();
            let (cache, now, mut pass) = (&self.cache, TimeMs(self.now), Compaction::default());
            self.log.retain(|record| {
                let (offset, time) = (record.offset, TimeMs(record.timestamp_ms as u64));
                if record.key.is_some() {
                    return pass.keeps(cache, &Keyed::read(record).unwrap(), offset, time, now);
                }
                let control = TransactionRecord::read(record).unwrap().control;
                cache.keeps_control(&control, offset, time, now)
            });
        }

        /// Loses the batches in flight, and recovers with or without the snapshot.
        fn crash(&mut self) {
            self.in_flight.clear();
            self.asked.clear();
            let uses_snapshot = self.roll(2) == 0;
            let saved = self.snapshot.as_deref().filter(|_| uses_snapshot);
            let mut fold = saved.map_or_else(empty, |mut bytes| {
                let loaded = snapshot::read(&mut bytes).unwrap();
                Fold::from_snapshot(loaded, CacheOptions::default().once)
            });
            let from = fold.covered();
            for record in self.log.iter().filter(|record| record.offset >= from) {
                fold.observe(record).unwrap();
            }
            self.cache = open(self.cache.shard().committed(), fold);
            self.note(self.locking().count() > 0, "crash with locks");
        }

        fn check(&self) {
            let live = (self.cache.walk(b"", None)).filter(|it| it.1.is_live(TimeMs(self.now)));
            let live = live.map(|(key, it)| (&**key, it.offset, it.expires.map(|at| at.0)));
            let expected = (self.entries.iter())
                .filter_map(|(key, (_, expires))| Some((&**key, self.version(key)?, *expires)));
            assert_eq!(live.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
            let sums = self.cache.counters(None).map(|(key, it)| (&**key, it.sum));
            assert!(sums.eq(self.sums.iter().map(|(key, sum)| (&**key, *sum))));
            let open = self.cache.intents().committed().iter();
            let open: BTreeSet<_> = open.map(|it| it.control.number).collect();
            assert_eq!(open, self.locking().map(|it| it.begin.number).collect());
        }

        fn run(&mut self) {
            for step in 1..=STEPS {
                self.step = step;
                match self.roll(100) {
                    0..25 => self.coordinate(),
                    25..45 => {
                        let op = self.random_op();
                        self.ask(op);
                    }
                    45..52 => self.repeat(),
                    52..54 => self.fail(),
                    54..56 => self.crash(),
                    56..58 => self.save(),
                    58..60 => self.compact(),
                    60..65 => self.pass(20),
                    65 => self.pass(LOCK_WAIT_MS),
                    _ => self.commit(),
                }
                self.check();
            }
            for index in 0..self.transactions.len() {
                self.end(index, Outcome::Abort);
            }
            self.pass(0);
            self.pass(GRACE_MS);
            self.commit_all();
            self.compact();
            self.check();
            assert!(self.asked.is_empty(), "an operation was never answered");
            let left = self.log.iter().filter(|record| record.key.is_none());
            assert_eq!(left.count(), 2, "only each coordinator's fence stays");
        }
    }

    #[test]
    fn transactions_on_a_shard_are_atomic_and_isolated_through_failures_and_crashes() {
        let mut seen = BTreeSet::new();
        for seed in 0..SEEDS {
            println!("seed {seed}");
            let mut world = World::new(seed);
            world.run();
            seen.append(&mut world.seen);
        }
        let cases = [
            "commit",
            "conflict",
            "crash with locks",
            "failed condition",
            "late begin",
            "overflow",
            "repeated begin",
            "shared check",
            "shared counter",
            "timeout",
            "waiting read",
        ];
        assert_eq!(seen, cases.into());
    }

    #[test]
    fn later_transactions_do_not_delay_a_waiting_read_of_their_counter() {
        let mut world = World::new(0);
        let first = world.begin(0, vec![write("c", Change::Add(1))]);
        world.commit_all();
        world.ask(CacheOp::Sum { key: "c".into() });
        world.begin(1, vec![write("c", Change::Add(1))]);
        world.commit_all();
        assert_eq!((world.locking().count(), world.asked.len()), (2, 1));
        world.end(first, Outcome::Commit);
        world.commit_all();
        assert!(world.asked.is_empty());
    }

    #[test]
    fn a_waiting_write_goes_before_further_checks_and_gets_of_its_key() {
        let mut world = World::new(0);
        world.begin(0, vec![write("k", Change::Check)]);
        world.ask(CacheOp::Put {
            key: "k".into(),
            value: "v".into(),
            ttl_ms: None,
            condition: None,
        });
        world.begin(1, vec![write("k", Change::Check)]);
        world.ask(CacheOp::Get { key: "k".into() });
        world.commit_all();
        assert_eq!(world.seen, ["conflict"].into());
        assert_eq!(world.asked.len(), 2, "the put and the get both wait");
    }

    #[test]
    fn a_full_shard_refuses_an_intent_but_takes_a_commit() {
        let mut world = World::new(0);
        let prepared = world.begin(0, vec![write("c", Change::Add(7))]);
        world.commit_all();
        world.cache.set_full(true);
        let refused = world.begin(1, vec![write("d", Change::Add(1))]);
        world.end(prepared, Outcome::Commit);
        world.commit_all();
        world.check();
        assert_eq!(world.transactions[refused].prepared, None);
        assert_eq!(world.sums, [("c".into(), 7)].into());
    }

    #[test]
    fn a_shard_at_its_limit_of_bytes_in_flight_takes_a_marker() {
        let mut options = ShardOptions::durable(CommitWhen::Written);
        options.limits.in_flight_bytes_max = 1;
        let shard = Shard::new(options, ProducerTable::new(0));
        let mut world = World::new(0);
        world.cache = CacheShard::new(shard, CacheOptions::default(), empty());
        let prepared = world.begin(0, vec![write("c", Change::Add(7))]);
        world.commit_all();
        world.begin(1, vec![write("d", Change::Add(1))]);
        world.end(prepared, Outcome::Commit);
        world.commit_all();
        assert_eq!(world.sums, [("c".into(), 7)].into());
    }

    #[test]
    fn closing_a_shard_answers_the_operations_that_wait() {
        let mut world = World::new(0);
        world.begin(0, vec![write("k", Change::Delete)]);
        world.commit_all();
        world.ask(CacheOp::Get { key: "k".into() });
        assert_eq!(world.asked.len(), 1);
        let reason = CloseReason::Moved;
        world.handle(CacheInput::Log(Input::Close { reason }));
        assert!(world.asked.is_empty());
    }
}
