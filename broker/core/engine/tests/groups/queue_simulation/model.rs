//! Checks that the answers about one id are those of a single job after another.
//!
//! A call takes effect at some moment between its start and its answer. The model keeps every history that explains the
//! answers so far, and fails when none is left.

use std::collections::{BTreeMap, BTreeSet};

use super::KEEP_MS;

/// Tells one added job from every other, also from one with the same id. It is the job's payload.
pub(super) type Serial = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Unfinished,
    Done { result: u64 },
    Dead,
    Cancelled,
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    serial: Serial,
    shard: usize,
    phase: Phase,
    /// `None` once the job has started.
    expires: Option<u64>,
    /// The earliest time at which the job may have ended.
    ended_at: u64,
    /// The number of the call that last redrove it.
    redriven: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Add {
        serial: Serial,
        shard: usize,
        expires: Option<u64>,
    },
    Look,
    Cancel {
        shard: usize,
    },
    /// A worker receives the job. If this is its first attempt, the worker asked at that time.
    Start {
        serial: Serial,
        first_at: Option<u64>,
    },
    Complete {
        serial: Serial,
        result: u64,
    },
    Redrive(Serial),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    /// Whether the call changed the job.
    Changed(bool),
    /// A job that is not in the stream does not show its serial.
    Found(Option<Serial>, Phase),
    NotFound,
    /// The call was carried out, but does not tell what it found.
    Applied,
    /// The call had no effect, and tells nothing.
    Refused,
    /// The call may or may not have had its effect.
    Unknown,
}

/// The job that has the id, and the answers of the pending calls that have taken effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct History {
    job: Option<Job>,
    /// Forgetting is not stored, so a new leader may know the job again.
    is_forgotten: bool,
    answers: BTreeMap<u64, Answer>,
}

#[derive(Debug)]
pub(super) struct Model {
    histories: BTreeSet<History>,
    /// The pending calls by number, with their starts.
    pending: BTreeMap<u64, (Call, u64)>,
    /// The jobs that may have used up their attempts, each with a number that was drawn when that was last seen.
    pub(super) mortal: BTreeMap<Serial, u64>,
}

impl Default for Model {
    fn default() -> Self {
        Self {
            histories: [History::default()].into(),
            pending: BTreeMap::new(),
            mortal: BTreeMap::new(),
        }
    }
}

impl Model {
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn begin(&mut self, number: u64, call: Call, now: u64) {
        self.pending.insert(number, (call, now));
    }

    pub(super) fn end(&mut self, number: u64, answer: Answer, now: u64) -> Result<(), String> {
        let before = std::mem::take(&mut self.histories);
        let mut reached = before.clone();
        let mut unexplored: Vec<History> = before.iter().cloned().collect();
        while let Some(mut history) = unexplored.pop() {
            let expected = history.answers.get(&number).copied();
            if expected.is_none() && answer != Answer::Refused {
                let next = self.successors(&history, now).into_iter();
                unexplored.extend(next.filter(|next| reached.insert(next.clone())));
            }
            if agrees(expected, answer) {
                history.answers.remove(&number);
                self.histories.insert(history);
            }
        }
        let call = self.pending.remove(&number);
        if self.histories.is_empty() {
            let pending = &self.pending;
            return Err(format!(
                "{call:?} got {answer:?} at {now}, after {before:?} and with {pending:?} pending"
            ));
        }
        Ok(())
    }

    fn successors(&self, history: &History, now: u64) -> Vec<History> {
        let mut successors = Vec::new();
        for (&number, &(call, at)) in &self.pending {
            if !history.answers.contains_key(&number) {
                let mut next = history.clone();
                let mut job = next.job.filter(|_| !next.is_forgotten);
                next.answers
                    .insert(number, apply(&mut job, number, call, at));
                if job.is_some() {
                    (next.job, next.is_forgotten) = (job, false);
                }
                successors.push(next);
            }
        }
        let Some(job) = history.job else {
            return successors;
        };
        let ended = |phase, at| History {
            job: Some(job.entering(phase, at)),
            ..history.clone()
        };
        match job.phase {
            Phase::Unfinished => {
                let expired = job.expires.filter(|expires| *expires <= now);
                successors.extend(expired.map(|at| ended(Phase::Expired, at)));
                if self.mortal.get(&job.serial) > Some(&job.redriven) {
                    successors.push(ended(Phase::Dead, 0));
                }
            }
            Phase::Dead => {}
            Phase::Done { .. } | Phase::Cancelled | Phase::Expired => {
                if now >= job.ended_at + KEEP_MS {
                    successors.push(History {
                        is_forgotten: !history.is_forgotten,
                        ..history.clone()
                    });
                }
            }
        }
        successors
    }
}

impl Job {
    fn entering(self, phase: Phase, ended_at: u64) -> Self {
        Self {
            phase,
            ended_at,
            expires: None,
            ..self
        }
    }
}

/// Carries out a call that began at `at`.
fn apply(job: &mut Option<Job>, number: u64, call: Call, at: u64) -> Answer {
    let unfinished = job.filter(|job| job.phase == Phase::Unfinished);
    let found = |job: Job| Answer::Found(Some(job.serial), job.phase);
    let changed = match call {
        Call::Look => return job.map_or(Answer::NotFound, found),
        Call::Cancel { shard } => {
            if let Some(it) = unfinished.filter(|it| it.shard == shard) {
                *job = Some(it.entering(Phase::Cancelled, at));
            }
            // A shard that no longer has the id may still tell how its last job ended.
            return (job.filter(|it| it.shard == shard)).map_or(Answer::Unknown, found);
        }
        Call::Add {
            serial,
            shard,
            expires,
        } => {
            let phase = job.map(|job| job.phase);
            let is_taken = matches!(phase, Some(Phase::Unfinished | Phase::Done { .. }));
            (!is_taken).then_some(Job {
                serial,
                shard,
                phase: Phase::Unfinished,
                expires,
                ended_at: 0,
                redriven: 0,
            })
        }
        Call::Start { serial, first_at } => unfinished
            .filter(|it| it.serial == serial)
            .filter(|it| it.expires.zip(first_at).is_none_or(|(end, at)| at <= end))
            .map(|it| it.entering(Phase::Unfinished, 0)),
        Call::Complete { serial, result } => unfinished
            .filter(|it| it.serial == serial)
            .map(|it| it.entering(Phase::Done { result }, at)),
        Call::Redrive(serial) => job
            .filter(|it| it.serial == serial && it.phase == Phase::Dead)
            .map(|it| Job {
                redriven: number,
                ..it.entering(Phase::Unfinished, 0)
            }),
    };
    *job = changed.or(*job);
    Answer::Changed(changed.is_some())
}

/// Whether a call may get `answer` in a history in which it has the `expected` one, or has had no effect.
fn agrees(expected: Option<Answer>, answer: Answer) -> bool {
    match (expected, answer) {
        (_, Answer::Unknown) | (None, Answer::Refused) | (Some(_), Answer::Applied) => true,
        (None, _) | (_, Answer::Refused) => false,
        (Some(Answer::Unknown), _) => !matches!(answer, Answer::Found(_, Phase::Unfinished)),
        (Some(Answer::Found(_, phase)), Answer::Found(None, seen)) => phase == seen,
        (Some(expected), _) => expected == answer,
    }
}
