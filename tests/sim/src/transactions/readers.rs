//! Reads a leader's shard as subscribers and Kafka clients do, and compares what they get with the log.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use felix_engine::transactions::{KafkaEnds, TransactionTable};
use felix_engine::{
    Batch, BatchKind, Effect, Input, Page, ProducerSnapshot, ReaderEnd, ReaderId, Run, Start,
};
use felix_model::transaction::{self, Outcome};
use felix_model::{Offset, ProducerId};

use super::check::Check;
use super::leader::{Core, Leader};
use super::log::{Entry, Role};
use super::participant::{Groups, PARTITIONS};
use super::world::{COORDINATORS, IDS, STREAMS, Step, World};

const READER: ReaderId = ReaderId(1);

impl Leader {
    pub(super) fn subscribe(&mut self, world: &mut World) {
        let (oldest, committed) = (self.core.shard().start(), self.core.shard().committed());
        let any = Start::Offset(Offset(world.random.between(oldest.0, committed.0)));
        let start = world.random.pick([Start::Earliest, Start::Latest, any]);
        let reader = READER;
        let effects = self.core.handle(world, Input::Subscribe { reader, start });
        effects.into_iter().for_each(|it| self.read(world, it));
        let stable = world.logs[self.id.log].stable(committed);
        if start == Start::Latest && self.position != stable.max(oldest) {
            let detail = format!("`Latest` is {}, not {stable}", self.position);
            self.fail(world, Check::Read, &detail);
        }
    }

    /// Carries out an effect for the subscriber.
    pub(super) fn read(&mut self, world: &mut World, effect: Effect) {
        match effect {
            Effect::Subscribed { start, .. } => self.position = start,
            Effect::Deliver {
                from,
                batches,
                skipped_before,
                ..
            } => self.receive(world, from, skipped_before, &batches),
            Effect::Read { from, until, .. } => {
                let stored = world.logs[self.id.log].between(from, until).iter();
                let batches = stored.take(1 + world.random.index(12));
                let page = Page::Batches(batches.map(|it| Arc::clone(&it.batch)).collect());
                let reader = READER;
                return world.soon(Step::Input(self.id, Input::PageRead { reader, from, page }));
            }
            Effect::ReaderEnded {
                why: ReaderEnd::TooOld { position, oldest },
                ..
            } if position < oldest => return self.subscribe(world),
            Effect::ReaderEnded { .. }
            | Effect::SubscribeRefused { .. }
            | Effect::Write { .. }
            | Effect::Reply { .. }
            | Effect::Closed => return self.fail(world, Check::Read, &format!("{effect:?}")),
        }
        let (reader, max_bytes) = (READER, world.random.pick([1, 10_000]));
        let delay = world.random.pick([1, 1, 10, 200]);
        let pull = Input::Pull { reader, max_bytes };
        world.schedule(delay, Step::Input(self.id, pull));
    }

    fn receive(&mut self, world: &mut World, from: Offset, skipped: u64, batches: &Run) {
        world.count("deliveries");
        let (log, committed) = (&world.logs[self.id.log], self.core.shard().committed());
        let (position, end) = (self.position, batches.last().map_or(from, |it| it.end));
        self.position = end;
        let stored = log.between(position, end).iter();
        let expected = stored.filter(|it| log.counts(it, committed));
        if !(expected.map(|it| it.batch.base)).eq(batches.iter().map(|it| it.base))
            || end > log.stable(committed)
            || position.plus(skipped) != from
        {
            let detail = format!("a reader at {position} skipped {skipped} and got {from}..{end}");
            self.fail(world, Check::Read, &detail);
        }
    }

    /// Checks everything that changes with the shard's marks.
    pub(super) fn check(&self, world: &mut World) {
        if let Some(groups) = &self.groups {
            self.check_offsets(world, groups);
        } else if STREAMS.contains(&self.id.log) {
            self.check_marks(world);
            if world.random.percent(20) {
                self.fetch(world);
            }
        }
    }

    fn check_marks(&self, world: &mut World) {
        let (log, shard) = (&world.logs[self.id.log], self.core.shard());
        let (view, committed) = (shard.transactions().visibility(), shard.committed());
        let shown = |visible: Offset, all: KafkaEnds, stable: KafkaEnds| {
            let (listed, fetched) = (stable.listed, stable.fetched);
            [visible, all.listed, all.fetched, listed, fetched].map(|it| it.max(shard.start()))
        };
        let (all, decided) = (
            view.kafka_ends(committed),
            view.stable_kafka_ends(committed),
        );
        let found = (shard.stable(), shown(shard.visible_end(), all, decided));
        let stable = log.stable(committed);
        let visible = log.last_end(stable, |it| log.counts(it, committed));
        let [all, decided] = [committed, log.kafka_stable(committed)].map(|it| log.kafka_ends(it));
        let expected = (stable, shown(visible, all, decided));
        if found != expected {
            let detail = format!("the marks at {committed} are {found:?}, not {expected:?}");
            self.fail(world, Check::Marks, &detail);
        }
    }

    /// Fetches with `read_committed` from a random offset, and filters the reply as the Java client does.
    fn fetch(&self, world: &mut World) {
        let (start, committed) = (self.core.shard().start(), self.core.shard().committed());
        let view = self.core.shard().transactions().visibility();
        let until = view.stable_kafka_ends(committed).fetched.max(start);
        let from = Offset(world.random.between(start.0, until.0));
        let log = &world.logs[self.id.log];
        let stored = log.between(from, until);
        let reply = &stored[..stored.len().min(1 + world.random.index(20))];
        let mut listed = self.list_aborted(reply);
        let lists_several = listed.len() > 1;
        let mut aborted = BTreeSet::new();
        let wrong = reply.iter().find(|entry| {
            while let Some((producer, _)) = listed.pop_front_if(|it| it.1 < entry.batch.end) {
                aborted.insert(Some(producer));
            }
            if let Role::Marker(marker) = entry.role
                && marker.step == transaction::Step::Marker(Outcome::Abort)
            {
                aborted.remove(&entry.header.producer());
            }
            let is_data = entry.batch.kind == BatchKind::Data;
            (is_data && !aborted.contains(&entry.header.producer())) != log.counts(entry, committed)
        });
        if let Some(offset) = wrong.map(|it| it.batch.base) {
            let detail = format!("a Kafka client that fetched from {from} misjudged {offset}");
            self.fail(world, Check::Read, &detail);
        } else if lists_several {
            world.count("fetches with several aborts");
        }
    }

    /// Lists the aborted transactions in a reply, as the broker's `raw/view.rs` does.
    fn list_aborted(&self, reply: &[Entry]) -> VecDeque<(ProducerId, Offset)> {
        let view = self.core.shard().transactions().visibility();
        let (mut listed, mut open) = (VecDeque::new(), BTreeSet::new());
        for Entry { header, .. } in reply {
            match header.producer() {
                Some(producer) if !view.is_aborted(header) => {
                    open.remove(&producer);
                }
                Some(producer) if open.insert(producer) => {
                    listed.push_back((producer, header.base()));
                }
                Some(_) | None => {}
            }
        }
        listed
    }

    /// A position is the last one in the log that is plain or committed. It is unstable while another is undecided.
    fn check_offsets(&self, world: &mut World, Groups { core, .. }: &Groups) {
        let (log, committed) = (&world.logs[self.id.log], self.core.shard().committed());
        let mut expected = [[(None, false); PARTITIONS.len()]; IDS];
        for &(entry, id, partition, offset) in &world.checker.offsets {
            let Some(entry) = log
                .entries
                .get(entry)
                .filter(|it| it.batch.end <= committed)
            else {
                break;
            };
            if log.counts(entry, committed) {
                expected[id][partition].0 = Some(offset);
            } else if let Role::Write(Some(span)) = entry.role {
                expected[id][partition].1 |= log.spans[span].outcome(committed).is_none();
            }
        }
        let found: [_; IDS] = std::array::from_fn(|id| {
            let group = &world.groups[id];
            let (positions, unstable) = (core.positions(group), core.unstable(group));
            let offset = |partition| Some(positions?.get(&partition)?.offset);
            PARTITIONS.map(|it| (offset(it), unstable.contains(&it)))
        });
        if found != expected {
            let detail = format!("the offsets at {committed} are {found:?}, not {expected:?}");
            self.fail(world, Check::Offsets, &detail);
        }
    }

    /// Compares the current leader's table with a replay of the whole log, and with its own snapshot.
    pub(super) fn check_replay(&self, world: &mut World) {
        if let Core::Cache(cache) = &self.core {
            return cache.check_replay(world);
        }
        let snapshot = ProducerSnapshot::of(self.core.shard());
        if ProducerSnapshot::decode(&snapshot.encode()) != Some(snapshot) {
            self.fail(world, Check::Replay, "a snapshot does not read back");
        }
        if !self.has_seen_all || COORDINATORS.contains(&self.id.log) {
            return;
        }
        let (log, committed) = (&world.logs[self.id.log], self.core.shard().committed());
        let (mut live, mut table) = (
            self.core.shard().transactions().clone(),
            TransactionTable::default(),
        );
        (log.between(Offset::ZERO, committed).iter()).for_each(|it| table.observe(&it.batch));
        live.forget_aborted(log.start);
        table.forget_aborted(log.start);
        let is_equal =
            (live.committed(), live.visibility()) == (table.committed(), table.visibility());
        (log.between(committed, Offset::MAX).iter()).for_each(|it| table.observe(&it.batch));
        let in_flight = self.unreplicated.iter().cloned().flat_map(Batch::from_log);
        in_flight.for_each(|it| table.observe(&it));
        if !is_equal || live.admitted() != table.admitted() {
            let detail = format!("a replay differs from the table at {committed}: {live:?}");
            self.fail(world, Check::Replay, &detail);
        }
    }

    fn fail(&self, world: &mut World, check: Check, detail: &str) {
        world.fail(check, format!("{:?}: {detail}", self.id));
    }
}
