//! Runs the engine's coordinator on a log, as the broker's `logs/transactions` does.

use std::collections::BTreeMap;

use bytes::BytesMut;
use felix_engine::transactions::{
    Call, Coordinator, Delivery, Effect, Input, Message, Participant, ParticipantKind, Record,
    Rejection, TransactionalId,
};
use felix_engine::{AppendRefused, Appended, Draft, Ticket, groups};
use felix_model::transaction::Stamp;
use felix_model::{Incarnation, ProducerId, Records, ShardIndex};

use super::check::Check;
use super::leader::{Leader, Then};
use super::log::{Entry, Role, batch};
use super::twin::{self, Twin};
use super::world::{CACHE, Caller, GROUPS, JOBS, Reply, Request, Step, World, Writes};

pub(super) struct Coordinating {
    pub(super) core: Coordinator,
    calls: BTreeMap<Ticket, (Caller, Writes)>,
}

impl Leader {
    pub(super) fn open_coordinator(&mut self, world: &mut World) {
        let entries = world.logs[self.id.log].entries.iter();
        let newest: BTreeMap<_, _> = entries.filter_map(decode).collect();
        let records = newest
            .into_iter()
            .filter_map(|(id, it)| Some((id, twin::recall(world, it?))));
        let records: Vec<_> = records.collect();
        let committed = Stamp {
            generation: self.id.generation,
            end: self.core.shard().committed(),
        };
        let (shard, mut effects) = (ShardIndex(self.id.log as u32), Vec::new());
        self.coordinating = Some(Coordinating {
            core: Coordinator::open(
                world.now,
                world.options,
                shard,
                committed,
                records,
                &mut effects,
            ),
            calls: BTreeMap::new(),
        });
        effects.into_iter().for_each(|it| self.carry_out(world, it));
    }

    pub(super) fn close_coordinator(&mut self, world: &mut World) {
        self.coordinate(world, Input::Close);
        if (self.coordinating.as_ref()).is_some_and(|it| !it.calls.is_empty()) {
            let detail = "a coordinator closed without answering a call";
            world.fail(Check::Answers, detail.to_owned());
        }
    }

    pub(super) fn call(
        &mut self,
        world: &mut World,
        (id, mut call, writes): (usize, Call, Writes),
        caller: Caller,
    ) {
        let Some(Coordinating { core, calls }) = &mut self.coordinating else {
            return;
        };
        let (id, ticket) = (world.ids[id].clone(), Ticket(world.unique()));
        if let Call::Init { fresh, .. } = &mut call {
            *fresh = ProducerId(ticket.0);
        }
        twin::change_call(world, &mut call, core.record(&id));
        calls.insert(ticket, (caller, writes));
        self.coordinate(world, Input::Call { ticket, id, call });
    }

    pub(super) fn record_written(
        &mut self,
        world: &mut World,
        id: TransactionalId,
        outcome: Result<Appended, AppendRefused>,
    ) {
        let generation = self.id.generation;
        let position = match outcome {
            Ok(Appended::Committed { end, .. }) => Some(Stamp { generation, end }),
            Err(AppendRefused::StorageFull) => None,
            Ok(_) | Err(_) => return self.coordinate(world, Input::Close),
        };
        self.coordinate(world, Input::Written { id, position });
    }

    pub(super) fn sent(&mut self, world: &mut World, message: Message, reply: &Reply) {
        let delivery = match *reply {
            Reply::Done => Delivery::Committed,
            Reply::Gone => Delivery::Gone,
            Reply::Rejected(kind) => Delivery::Rejected(Rejection {
                kind,
                message: String::new(),
            }),
            Reply::Answer(_)
            | Reply::Offset(_)
            | Reply::Sum(_)
            | Reply::Claimed(_)
            | Reply::Refused(_)
            | Reply::OtherTag
            | Reply::Unknown => Delivery::Failed,
        };
        self.coordinate(world, Input::Sent { message, delivery });
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if world.now < self.frozen_until {
            return;
        }
        if self.jobs.as_ref().is_some_and(|it| it.is_due(world.now)) {
            self.drive_jobs(world, groups::Input::Timeout);
        }
        if let Some(Coordinating { core, .. }) = &self.coordinating
            && core.next_timeout().is_some_and(|due| due <= world.now)
        {
            self.coordinate(world, Input::Timeout);
            self.run(world);
        }
    }

    pub(super) fn coordinate(&mut self, world: &mut World, input: Input) {
        let mut effects = Vec::new();
        if let Some(Coordinating { core, .. }) = &mut self.coordinating {
            core.handle(world.now, input, &mut effects);
        }
        effects.into_iter().for_each(|it| self.carry_out(world, it));
    }

    fn carry_out(&mut self, world: &mut World, effect: Effect) {
        let Some(Coordinating { calls, .. }) = &mut self.coordinating else {
            return;
        };
        match effect {
            Effect::Write { id, record } => self.write_record(world, id, record.as_ref()),
            Effect::Send(message) => {
                let writes = message.writes_of.and_then(|it| Some(calls.get(&it)?.1));
                if message.writes_of.is_none() || writes.is_some() {
                    self.send(world, message, writes.unwrap_or_default());
                }
            }
            Effect::Answer {
                ticket,
                answer,
                must_confirm,
            } => match calls.remove(&ticket) {
                Some((caller, _)) if must_confirm && !world.is(Twin::AnswersAlone) => {
                    world.soon(Step::Confirm(self.id, caller, Reply::Answer(answer)));
                }
                Some((caller, _)) => world.reply(caller, Reply::Answer(answer)),
                None => world.fail(Check::Answers, "a call was answered twice".to_owned()),
            },
        }
    }

    fn write_record(&mut self, world: &mut World, id: TransactionalId, record: Option<&Record>) {
        let draft = encode(&id, record).and_then(|it| Draft::from_log(it).ok());
        if !record.is_some_and(|it| twin::trusts_write(world, it)) {
            return self.append(world, draft, Then::Record(id));
        }
        self.append(world, draft, Then::Reply(Caller::None, None));
        let position = Some(Stamp {
            generation: self.id.generation,
            end: self.core.shard().end().plus(self.inputs.len() as u64),
        });
        self.coordinate(world, Input::Written { id, position });
    }

    fn send(&mut self, world: &mut World, message: Message, writes: Writes) {
        let is_withheld = twin::withholds(world, &message);
        if !is_withheld {
            let log = message.participant.shard.0 as usize;
            let caller = Caller::Coordinator(self.id, Box::new(message.clone()));
            world.request(log, Request::Control(message.control, writes), caller);
        }
        if is_withheld || twin::trusts_message(world, &message) {
            self.sent(world, message, &Reply::Done);
        }
    }
}

/// Names a log as a participant. Its shard is the log's index.
pub(super) fn participant(log: usize) -> Participant {
    Participant {
        kind: match log {
            GROUPS => ParticipantKind::Offsets,
            CACHE => ParticipantKind::Cache,
            JOBS => ParticipantKind::Groups,
            _ => ParticipantKind::Stream,
        },
        namespace: "n".into(),
        name: "s".into(),
        incarnation: Incarnation(1),
        shard: ShardIndex(log as u32),
    }
}

pub(super) fn encode(id: &TransactionalId, record: Option<&Record>) -> Option<BytesMut> {
    batch(None, [(id.key(), record.map(Record::encode))], &[])
}

/// Reads an id's record, or its deletion. `None` for a start record.
pub(super) fn decode(entry: &Entry) -> Option<(TransactionalId, Option<Record>)> {
    let mut records = Records::new(&entry.bytes).ok()?;
    let stored = records.next().filter(|_| entry.role == Role::Plain)?.ok()?;
    let position = Stamp {
        generation: entry.batch.generation,
        end: entry.batch.end,
    };
    let record = stored.value.as_deref().map(Record::decode).transpose();
    let record = record.ok()?.map(|it| it.written_at(position));
    Some((TransactionalId::read(&stored.key?).ok()?, record))
}
