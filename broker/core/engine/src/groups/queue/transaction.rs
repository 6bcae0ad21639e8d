//! Lets transactions add, cancel and finish jobs.
//!
//! A `Begin` turns the writes into *intents*, which are stored with it. Nothing can make an intent fail afterwards: other
//! requests for its id wait, other transactions conflict, and a job that is to be cancelled is not appended. A commit
//! that a crash cut short is repeated, so carrying out an intent twice changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use felix_model::{ProducerId, TimeMs, key_hash};

use super::lookup::Place;
use super::records::Named;
use super::senders::Stamp;
use super::{Ending, JobId, JobName, JobTag, JobWrite, JobWriteAction, RequestId};
use crate::groups::fold::Phase;
use crate::groups::log::{Fields, Writer, decode_single};
use crate::groups::{GroupName, GroupRefused, Groups, JobState, NewSchedule};
use crate::transactions::{Rejection, RejectionKind};

/// What a transaction will do to one job if it commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) enum Intent {
    Add(NewSchedule),
    Take {
        id: JobId,
        target: Option<u32>,
    },
    /// Cancels the schedule with this id, if its record is still the one at this offset of the group log.
    Unschedule {
        id: JobId,
        group_log: u64,
    },
    Cancel {
        group: GroupName,
        offset: u64,
    },
    Finish {
        group: GroupName,
        offset: u64,
        result: Option<Bytes>,
    },
}

/// The intents of the open transactions.
#[derive(Debug, Default)]
pub(in crate::groups) struct Intents(BTreeMap<ProducerId, Reserved>);

#[derive(Debug, Default)]
struct Reserved {
    intents: Vec<Intent>,
    ids: BTreeSet<JobId>,
    /// The ids of the jobs that an interrupted commit has added.
    added: BTreeSet<JobId>,
    /// The hashes of the keys of the jobs to add.
    keys: BTreeSet<u64>,
    /// The sender of those jobs, if they must keep their order with its other requests.
    sender: Option<u64>,
    unscheduled: BTreeSet<JobId>,
    cancelled: BTreeSet<u64>,
}

impl Intent {
    pub(in crate::groups) fn encode(&self, out: &mut Writer) {
        let mut head = |form: u64, name: &[u8], number: Option<u64>| {
            out.number(form);
            out.bytes(name);
            out.optional(number);
        };
        match self {
            Self::Add(NewSchedule { id, due, batch }) => {
                head(0, id.as_bytes(), Some(due.0));
                out.bytes(batch);
            }
            Self::Take { id, target } => head(1, id.as_bytes(), target.map(u64::from)),
            Self::Unschedule { id, group_log } => head(2, id.as_bytes(), Some(*group_log)),
            Self::Cancel { group, offset } => head(3, group.as_str().as_bytes(), Some(*offset)),
            Self::Finish {
                group,
                offset,
                result,
            } => {
                head(4, group.as_str().as_bytes(), Some(*offset));
                out.optional_bytes(result.as_deref());
            }
        }
    }

    pub(in crate::groups) fn decode(fields: &mut Fields) -> Option<Self> {
        let (form, name, number) = (fields.number()?, fields.bytes()?, fields.optional()?);
        let id = JobId::new(&name).ok()?;
        let group = || GroupName::new(str::from_utf8(&name).ok()?).ok();
        Some(match form {
            0 => Self::Add(NewSchedule {
                id,
                due: TimeMs(number?),
                batch: fields.bytes()?,
            }),
            1 => Self::Take {
                id,
                target: number.map(u32::try_from).transpose().ok()?,
            },
            2 => Self::Unschedule {
                id,
                group_log: number?,
            },
            3 => Self::Cancel {
                group: group()?,
                offset: number?,
            },
            4 => Self::Finish {
                group: group()?,
                offset: number?,
                result: fields.optional_bytes()?,
            },
            _ => return None,
        })
    }
}

impl Reserved {
    fn push(&mut self, intent: Intent) {
        match &intent {
            Intent::Add(schedule) => {
                self.ids.insert(schedule.id.clone());
                let record = decode_single(&schedule.batch);
                let stamp = record.as_ref().and_then(|it| JobTag::of(it)?.stamp);
                self.sender = stamp.map(|it| it.sender).or(self.sender);
                let key = record.and_then(|record| record.key);
                self.keys.extend(key.as_deref().map(key_hash));
            }
            Intent::Take { id, .. } => drop(self.ids.insert(id.clone())),
            Intent::Unschedule { id, .. } => drop(self.unscheduled.insert(id.clone())),
            Intent::Cancel { offset, .. } => drop(self.cancelled.insert(*offset)),
            Intent::Finish { .. } => {}
        }
        self.intents.push(intent);
    }

    fn is_pending(&self, intent: &Intent) -> bool {
        !matches!(intent, Intent::Add(schedule) if self.added.contains(&schedule.id))
    }

    fn pending(&self) -> Vec<Intent> {
        let pending = self.intents.iter().filter(|it| self.is_pending(it));
        pending.cloned().collect()
    }
}

impl Intents {
    pub(in crate::groups) fn reserve(&mut self, producer: ProducerId, intents: Vec<Intent>) {
        self.0.remove(&producer);
        for intent in intents {
            self.0.entry(producer).or_default().push(intent);
        }
    }

    /// Ends a transaction, and returns the intents that it has yet to carry out.
    pub(in crate::groups) fn release(&mut self, producer: ProducerId) -> Vec<Intent> {
        let reserved = self.0.remove(&producer);
        reserved.as_ref().map(Reserved::pending).unwrap_or_default()
    }

    pub(in crate::groups) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::groups) fn has(&self, producer: ProducerId) -> bool {
        self.0.contains_key(&producer)
    }

    pub(in crate::groups) fn of(&self, producer: ProducerId) -> Vec<Intent> {
        let reserved = self.0.get(&producer);
        reserved.map(Reserved::pending).unwrap_or_default()
    }

    /// Notes a schedule during a replay. Only the transaction that has reserved its id can have added it.
    pub(in crate::groups) fn note_scheduled(&mut self, id: &JobId) {
        for reserved in self.0.values_mut().filter(|it| it.ids.contains(id)) {
            reserved.added.insert(id.clone());
        }
    }

    pub(super) fn takes(&self, id: &JobId) -> bool {
        self.0.values().any(|it| it.ids.contains(id))
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.0.values().any(|it| it.keys.contains(&key_hash(key)))
    }

    fn has_sender(&self, sender: u64) -> bool {
        self.0.values().any(|it| it.sender == Some(sender))
    }

    pub(in crate::groups) fn unschedules(&self, id: &JobId) -> bool {
        self.0.values().any(|it| it.unscheduled.contains(id))
    }

    pub(in crate::groups) fn cancels(&self, offset: u64) -> bool {
        self.0.values().any(|it| it.cancelled.contains(&offset))
    }
}

impl Groups {
    /// Checks a transaction's writes, and returns their intents.
    pub(in crate::groups) fn plan_jobs(
        &mut self,
        mut writes: Vec<JobWrite>,
    ) -> Result<Vec<Intent>, Rejection> {
        // Cancellations come first, because they free ids.
        writes.sort_by_key(|it| !matches!(it.action, JobWriteAction::Cancel(_)));
        let mut planned = Reserved::default();
        for JobWrite {
            group,
            keep_ms,
            action,
        } in writes
        {
            let intent = match action {
                JobWriteAction::Add {
                    job,
                    owner,
                    pointed_to,
                    request,
                } => {
                    self.track_any(&group, keep_ms).map_err(refused)?;
                    let stamp = request.map(|it| self.take_turn(it, &planned)).transpose()?;
                    let id = job.id.clone().ok_or_else(|| refused("a job has no id"))?;
                    self.check_free(&id, pointed_to, &planned)?;
                    self.check_room_for_job().map_err(full)?;
                    if self.schedules.is_paused {
                        return Err(full(GroupRefused::StorageFull));
                    }
                    // The due time 0 puts the job before all delayed ones, whatever the clock says.
                    let due = job.due.filter(|due| *due > self.core.wall());
                    let tag = JobTag::new(&job, &owner, stamp);
                    let schedule = self.schedule_of_job(id, due.unwrap_or_default(), &job, &tag);
                    Some(Intent::Add(schedule.map_err(refused)?))
                }
                JobWriteAction::Take {
                    id,
                    target,
                    pointed_to,
                } => {
                    self.track_any(&group, keep_ms).map_err(refused)?;
                    self.check_free(&id, pointed_to, &planned)?;
                    Some(Intent::Take { id, target })
                }
                JobWriteAction::Cancel(job) => self.plan_cancel(group, job)?,
                JobWriteAction::Finish { offset, result } => {
                    self.track_if_used(&group, keep_ms).map_err(refused)?;
                    let offset = offset.0;
                    Some(Intent::Finish {
                        group,
                        offset,
                        result,
                    })
                }
            };
            if let Some(intent) = intent {
                planned.push(intent);
            }
        }
        Ok(planned.intents)
    }

    /// Tracks the group of a worker that stores a result. A late call must not create a group that was deleted.
    pub(in crate::groups) fn track_if_used(
        &mut self,
        name: &GroupName,
        keep_ms: Option<u64>,
    ) -> Result<(), GroupRefused> {
        match self.group_named(name).is_some_and(|it| it.fold.persisted) {
            true => self.track(name, keep_ms),
            false => Ok(()),
        }
    }

    /// Keeps a job in the order of its sender's requests, also if the client has given up on one of them.
    fn take_turn(&mut self, request: RequestId, own: &Reserved) -> Result<Stamp, Rejection> {
        let RequestId { sender, number } = request;
        let now = self.core.wall();
        let queue = &mut self.core.queue;
        if !queue.table.senders.admit(sender, number, now) {
            return Err(refused(GroupRefused::StaleAdd));
        }
        if queue.intents.has_sender(sender) {
            let message = "an earlier add of this client has not ended yet";
            return Err(conflict(message.to_owned()));
        }
        Ok(Stamp {
            sender,
            request: number,
            index: own.intents.len() as u64,
        })
    }

    fn check_free(
        &self,
        id: &JobId,
        pointed_to: Option<u32>,
        own: &Reserved,
    ) -> Result<(), Rejection> {
        let name = String::from_utf8_lossy(id.as_bytes());
        if own.ids.contains(id) {
            return Err(refused(format!("the transaction adds job {name} twice")));
        }
        let place = self.locate(id);
        let is_free = match (place, self.taken_by(place)) {
            (Place::Recurring, _) => {
                return Err(refused(format!(
                    "id is {name}, but a recurring schedule has it"
                )));
            }
            (Place::Named(Named::Elsewhere { shard, .. }), _) => pointed_to == Some(shard),
            (Place::Scheduled { .. }, _) => own.unscheduled.contains(id),
            (Place::Named(Named::InStream { offset, .. }), Some(JobState::Waiting)) => {
                own.cancelled.contains(&offset)
            }
            (_, taken) => taken.is_none(),
        };
        match is_free && !self.core.queue.is_busy(id) && !self.core.queue.is_in_doubt {
            true => Ok(()),
            false => Err(conflict(format!("another job has got the id {name}"))),
        }
    }

    fn plan_cancel(&mut self, group: GroupName, job: JobName) -> Result<Option<Intent>, Rejection> {
        let changing = || conflict("the job to cancel is being added or finished".to_owned());
        match (self.place_of(&job), job) {
            (_, JobName::Id(id)) if self.core.queue.is_busy(&id) => Err(changing()),
            (
                Place::Scheduled {
                    is_firing: true, ..
                },
                _,
            ) => Err(changing()),
            (Place::Scheduled { group_log, .. }, JobName::Id(id)) => {
                Ok(Some(Intent::Unschedule { id, group_log }))
            }
            (Place::Named(Named::InStream { offset, .. }), _) => {
                self.track_any(&group, None).map_err(refused)?;
                let Some(found) = self.group_named(&group) else {
                    return Ok(None);
                };
                if found.parked.contains_key(&offset) {
                    return Err(changing());
                }
                let is_unfinished = found.job(&self.core, offset).state.is_unfinished();
                Ok(is_unfinished.then_some(Intent::Cancel { group, offset }))
            }
            (Place::Scheduled { .. } | Place::Recurring | Place::Named(_) | Place::Nowhere, _) => {
                Ok(None)
            }
        }
    }

    /// Carries out the intents of a transaction that has committed.
    pub(in crate::groups) fn commit_jobs(&mut self, producer: ProducerId, intents: Vec<Intent>) {
        for intent in intents {
            match intent {
                Intent::Add(schedule) => self.schedule_job(schedule),
                Intent::Take { id, target } => {
                    self.retire(&id);
                    if let Some(shard) = target {
                        let at = self.core.wall();
                        self.core.write_id(&id, Named::Elsewhere { at, shard });
                    }
                }
                Intent::Unschedule { id, group_log } => {
                    if self.schedules.offset_of(&id) == Some(group_log) {
                        let cancelled = self.schedules.cancel(&mut self.core, &id);
                        debug_assert!(cancelled.is_ok(), "a reserved schedule has fired");
                    }
                }
                Intent::Cancel { group, offset } => {
                    if let Some((group, core)) = self.find(&group)
                        && !group.parked.contains_key(&offset)
                        && group.job(core, offset).state.is_unfinished()
                    {
                        group.end(core, offset, Ending::Cancelled);
                        group.serve(core);
                    }
                }
                Intent::Finish {
                    group,
                    offset,
                    result,
                } => {
                    if let Some((group, core)) = self.find(&group)
                        && let Some(open) = group.fold.open.get(&offset)
                        && open.state == Phase::Reserved(producer)
                    {
                        group.finish_with(core, offset, result);
                    }
                }
            }
        }
    }
}

fn refused(why: impl std::fmt::Display) -> Rejection {
    Rejection {
        kind: RejectionKind::WriteRefused,
        message: why.to_string(),
    }
}

fn full(why: GroupRefused) -> Rejection {
    Rejection {
        kind: RejectionKind::QueueFull,
        message: why.to_string(),
    }
}

fn conflict(message: String) -> Rejection {
    Rejection {
        kind: RejectionKind::Conflict,
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn intents_keep_their_encoding() {
        let (id, group) = (JobId::new(b"id").unwrap(), GroupName::new("g").unwrap());
        let (offset, bytes) = (7, Bytes::from_static(b"b"));
        let intents = vec![
            Intent::Add(NewSchedule {
                id: id.clone(),
                due: TimeMs(1_000),
                batch: bytes.clone(),
            }),
            Intent::Take {
                id: id.clone(),
                target: Some(2),
            },
            Intent::Unschedule { id, group_log: 9 },
            Intent::Cancel {
                group: group.clone(),
                offset,
            },
            Intent::Finish {
                group,
                offset,
                result: Some(bytes),
            },
        ];
        let mut out = Writer::new();
        out.number(intents.len() as u64);
        intents.iter().for_each(|it| it.encode(&mut out));
        golden::check("group-log-job-intents", &intents, &out.0, |bytes| {
            Fields(Bytes::copy_from_slice(bytes)).pairs(Intent::decode)
        });
    }
}
