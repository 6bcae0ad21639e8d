//! The state machine of a shard's consumer groups and schedules. Inputs that arrive together become one batch of the
//! group log.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use felix_engine::groups::{
    Acks, Description, Effect, FeedEnd, FeedId, GroupReply, GroupRequest, Groups, Input, JobWrite,
    LiveRecords, Moment, NewSchedule, Pointer, Retained, ScheduleId, ShareMessage, Ticket, Totals,
};
use felix_engine::groups::{EndedAttempt, QueueCounts};
use felix_engine::transactions::{Gate, OpenTransaction, Ruling};
use felix_engine::{AppendRefused, Appended, Draft, ReaderEnd, SubscribeRefused};
use felix_model::Offset;
use felix_model::transaction::Control;

use super::find::{find, find_in_store, is_absent};
use super::post::SharePost;
use super::settings::Settings;
use crate::clock::{now, steady};
use crate::logs::driver::timers::Deadlines;
use crate::logs::driver::{self, Driver, Io, StateMachine};
use crate::logs::log::{Log, WriteReport};
use crate::logs::readers::mailbox::ReaderEvent;
use crate::logs::stream::quota::StreamQuota;
use crate::logs::stream::shard::{self as stream, StreamActor};

/// How often to check again while a full disk or an operator holds back scheduled records that are due.
const FULL_RECHECK_MS: u64 = 1_000;

/// The groups of one shard in service.
pub(crate) type GroupsActor = Driver<ShardGroups>;

/// A callback for the answer. It may run on any thread and must not block.
pub(crate) type Reply = Box<dyn FnOnce(GroupReply) + Send>;

/// What a transaction's `Begin` reserves. A marker has none of it.
#[derive(Default)]
pub(crate) struct GroupWrites {
    pub(crate) acks: Acks,
    pub(crate) schedules: Vec<NewSchedule>,
    pub(crate) jobs: Vec<JobWrite>,
}

impl GroupWrites {
    fn with(self, control: Control) -> Input {
        Input::Control {
            ticket: next_ticket(),
            control,
            acks: self.acks,
            schedules: self.schedules,
            jobs: self.jobs,
        }
    }
}

pub(crate) struct ShardGroups {
    core: Groups,
    group_log: Log,
    /// The stream shard, which owns this machine.
    stream: Weak<StreamActor>,
    /// The inputs collected for the next batch.
    inputs: Vec<Input>,
    effects: Vec<Effect>,
    waiting: HashMap<Ticket, Reply>,
    due: Deadlines,
    settings: Settings,
    post: SharePost,
    /// The group log's size after its last compaction, or when it was opened.
    pub(super) compacted_bytes: u64,
    quota: Option<Box<dyn StreamQuota>>,
}

impl StateMachine for ShardGroups {
    type Request = (Input, Option<Reply>);
    type Answer = (Reply, GroupReply);
    const SURVIVES_FULL_DISK: bool = false;
    const LEAVES_INPUTS: bool = true;

    fn handle(&mut self, input: driver::Input<Self::Request>, _: &mut Io<Self>) {
        self.inputs.push(match input {
            driver::Input::Request((input, reply)) => {
                if let Input::Ask { ticket, .. } | Input::Control { ticket, .. } = &input
                    && let Some(reply) = reply
                {
                    self.waiting.insert(*ticket, reply);
                }
                input
            }
            driver::Input::Write(WriteReport::Written(end)) => Input::LaneWritten { end },
            driver::Input::Write(WriteReport::Flushed(end)) => Input::LaneFlushed { end },
            driver::Input::Write(WriteReport::Failed(_, why)) => Input::LaneFailed { why },
            driver::Input::Timeout => Input::Timeout,
        });
    }

    fn finish(&mut self, io: &mut Io<Self>) {
        let Some(stream) = self.stream.upgrade() else {
            self.inputs.clear();
            self.due = Deadlines::default();
            return self.waiting.clear();
        };
        if self.inputs.is_empty() {
            return;
        }
        let (moment, committed) = moment(&stream);
        self.settings.apply(&mut self.core);
        let is_held = self.settings.holds_schedules;
        let space = &self.group_log.space;
        self.core.set_stream_committed(committed);
        let is_full = !space.has_room(0);
        self.core.pause_schedules(is_full);
        let is_over_quota = self
            .quota
            .as_ref()
            .is_some_and(|it| !it.has_room_for_dead_letters());
        self.core
            .pause_dead_letters(space.is_nearly_exhausted() || is_over_quota);
        let mut effects = std::mem::take(&mut self.effects);
        for input in self.inputs.drain(..) {
            self.core.handle(moment, input, &mut effects);
        }
        self.core.finish(&mut effects);
        for effect in effects.drain(..) {
            self.perform(effect, &stream, io);
        }
        self.effects = effects;
        self.post.collect(&mut self.core, &self.settings.spec);
        let earliest = (is_full || is_held).then(|| moment.wall.plus(FULL_RECHECK_MS));
        let schedule = self.core.next_schedule();
        self.due = Deadlines {
            steady: self.core.next_timeout(),
            wall: schedule.map(|due| due.max(earliest.unwrap_or(due))),
            expiry: None,
        };
    }

    fn next_timeout(&self) -> Deadlines {
        self.due
    }

    fn answer(_: &Arc<GroupsActor>, answers: Vec<Self::Answer>) {
        for (reply, answer) in answers {
            reply(answer);
        }
    }
}

/// Returns the current time and the stream's offsets as a `Moment`, along with the stream's committed mark.
pub(super) fn moment(stream: &StreamActor) -> (Moment, Offset) {
    let marks = stream.marks();
    let moment = Moment {
        now: steady(),
        wall: now(),
        start: marks.start,
        tail: marks.stable.max(marks.start),
        visible_end: stream.visible_end().min(marks.stable),
    };
    (moment, marks.committed)
}

fn next_ticket() -> Ticket {
    static TICKETS: AtomicU64 = AtomicU64::new(0);
    Ticket(TICKETS.fetch_add(1, Ordering::Relaxed))
}

impl ShardGroups {
    pub(super) fn new(
        core: Groups,
        group_log: Log,
        stream: &Arc<StreamActor>,
        post: SharePost,
        settings: Settings,
        quota: Option<Box<dyn StreamQuota>>,
    ) -> Self {
        Self {
            core,
            compacted_bytes: group_log.reader().bytes(),
            group_log,
            stream: Arc::downgrade(stream),
            // This initial timeout makes the machine carry out the effects that recovery produced.
            inputs: vec![Input::Timeout],
            effects: Vec::new(),
            waiting: HashMap::new(),
            due: Deadlines::default(),
            settings,
            post,
            quota,
        }
    }

    /// Whether a schedule recurs, and its owner may no longer publish.
    fn is_suspended(&self, id: &ScheduleId) -> bool {
        let owner = self
            .core
            .recurring_run(id)
            .and_then(|run| run.owner.as_deref());
        let known = owner.zip(self.quota.as_ref());
        known.is_some_and(|(owner, quota)| !quota.may_publish(owner))
    }

    /// Charges the run of a recurring schedule to the quotas. Any other scheduled record was charged when it was added.
    fn may_append(&self, id: &ScheduleId) -> bool {
        let Some((run, quota)) = self.core.recurring_run(id).zip(self.quota.as_ref()) else {
            return true;
        };
        quota.charge_run(run.owner.as_deref(), run.payload_bytes)
    }

    fn perform(&mut self, effect: Effect, stream: &Arc<StreamActor>, io: &mut Io<Self>) {
        match effect {
            Effect::Write { batch, end } => {
                if let Some(quota) = &self.quota {
                    quota.charge_group_log(batch.len() as u64);
                }
                self.group_log.write(batch, end);
            }
            Effect::Answer { ticket, answer } => {
                if let Some(reply) = self.waiting.remove(&ticket) {
                    io.answer((reply, answer));
                }
            }
            Effect::Feed { feed, from } => {
                let link = io.link(move |event| Some((feed_input(feed, event)?, None)));
                io.send_to(stream, stream::Request::Feed(feed, from, link));
            }
            Effect::Pull { feed } => {
                let on_wait = io.link(move |()| Some((Input::FeedParked { feed }, None)));
                io.send_to(stream, stream::Request::Pull(feed, on_wait));
            }
            Effect::Unfeed { feed } => io.send_to(stream, stream::Request::Unfeed(feed)),
            Effect::Read {
                read,
                wants,
                max_bytes,
            } => {
                let Some(log) = stream.log() else { return };
                let data = log.reader();
                let group_log = self.group_log.reader();
                let stream = Arc::clone(stream);
                io.spawn_blocking(move |driver| {
                    let found = find(&data, &group_log, wants, max_bytes);
                    if !found.iter().any(|(want, found)| is_absent(*want, found)) {
                        return driver.request((Input::Read { read, found }, None));
                    }
                    tokio::spawn(async move {
                        let found = find_in_store(&stream, found, max_bytes).await;
                        driver.request((Input::Read { read, found }, None));
                    });
                });
            }
            // The run is skipped. A refusal would hold back the shard's other schedules.
            Effect::Append { id, .. } if self.is_suspended(&id) => {
                tracing::warn!(
                    stream = %self.settings.spec.id,
                    schedule = %String::from_utf8_lossy(id.as_bytes()),
                    "skipping a run of a suspended schedule, because its owner may no longer publish"
                );
                // The core keeps no offset for a run of a recurring schedule.
                let outcome = Ok(Offset::ZERO);
                io.spawn_blocking(move |driver| {
                    driver.request((Input::Appended { id, outcome }, None))
                });
            }
            // The core tries again in a second, as it does when the stream is full.
            Effect::Append { id, .. } if !self.may_append(&id) => {
                let outcome = Err(AppendRefused::StorageFull);
                io.spawn_blocking(move |driver| {
                    driver.request((Input::Appended { id, outcome }, None))
                });
            }
            Effect::Append { id, batch } => match Draft::from_log(batch) {
                Ok(batch) => {
                    let link = io.link(move |outcome| {
                        let id = id.clone();
                        let outcome = first_offset(outcome);
                        Some((Input::Appended { id, outcome }, None))
                    });
                    io.send_to(stream, stream::Request::append(batch, link));
                }
                // This should not happen, because the core has just built the batch.
                Err(error) => tracing::error!(%error, "a scheduled record cannot be appended"),
            },
            Effect::AppendJobs { append, batch } => match Draft::from_log(batch) {
                Ok(batch) => {
                    let link = io.link(move |outcome| {
                        let outcome = first_offset(outcome);
                        Some((Input::JobsAppended { append, outcome }, None))
                    });
                    io.send_to(stream, stream::Request::append(batch, link));
                }
                Err(error) => tracing::error!(%error, "a batch of jobs cannot be appended"),
            },
            Effect::Closed => {}
        }
    }
}

/// The groups wait for their appends to commit, so a successful one always has an offset.
fn first_offset(outcome: Result<Appended, AppendRefused>) -> Result<Offset, AppendRefused> {
    outcome?.base().ok_or(AppendRefused::OutcomeUnknown)
}

fn feed_input(feed: FeedId, event: ReaderEvent) -> Option<Input> {
    let why = match event {
        ReaderEvent::Subscribed { .. } => return None,
        ReaderEvent::Deliver(delivery) => {
            let batches = delivery.batches.to_vec();
            return Some(Input::Fed { feed, batches });
        }
        ReaderEvent::Refused(SubscribeRefused::TooOld { oldest })
        | ReaderEvent::Ended(ReaderEnd::TooOld { oldest, .. }) => FeedEnd::TooOld { oldest },
        ReaderEvent::Ended(ReaderEnd::Unreadable { position }) => FeedEnd::Unreadable { position },
        ReaderEvent::Refused(_) | ReaderEvent::Ended(ReaderEnd::Closed { .. }) => FeedEnd::Closed,
    };
    Some(Input::FeedEnded { feed, why })
}

impl GroupsActor {
    /// Carries out a request. `reply` may be called before this returns.
    pub(crate) fn ask(self: &Arc<Self>, request: GroupRequest, reply: Reply) -> Ticket {
        let ticket = next_ticket();
        if matches!(request, GroupRequest::Schedule { .. }) {
            // Clients send these by the thousand, and a batch of the group log for each would be slow.
            self.request_soon((Input::Ask { ticket, request }, Some(reply)));
        } else {
            self.request((Input::Ask { ticket, request }, Some(reply)));
        }
        ticket
    }

    /// Carries out a transaction's `Begin` or marker. `reply` may be called before this returns.
    pub(crate) fn control(self: &Arc<Self>, control: Control, writes: GroupWrites, reply: Reply) {
        self.request((writes.with(control), Some(reply)));
    }

    /// Carries out a `Begin` or a marker before it returns. Returns whether it is in the group log, committed or not.
    pub(crate) fn control_now(self: &Arc<Self>, control: Control, writes: GroupWrites) -> bool {
        self.request_now(writes.with(control));
        self.lock().core.gate().judge(&control) == Ruling::Acknowledge
    }

    /// The transactions that have begun here and have no marker yet.
    pub(crate) fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.lock().core.open_transactions().copied().collect()
    }

    /// A copy of the open transactions and the fences.
    pub(crate) fn gate(&self) -> Gate {
        self.lock().core.gate().clone()
    }

    /// Passes in another shard's message about a group's limits.
    pub(crate) fn share(self: &Arc<Self>, message: ShareMessage) {
        self.request((Input::Share(message), None));
    }

    /// Withdraws a request whose client has left.
    pub(crate) fn forget(self: &Arc<Self>, ticket: Ticket) {
        self.request((Input::Forget { ticket }, None));
    }

    /// Refuses all requests from now on, and returns the group log. Closing that log completes its queued writes.
    pub(in crate::logs) fn stop(self: &Arc<Self>) -> Log {
        self.request_now(Input::Close);
        self.own_log()
    }

    /// Handles all earlier inputs and then `input`, before returning.
    fn request_now(self: &Arc<Self>, input: Input) {
        self.catch_up();
        self.with(|queue, _| queue.inputs.push(input));
    }

    /// The group log.
    pub(crate) fn own_log(&self) -> Log {
        self.lock().group_log.clone()
    }

    /// Totals over this shard's groups, for metrics.
    pub(crate) fn totals(&self) -> Totals {
        self.lock().core.totals()
    }

    /// The queue's jobs, and the attempts that have ended since the last call. `None` if the shard has no queue.
    pub(crate) fn measure_queue(&self) -> Option<(QueueCounts, Vec<EndedAttempt>)> {
        let core = &mut self.lock().core;
        Some((core.queue_counts()?, core.take_ended_attempts()))
    }

    /// Calls `look` with the group log's retention state.
    pub(crate) fn retained<T>(&self, look: impl FnOnce(&Retained) -> T) -> T {
        look(self.lock().core.retained())
    }

    /// Describes every group.
    pub(crate) fn descriptions(&self) -> Vec<Description> {
        self.lock().core.descriptions().collect()
    }

    /// Applies the stream's current settings, which otherwise wait for the next input.
    pub(crate) fn follow_settings(self: &Arc<Self>) {
        self.request_now(Input::Timeout);
    }

    /// Whether the shard keeps track of jobs.
    pub(crate) fn has_queue(&self) -> bool {
        self.lock().core.has_queue()
    }

    /// The offset below which none of these groups needs the stream's records.
    pub(crate) fn removable_below(&self) -> Offset {
        self.lock().core.removable_below()
    }

    /// The oldest pointers that may no longer be needed.
    pub(crate) fn pointers_to_check(&self) -> Vec<Pointer> {
        self.lock().core.pointers_to_check()
    }

    pub(crate) fn pointers_checked(self: &Arc<Self>, needed: Vec<Pointer>, unneeded: Vec<Pointer>) {
        self.request_now(Input::PointersChecked { needed, unneeded });
    }

    pub(crate) fn holds_job(&self, id: &ScheduleId) -> bool {
        self.lock().core.holds_job(id)
    }

    /// An estimate of the group log's live bytes.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.lock().core.live_bytes()
    }

    /// Writes a checkpoint, and returns which records of the group log are still needed.
    pub(crate) fn checkpoint(self: &Arc<Self>) -> LiveRecords {
        self.request_now(Input::Checkpoint);
        self.lock().core.keeping()
    }
}
