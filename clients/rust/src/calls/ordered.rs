//! Makes one client's calls on a key of a cache take effect in the order in which they began.
//!
//! A write is sent without waiting for the write before it, but names that write, and the shard refuses it unless that
//! one was applied. Reads are sent together too. A read and a write wait for each other's answers, because a shard
//! reads only committed values, and a read may have to be repeated.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use felix_wire::extension::requests::{
    Ask, Asks, CacheGetMany, EarlierWrite, OUT_OF_TURN, Reply, Text,
};
use felix_wire::publish::Names;
use tokio::time::{Instant, timeout_at};

use super::binary::{BinaryCall, reply_to};
use super::detachable::{Detach, Detachable};
use super::fence::Fence;
use super::retry::{self, Attempt, CallOptions, Repeat, Request};
use super::series::HeldSlot;
use super::turns::{Lead, Turn};
use crate::address::Address;
use crate::client::Inner;
use crate::error::{CallFailed, Retry};

/// A write whose number is refused gets a new number once. After that, it goes without one.
const NUMBERS_PER_WRITE: usize = 2;

/// A write that was out of turn this often waits until it is the first. Otherwise a long run of refused writes would
/// have all later ones sent again after each refusal.
const OUT_OF_TURN_MAX: usize = 8;

/// Entries and counters have separate keys.
#[derive(Clone, Copy, Hash)]
enum Keys {
    Entries,
    Counters,
}

impl Inner {
    /// Sends a call on keys of a cache, behind the calls on those keys that were polled earlier. A write with a number
    /// is repeated until it is answered. For any other call, `unnumbered` decides.
    pub(crate) async fn ask_in_turn<A: Asks>(
        self: &Arc<Self>,
        names: &Names,
        question: A,
        unnumbered: Repeat,
    ) -> Result<A::Reply, CallFailed> {
        let ask: Ask = question.into();
        let call = |handle| Arc::clone(self).run_in_turn(names.clone(), ask, unnumbered, handle);
        reply_to::<A>(Detachable::new(call).await?)
    }

    async fn run_in_turn(
        self: Arc<Self>,
        names: Names,
        mut ask: Ask,
        unnumbered: Repeat,
        handle: Weak<dyn Detach>,
    ) -> Result<Reply, CallFailed> {
        let how = CallOptions::new(unnumbered);
        if let Ask::CacheGetMany(request) = ask {
            return Box::pin(self.read_many(&names, request, &handle)).await;
        }
        let is_write = ask.number_mut().is_some();
        let key = key_of(&ask);
        let hashed = key.iter().map(|(keys, key)| (&names, *keys, key.as_str()));
        let turn = self.turns.join(hashed, &handle).pop();
        let mut call = BinaryCall::new(&self, &names, ask);
        let (Some(turn), Some((_, key))) = (turn, key) else {
            return Box::pin(retry::send(&self.brokers.config, &mut call, None, how)).await;
        };
        let mut call = OrderedCall {
            client: &self,
            call,
            key,
            is_write,
            turn: Some(turn),
            slot: None,
            is_in_doubt: AtomicBool::new(false),
        };
        call.send(unnumbered).await
    }

    /// Reads several keys, after the earlier writes to them and before the later ones.
    async fn read_many(
        &self,
        names: &Names,
        request: CacheGetMany,
        handle: &Weak<dyn Detach>,
    ) -> Result<Reply, CallFailed> {
        let started = Instant::now();
        let deadline = started + self.brokers.config.request_timeout;
        let keys: Vec<Text> = request.keys.iter().collect();
        let hashed = keys.iter().map(|key| (names, Keys::Entries, key.as_str()));
        let turns = self.turns.join(hashed, handle);
        for turn in &turns {
            in_time(deadline, turn.start(|lead| lead == Lead::Read)).await?;
            turn.lead(Lead::Read);
        }
        let mut call = BinaryCall::new(self, names, request.into());
        let how = CallOptions::new(Repeat::Always);
        let got = call.send::<CacheGetMany>(None, how, started).await;
        got.map(Reply::CacheGetMany)
    }
}

/// A call on one key. If a write is dropped while its outcome is unknown, a [`Fence`] takes over its turn.
struct OrderedCall<'a> {
    client: &'a Arc<Inner>,
    call: BinaryCall<'a>,
    key: Text,
    is_write: bool,
    /// `None` only while this is dropped.
    turn: Option<Turn>,
    slot: Option<HeldSlot>,
    /// Whether an attempt may still reach the shard.
    is_in_doubt: AtomicBool,
}

impl OrderedCall<'_> {
    async fn send(&mut self, unnumbered: Repeat) -> Result<Reply, CallFailed> {
        let Inner {
            brokers, series, ..
        } = &**self.client;
        let mut numbers_refused = 0;
        loop {
            let wants_number = self.is_write && numbers_refused < NUMBERS_PER_WRITE;
            self.slot = wants_number.then(|| series.take(brokers)).flatten();
            let number = self.slot.as_ref().map(HeldSlot::number);
            let numbered_in = number.as_ref().map(|number| number.series);
            self.call.set_number(number);
            let repeat = match numbered_in {
                Some(_) if unnumbered != Repeat::Always => Repeat::Numbered,
                Some(_) | None => unnumbered,
            };
            let outcome = retry::send(&brokers.config, self, None, CallOptions::new(repeat)).await;
            // A write may change its number only if it cannot be applied under both.
            if let (Err(failed), Some(id)) = (&outcome, numbered_in)
                && (repeat == Repeat::Always
                    || self.call.number().is_some_and(|it| it.repeats == 0))
                && series.adapt(id, failed)
            {
                numbers_refused += 1;
                continue;
            }
            *self.is_in_doubt.get_mut() = outcome.as_ref().is_err_and(|failed| {
                failed.retry() == Retry::OutcomeUnknown
                    || matches!(failed, CallFailed::Unanswered { .. })
            });
            return outcome;
        }
    }

    /// How later calls can follow this one. A shard does not remember a write that changes nothing, so a write that
    /// often changes nothing cannot be followed.
    fn lead(&self) -> Option<Lead> {
        if !self.is_write {
            return Some(Lead::Read);
        }
        let ask = &self.call.call.ask;
        let always_changes = matches!(ask, Ask::CounterAdd(_))
            || matches!(ask, Ask::CachePut(put) if put.condition.is_none());
        let number = self.slot.as_ref().filter(|_| always_changes)?.number();
        Some(Lead::Write {
            series: number.series,
            slot: number.slot,
            sequence: number.sequence,
        })
    }

    fn may_follow(&self, lead: Lead) -> bool {
        let Lead::Write { series, .. } = lead else {
            return !self.is_write;
        };
        let slot = self.slot.as_ref();
        slot.is_some_and(|slot| slot.number().series == series) && self.client.series.may_follow()
    }

    /// Sends the call once, behind the attempt `followed`.
    async fn attempt_behind(
        &self,
        followed: Option<Lead>,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Result<Attempt<Reply>, CallFailed> {
        self.is_in_doubt.store(true, Relaxed);
        let mut follower = None;
        if let Some(Lead::Write { slot, sequence, .. }) = followed {
            let mut call = self.call.clone();
            if let Some(follows) = call.call.ask.follows_mut() {
                *follows = Some(EarlierWrite { slot, sequence });
            }
            follower = Some(Box::new(call));
        }
        let placed = || {
            if let Some((turn, lead)) = self.turn.as_ref().zip(self.lead()) {
                turn.lead(lead);
            }
        };
        let call = follower.as_deref().unwrap_or(&self.call);
        call.attempt_and(at, how, deadline, placed).await
    }
}

impl Request for OrderedCall<'_> {
    type Answer = Reply;

    async fn attempt(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Result<Attempt<Reply>, CallFailed> {
        let turn = self.turn.as_ref().ok_or_else(overdue)?;
        let mut follows_left = OUT_OF_TURN_MAX;
        loop {
            let may_follow = move |lead| follows_left > 0 && self.may_follow(lead);
            let followed = in_time(deadline, turn.start(may_follow)).await?;
            let outcome = self
                .attempt_behind(followed, at.clone(), how, deadline)
                .await;
            if matches!(outcome, Ok(Attempt::Answered(_))) {
                if self.is_write || followed.is_none() || in_time(deadline, turn.confirm()).await? {
                    return outcome;
                }
                continue;
            }
            let is_first_failure = turn.fail();
            let (Some(Lead::Write { .. }), Err(CallFailed::Refused(refused))) =
                (followed, &outcome)
            else {
                return outcome;
            };
            match refused.reason.as_deref() {
                // The earlier attempt is still in flight, so following it again would not help.
                Some(OUT_OF_TURN) if is_first_failure => follows_left = 0,
                Some(OUT_OF_TURN) => follows_left -= 1,
                // An older broker does not know the flag.
                Some("malformed") => self.client.series.stop_following(),
                Some(_) | None => return outcome,
            }
        }
    }

    fn is_read(&self) -> bool {
        !self.is_write
    }

    fn note_unknown_outcome(&mut self) {
        self.call.note_unknown_outcome();
    }
}

impl Drop for OrderedCall<'_> {
    fn drop(&mut self) {
        if *self.is_in_doubt.get_mut()
            && let Some(slot) = self.slot.take()
            && let Some(turn) = self.turn.take()
        {
            turn.fail();
            let fence = Fence {
                names: self.call.call.names.clone(),
                key: self.key.clone(),
                slot,
                turn,
            };
            fence.start(self.client);
        }
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other calls do not concern one key"
)]
fn key_of(ask: &Ask) -> Option<(Keys, Text)> {
    let (keys, key) = match ask {
        Ask::CacheGet(request) => (Keys::Entries, &request.key),
        Ask::CachePut(request) => (Keys::Entries, &request.key),
        Ask::CacheDelete(request) => (Keys::Entries, &request.key),
        Ask::CounterAdd(request) => (Keys::Counters, &request.key),
        Ask::CounterGet(request) => (Keys::Counters, &request.key),
        Ask::CounterDelete(request) => (Keys::Counters, &request.key),
        _ => return None,
    };
    Some((keys, key.clone()))
}

async fn in_time<T>(deadline: Instant, waiting: impl Future<Output = T>) -> Result<T, CallFailed> {
    timeout_at(deadline, waiting).await.map_err(|_| overdue())
}

fn overdue() -> CallFailed {
    let why = "an earlier call on the same key was not answered in time".to_owned();
    CallFailed::NotSent { why }
}
