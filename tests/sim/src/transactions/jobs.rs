//! Runs the engine's consumer groups as a prepared participant.
//!
//! One group hands out the records of a long stream as jobs, and transactions acknowledge them. Only the group log is
//! simulated; the stream's records are made up when they are read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use felix_engine::groups::{
    Acks, ControlRefused, Effect, FeedId, GroupName, GroupOptions, GroupReply, GroupRequest,
    Groups, Holder, Input, Item, Moment, Poll, RecordRead, RecordToRead, Replay, Settle, Ticket,
    Verb,
};
use felix_engine::{Batch, CommitWhen};
use felix_model::transaction::Control;
use felix_model::{Generation, Offset, Records, TimeMs, patch};

use super::check::Check;
use super::leader::Leader;
use super::log::{Role, batch};
use super::twin::Twin;
use super::world::{Caller, JOBS, Reply, Request, Step, World};

/// The end of the stream. No run gets that far.
const STREAM_END: Offset = Offset(1 << 20);

/// Two kinds of record in the group log.
const CONTROL: u8 = 23;
const CHECKPOINT: u8 = 32;

pub(super) struct Jobs {
    core: Groups,
    pub(super) callers: BTreeMap<Ticket, Caller>,
    /// The next offset of each cursor on the stream.
    feeds: BTreeMap<FeedId, Offset>,
}

impl Jobs {
    pub(super) fn replay(world: &mut World, generation: Generation) -> Self {
        let mut replay = Replay::new(GroupOptions {
            generation,
            attempts_max: 1 << 20,
            ..GroupOptions::new(CommitWhen::Flushed)
        });
        let (log, forgets) = (&world.logs[JOBS], world.is(Twin::ForgetsReservations));
        let (end, entries) = (log.end(), log.entries.iter());
        let replayed = entries
            .filter(|it| !(forgets && it.role == Role::Begin))
            .try_for_each(|it| replay.batch(&it.bytes));
        if let Err(error) = replayed {
            world.fail(Check::Replay, error.to_string());
        }
        Self {
            core: replay.finish(moment(world.now), end, &[]),
            callers: BTreeMap::new(),
            feeds: BTreeMap::new(),
        }
    }

    pub(super) fn is_due(&self, now: TimeMs) -> bool {
        self.core.next_timeout().is_some_and(|due| due <= now)
    }

    /// Handles an input and plays the stream's part. Returns the writes and the answers.
    fn handle(&mut self, now: TimeMs, input: Input) -> (Vec<Bytes>, Vec<(Ticket, GroupReply)>) {
        let (mut inputs, mut effects) = (VecDeque::from([input]), Vec::new());
        let (mut writes, mut answers) = (Vec::new(), Vec::new());
        while let Some(input) = inputs.pop_front() {
            self.core.handle(moment(now), input, &mut effects);
            self.core.finish(&mut effects);
            for effect in std::mem::take(&mut effects) {
                match effect {
                    Effect::Write { batch, .. } => writes.push(batch),
                    Effect::Answer { ticket, answer } => answers.push((ticket, answer)),
                    Effect::Feed { feed, from } => self.feeds.extend([(feed, from)]),
                    Effect::Pull { feed } => {
                        let next = self.feeds.entry(feed).or_default();
                        let stored = job(std::mem::replace(next, next.plus(1)));
                        let batches = stored.into_iter().flat_map(Batch::from_log);
                        let batches = batches.map(Arc::new).collect();
                        inputs.push_back(Input::Fed { feed, batches });
                    }
                    Effect::Read { read, wants, .. } => {
                        let found = wants.into_iter().map(|it| (it, find(it))).collect();
                        inputs.push_back(Input::Read { read, found });
                    }
                    Effect::Unfeed { .. }
                    | Effect::Append { .. }
                    | Effect::AppendJobs { .. }
                    | Effect::Closed => {}
                }
            }
        }
        (writes, answers)
    }
}

impl Leader {
    pub(super) fn serve_jobs(&mut self, world: &mut World, request: &Request, caller: Caller) {
        let (Some(jobs), Ok(group)) = (&mut self.jobs, GroupName::new("workers")) else {
            return;
        };
        let ticket = Ticket(world.unique());
        jobs.callers.insert(ticket, caller);
        let input = if let Request::Control(control, writes) = *request {
            let claim = writes.claim.map(|item| (group, vec![item]));
            Input::Control {
                ticket,
                control,
                acks: Acks::from_iter(claim),
                schedules: Vec::new(),
                jobs: Vec::new(),
            }
        } else if let Request::Claim { visibility_ms } = *request {
            let ask = poll(group, 1, visibility_ms);
            Input::Ask {
                ticket,
                request: ask,
            }
        } else {
            // A plain request about the newest claim, which may be reserved.
            let mut claims = world.checker.attempts.iter().rev();
            let ask = GroupRequest::Settle(Settle {
                group,
                verb: Verb::Nack { delay_ms: 0 },
                items: Vec::from_iter(claims.find_map(|it| it.writes.claim)),
                holder: None,
            });
            Input::Ask {
                ticket,
                request: ask,
            }
        };
        self.drive_jobs(world, input);
    }

    /// Passes on the result of a write to the group log. After a failure the groups must be reopened.
    pub(super) fn jobs_written(&mut self, world: &mut World, input: &felix_engine::Input) {
        if let felix_engine::Input::Flushed { end } = *input {
            self.drive_jobs(world, Input::LaneFlushed { end });
        } else if let felix_engine::Input::WriteFailed { why, .. } = *input {
            self.drive_jobs(world, Input::LaneFailed { why });
            world.soon(Step::Reopen(self.id));
        }
    }

    pub(super) fn drive_jobs(&mut self, world: &mut World, input: Input) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };
        let (writes, answers) = jobs.handle(world.now, input);
        for (ticket, answer) in answers {
            let reply = reply(world, answer);
            match jobs.callers.remove(&ticket) {
                Some(caller) => world.reply(caller, reply),
                None => world.fail(Check::Answers, "a group answered twice".to_owned()),
            }
        }
        writes.into_iter().for_each(|it| self.write(world, it));
    }
}

fn reply(world: &mut World, answer: GroupReply) -> Reply {
    if let GroupReply::Records(deliveries) = answer {
        return Reply::Claimed(deliveries.first().map(|it| Item {
            offset: it.record.offset,
            attempts: it.attempts,
        }));
    }
    let GroupReply::Control(result) = answer else {
        return Reply::Unknown;
    };
    match result {
        Err(ControlRefused::OutOfTurn(refused)) => Reply::Refused(refused),
        Err(ControlRefused::Rejected(why)) if !world.is(Twin::IgnoresLostClaim) => {
            world.count("lost claims");
            Reply::Rejected(why.kind)
        }
        Ok(()) | Err(ControlRefused::Rejected(_)) => Reply::Done,
    }
}

/// The jobs that were handed out, and that a new leader would not hand out again.
pub(super) fn finished(world: &mut World) -> BTreeSet<Offset> {
    let generation = world.logs[JOBS].generation;
    let mut jobs = Jobs::replay(world, generation);
    let Some(group) = jobs.core.descriptions().next() else {
        return BTreeSet::new();
    };
    let (ticket, ask) = (Ticket(0), poll(group.group, group.next.0 as u32, 1));
    let (_, mut answers) = jobs.handle(
        world.now,
        Input::Ask {
            ticket,
            request: ask,
        },
    );
    let end = jobs.core.group_log_end();
    answers.extend(jobs.handle(world.now, Input::LaneFlushed { end }).1);
    let mut finished: BTreeSet<_> = (0..group.next.0).map(Offset).collect();
    if let Some((_, GroupReply::Records(deliveries))) = answers.first() {
        finished.retain(|job| deliveries.iter().all(|it| it.record.offset != *job));
    }
    finished
}

/// The `Begin` or the marker in a batch of the group log. A checkpoint only repeats earlier ones.
pub(super) fn control_in(batch: &Bytes) -> Option<Control> {
    let records = Records::new(batch).ok()?;
    let values = records.filter_map(|record| record.ok()?.value);
    let mut value = values
        .take_while(|it| it.get(1) != Some(&CHECKPOINT))
        .find(|it| it.get(1) == Some(&CONTROL))?;
    value.advance(2);
    let (_time, length) = (varint(&mut value)?, varint(&mut value)?);
    Control::parse(&Bytes::copy_from_slice(value.get(..length)?))
}

fn varint(from: &mut Bytes) -> Option<usize> {
    let byte = usize::from(from.try_get_u8().ok()?);
    let higher = if byte < 0x80 { 0 } else { varint(from)? };
    Some((byte & 0x7f) | (higher << 7))
}

fn poll(group: GroupName, max_records: u32, visibility_ms: u64) -> GroupRequest {
    GroupRequest::Poll(Poll {
        group,
        holder: Holder {
            connection: 1,
            member: None,
        },
        max_records,
        wait_ms: 0,
        visibility_ms,
        reclaim: false,
        is_busy: false,
        worker_age_ms: 0,
        bytes_max: 0,
        record_bytes_max: usize::MAX,
    })
}

fn moment(now: TimeMs) -> Moment {
    Moment {
        now,
        wall: now,
        start: Offset::ZERO,
        tail: STREAM_END,
        visible_end: STREAM_END,
    }
}

fn job(offset: Offset) -> Option<Bytes> {
    let mut job = batch(None, [(offset.0.to_be_bytes(), Some(b""))], &[])?;
    patch(&mut job, offset, Generation::ZERO);
    Some(job.freeze())
}

fn find(want: RecordToRead) -> RecordRead {
    let record = job(want.at).and_then(|it| Records::new(&it).ok()?.next()?.ok());
    record.map_or(RecordRead::Nothing, RecordRead::Record)
}
