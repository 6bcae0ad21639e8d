//! Claims jobs from the groups of one worker, by their priority, and never more than the worker can start.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::active::Served;
use super::contention::Contention;
use super::priority::Priority;
use super::supervisor::Handler;
use super::worker::Taken;
use super::{JobSlot, Worker, WorkerOptions};
use crate::error::CallFailed;
use crate::queues::Queue;

/// A group to serve.
pub(super) struct Route {
    pub(super) options: WorkerOptions,
    pub(super) queue: Option<Queue>,
    pub(super) weight: Option<u32>,
    pub(super) handler: Handler,
}

/// The groups that a worker has joined.
pub(super) struct Sources {
    sources: Vec<Source>,
    priority: Priority,
    concurrency: usize,
    slot_freed: Arc<Notify>,
    /// The source whose claim is under way. There is one at a time, so that two cannot count on the same slot.
    claiming: Option<usize>,
    /// Whether nothing is claimed until every job is settled, because one of them or the next must run alone.
    is_draining: bool,
    /// The source that has asked the worker to drain itself, and so gets the next claim.
    drained_for: Option<usize>,
    last_id: u64,
}

struct Source {
    worker: Worker,
    served: Arc<Served>,
    handler: Handler,
}

/// Jobs of one group, each in its slot.
pub(super) struct Claimed {
    pub(super) slots: Vec<JobSlot>,
    pub(super) handler: Handler,
}

impl Sources {
    pub(super) async fn join(routes: Vec<Route>, concurrency: usize) -> Result<Self, CallFailed> {
        let priority = Priority::new(routes.iter().map(|route| route.weight));
        let slot_freed = Arc::<Notify>::default();
        let mut sources = Vec::new();
        for route in routes {
            let served = Arc::new(Served {
                group: route.options.group.clone(),
                queue: route.queue,
                handler_acks: route.options.handler_acks,
                worker: route.options.name.clone(),
                visibility: route.options.visibility,
                warnings: route.options.warnings.clone(),
                stopping: watch::Sender::new(false),
                contention: Contention::new(concurrency),
                slots_taken: AtomicUsize::new(0),
                slot_freed: Arc::clone(&slot_freed),
            });
            sources.push(Source {
                worker: route.options.await?,
                served,
                handler: route.handler,
            });
        }
        Ok(Self {
            sources,
            priority,
            concurrency,
            slot_freed,
            claiming: None,
            is_draining: false,
            drained_for: None,
            last_id: 0,
        })
    }

    /// Waits for a free slot and a job. Cancel-safe. Call it anew when `is_busy` changes, which says whether any job is
    /// not settled yet.
    pub(super) async fn next(&mut self, is_busy: bool) -> Result<Claimed, CallFailed> {
        loop {
            self.is_draining &= is_busy;
            if self.is_draining {
                return pending().await;
            }
            let taken: usize = self.sources.iter().map(Source::slots_taken).sum();
            let free = self.concurrency.saturating_sub(taken);
            if free == 0 {
                self.slot_freed.notified().await;
                continue;
            }
            let wanting = self.sources.iter().filter(|source| source.room() > 0);
            let _wanted: Vec<_> = wanting.map(|source| source.worker.want_job()).collect();
            if self.claiming.is_none() && !self.begin_claim(free, is_busy)? {
                self.changed().await;
            } else if let Some(claimed) = self.finish_claim().await? {
                return Ok(claimed);
            }
        }
    }

    /// Returns whether any group may have a job.
    fn begin_claim(&mut self, free: usize, is_busy: bool) -> Result<bool, CallFailed> {
        let is_ready = |source: &mut Source| -> Result<bool, CallFailed> {
            Ok(source.worker.is_ready()? && source.room() > 0)
        };
        let ready: Result<Vec<bool>, CallFailed> = self.sources.iter_mut().map(is_ready).collect();
        let mut ready = ready?;
        if let Some(first) = self
            .drained_for
            .take()
            .filter(|it| ready.get(*it) == Some(&true))
        {
            ready = (0..ready.len()).map(|index| index == first).collect();
        }
        if let Some(choice) = self.priority.choose(&ready, free)
            && let Some(source) = self.sources.get_mut(choice.group)
        {
            let jobs_max = choice.jobs_max.min(source.room()).max(1);
            source
                .worker
                .begin_claim(u32::try_from(jobs_max).unwrap_or(u32::MAX), Some(is_busy));
            self.claiming = Some(choice.group);
        }
        Ok(self.claiming.is_some())
    }

    async fn finish_claim(&mut self) -> Result<Option<Claimed>, CallFailed> {
        let mut sources = self.sources.iter_mut().enumerate();
        let Some((index, source)) = sources.find(|(index, _)| Some(*index) == self.claiming) else {
            return Ok(None);
        };
        let taken = source.worker.finish_claim().await;
        self.claiming = None;
        let Taken { jobs, is_alone } = taken?;
        self.is_draining = is_alone;
        self.drained_for = (is_alone && jobs.is_empty()).then_some(index);
        let mut slots = Vec::new();
        for job in jobs {
            self.last_id += 1;
            slots.push(JobSlot::take(self.last_id, job, &source.served));
        }
        if slots.is_empty() {
            return Ok(None);
        }
        self.priority.charge(index, slots.len());
        let handler = Arc::clone(&source.handler);
        Ok(Some(Claimed { slots, handler }))
    }

    /// Waits until a slot is freed, or a group may have a job.
    async fn changed(&mut self) {
        let sources = self.sources.iter_mut();
        let mut changes: Vec<_> = sources.map(|it| Box::pin(it.worker.changed())).collect();
        let any_change = poll_fn(|context| {
            let mut polls = changes.iter_mut().map(|it| it.as_mut().poll(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        tokio::select! {
            () = any_change => {}
            () = self.slot_freed.notified() => {}
        }
    }

    /// Tells the running handlers that the worker is stopping.
    pub(super) fn announce_stop(&self) {
        for source in &self.sources {
            source.served.stopping.send_replace(true);
        }
    }

    /// Waits until every slot is free.
    pub(super) async fn vacated(&mut self) {
        while self.sources.iter().any(|source| source.slots_taken() > 0) {
            self.slot_freed.notified().await;
        }
    }

    pub(super) async fn close(self) {
        let workers = self.sources.into_iter().map(|source| source.worker);
        let closing: JoinSet<()> = workers.map(Worker::close).collect();
        closing.join_all().await;
    }
}

impl Source {
    fn slots_taken(&self) -> usize {
        self.served.slots_taken.load(Ordering::Relaxed)
    }

    /// How many more jobs contention lets the group run.
    fn room(&self) -> usize {
        let limit = self.served.contention.limit();
        limit.saturating_sub(self.slots_taken())
    }
}
