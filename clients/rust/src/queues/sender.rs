//! Sends a queue's new jobs in their order. Each shard has one request under way, and jobs that gather meanwhile share
//! the next.
//!
//! Tasks do the work, so a caller that stops polling holds up no later job. A caller waits for its answer, and the jobs
//! of callers that have gone are dropped unsent, which bounds the backlog.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use felix_wire::extension::requests::{AddedJob, JOBS_PER_ADD_MAX, List, QueueAdd};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::add::{CheckedJob, at_index, id_recurs};
use super::layout::{Layout, WhenMissing};
use super::turns::Turn;
use super::{JobHandle, Queue, may_be_misrouted};
use crate::backoff;
use crate::calls::{CallOptions, Repeat};
use crate::error::{CallFailed, Error, Retry, TransactionFailed};
use crate::groups::JobAddress;
use crate::keyed::{oversized, unsendable};

/// The most bytes of jobs in one request. A larger job is sent alone.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The most jobs in one transaction. It holds their ids until it ends.
const TRANSACTION_JOBS_MAX: usize = 1_000;

/// The jobs of one queue that have not been sent.
#[derive(Debug)]
pub(super) struct Senders {
    /// The calls that wait for the queue's layout, each with its jobs.
    unplaced: VecDeque<Vec<Pending>>,
    /// Whether a task is reading the layout for them.
    is_opening: bool,
    by_shard: BTreeMap<u32, Sender>,
    /// Starts at random, so that short-lived clients spread their jobs too.
    keyless_turn: u64,
}

#[derive(Debug, Default)]
struct Sender {
    waiting: VecDeque<Pending>,
    is_running: bool,
    /// The sender's random number and that of its last request. The running task has them.
    numbers: Option<Numbers>,
}

/// A shard refuses a request once it has seen a later one, so an add that timed out cannot overtake another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Numbers {
    pub(super) sender: u64,
    pub(super) request: u64,
}

#[derive(Debug)]
struct Pending {
    /// The handle that adds the job, with its options.
    queue: Queue,
    job: CheckedJob,
    /// Set if the program chose the id, so that it can make other calls on the job before the add has ended.
    turn: Option<Turn>,
    since: Instant,
    /// Whether the job's id involves a second shard.
    needs_transaction: bool,
    /// Whether a refusal has already made the job wait for a new layout.
    was_placed_again: bool,
    told: oneshot::Sender<Result<JobHandle, Error>>,
}

impl Numbers {
    fn next(last: &mut Option<Self>) -> Result<Self, CallFailed> {
        let (sender, request) = match *last {
            Some(last) => (last.sender, last.request + 1),
            None => (getrandom::u64().map_err(unsendable)?, 1),
        };
        Ok(*last.insert(Self { sender, request }))
    }
}

impl Default for Senders {
    fn default() -> Self {
        Self {
            unplaced: VecDeque::new(),
            is_opening: false,
            by_shard: BTreeMap::new(),
            keyless_turn: backoff::random(),
        }
    }
}

impl Queue {
    /// Adds the jobs behind those of earlier calls. They take their places when this is first polled.
    pub(super) async fn submit(&self, jobs: Vec<CheckedJob>) -> Result<Vec<JobHandle>, Error> {
        let since = Instant::now();
        let pending = |job: CheckedJob| {
            let (told, outcome) = oneshot::channel();
            let id = job.wire.id.clone().filter(|_| job.is_named);
            let pending = Pending {
                queue: self.clone(),
                turn: id.map(|id| self.0.order.turns.take_for_add(id, job.wire.key.as_ref())),
                job,
                since,
                needs_transaction: false,
                was_placed_again: false,
                told,
            };
            (pending, outcome)
        };
        let (jobs, outcomes): (Vec<_>, Vec<_>) = jobs.into_iter().map(pending).unzip();
        self.enqueue(jobs);
        let mut handles = Vec::with_capacity(outcomes.len());
        for outcome in outcomes {
            handles.push(outcome.await.map_err(|_| CallFailed::Unanswered {
                why: "the runtime is shutting down".to_owned(),
                changes: true,
            })??);
        }
        Ok(handles)
    }

    fn enqueue(&self, jobs: Vec<Pending>) {
        let mut senders = self.0.order.senders.lock();
        match self.fresh_layout().filter(|_| !senders.is_opening) {
            Some(layout) => self.place(&mut senders, &layout, jobs),
            None => {
                senders.unplaced.push_back(jobs);
                self.start_opening(&mut senders);
            }
        }
    }

    fn start_opening(&self, senders: &mut Senders) {
        if std::mem::replace(&mut senders.is_opening, true) {
            return;
        }
        let (queue, busy) = (self.clone(), self.delay_close());
        tokio::spawn(async move {
            let mut next = Some(queue);
            while let Some(queue) = next {
                next = queue.place_unplaced().await;
            }
            drop(busy);
        });
    }

    /// Reads the layout, and places the first calls if this handle made them. Returns the next call's handle.
    async fn place_unplaced(&self) -> Option<Self> {
        let layout = self.layout(WhenMissing::Create).await;
        let mut senders = self.0.order.senders.lock();
        match layout {
            Ok(layout) => {
                let is_own = |it: &Pending| Arc::ptr_eq(&it.queue.0, &self.0);
                while let Some(jobs) = senders.unplaced.pop_front_if(|it| it.iter().all(is_own)) {
                    self.place(&mut senders, &layout, jobs);
                }
            }
            Err(failed) => {
                let is_alike = |jobs: &Vec<Pending>| jobs.iter().all(|it| it.has_options_of(self));
                let (alike, others) = senders.unplaced.drain(..).partition(is_alike);
                senders.unplaced = others;
                fail(alike.into_iter().flatten(), &failed.into());
            }
        }
        let next = senders.unplaced.iter().flatten().next();
        let next = next.map(|it| it.queue.clone());
        senders.is_opening = next.is_some();
        next
    }

    /// Hands the jobs of one call to the senders of their shards, unless one of them is too large.
    fn place(&self, senders: &mut Senders, layout: &Layout, jobs: Vec<Pending>) {
        let mut sizes = jobs.iter().map(|it| layout.check_size(&it.job)).enumerate();
        if let Some((index, Err(failed))) = sizes.find(|(_, size)| size.is_err()) {
            let failed = match jobs.len() {
                1 => failed,
                _ => at_index(index, failed),
            };
            return fail(jobs, &failed.into());
        }
        for mut pending in jobs {
            let job = &mut pending.job;
            if job.wire.key.is_none() && job.wire.id.is_none() {
                senders.keyless_turn = senders.keyless_turn.wrapping_add(1);
            }
            let shard = layout.place(job, senders.keyless_turn);
            let home = job.wire.id.as_ref().map(|id| layout.home(id.as_str()));
            pending.needs_transaction = home.is_some_and(|home| home != shard);
            let sender = senders.by_shard.entry(shard).or_default();
            sender.waiting.push_back(pending);
            if !std::mem::replace(&mut sender.is_running, true) {
                let sending = self.clone().send_all(shard, sender.numbers.take());
                let busy = self.delay_close();
                tokio::spawn(async move {
                    sending.await;
                    drop(busy);
                });
            }
        }
    }

    /// Makes [`Client::close`](crate::Client::close) wait until the result is dropped.
    fn delay_close(&self) -> watch::Receiver<bool> {
        self.0.client.inner.closing.subscribe()
    }

    async fn send_all(self, shard: u32, mut numbers: Option<Numbers>) {
        while let Some(jobs) = self.next_request(shard, numbers)
            && let Some(first) = jobs.first()
        {
            let queue = first.queue.clone();
            if let Some(turn) = &first.turn {
                turn.wait(queue.request_timeout()).await;
            }
            if first.needs_transaction {
                Box::pin(queue.send_in_transaction(shard, &mut numbers, jobs)).await;
                continue;
            }
            match queue.send(shard, &mut numbers, &jobs).await {
                Ok(outcomes) => queue.tell(shard, jobs, &outcomes),
                Err(failed) => queue.handle_failure(shard, jobs, failed),
            }
        }
    }

    /// Takes the jobs of the next request, or ends the sender's run.
    fn next_request(&self, shard: u32, numbers: Option<Numbers>) -> Option<Vec<Pending>> {
        let mut senders = self.0.order.senders.lock();
        let sender = senders.by_shard.entry(shard).or_default();
        let jobs = sender.take_request();
        if jobs.is_empty() {
            *sender = Sender {
                numbers,
                ..Sender::default()
            };
            return None;
        }
        Some(jobs)
    }

    async fn send(
        &self,
        shard: u32,
        numbers: &mut Option<Numbers>,
        jobs: &[Pending],
    ) -> Result<Vec<AddedJob>, CallFailed> {
        let numbers = Numbers::next(numbers)?;
        let list = List::build(jobs.iter().map(|it| it.job.wire.clone()));
        let add = QueueAdd {
            shard,
            group: self.group_name(),
            sender: numbers.sender,
            request: numbers.request,
            jobs: list.map_err(oversized("data"))?,
            keep_ms: self.keep_ms(),
        };
        let how = CallOptions::new(Repeat::Numbered);
        let added = self.ask(shard, add, how).await?;
        if added.jobs.len() != jobs.len() {
            let what = "an add was answered with the wrong number of outcomes".to_owned();
            return Err(CallFailed::Protocol { what });
        }
        Ok(added.jobs.iter().collect())
    }

    fn tell(&self, shard: u32, jobs: Vec<Pending>, outcomes: &[AddedJob]) {
        let mut elsewhere = Vec::new();
        for (mut pending, added) in jobs.into_iter().zip(outcomes) {
            let own = pending.job.wire.id.as_ref().map(ToString::to_string);
            let address = |offset| JobAddress { shard, offset }.to_string();
            let outcome = match (added.outcome, own.or_else(|| added.offset.map(address))) {
                (AddedJob::ADDED, Some(id)) => Ok(self.added(id, shard, true)),
                (AddedJob::EXISTS, Some(id)) => Ok(self.added(id, shard, false)),
                (AddedJob::RECURS, Some(id)) => Err(id_recurs(&id)),
                (AddedJob::ELSEWHERE, id) if id.is_some() || !elsewhere.is_empty() => {
                    // The later jobs only wait behind the first.
                    pending.needs_transaction = elsewhere.is_empty();
                    elsewhere.push(pending);
                    continue;
                }
                (outcome, _) => Err(CallFailed::Protocol {
                    what: format!("the outcome {outcome} does not fit the job that was added"),
                }),
            };
            // The caller may have gone.
            drop(pending.told.send(outcome.map_err(Error::from)));
        }
        if !elsewhere.is_empty() {
            let mut senders = self.0.order.senders.lock();
            let waiting = &mut senders.by_shard.entry(shard).or_default().waiting;
            for pending in elsewhere.into_iter().rev() {
                waiting.push_front(pending);
            }
        }
    }

    async fn send_in_transaction(
        &self,
        shard: u32,
        last: &mut Option<Numbers>,
        jobs: Vec<Pending>,
    ) {
        let checked = jobs.iter().map(|it| it.job.clone()).collect();
        let added = async {
            let numbers = Numbers::next(last)?;
            self.add_in_transaction(shard, numbers, checked).await
        };
        match added.await {
            Ok(handles) => {
                for (pending, handle) in jobs.into_iter().zip(handles) {
                    drop(pending.told.send(Ok(handle)));
                }
            }
            // One of the jobs has the id of a recurring schedule, and must fail alone.
            Err(failed) if failed.code() == "invalid_argument" && jobs.len() > 1 => {
                for pending in jobs {
                    Box::pin(self.send_in_transaction(shard, last, vec![pending])).await;
                }
            }
            Err(TransactionFailed::Call(failed)) => self.handle_failure(shard, jobs, failed),
            Err(failed) => self.give_up(shard, jobs, &failed.into()),
        }
    }

    /// If the queue may have been deleted or replaced, the shard's jobs wait for its new layout, once.
    fn handle_failure(&self, shard: u32, jobs: Vec<Pending>, failed: CallFailed) {
        if !may_be_misrouted(&failed) {
            return self.give_up(shard, jobs, &failed.into());
        }
        let (refused, mut again): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|it| it.was_placed_again);
        fail(refused, &failed.into());
        if again.is_empty() {
            return;
        }
        for pending in &mut again {
            pending.was_placed_again = true;
            pending.queue.doubt_layout();
        }
        let mut senders = self.0.order.senders.lock();
        again.extend(senders.by_shard.entry(shard).or_default().waiting.drain(..));
        for pending in again.into_iter().rev() {
            senders.unplaced.push_front(vec![pending]);
        }
        self.start_opening(&mut senders);
    }

    /// After an outage, this also fails the jobs that have waited through most of it.
    fn give_up(&self, shard: u32, jobs: Vec<Pending>, failed: &Error) {
        fail(jobs, failed);
        if failed.retry() == Retry::Fatal {
            return;
        }
        let patience = self.request_timeout() / 2;
        let mut senders = self.0.order.senders.lock();
        let waiting = &mut senders.by_shard.entry(shard).or_default().waiting;
        let late = waiting.iter();
        let late = late.take_while(|it| it.since.elapsed() >= patience).count();
        let why = format!("an earlier job of the same shard was not added: {failed}");
        fail(waiting.drain(..late), &CallFailed::NotSent { why }.into());
    }
}

impl Pending {
    fn has_options_of(&self, queue: &Queue) -> bool {
        self.queue.0.options == queue.0.options
    }
}

impl Sender {
    /// Takes the first jobs that can share a request. A transaction takes every job with an id, so that its runs are long.
    fn take_request(&mut self) -> Vec<Pending> {
        let mut jobs: Vec<Pending> = Vec::new();
        let mut bytes = 0;
        while let Some(next) = self.waiting.pop_front() {
            if next.told.is_closed() {
                continue;
            }
            bytes += next.job.bytes();
            let fits = match jobs.first() {
                None => true,
                Some(_) if bytes > REQUEST_BYTES_MAX => false,
                Some(first) if !next.has_options_of(&first.queue) => false,
                Some(_) if next.turn.as_ref().is_some_and(|it| !it.is_due()) => false,
                Some(first) if first.needs_transaction => {
                    next.job.wire.id.is_some() && jobs.len() < TRANSACTION_JOBS_MAX
                }
                Some(_) => !next.needs_transaction && jobs.len() < JOBS_PER_ADD_MAX,
            };
            if !fits {
                self.waiting.push_front(next);
                break;
            }
            jobs.push(next);
        }
        jobs
    }
}

fn fail(jobs: impl IntoIterator<Item = Pending>, failed: &Error) {
    for pending in jobs {
        drop(pending.told.send(Err(failed.clone())));
    }
}
