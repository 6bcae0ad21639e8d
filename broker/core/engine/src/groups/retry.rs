//! Retries failed records by their group's policy, and takes back records that a worker released.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::{RetryPolicy, TimeMs, key_hash};

use super::core::{Core, PendingDeadLetter, Settled, SettlingSlot};
use super::fold::Phase;
use super::group::{Group, attempts_reason};
use super::log::Change;
use super::request::{GroupName, GroupRefused, GroupReply, Holder, Item, Outcome, Ticket};
use super::settle::{RecordState, at_once};
use super::{Groups, limits};

impl Groups {
    pub(super) fn set_policy(
        &mut self,
        ticket: Ticket,
        name: &GroupName,
        policy: Option<RetryPolicy>,
    ) {
        if let Some(Err(bad)) = policy.as_ref().map(RetryPolicy::check) {
            return self.refuse(ticket, GroupRefused::BadPolicy(bad));
        }
        self.with_group(ticket, name, |group, core| {
            group.inheritance.has_own_policy = true;
            if group.fold.policy != policy {
                group.configure(core, &Change::Policy(policy));
                // Queue the waiting records again, so that a lower attempt limit applies to them too.
                let owed = std::mem::take(&mut group.owed);
                group.owe(core, owed);
            }
            core.answer(ticket, GroupReply::Policy(policy));
        });
    }
}

impl Group {
    pub(super) fn attempts_max(&self, core: &Core) -> u32 {
        self.fold
            .policy
            .map_or(core.options.attempts_max, |policy| policy.attempts)
    }

    /// Retries records after `delay_ms`, or after the policy's backoff if no delay is given. Records with no attempts
    /// left become dead letters.
    pub(super) fn fail(
        &mut self,
        core: &mut Core,
        items: &[Item],
        holder: Option<&Holder>,
        delay_ms: Option<u64>,
        reason: Option<&Arc<str>>,
    ) -> Settled {
        let id = core.begin_settling();
        let mut results = Vec::with_capacity(items.len());
        let mut retries = BTreeMap::new();
        let mut burials = BTreeMap::new();
        for (index, &item) in items.iter().enumerate() {
            let offset = item.offset.0;
            let attempts = self.attempts(offset);
            results.push(self.record_state(core, item, holder).map(
                |record_state| match record_state {
                    RecordState::Claimed(_) if attempts >= self.attempts_max(core) => {
                        burials.entry(offset).or_insert_with(|| PendingDeadLetter {
                            offset,
                            reason: reason.map_or_else(|| attempts_reason(attempts), Arc::clone),
                            waiter: Some(SettlingSlot { request: id, index }),
                        });
                        Outcome::DeadLetter
                    }
                    RecordState::Claimed(_)
                    | RecordState::Open(Phase::Owed | Phase::Resting(_)) => {
                        let ms = delay_ms.unwrap_or_else(|| self.backoff_ms(core, offset));
                        let ms = ms.min(limits::DELAY_MS_MAX);
                        retries.insert(offset, if ms == 0 { 0 } else { core.now().plus(ms).0 });
                        Outcome::Retry(ms)
                    }
                    RecordState::Done if self.fold.dead_letters.contains_key(&offset) => {
                        Outcome::DeadLetter
                    }
                    RecordState::Open(_) | RecordState::Done | RecordState::Inherited => {
                        Outcome::Done
                    }
                },
            ));
        }
        for &offset in retries.keys().chain(burials.keys()) {
            self.leave(core, offset);
            self.acquit(offset);
        }
        let retries: Vec<(u64, u64)> = retries.into_iter().collect();
        if !retries.is_empty() {
            self.commit(core, &Change::Returned(retries.clone()));
        }
        for (offset, due) in retries {
            if let Some(reason) = reason {
                self.store_error(core, offset, reason);
            }
            match due {
                0 => self.owe(core, [offset]),
                due => self.rest(core, offset, TimeMs(due)),
            }
        }
        let left = burials.len();
        self.bury(core, burials.into_values().collect());
        Settled { id, results, left }
    }

    /// Queues records for immediate redelivery, without counting this delivery as an attempt.
    pub(super) fn release(
        &mut self,
        core: &mut Core,
        items: &[Item],
        holder: Option<&Holder>,
    ) -> Settled {
        let mut results = Vec::with_capacity(items.len());
        let mut released = BTreeMap::new();
        for &item in items {
            let record_state = self.record_state(core, item, holder);
            // Release a record whose claim has expired only if the request gives the attempt's number. Otherwise a
            // repeated request would lower the attempt count twice.
            let lapsed = record_state == Ok(RecordState::Open(Phase::Owed)) && item.attempts > 0;
            if lapsed || matches!(record_state, Ok(RecordState::Claimed(_))) {
                let offset = item.offset.0;
                released.insert(offset, self.attempts(offset).saturating_sub(1));
            }
            results.push(record_state.map(|_| Outcome::Done));
        }
        for &offset in released.keys() {
            self.leave(core, offset);
        }
        if !released.is_empty() {
            self.commit(
                core,
                &Change::Redelivered(released.clone().into_iter().collect()),
            );
        }
        self.owe(core, released.into_keys());
        at_once(core, results)
    }

    fn attempts(&self, offset: u64) -> u32 {
        self.fold.open.get(&offset).map_or(0, |open| open.attempts)
    }

    /// The delay before a record's next attempt. The jitter is a hash of the offset and the time, because the state
    /// machine has no source of randomness.
    fn backoff_ms(&self, core: &Core, offset: u64) -> u64 {
        let seed = [offset, core.now().0].map(u64::to_be_bytes);
        let policy = self.fold.policy.unwrap_or_default();
        policy.jittered_ms(self.attempts(offset), key_hash(seed.as_flattened()))
    }
}
