//! Runs the [`Lane`] of one shard: sends its batches, takes their answers, and resends after a failure.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use felix_model::ProducerId;
use felix_wire::Failure;
use felix_wire::error::Code;
use felix_wire::publish::{Names, Producer};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Semaphore, oneshot};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::answer::{Lost, NotPublished, Outcome, Waiter};
use super::lane::{Batches, Lane, Need, Pause, Settled};
use super::pipe::{Pipe, Reserved};
use super::prepared::{Prepared, Stamp};
use super::publisher::Receipt;
use super::{Ack, Published};
use crate::backoff::{self, Backoff};
use crate::brokers::Brokers;
use crate::calls::{Routes, ShardChoice, Width, ask_width};
use crate::client::Inner;
use crate::error::{CallFailed, ConnectFailed, PublishFailed, Refused, Retry};
use crate::limits::{METADATA_TTL, PRODUCER_WINDOW, REPEAT_TIME_MAX};

/// A stream, and the way to it.
pub(super) struct Destination {
    pub(super) brokers: Arc<Brokers>,
    routes: Arc<Routes>,
    pub(super) stream: Names,
    pub(super) slot: usize,
    /// The stream's shard count and routing, and when they were fetched.
    width: Mutex<Option<(Instant, Width)>>,
    /// Lets one publish at a time find its shard, in the order of the calls.
    entrance: tokio::sync::Mutex<()>,
}

/// A publish's place in the order of its stream's publishes.
pub(super) type Place<'a> = MutexGuard<'a, ()>;

/// Sends one producer's batches to one shard.
pub(super) struct Sender {
    to: Arc<Destination>,
    shard: u32,
    batches: Batches,
    /// Lets one batch at a time wait for room, in the order of the calls.
    entrance: tokio::sync::Mutex<()>,
    window: Semaphore,
    state: Mutex<SenderState>,
}

struct SenderState {
    lane: Lane<Item>,
    /// The current publish stream. While batches are unanswered, only the recovery task replaces it.
    pipe: Option<Pipe>,
    is_recovering: bool,
    /// Whether [`Sender::time_out_doubts`] runs.
    is_timing: bool,
    trouble: Option<Trouble>,
}

/// The current run of failures.
struct Trouble {
    since: Instant,
    backoff: Backoff,
}

struct Item {
    prepared: Arc<Prepared>,
    accepted_at: Instant,
    /// `None` once the caller has been told that the outcome is unknown.
    told: Option<oneshot::Sender<Result<Published, PublishFailed>>>,
}

impl Item {
    fn tell(&mut self, outcome: Result<Published, PublishFailed>) {
        if let Some(told) = self.told.take() {
            // The caller may have dropped its receipt.
            drop(told.send(outcome));
        }
    }

    fn abandon(&mut self, why: PublishFailed) {
        self.tell(Err(why));
    }
}

/// The next step of a recovery.
enum Step {
    Wait(Settled<Item>),
    Resend(Pipe, Arc<Prepared>),
}

fn behind_unsent() -> CallFailed {
    let why = "earlier publishes were not answered in time".to_owned();
    CallFailed::NotSent { why }
}

/// Draws an id for a producer of independent batches.
pub(super) fn temporary_id() -> u64 {
    ProducerId::temporary(backoff::random()).0
}

impl Destination {
    pub(super) fn new(client: &Inner, stream: Names, slot: usize) -> Arc<Self> {
        Arc::new(Self {
            brokers: Arc::clone(&client.brokers),
            routes: Arc::clone(&client.routes),
            stream,
            slot,
            width: Mutex::default(),
            entrance: tokio::sync::Mutex::default(),
        })
    }

    /// Waits until the earlier publishes have found their shards.
    pub(super) async fn enter(&self, batches: Batches) -> Result<Place<'_>, CallFailed> {
        let config = &self.brokers.config;
        let patience = match batches {
            Batches::Dependent => config.request_timeout.max(config.reconnect.give_up_after),
            Batches::Independent => config.request_timeout,
        };
        // Tokio must not suspend this before it has joined the queue, or a later call could overtake it.
        let entered = timeout(patience, unconstrained(self.entrance.lock())).await;
        entered.map_err(|_| behind_unsent())
    }

    /// Waits for a connection. For independent batches, that is part of a call, and the request timeout applies.
    pub(super) async fn connected(
        &self,
        batches: Batches,
        connecting: impl Future<Output = Result<Pipe, ConnectFailed>>,
    ) -> Result<Pipe, CallFailed> {
        if batches == Batches::Dependent {
            return Ok(connecting.await?);
        }
        let why = || "no broker could be reached in time".to_owned();
        let connected = timeout(self.brokers.config.request_timeout, connecting).await;
        Ok(connected.map_err(|_| CallFailed::NotSent { why: why() })??)
    }

    pub(super) fn fresh_width(&self) -> Option<Width> {
        let (since, width) = (*self.width.lock())?;
        (since.elapsed() < METADATA_TTL).then_some(width)
    }

    pub(super) async fn width(&self) -> Result<Width, CallFailed> {
        if let Some(width) = self.fresh_width() {
            return Ok(width);
        }
        let width = Box::pin(ask_width(&self.brokers, &self.stream)).await?;
        *self.width.lock() = Some((Instant::now(), width));
        Ok(width)
    }
}

impl Sender {
    pub(super) fn new(to: Arc<Destination>, shard: u32, batches: Batches, id: u64) -> Arc<Self> {
        Arc::new(Self {
            to,
            shard,
            batches,
            entrance: tokio::sync::Mutex::default(),
            window: Semaphore::new(PRODUCER_WINDOW as usize),
            state: Mutex::new(SenderState {
                lane: Lane::new(batches, id),
                pipe: None,
                is_recovering: false,
                is_timing: false,
                trouble: None,
            }),
        })
    }

    /// Sends a batch as soon as the in-flight limits allow. If this is cancelled, the batch is not sent.
    pub(super) async fn send(
        self: &Arc<Self>,
        batch: Prepared,
        place: Place<'_>,
    ) -> Result<Receipt, PublishFailed> {
        let accepted_at = Instant::now();
        if self.is_full_of_abandoned() {
            let why = "the shard has not answered earlier publishes; try again later";
            let failure = Failure::new(Code::ShardUnavailable, why.to_owned());
            return Err(CallFailed::Refused(Refused::from(failure)).into());
        }
        let room = async {
            let place = self.enter(place).await;
            // `acquire` fails if the producer has ended for this shard. `accept` below then returns the reason.
            (place, self.window.acquire().await.ok())
        };
        let (_place, permit) = match self.batches {
            Batches::Dependent => room.await,
            Batches::Independent => timeout(self.to.brokers.config.request_timeout, room)
                .await
                .map_err(|_| behind_unsent())?,
        };
        // A shard with no unacknowledged batches switches to the current route. Otherwise it keeps its publish stream
        // until a batch fails.
        let may_switch = |state: &SenderState| !state.is_recovering && state.lane.is_empty();
        let kept = {
            let state = self.state.lock();
            let is_outdated = |pipe: &Pipe| self.to.brokers.is_direct() || pipe.is_lost();
            (state.pipe.clone()).filter(|pipe| !(may_switch(&state) && is_outdated(pipe)))
        };
        let pipe = match kept {
            Some(pipe) => pipe,
            None => Box::pin(self.to.connected(self.batches, self.pipe(None))).await?,
        };
        let reserved = pipe.reserve(batch.bytes).await;
        let prepared = Arc::new(batch);
        let (told, outcome) = oneshot::channel();
        let mut state = self.state.lock();
        if may_switch(&state) {
            state.pipe = Some(pipe.clone());
        }
        let number = state.lane.accept(Item {
            prepared: Arc::clone(&prepared),
            accepted_at,
            told: Some(told),
        })?;
        if let Some(permit) = permit {
            permit.forget();
        }
        if let Some(number) = number {
            let reserved = match state.pipe.as_ref().is_some_and(|it| it.is(&pipe)) {
                true => reserved,
                false => Err(Lost::because(false, "the route to the shard changed")),
            };
            self.submit(&mut state, &pipe, reserved, &prepared, number);
        }
        Ok(Receipt::of_producer(outcome))
    }

    /// Runs `publish` after the earlier batches are answered, and before the later ones are sent.
    pub(super) async fn alone(
        &self,
        place: Place<'_>,
        publish: impl Future<Output = Result<Published, PublishFailed>>,
    ) -> Result<Published, PublishFailed> {
        let idle = async {
            let place = self.enter(place).await;
            (place, self.window.acquire_many(PRODUCER_WINDOW).await)
        };
        let idle = timeout(self.to.brokers.config.request_timeout, idle).await;
        let _held = idle.map_err(|_| behind_unsent())?;
        publish.await
    }

    /// Exchanges a place in the stream's queue for one in the shard's, so that a shard without room delays no other. It
    /// joins this queue before it leaves that one, or a later publish on another thread could overtake it.
    async fn enter(&self, in_stream: Place<'_>) -> Place<'_> {
        let mut in_stream = Some(in_stream);
        let mut entering = pin!(unconstrained(self.entrance.lock()));
        poll_fn(|cx| {
            let entered = entering.as_mut().poll(cx);
            drop(in_stream.take());
            entered
        })
        .await
    }

    /// Whether the window holds only batches that have timed out and are still being resent. Waiting for room would
    /// then hold up the caller's publishes to healthy shards for the whole outage.
    fn is_full_of_abandoned(&self) -> bool {
        if self.window.available_permits() > 0 {
            return false;
        }
        let SenderState { lane, trouble, .. } = &mut *self.state.lock();
        let abandoned = lane.doubts().filter(|(item, _)| item.told.is_none());
        trouble.is_some() && abandoned.count() == PRODUCER_WINDOW as usize
    }

    fn submit(
        self: &Arc<Self>,
        state: &mut SenderState,
        pipe: &Pipe,
        reserved: Result<Reserved<'_>, Lost>,
        prepared: &Prepared,
        number: Producer,
    ) {
        let this = Arc::clone(self);
        let answered = move |outcome| this.answered(number.sequence, outcome);
        let sent = reserved.and_then(|reserved| {
            let waiting = Waiter::Callback(Box::new(answered));
            pipe.submit(reserved, waiting, |request_id, outbox| {
                let stamp = Stamp {
                    request: Some((request_id, Ack::Batch)),
                    producer: Some(number),
                };
                prepared.encode(&self.to.stream, stamp, outbox);
            })
        });
        if let Err(lost) = sent {
            state.lane.failed(number.sequence, NotPublished::Lost(lost));
            self.recover_if_needed(state);
        }
    }

    fn answered(self: &Arc<Self>, sequence: u64, outcome: Outcome) {
        let mut state = self.state.lock();
        let acknowledged = match outcome {
            Ok(offset) => {
                state.trouble = None;
                state.lane.acknowledged(sequence).map(|it| (it, offset))
            }
            Err(why) => {
                state.lane.failed(sequence, why);
                if self.batches == Batches::Independent && !state.is_timing {
                    state.is_timing = true;
                    tokio::spawn(Arc::clone(self).time_out_doubts());
                }
                None
            }
        };
        self.recover_if_needed(&mut state);
        drop(state);
        if let Some((item, offset)) = acknowledged {
            self.tell(item, Ok(Published { offset }));
        }
    }

    fn tell(&self, mut item: Item, outcome: Result<Published, PublishFailed>) {
        self.window.add_permits(1);
        item.tell(outcome);
    }

    fn tell_failed(&self, failed: Vec<(Item, PublishFailed)>) {
        if self.state.lock().lane.has_ended() {
            self.window.close();
        }
        for (item, why) in failed {
            self.tell(item, Err(why));
        }
    }

    /// Fails the caller of each batch in doubt at its deadline, even while the batch is being resent.
    async fn time_out_doubts(self: Arc<Self>) {
        while let Some(deadline) = self.next_doubt_deadline() {
            sleep_until(deadline).await;
        }
    }

    fn next_doubt_deadline(&self) -> Option<Instant> {
        let state = &mut *self.state.lock();
        let patience = self.to.brokers.config.request_timeout;
        let mut next = None;
        for (item, why) in state.lane.doubts() {
            let deadline = item.accepted_at + patience;
            if deadline > Instant::now() {
                next = Some(deadline);
                break;
            }
            item.abandon(why.clone().into());
        }
        state.is_timing = next.is_some();
        next
    }

    fn recover_if_needed(self: &Arc<Self>, state: &mut SenderState) {
        if !state.is_recovering && matches!(state.lane.need(), Need::Settle) {
            state.is_recovering = true;
            tokio::spawn(Arc::clone(self).recover());
        }
    }

    /// Serves the lane until it needs nothing.
    async fn recover(self: Arc<Self>) {
        while let Some(step) = self.next_step() {
            match step {
                Step::Wait(Settled { failed, pause }) => {
                    self.tell_failed(failed);
                    if let Some(pause) = pause
                        && let Err(why) = self.wait(pause).await
                    {
                        self.give_up(&why).await;
                    }
                }
                Step::Resend(pipe, prepared) => {
                    let reserved = pipe.reserve(prepared.bytes).await;
                    let mut state = self.state.lock();
                    if let Some(number) = state.lane.resending() {
                        self.submit(&mut state, &pipe, reserved, &prepared, number);
                    }
                }
            }
        }
    }

    /// Fails every waiting caller. Batches in doubt are still resent, as long as the shard would recognise a repeat.
    async fn give_up(&self, why: &CallFailed) {
        let (failed, goes_on) = {
            let state = &mut *self.state.lock();
            let oldest = state.lane.doubts().next().map(|(item, _)| item.accepted_at);
            let goes_on = self.batches == Batches::Independent
                && why.retry() != Retry::Fatal
                && oldest.is_some_and(|accepted_at| accepted_at.elapsed() < REPEAT_TIME_MAX);
            state.trouble.take_if(|_| goes_on);
            let failed = match goes_on {
                true => state.lane.expire(|_| true, Item::abandon),
                false => state.lane.give_up(why, temporary_id()),
            };
            (failed, goes_on)
        };
        self.tell_failed(failed);
        if goes_on {
            sleep(self.to.brokers.config.reconnect.first).await;
        }
    }

    fn next_step(&self) -> Option<Step> {
        let state = &mut *self.state.lock();
        match (state.lane.need(), &state.pipe) {
            (Need::Resend(item), Some(pipe)) => {
                Some(Step::Resend(pipe.clone(), Arc::clone(&item.prepared)))
            }
            (Need::Settle, _) => {
                let config = &self.to.brokers.config;
                let patience = config.request_timeout.min(config.reconnect.give_up_after);
                let is_overdue = |item: &Item| item.accepted_at.elapsed() >= patience;
                let mut settled = state.lane.settle(is_overdue, temporary_id);
                if self.batches == Batches::Independent && state.lane.is_in_doubt() {
                    let expired = state.lane.expire(is_overdue, Item::abandon);
                    settled.failed.extend(expired);
                }
                Some(Step::Wait(settled))
            }
            (Need::Nothing | Need::Resend(_), _) => {
                state.is_recovering = false;
                state.trouble.take_if(|_| state.lane.is_empty());
                None
            }
        }
    }

    /// Waits for the backoff, and finds the publish stream to resend on.
    async fn wait(&self, pause: Pause) -> Result<(), CallFailed> {
        let Destination {
            brokers,
            routes,
            stream,
            slot,
            ..
        } = &*self.to;
        let wait = match &mut self.state.lock().trouble {
            Some(Trouble { since, backoff }) => {
                backoff.next(since.elapsed(), pause.at_least, backoff::random())
            }
            none @ None => {
                *none = Some(Trouble {
                    since: Instant::now(),
                    backoff: Backoff::new(brokers.config.reconnect),
                });
                Some(pause.at_least)
            }
        };
        let Some(wait) = wait else {
            let why = "nothing was acknowledged for too long";
            let explain = |refusal| format!("{why}: {refusal}");
            let why = pause.refusal.map_or_else(|| why.to_owned(), explain);
            return Err(CallFailed::NotSent { why });
        };
        if !wait.is_zero() {
            sleep(wait).await;
        }
        if brokers.is_direct() {
            routes.mark_stale(stream, *slot);
        }
        let connecting = self.pipe(pause.leader.as_deref());
        let pipe = self.to.connected(self.batches, connecting).await?;
        self.state.lock().pipe = Some(pipe);
        Ok(())
    }

    /// Returns the publish stream to `leader`, the address from a redirect. If there is no such address or it is
    /// unreachable, returns the publish stream on the shard's usual route.
    async fn pipe(&self, leader: Option<&str>) -> Result<Pipe, ConnectFailed> {
        let Destination {
            brokers,
            routes,
            stream,
            slot,
            ..
        } = &*self.to;
        if let Some(address) = leader.and_then(|leader| leader.parse().ok())
            && let Ok(link) = brokers.to(address, *slot).await
            && let Some(pipe) = link.open_pipe()
        {
            return Ok(pipe);
        }
        if !brokers.is_direct() {
            return brokers.pipe(*slot).await;
        }
        // Do not keep the route locked. Sequence numbers preserve the order even if the route changes.
        let routed = routes.to_stream(stream, *slot, ShardChoice::Index(self.shard));
        Ok(routed.await?.0)
    }
}
