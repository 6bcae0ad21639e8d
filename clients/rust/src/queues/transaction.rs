//! Adds, cancels and finishes jobs in a transaction.
//!
//! An id is read first, on its home shard and on the shard that it points to. The commit then requires that it is still
//! free on both. Otherwise it meets a conflict, and the next attempt reads the id again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use felix_wire::extension::requests::{
    JobState, JobToAdd, JobWrite, List, QueueGet, RecurringList, Text,
};
use felix_wire::extension::transactions::TransactionError;

use super::add::{CheckedJob, id_recurs};
use super::handle::JobName;
use super::layout::{Layout, WhenMissing};
use super::sender::Numbers;
use super::{JobHandle, NewJob, Queue, read_all};
use crate::backoff;
use crate::calls::{CallOptions, Repeat};
use crate::client::Client;
use crate::error::{CallFailed, Refused, TransactionFailed};
use crate::groups::GroupRecord;
use crate::keyed::oversized;
use crate::transactions::Transaction;

/// What a transaction does to jobs.
#[derive(Debug, Default)]
pub(crate) struct JobWrites {
    writes: Vec<JobWrite>,
    /// The shard of each job that it adds, by stream and id.
    added: BTreeMap<(Text, Text), u32>,
    cancelled: BTreeSet<(Text, Text)>,
    pub(crate) chosen_ids: ChosenIds,
}

/// The ids that the program chose for a transaction's new jobs, by stream and shard.
#[derive(Debug, Default)]
pub(crate) struct ChosenIds(BTreeMap<(Text, u32), BTreeSet<Text>>);

/// What the shards say about an id.
#[derive(Clone, Copy, Debug)]
struct IdRead {
    /// Waiting, done or absent.
    state: JobState,
    pointed_to: Option<u32>,
}

impl Transaction {
    /// Adds a job if the transaction commits. Until then, its status is unknown. The jobs of a key keep their order.
    pub async fn add_job(
        &self,
        queue: &Queue,
        job: impl Into<NewJob>,
    ) -> Result<JobHandle, TransactionFailed> {
        self.check_namespace(queue)?;
        let mut job = job.into().check()?.needing_id()?;
        let layout = self.in_time(queue.layout(WhenMissing::Create)).await?;
        layout.check_size(&job)?;
        let shard = layout.place(&mut job, backoff::random());
        let read = self.in_time(queue.read_id_of(&layout, &job)).await?;
        self.edit_jobs(|jobs| jobs.add(queue, &layout, shard, job, read))
    }

    /// Cancels a job if the transaction commits, unless the job has ended by then. A job that this transaction has added
    /// is left out.
    pub async fn cancel_job(&self, job: &JobHandle) -> Result<(), TransactionFailed> {
        let queue = &job.queue;
        self.check_namespace(queue)?;
        let layout = self.in_time(queue.layout(WhenMissing::Fail)).await?;
        let (shard, id, offset) = match job.name() {
            JobName::Address(at) if at.shard < layout.stream.shards => {
                (at.shard, None, Some(at.offset))
            }
            JobName::Id(id) => {
                let read = self.in_time(queue.read_id(&layout, id.clone())).await?;
                let home = layout.home(id.as_str());
                (read.pointed_to.unwrap_or(home), Some(id), None)
            }
            JobName::Address(_) | JobName::Invalid => return Ok(()),
        };
        let mut cancel = queue.job_write(shard, JobWrite::CANCEL, id);
        cancel.offset = offset;
        cancel.incarnation = Some(layout.stream.incarnation);
        self.edit_jobs(|jobs| jobs.cancel(cancel))
    }

    /// [Acknowledges](Self::ack) a job that `queue` delivered, and stores its result.
    pub fn finish_job(
        &self,
        queue: &Queue,
        job: &GroupRecord,
        result: Option<Bytes>,
    ) -> Result<(), TransactionFailed> {
        self.ack(queue.group(), job)?;
        if !queue.0.options.keeps_results {
            return Ok(());
        }
        let kind = match result {
            Some(_) => JobWrite::FINISH,
            None => JobWrite::FINISH_EMPTY,
        };
        let mut finish = queue.job_write(job.shard, kind, None);
        finish.job.value = queue.storable(result).unwrap_or_default();
        finish.offset = Some(job.offset);
        finish.incarnation = job.origin.known_incarnation();
        self.edit_jobs(|jobs| jobs.writes.push(finish))
    }

    fn check_namespace(&self, queue: &Queue) -> Result<(), CallFailed> {
        if *queue.group().names() == self.client().named(queue.name())? {
            return Ok(());
        }
        let message = "the queue and the transaction belong to different namespaces";
        Err(Refused::invalid_argument(message).into())
    }
}

impl Queue {
    /// Adds jobs that have ids to one shard, in a transaction of their own.
    pub(super) async fn add_in_transaction(
        &self,
        shard: u32,
        numbers: Numbers,
        jobs: Vec<CheckedJob>,
    ) -> Result<Vec<JobHandle>, TransactionFailed> {
        let jobs = &jobs;
        let body = |transaction: Transaction| async move {
            let layout = self.layout(WhenMissing::Create).await?;
            let mut reads = Vec::new();
            for job in jobs {
                let (queue, layout, job) = (self.clone(), Arc::clone(&layout), job.clone());
                reads.push(async move { queue.read_id_of(&layout, &job).await });
            }
            let reads = transaction.in_time(read_all(reads)).await?;
            transaction.edit_jobs(|writes| {
                let jobs = jobs.iter().cloned().zip(reads);
                let add = |(job, read)| writes.add(self, &layout, shard, job, read);
                let handles = jobs.map(add).collect();
                for write in &mut writes.writes {
                    (write.sender, write.request) = (Some(numbers.sender), numbers.request);
                }
                handles
            })
        };
        self.0.client.transactions().run(body).await
    }

    /// A random id is free. It is read only to learn whether the queue must be adopted.
    async fn read_id_of(&self, layout: &Layout, job: &CheckedJob) -> Result<IdRead, CallFailed> {
        let is_usable = layout.stream.queue.is_some() || self.0.has_answered.load(Relaxed);
        match job.wire.id.clone().filter(|_| job.is_named || !is_usable) {
            Some(id) => self.read_id(layout, id).await,
            None => Ok(IdRead {
                state: JobState::Absent,
                pointed_to: None,
            }),
        }
    }

    async fn read_id(&self, layout: &Layout, id: Text) -> Result<IdRead, CallFailed> {
        let read = |shard| {
            let get = QueueGet {
                id: Some(id.clone()),
                only_taken: true,
                ..self.get_call(shard)
            };
            self.ask(shard, get, CallOptions::new(Repeat::Always))
        };
        let at_home = read(layout.home(id.as_str())).await?;
        let state = match at_home.elsewhere {
            Some(shard) => read(shard).await?.job.state,
            None => at_home.job.state,
        };
        let pointed_to = at_home.elsewhere;
        Ok(IdRead { state, pointed_to })
    }

    fn job_write(&self, shard: u32, kind: u16, id: Option<Text>) -> JobWrite {
        let names = self.group().names();
        JobWrite {
            namespace: names.namespace().into(),
            stream: names.stream().into(),
            shard,
            group: self.group_name(),
            kind,
            job: JobToAdd {
                id,
                delay_ms: None,
                at_ms: None,
                expires_ms: None,
                key: None,
                headers: List::default(),
                value: Bytes::new(),
            },
            offset: None,
            target: 0,
            pointed_to: None,
            keep_ms: self.keep_ms(),
            incarnation: None,
            sender: None,
            request: 0,
        }
    }
}

impl JobWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns `None` if there are no writes, because older brokers refuse the field.
    pub(crate) fn encode(&self) -> Result<Option<List<JobWrite>>, TransactionFailed> {
        let list = List::build(self.writes.iter().cloned()).map_err(oversized("jobs"))?;
        let (bytes, limit) = (list.bytes_len(), JobWrite::BYTES_MAX);
        if bytes > limit {
            return Err(TransactionFailed::over_limit("jobs", bytes, limit));
        }
        Ok((!list.is_empty()).then_some(list))
    }

    fn add(
        &mut self,
        queue: &Queue,
        layout: &Layout,
        shard: u32,
        job: CheckedJob,
        read: IdRead,
    ) -> JobHandle {
        let id = job.wire.id.clone().unwrap_or_default();
        let home = layout.home(id.as_str());
        let key = (Text::from(queue.name()), id.clone());
        if let Some(&shard) = self.added.get(&key) {
            return queue.added(id.to_string(), shard, false);
        }
        let is_freed = read.state == JobState::Waiting && self.cancelled.contains(&key);
        if read.state != JobState::Absent && !is_freed {
            return queue.added(id.to_string(), read.pointed_to.unwrap_or(home), false);
        }
        let write = |on, kind| JobWrite {
            target: shard,
            pointed_to: read.pointed_to.map(u64::from),
            incarnation: Some(layout.stream.incarnation),
            ..queue.job_write(on, kind, Some(id.clone()))
        };
        for on in [shard, home].into_iter().filter(|_| job.is_named) {
            let ids = self.chosen_ids.0.entry((key.0.clone(), on)).or_default();
            ids.insert(id.clone());
        }
        self.writes.push(JobWrite {
            job: job.wire,
            ..write(shard, JobWrite::ADD)
        });
        if home != shard {
            self.writes.push(write(home, JobWrite::POINT));
        }
        let third = read.pointed_to.filter(|it| ![home, shard].contains(it));
        self.writes
            .extend(third.map(|on| write(on, JobWrite::FREE)));
        self.added.insert(key, shard);
        queue.added(id.to_string(), shard, true)
    }

    fn cancel(&mut self, cancel: JobWrite) {
        if let Some(id) = cancel.job.id.clone() {
            let key = (cancel.stream.clone(), id);
            if self.added.remove(&key).is_some() {
                return self.writes.retain(|it| {
                    let is_same = it.stream == cancel.stream && it.job.id == cancel.job.id;
                    !is_same || it.kind == JobWrite::CANCEL
                });
            }
            if !self.cancelled.insert(key) {
                return;
            }
        }
        self.writes.push(cancel);
    }
}

impl ChosenIds {
    /// Blames a refused commit on the id of a recurring schedule, as an add outside a transaction does.
    pub(crate) async fn explain(
        self,
        client: &Client,
        failed: TransactionFailed,
    ) -> TransactionFailed {
        if failed.code() != TransactionError::WriteRefused.word() {
            return failed;
        }
        for ((stream, shard), ids) in self.0 {
            let Ok(names) = client.named(stream.as_str()) else {
                continue;
            };
            let how = CallOptions::new(Repeat::Never);
            let listed = client
                .inner
                .ask_leader(None, &names, shard, RecurringList { shard }, how);
            if let Ok(listed) = listed.await
                && let Some(found) = listed.schedules.iter().find(|it| ids.contains(&it.id))
            {
                return id_recurs(found.id.as_str()).into();
            }
        }
        failed
    }
}
