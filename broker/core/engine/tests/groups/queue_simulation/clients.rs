//! Clients that add jobs, ask for them and cancel them.

use felix_engine::groups::{
    Added, FoundJob, GroupReply, GroupRequest, Input, JobId, JobName, JobPart, JobState, NewJob,
    QueueCall, QueueReply,
};
use felix_model::{Offset, TimeMs};

use super::model::{Answer, Call, Phase};
use super::run::{Asked, IDS, Name, Pending, Run, Sent, bytes_of, number_in};
use super::{KEEP_MS, Twin};
use crate::groups::queue::{add_request, request};

/// A client's line of adds to one shard.
#[derive(Debug, Default)]
pub(super) struct Sender {
    shard: usize,
    request: u64,
    /// The jobs of the request that is under way.
    jobs: Vec<(Pending, NewJob)>,
    /// How often it was sent. Only the last attempt's answer reaches the client.
    attempts: u64,
    last_attempt: u64,
    /// An earlier request that added all its jobs, and that the network may deliver again.
    late: Option<(u64, Vec<NewJob>)>,
}

impl Sender {
    pub(super) fn new(shard: usize) -> Self {
        Self {
            shard,
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    pub(super) call: Pending,
    wait_ms: u64,
    /// The earliest time of an answer with an unfinished job.
    deadline: u64,
    has_left_home: bool,
}

pub(super) fn id_of(name: Name) -> JobId {
    JobId::new(format!("id-{name}").as_bytes()).unwrap()
}

impl Run {
    pub(super) fn home(&self, id: Name) -> usize {
        usize::try_from(id).unwrap() % self.shards.len()
    }

    pub(super) fn any_id(&mut self) -> Name {
        self.below(self.ids) as u64
    }

    pub(super) fn new_job(&mut self, id: Option<Name>, shard: usize) -> (Pending, NewJob) {
        let serial = self.number();
        let name = id.unwrap_or(serial);
        let delay = self.pick(&[None, None, None, Some(500), Some(3 * KEEP_MS)]);
        let life = self.pick(&[None, None, None, Some(700), Some(KEEP_MS)]);
        let (delay, life) = (id.and(delay), id.and(life));
        let expires = life.map(|life| self.now + delay.unwrap_or(0) + life);
        let job = NewJob {
            id: id.map(id_of),
            due: delay.map(|delay| TimeMs(self.now + delay)),
            expires: (expires.filter(|_| self.twin != Twin::ExpiryLeftOut)).map(TimeMs),
            key: self.pick(&[None, None, Some(0), Some(1)]).map(bytes_of),
            headers: Vec::new(),
            value: bytes_of(serial),
        };
        let sent = Sent {
            name,
            shard,
            offset: None,
            attempts: 0,
        };
        self.sent.insert(serial, sent);
        let call = Call::Add {
            serial,
            shard,
            expires,
        };
        (self.begin(name, call), job)
    }

    /// Makes a new request, or loses patience with the one that is under way.
    pub(super) fn add(&mut self) {
        let sender = self.below(self.senders.len());
        if self.senders[sender].jobs.is_empty() {
            let shard = self.senders[sender].shard;
            for _ in 0..=self.below(4) {
                let id = self.any_id();
                let is_at_home = self.home(id) == shard || self.twin == Twin::AddAwayFromHome;
                let id = Some(id).filter(|id| is_at_home && !self.is_crowded(*id));
                let job = self.new_job(id, shard);
                self.senders[sender].jobs.push(job);
            }
            self.senders[sender].request += 1;
            self.senders[sender].attempts = 0;
        }
        self.repeat_add(sender);
    }

    pub(super) fn repeat_add(&mut self, sender: usize) {
        let attempt = self.number();
        let state = &mut self.senders[sender];
        if state.jobs.is_empty() {
            return;
        }
        state.attempts += 1;
        state.last_attempt = attempt;
        state.request += u64::from(self.twin == Twin::RepeatWithNewNumber);
        let jobs = state.jobs.iter().map(|(_, job)| job.clone()).collect();
        let (shard, add) = (state.shard, add_request(sender as u64, state.request, jobs));
        self.ask(shard, add, Asked::Add { sender, attempt });
    }

    pub(super) fn send_late_add(&mut self) {
        let sender = self.below(self.senders.len());
        let state = &mut self.senders[sender];
        if let Some((mut number, jobs)) = state.late.take() {
            if self.twin == Twin::LateRequestWithNewNumber {
                state.request += 1;
                number = state.request;
            }
            let (shard, add) = (state.shard, add_request(sender as u64, number, jobs));
            self.ask(shard, add, Asked::LateAdd);
        }
    }

    pub(super) fn added(&mut self, sender: usize, attempt: u64, reply: GroupReply) {
        let is_lost = self.once_in(8);
        let state = &mut self.senders[sender];
        if is_lost || attempt != state.last_attempt {
            return;
        }
        let is_repeat = state.attempts > 1;
        let GroupReply::Queue(QueueReply::Added(outcomes)) = reply else {
            // The refusal of a repeat says nothing about the earlier attempts.
            if !is_repeat {
                for (call, _) in std::mem::take(&mut state.jobs) {
                    self.end(call, Answer::Refused);
                }
            }
            return;
        };
        let (calls, jobs): (Vec<_>, Vec<_>) = std::mem::take(&mut state.jobs).into_iter().unzip();
        if state.late.is_none() && outcomes.iter().all(|it| matches!(it, Added::New(_))) {
            state.late = Some((state.request, jobs.clone()));
        }
        self.note("repeated", is_repeat);
        for (index, outcome) in outcomes.into_iter().enumerate() {
            let (call, serial) = (calls[index], number_in(&jobs[index].value));
            let is_twice = calls[..index].iter().any(|(name, _)| *name == call.0);
            let answer = match outcome {
                Added::New(offset) => {
                    if offset.is_some_and(|it| Some(it.0) != self.sent[&serial].offset) {
                        self.fail(format!("job {serial} is not at {offset:?}"));
                    }
                    let number = self.number();
                    self.replaced.insert(call.0, number);
                    Answer::Changed(true)
                }
                Added::Exists if !is_twice => Answer::Changed(false),
                Added::Exists | Added::Elsewhere | Added::Recurs => Answer::Refused,
            };
            self.end(call, answer);
        }
    }

    /// An id, or else a recent job without one.
    fn any_name(&mut self) -> Name {
        let back = self.below(20);
        let recent = self.sent.values().nth_back(back).map(|it| it.name);
        let id = self.any_id();
        recent.filter(|_| self.once_in(3)).unwrap_or(id)
    }

    /// The first shard to ask, and the job's name there. `None` for a job that a client cannot name yet.
    fn address(&self, name: Name) -> Option<(usize, JobName)> {
        if name < IDS {
            return Some((self.home(name), JobName::Id(id_of(name))));
        }
        let sent = &self.sent[&name];
        Some((sent.shard, JobName::Offset(Offset(sent.offset?))))
    }

    pub(super) fn look_at_any(&mut self) {
        let (name, wait_ms) = (self.any_name(), self.pick(&[0, 0, 0, 3_000]));
        if !self.is_crowded(name) {
            self.look(name, wait_ms);
        }
    }

    pub(super) fn look(&mut self, name: Name, wait_ms: u64) {
        if let Some((shard, _)) = self.address(name) {
            let look = Look {
                call: self.begin(name, Call::Look),
                wait_ms,
                deadline: 0,
                has_left_home: false,
            };
            self.send_look(shard, look);
        }
    }

    fn send_look(&mut self, shard: usize, mut look: Look) {
        look.deadline = self.now + look.wait_ms;
        let get = request(QueueCall::Get {
            job: self.address(look.call.0).unwrap().1,
            only_for: self.once_in(3).then(|| "ann".into()),
            wait_ms: look.wait_ms,
            part: JobPart::Result,
        });
        let ticket = self.ask(shard, get, Asked::Look(look));
        if look.wait_ms > 0 && self.once_in(6) {
            self.shards[shard].turn(Input::Forget { ticket });
        }
    }

    pub(super) fn looked(&mut self, shard: usize, mut look: Look, reply: GroupReply) {
        let name = look.call.0;
        let GroupReply::Queue(QueueReply::Job(found)) = reply else {
            if look.wait_ms == 0 {
                self.fail(format!("a look at {name} got {reply:?}"));
            }
            return self.end(look.call, Answer::Refused);
        };
        if let Some(elsewhere) = found.elsewhere {
            self.note("found elsewhere", true);
            self.pointers.insert(name, elsewhere as usize);
            look.has_left_home = true;
            return self.send_look(elsewhere as usize, look);
        }
        let answer = self.answer_in(shard, &found);
        if let Answer::Found(_, phase) = answer {
            self.note("cancelled", phase == Phase::Cancelled);
            self.note("dead", phase == Phase::Dead);
            self.note("expired", phase == Phase::Expired);
            self.saw_unfinished |= phase == Phase::Unfinished;
            if phase == Phase::Unfinished && self.now < look.deadline {
                self.fail(format!("a wait for {name} ended early"));
            }
            if look.has_left_home && self.may_be_replaced(look.call, answer) {
                return self.end(look.call, Answer::Refused);
            }
        }
        self.end(look.call, answer);
    }

    fn answer_in(&self, shard: usize, found: &FoundJob) -> Answer {
        let phase = match found.view.state {
            JobState::Scheduled | JobState::Waiting | JobState::Running | JobState::Retrying => {
                Phase::Unfinished
            }
            JobState::Done if found.has_result => Phase::Done {
                result: found.value.as_deref().map_or(0, number_in),
            },
            JobState::Dead => Phase::Dead,
            JobState::Cancelled => Phase::Cancelled,
            JobState::Expired => Phase::Expired,
            JobState::Done | JobState::Forgotten | JobState::Absent => return Answer::NotFound,
        };
        let offset = usize::try_from(found.view.offset.0).unwrap();
        Answer::Found(self.serials[shard].get(offset).copied(), phase)
    }

    pub(super) fn cancel(&mut self) {
        let name = self.any_name();
        if let Some((home, job)) = self.address(name).filter(|_| !self.is_crowded(name)) {
            let shard = self.pointers.get(&name).copied().unwrap_or(home);
            let call = self.begin(name, Call::Cancel { shard });
            self.ask(shard, cancellation(job), Asked::Cancel(call));
        }
    }

    pub(super) fn cancelled(&mut self, shard: usize, call: Pending, reply: GroupReply) {
        let GroupReply::Queue(QueueReply::Job(found)) = reply else {
            return self.end(call, Answer::Refused);
        };
        let answer = self.answer_in(shard, &found);
        if self.may_be_replaced(call, answer) {
            return self.end(call, Answer::Unknown);
        }
        // The answer has no result.
        let is_done = matches!(answer, Answer::Found(_, Phase::Done { .. }));
        self.end(call, if is_done { Answer::Refused } else { answer });
    }
}

fn cancellation(job: JobName) -> GroupRequest {
    let only_for = None;
    request(QueueCall::Cancel { job, only_for })
}
