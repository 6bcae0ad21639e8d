//! Holds the state of one replica, decides which leader it accepts, and dispatches its inputs.

use std::collections::BTreeMap;

use felix_model::{Generation, Offset, TimeMs};

use super::assignment::{Assignment, Cause, Event, MemberId};
use super::confirm::AcceptedLeader;
use super::history::{History, Tip};
use super::io::{DiskOp, Effect, Fault, Forgotten, Input, Limits, Promise};
use super::lead::Leading;
use super::local::{Disk, Local};
use super::message::{Body, Downstream, Message, Upstream};
use super::receive::Receiver;
use super::send::Sender;
use super::start::Shortfall;
use super::tail::Tail;

/// One member's replica of one log.
#[derive(Debug)]
pub struct Replica {
    pub(super) local: Local,
    pub(super) assignment: Assignment,
    /// Whether this member has yet to act on the assignment.
    is_assignment_new: bool,
    /// The deadline for the previous leader to finish its writes, while this member waits to take over.
    hands_over_by: Option<TimeMs>,
    /// The highest generation for which the previous leader has announced its handover.
    released: Generation,
    /// A generation in which this member may have been leader, although its stored state does not say so.
    possibly_used: Generation,
    pub(super) role: Role,
    pub(super) senders: BTreeMap<MemberId, Sender>,
    pub(super) receiver: Option<Receiver>,
    /// See [`Replica::take_shortfall`].
    pub(super) shortfall: Option<Shortfall>,
    /// See [`Replica::start_bare`].
    pub(super) starts_bare: bool,
}

#[derive(Debug)]
pub(super) enum Role {
    Follower,
    /// Waits for the other replicas to accept it as the new leader.
    Fencing,
    /// Fetches the most up-to-date log, which ends at this `Tip`.
    Fetching(Tip),
    Leading(Box<Leading>),
}

impl Replica {
    /// Creates a replica whose log is still closed. `run` is a random number that identifies this run of the replica.
    #[must_use]
    pub fn new(
        me: MemberId,
        promise: Promise,
        assignment: Assignment,
        limits: Limits,
        run: u64,
    ) -> Self {
        // A disk that was restored from a backup may have lost not only records, but also the generations that it
        // accepted.
        let possibly_used = match promise.forgotten {
            Forgotten::Nothing => Generation::ZERO,
            Forgotten::Suffix | Forgotten::Anything => assignment.generation,
        };
        let mut replica = Self {
            local: Local::new(me, promise, limits, run),
            assignment,
            is_assignment_new: true,
            hands_over_by: None,
            released: Generation::ZERO,
            possibly_used,
            role: Role::Follower,
            senders: BTreeMap::new(),
            receiver: None,
            shortfall: None,
            starts_bare: false,
        };
        replica.follow();
        replica
    }

    /// Sets whether this member starts its generations without a start record, so that they take no offset. The
    /// members of a set need not agree, but all must run a release that knows such generations.
    pub fn start_bare(&mut self, starts_bare: bool) {
        self.starts_bare = starts_bare;
    }

    /// The generations of this replica's log.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.local.promise.history
    }

    /// Handles one input. `now` must not decrease.
    pub fn handle(&mut self, now: TimeMs, input: Input) {
        self.local.now = now;
        match input {
            Input::Assign(assignment) => self.assign(assignment, None),
            Input::HandOver(assignment) => {
                let patience = self.local.limits.commit_deadline_ms / 2;
                self.assign(assignment, Some(now.plus(patience)));
            }
            Input::Message(from, Message { generation, body }) => match body {
                Body::Down(body) => self.on_downstream(from, generation, body),
                Body::Up(body) => self.on_upstream(from, generation, body),
            },
            Input::Connected(peer) => {
                if let Some(sender) = self.senders.get_mut(&peer) {
                    sender.probe();
                }
                if let Some(receiver) = &mut self.receiver {
                    receiver.connected(peer);
                }
            }
            Input::Propose(batch) => {
                if self.is_serving() && !self.local.propose(batch) {
                    self.step_down(Cause::Used);
                }
            }
            Input::Held(end) => self.local.held = self.local.held.max(end.min(self.local.end)),
            Input::Flushed(ticket) => self.local.flushed(ticket),
            Input::WasCommitted(end) => self.local.was_committed = end,
            Input::Shrunk(extent) => self.local.extent = extent,
            Input::Opened(opened) => self.local.opened(opened),
            Input::Staged => self.local.disk = Disk::Open,
            Input::Failed(fault) => self.failed(fault),
            Input::Loaded(to, ticket, loaded) => {
                if let Some(sender) = self.senders.get_mut(&to) {
                    sender.loaded(&mut self.local, ticket, loaded);
                }
            }
        }
        self.take_assignment();
    }

    /// Returns the effects to carry out. Call it at the start, after each batch of inputs, and at
    /// [`Replica::next_timeout`]. `wall_clock` is used only for the timestamp of a generation's start record.
    pub fn poll(&mut self, now: TimeMs, wall_clock: TimeMs) -> Vec<Effect> {
        self.local.now = now;
        if self.hands_over_by.take_if(|by| *by <= now).is_some() {
            self.take_assignment();
        }
        if matches!(self.local.disk, Disk::Closed(due) if due <= now) {
            let promise = &self.local.promise;
            let is_relied_on =
                !promise.history.starts.is_empty() && promise.forgotten != Forgotten::Anything;
            self.local.begin(if is_relied_on {
                DiskOp::OpenIntact
            } else {
                DiskOp::Open
            });
        }
        self.local.flush_if_quiet();
        if let Some(loss) = self.assignment.loss {
            self.local.loss = loss.generation;
        }
        if let Some(receiver) = &mut self.receiver {
            receiver.advance(&mut self.local);
        }
        self.advance_takeover(wall_clock);
        self.advance_leading();
        let may_offer = match self.role {
            Role::Leading(_) => true,
            Role::Follower => self.local.disk == Disk::Open && self.local.is_settled(),
            Role::Fencing | Role::Fetching(_) => false,
        };
        for sender in self.senders.values_mut() {
            if may_offer {
                sender.offer(&mut self.local);
            }
            sender.advance(&mut self.local);
        }
        let wanted = self.senders.values().filter_map(Sender::wants).min();
        self.local
            .tail
            .release(self.local.held, wanted, self.local.limits.window_bytes);
        std::mem::take(&mut self.local.effects)
    }

    /// When to call [`Replica::poll`] again if no input arrives. An idle replica has no timeout.
    #[must_use]
    pub fn next_timeout(&self) -> Option<TimeMs> {
        let reopen = if let Disk::Closed(due) = self.local.disk {
            Some(due)
        } else {
            None
        };
        let leading = self.leading().and_then(Leading::next_timeout);
        let receiver = self.receiver.as_ref().and_then(Receiver::next_timeout);
        let senders = self.senders.values().map(Sender::next_timeout);
        senders
            .chain([reopen, leading, receiver])
            .chain([
                self.local.stalls_at,
                self.local.flush_due(),
                self.hands_over_by,
            ])
            .flatten()
            .min()
    }

    /// The generation and the end of the log, if this replica serves and all of its log is committed.
    #[must_use]
    pub fn committed_end(&self) -> Option<(Generation, Offset)> {
        let local = &self.local;
        (self.is_serving() && local.committed == local.end)
            .then_some((local.promise.generation, local.end))
    }

    /// The leader whose rounds of confirmation this replica answers.
    #[must_use]
    pub fn followed(&self) -> Option<AcceptedLeader> {
        self.is_following().then_some(AcceptedLeader {
            generation: self.local.promise.generation,
            leader: self.receiver.as_ref()?.from,
        })
    }

    /// Whether a copy of the log is being sent to this member. If so, the driver must keep the copy's files open.
    #[must_use]
    pub fn is_copying_to(&self, member: MemberId) -> bool {
        self.senders.get(&member).is_some_and(Sender::is_copying)
    }

    pub(super) fn is_following(&self) -> bool {
        matches!(self.role, Role::Follower)
            && self.receiver.as_ref().is_some_and(Receiver::is_synced)
    }

    fn assign(&mut self, new: Assignment, hands_over_by: Option<TimeMs>) {
        let old = &self.assignment;
        let is_seated = (new.generation, new.leader) == (old.generation, old.leader)
            && new.replicas == old.joining
            && new.joining.is_empty();
        let is_used_up = matches!(self.role, Role::Follower) && !self.is_assignment_new;
        // A control plane that was restored from a backup can withdraw a handover that this member is still waiting
        // for.
        let replaces_unused = self.is_assignment_new
            && new != *old
            && new.generation >= self.local.promise.generation;
        if new.generation > old.generation || (replaces_unused && self.is_following()) {
            self.assignment = new;
            self.is_assignment_new = true;
            self.hands_over_by = hands_over_by;
        } else if is_seated {
            self.senders.retain(|id, _| new.replicas.contains(id));
            self.assignment = new;
        } else if new.leader == self.local.me && (new != *old || is_used_up) {
            // The assignment names this member as leader, but in a generation that it cannot use. A control plane that
            // was restored from a backup can repeat an old assignment, or the current one.
            self.ask_for_generation(Generation::ZERO, Cause::Used);
        }
    }

    /// Whether the replica may accept a generation. Before accepting its first generation, the replica must open its
    /// log to learn which generations the log used while unreplicated.
    fn can_promise(&self) -> bool {
        self.local.promise.generation > Generation::ZERO || self.local.disk == Disk::Open
    }

    fn take_assignment(&mut self) {
        if !self.is_assignment_new || !self.can_promise() {
            return;
        }
        let Assignment {
            generation, leader, ..
        } = self.assignment;
        let is_unused = generation > self.local.promise.generation;
        // Accepting the new generation now would fail the writes that the previous leader has in flight. A follower
        // therefore waits for the new leader's `Fence` message, and the new leader waits for the previous one to
        // release the log.
        let is_early =
            self.hands_over_by.is_some() && self.released <= self.local.promise.generation;
        if is_unused && self.is_following() && (leader != self.local.me || is_early) {
            return;
        }
        self.is_assignment_new = false;
        self.hands_over_by = None;
        if is_unused {
            if self.local.is_leader() && leader != self.local.me {
                // Release the log to the new leader before flushing the new generation to disk, so that both brokers
                // flush at the same time.
                let body = Body::Up(Upstream::Hello(self.local.run));
                let release = Effect::Send(leader, Message { generation, body });
                self.local.effects.push(release);
            }
            self.promise(generation, leader);
        }
        if leader != self.local.me {
            return;
        }
        if is_unused && generation > self.possibly_used {
            self.fence();
        } else {
            self.ask_for_generation(generation, Cause::Used);
        }
    }

    fn promise(&mut self, generation: Generation, leader: MemberId) {
        self.follow();
        self.local.promise.generation = generation;
        self.local.promise.leader = Some(leader);
        self.local.save();
        self.await_leader();
    }

    /// Stops leading, ends all transfers, and waits for the leader that this replica has accepted.
    fn follow(&mut self) {
        if self.is_serving() {
            let generation = self.local.promise.generation;
            self.local.report(Event::Deposed { generation });
        }
        self.role = Role::Follower;
        self.senders.clear();
        self.local.tail = Tail::default();
        self.local.stalls_at = None;
        self.await_leader();
    }

    fn await_leader(&mut self) {
        let leader = self
            .local
            .promise
            .leader
            .filter(|leader| *leader != self.local.me);
        self.receiver = leader.map(Receiver::new);
    }

    pub(super) fn step_down(&mut self, cause: Cause) {
        self.follow();
        self.ask_for_generation(Generation::ZERO, cause);
    }

    fn ask_for_generation(&mut self, seen: Generation, cause: Cause) {
        let above = seen
            .max(self.local.promise.generation)
            .max(self.assignment.generation);
        self.local.report(Event::NeedsGeneration { above, cause });
    }

    fn failed(&mut self, fault: Fault) {
        let is_leader = !matches!(self.role, Role::Follower)
            || (self.is_assignment_new && self.assignment.leader == self.local.me);
        if fault == Fault::Restored {
            self.possibly_used = self.assignment.generation;
        }
        match fault {
            _ if !is_leader => self.follow(),
            Fault::Reconfigured | Fault::Restored => self.step_down(Cause::Used),
            Fault::Refused | Fault::Unflushed | Fault::Missing | Fault::Damaged => {
                self.step_down(Cause::Disk)
            }
        }
        self.local.failed(fault);
    }

    fn on_downstream(&mut self, from: MemberId, generation: Generation, body: Downstream) {
        if generation > self.local.promise.generation {
            if body != Downstream::Fence || !self.can_promise() {
                return;
            }
            let was_leader = !matches!(self.role, Role::Follower);
            self.promise(generation, from);
            if was_leader {
                // Ask for a new generation, because a control plane that was restored from a backup may still name this
                // member as leader. A control plane that is up to date ignores the request.
                self.ask_for_generation(generation, Cause::Used);
            }
        }
        let promised = self.local.promise.generation;
        match &mut self.receiver {
            Some(receiver) if generation == promised && receiver.from == from => {
                match (&body, &self.role) {
                    // Ignore the offer: the sender has not started this generation, so its log may lack committed
                    // records. This happens if a control plane gives a generation out twice after it was restored from
                    // a backup. Two replicas can then each believe that the other is the leader.
                    (Downstream::Offer(offer), Role::Follower)
                        if !offer.history.has_started(generation) =>
                    {
                        return;
                    }
                    // An offer shows that the leader no longer needs this replica's log, so stop sending it.
                    (Downstream::Offer(_), Role::Follower) => self.senders.clear(),
                    // The replica whose log is being fetched has lost records since it answered the `Fence` message.
                    (Downstream::Offer(offer), Role::Fetching(tip))
                        if offer.history.tip(offer.end) != *tip =>
                    {
                        return self.step_down(Cause::Used);
                    }
                    _ => {}
                }
                receiver.handle(&mut self.local, body);
            }
            Some(_) | None => {
                let body = Body::Up(Upstream::Refused(promised));
                self.local
                    .effects
                    .push(Effect::Send(from, Message { generation, body }));
            }
        }
    }

    fn on_upstream(&mut self, from: MemberId, generation: Generation, body: Upstream) {
        if matches!(body, Upstream::Hello(_)) && self.local.promise.leader == Some(from) {
            self.released = self.released.max(generation);
        }
        if generation != self.local.promise.generation {
            return;
        }
        let is_follower = matches!(self.role, Role::Follower);
        let awaits = |receiver: &Receiver| receiver.from == from && !receiver.is_synced();
        // A leader may fetch another replica's log only before it has started its generation.
        let may_fetch = !self.local.promise.history.has_started(generation)
            && self.receiver.as_ref().is_some_and(awaits);
        match (body, self.senders.get_mut(&from)) {
            (Upstream::Refused(_), _) if is_follower => self.senders.clear(),
            (Upstream::Refused(promised), Some(_)) => {
                self.follow();
                self.ask_for_generation(promised, Cause::Used);
            }
            (_, Some(sender)) => sender.handle(&mut self.local, body),
            (Upstream::Hello(_), None) if may_fetch => {
                self.senders.insert(from, Sender::new(from));
            }
            (_, None) => {}
        }
    }
}
