//! Serves the requests to streams and to `_groups`, as the broker's shells do.

use std::ops::Range;

use bytes::{Buf, BytesMut};
use felix_engine::coordinator::{
    Change, ConsumerOptions, Coordinator, GroupOptions, OffsetCommit, Partition, Position, Replay,
};
use felix_engine::membership::{ClassicOptions, MemberIdentity};
use felix_engine::transactions::Writer;
use felix_engine::{AppendRefused, Appended, Draft};
use felix_model::transaction::{self, Control};
use felix_model::{ProducerId, ProducerStamp, Records, TimeMs};

use super::leader::{Leader, Then};
use super::log::{Entry, Log, Role, batch};
use super::twin::{self, Handling, Twin};
use super::world::{Batch, Caller, IDS, Reply, Request, Step, World};

/// Transactions commit an offset in both partitions. Plain commits change only the second.
pub(super) const PARTITIONS: [Partition; 2] = [
    Partition {
        number: 1,
        shard: 0,
    },
    Partition {
        number: 1,
        shard: 1,
    },
];

const OPTIONS: GroupOptions = GroupOptions {
    classic: ClassicOptions {
        session_ms_min: 1,
        session_ms_max: 1,
        members_max: 1,
        initial_delay_ms: 0,
    },
    consumer: ConsumerOptions {
        session_ms: 1,
        heartbeat_ms: 1,
        members_max: 1,
    },
    retention_ms: u64::MAX,
    groups_max: 2 * IDS,
    groups_of_tenant_max: 2 * IDS,
};

/// The coordinator of `_groups`.
pub(super) struct Groups {
    pub(super) core: Coordinator,
    /// The producer and tag of each transaction's offsets that are being written.
    tags_in_flight: Vec<(ProducerId, u64)>,
}

/// The change to the groups that follows an append.
pub(super) enum Update {
    Commit(Vec<Change>),
    Hold {
        sender: (ProducerId, u64),
        stored_tag: u64,
        changes: Vec<Change>,
    },
    Control(Control),
}

impl Groups {
    pub(super) fn replay(log: &Log, now: TimeMs) -> Self {
        let mut replay = Replay::new(OPTIONS);
        for entry in &log.entries {
            if let Some(control) = Control::parse(&entry.bytes) {
                replay.apply_control(control);
            }
            for (change, tag) in changes(entry) {
                match entry.header.producer().zip(tag) {
                    Some((producer, tag)) => replay.hold(producer, tag, change),
                    None => replay.take(change),
                }
            }
        }
        Self {
            core: replay.done(now),
            tags_in_flight: Vec::new(),
        }
    }

    pub(super) fn update(&mut self, update: Update, outcome: Result<Appended, AppendRefused>) {
        if let Update::Hold { sender, .. } = &update
            && let Some(at) = self.tags_in_flight.iter().position(|it| it == sender)
        {
            self.tags_in_flight.swap_remove(at);
        }
        if !matches!(outcome, Ok(Appended::Committed { .. })) {
            return;
        }
        let core = &mut self.core;
        match update {
            Update::Commit(changes) => changes.into_iter().for_each(|it| core.apply(it)),
            Update::Hold {
                sender: (producer, _),
                stored_tag,
                changes,
            } => (changes.into_iter()).for_each(|it| core.hold(producer, stored_tag, it)),
            Update::Control(control) => core.apply_control(control),
        }
    }
}

impl Leader {
    pub(super) fn participate(&mut self, world: &mut World, request: Request, caller: Caller) {
        match request {
            Request::Control(control, writes) => match writes.batches[self.id.log] {
                Some(batch) => self.prepare(world, control, batch, caller),
                None => self.control(world, control, caller),
            },
            Request::Write {
                mut writer,
                sequence,
                attempt,
                records,
                ..
            } => {
                let log = records_of(writer, sequence, attempt, records);
                let draft = log.and_then(|it| Draft::from_kafka(it).ok());
                let draft =
                    match twin::change_write(world, self.core.shard(), &mut writer, sequence) {
                        Handling::Checked => draft.map(|it| it.in_transaction(writer)),
                        Handling::Unchecked => draft,
                        Handling::Acknowledged => return world.reply(caller, Reply::Done),
                    };
                self.append(world, draft, Then::Reply(caller, None));
            }
            Request::Offsets {
                id,
                writer,
                tag,
                offset,
            } => self.hold_offsets(world, (id, offset), (writer, tag), caller),
            Request::FetchOffset { id } => self.fetch_offset(world, id, caller),
            Request::Plain => self.write_plain(world),
            Request::Call { .. } | Request::Sum { .. } | Request::Claim { .. } => {
                world.reply(caller, Reply::Unknown);
            }
        }
    }

    /// Appends a `Begin` and its records. The records fail if the `Begin` does, so only they are answered.
    fn prepare(&mut self, world: &mut World, begin: Control, batch: Batch, caller: Caller) {
        let transaction::Step::Begin { id, .. } = begin.step else {
            return world.reply(caller, Reply::Unknown);
        };
        self.control(world, begin, Caller::None);
        let write = Request::Write {
            writer: Writer {
                producer: begin.producer,
                id,
                number: Some(begin.number),
            },
            sequence: batch.sequence,
            attempt: batch.attempt,
            records: batch.first..batch.first + batch.count,
            may_be_late: true,
        };
        self.participate(world, write, caller);
    }

    fn control(&mut self, world: &mut World, mut control: Control, caller: Caller) {
        let gate = self.core.shard().transactions().admitted();
        let draft = match twin::change_control(world, gate, &mut control) {
            Handling::Checked => Draft::from_control(&control, world.now).ok(),
            Handling::Unchecked => (control.batch(0).ok()).and_then(|it| Draft::from_log(it).ok()),
            Handling::Acknowledged => return world.reply(caller, Reply::Done),
        };
        let update = Some(Update::Control(control));
        self.append(world, draft, Then::Reply(caller, update));
    }

    fn hold_offsets(
        &mut self,
        world: &mut World,
        (id, offset): (usize, u64),
        (mut writer, tag): (Writer, u64),
        caller: Caller,
    ) {
        let Some(groups) = &mut self.groups else {
            return;
        };
        writer.producer = twin::alias(world, writer.producer);
        let tag = if world.is(Twin::IgnoresTags) { 0 } else { tag };
        let (sender, ask) = ((writer.producer.id, tag), commit(&PARTITIONS, offset));
        let planned =
            (groups.core).commit_in_transaction(&world.groups[id], &ask, sender.0, sender.1);
        let Ok((changes, stored_tag)) = planned else {
            return world.reply(caller, Reply::OtherTag);
        };
        let sender = match world.is(Twin::ComparesStoredTags) {
            true => (sender.0, stored_tag),
            false => sender,
        };
        if (groups.tags_in_flight.iter()).any(|it| it.0 == sender.0 && it.1 != sender.1) {
            return world.reply(caller, Reply::Unknown);
        }
        groups.tags_in_flight.push(sender);
        let records = changes.iter().map(|it| (it.key(), it.value()));
        let tag = stored_tag.to_be_bytes();
        let log = batch(Some(stamp(writer, -1)), records, &[(b"tag", Some(&tag))]);
        let draft = log.and_then(|it| Some(Draft::from_log(it).ok()?.in_transaction(writer)));
        let update = Update::Hold {
            sender,
            stored_tag,
            changes,
        };
        self.append(world, draft, Then::Reply(caller, Some(update)));
    }

    /// Answers a fetch with `require_stable`.
    fn fetch_offset(&self, world: &mut World, id: usize, caller: Caller) {
        let (Some(Groups { core, .. }), group) = (&self.groups, &world.groups[id]) else {
            return;
        };
        let position = core.positions(group).and_then(|it| it.get(&PARTITIONS[0]));
        let reply = match core.unstable(group).contains(&PARTITIONS[0]) {
            true => Reply::Unknown,
            false => Reply::Offset(position.map_or(0, |it| it.offset)),
        };
        world.soon(Step::Confirm(self.id, caller, reply));
    }

    fn write_plain(&mut self, world: &mut World) {
        let (log, update) = match &self.groups {
            Some(Groups { core, .. }) => {
                let ask = commit(&PARTITIONS[1..], world.unique());
                let group = &world.groups[world.random.index(IDS)];
                let changes = core.commit(group, &ask).unwrap_or_default();
                let log = batch(None, changes.iter().map(|it| (it.key(), it.value())), &[]);
                (log, Some(Update::Commit(changes)))
            }
            None => (batch(None, [(b"plain", Some(b"")); 2], &[]), None),
        };
        let draft = log.and_then(|it| Draft::from_log(it).ok());
        self.append(world, draft, Then::Reply(Caller::None, update));
    }
}

/// The changes in a batch of `_groups`, each with its tag.
pub(super) fn changes(entry: &Entry) -> impl Iterator<Item = (Change, Option<u64>)> {
    let has_changes = matches!(entry.role, Role::Plain | Role::Write(_));
    let records = has_changes.then(|| Records::new(&entry.bytes).ok());
    records
        .flatten()
        .into_iter()
        .flatten()
        .filter_map(|record| {
            let record = record.ok()?;
            let tag = record.headers.last(b"tag").flatten();
            let change = Change::read(&record.key?, record.value.as_deref()).ok()?;
            Some((change, tag.and_then(|mut it| it.try_get_u64().ok())))
        })
}

fn commit(partitions: &[Partition], offset: u64) -> OffsetCommit {
    let position = Position {
        offset,
        generation: -1,
        metadata: "".into(),
        committed_at: TimeMs::ZERO,
    };
    OffsetCommit {
        who: MemberIdentity {
            member: "".into(),
            instance: None,
        },
        generation: -1,
        positions: (partitions.iter().map(|it| (*it, position.clone()))).collect(),
    }
}

/// A transaction's batch. Each record has one of a few keys. Its value is the attempt and its number there.
fn records_of(
    writer: Writer,
    sequence: i32,
    attempt: usize,
    records: Range<u64>,
) -> Option<BytesMut> {
    let value = |number: u64| [attempt as u64, number].map(u64::to_be_bytes).concat();
    let records = records.map(|it| ([((attempt as u64 + it) % 3) as u8], Some(value(it))));
    batch(Some(stamp(writer, sequence)), records, &[])
}

fn stamp(writer: Writer, base_sequence: i32) -> ProducerStamp {
    ProducerStamp {
        id: writer.producer.id,
        epoch: writer.producer.epoch,
        base_sequence,
    }
}
