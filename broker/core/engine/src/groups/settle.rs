//! Settles delivered records: acks, nacks, extensions and dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::Record;

use super::core::{Core, LeaseId, PendingDeadLetter, Reading, Settled, SettlingSlot};
use super::fold::{Open, Phase};
use super::group::Group;
use super::io::{RecordRead, RecordToRead};
use super::limits;
use super::log::{self, Change, NewDeadLetter};
use super::ranges::Run;
use super::request::{Holder, Item, Outcome, Settle, SettleRefused, Ticket, Verb};
use super::serve::want;

/// A record's state in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordState {
    /// Claimed under this lease.
    Claimed(LeaseId),
    /// Delivered and unfinished, but not claimed now.
    Open(Phase),
    /// Finished, or the offset never held a record.
    Done,
    /// The group knows of no delivery, but the record may have been delivered before a restart.
    Inherited,
}

impl Group {
    /// Handles a worker's ack, nack or similar request, and answers with one result for each record.
    pub(super) fn settle(&mut self, core: &mut Core, ticket: Ticket, settle: Settle) {
        self.used = core.now();
        if self.must_defer(core, &settle) {
            return self.defer(core, ticket, settle);
        }
        self.apply_settlement(core, ticket, settle);
        self.serve(core);
    }

    pub(super) fn apply_settlement(&mut self, core: &mut Core, ticket: Ticket, settle: Settle) {
        let Settle {
            verb,
            items,
            holder,
            ..
        } = settle;
        let settled = match verb {
            Verb::Ack => self.ack(core, &items, holder.as_ref()),
            Verb::Finish { receipt } => {
                self.finish_with_receipt(core, &items, holder.as_ref(), receipt)
            }
            Verb::Complete { results, .. } => self.complete(core, &items, holder.as_ref(), results),
            Verb::Progress(value) => self.store_progress(core, &items, &value),
            Verb::Nack { delay_ms } => {
                self.fail(core, &items, holder.as_ref(), Some(delay_ms), None)
            }
            Verb::Fail { delay_ms, reason } => {
                let reason = reason.map(|reason| shortened(reason, limits::REASON_BYTES_MAX));
                self.fail(core, &items, holder.as_ref(), delay_ms, reason.as_ref())
            }
            Verb::Release => self.release(core, &items, holder.as_ref()),
            Verb::Extend { ms } => self.extend(core, &items, holder.as_ref(), ms),
            Verb::Bury { reason } => self.bury_asked(core, &items, holder.as_ref(), reason),
        };
        core.settled(ticket, settled);
    }

    pub(super) fn record_state(
        &self,
        core: &Core,
        item: Item,
        holder: Option<&Holder>,
    ) -> Result<RecordState, SettleRefused> {
        let offset = item.offset.0;
        let named = item.attempts > 0;
        let tail = core.moment.tail;
        if item.offset >= tail {
            return Err(SettleRefused::PastTail { tail });
        }
        let Some(open) = self.fold.open.get(&offset) else {
            return if self.fold.notes.cancelled.contains(offset) {
                Err(SettleRefused::Stale)
            } else if self.fold.has_passed(offset) {
                Ok(RecordState::Done)
            } else if (self.fold.next..self.inherited).contains(&offset) && holder.is_none() {
                Ok(RecordState::Inherited)
            } else if named {
                Err(SettleRefused::Stale)
            } else {
                Err(SettleRefused::NotHandedOut)
            };
        };
        match open.state {
            Phase::Claimed(lease) => {
                let other = named && item.attempts != open.attempts;
                let foreign = holder.is_some_and(|holder| {
                    !core.holder(lease).is_some_and(|held| same(held, holder))
                });
                if other || foreign {
                    Err(SettleRefused::Stale)
                } else {
                    Ok(RecordState::Claimed(lease))
                }
            }
            Phase::Reserved(_) => {
                let held = self.parked.get(&offset).map(|claim| &claim.holder);
                let foreign = held.zip(holder).is_some_and(|(held, by)| !same(held, by));
                if foreign || (named && item.attempts != open.attempts) {
                    Err(SettleRefused::Stale)
                } else {
                    Ok(RecordState::Open(open.state))
                }
            }
            Phase::Owed if open.attempts == 0 && self.blocked.contains(&offset) => {
                Err(SettleRefused::NotHandedOut)
            }
            // The claim expired or was lost in a restart, but this is still the record's latest delivery.
            state @ (Phase::Owed | Phase::Resting(_) | Phase::Fetching(_))
                if holder.is_some() && named && item.attempts == open.attempts =>
            {
                Ok(RecordState::Open(state))
            }
            Phase::Owed | Phase::Resting(_) | Phase::Fetching(_) | Phase::Burying
                if named || holder.is_some() =>
            {
                Err(SettleRefused::Stale)
            }
            state @ (Phase::Owed | Phase::Resting(_) | Phase::Fetching(_) | Phase::Burying) => {
                Ok(RecordState::Open(state))
            }
        }
    }

    fn ack(&mut self, core: &mut Core, items: &[Item], holder: Option<&Holder>) -> Settled {
        let mut results = Vec::with_capacity(items.len());
        let mut finished = Vec::with_capacity(items.len());
        let mut ahead = self.fold.ahead.len();
        for &item in items {
            results.push(match self.record_state(core, item, holder) {
                Ok(RecordState::Claimed(..) | RecordState::Open(_)) => {
                    finished.push(item.offset.0);
                    Ok(Outcome::Done)
                }
                Ok(RecordState::Done) => Ok(Outcome::Done),
                Ok(RecordState::Inherited) if ahead >= limits::AHEAD_RANGES_MAX => {
                    Err(SettleRefused::TooScattered {
                        ranges: limits::AHEAD_RANGES_MAX,
                    })
                }
                Ok(RecordState::Inherited) => {
                    ahead += 1;
                    finished.push(item.offset.0);
                    Ok(Outcome::Done)
                }
                Err(refused) => Err(refused),
            });
        }
        finished.sort_unstable();
        finished.dedup();
        self.finish(core, Run::covering(finished));
        at_once(core, results)
    }

    fn extend(
        &mut self,
        core: &mut Core,
        items: &[Item],
        holder: Option<&Holder>,
        ms: u64,
    ) -> Settled {
        let granted = ms.min(limits::VISIBILITY_MS_MAX);
        let mut results = Vec::with_capacity(items.len());
        for &item in items {
            if ms == 0 {
                results.push(Err(SettleRefused::ZeroExtension));
                continue;
            }
            let state = self.record_state(core, item, holder);
            let owner = match state {
                Ok(RecordState::Claimed(lease)) => core.holder(lease),
                Ok(RecordState::Open(Phase::Reserved(_))) => {
                    if let Some(claim) = self.parked.get_mut(&item.offset.0) {
                        claim.deadline = core.now().plus(granted);
                    }
                    results.push(Ok(Outcome::Extended(granted)));
                    continue;
                }
                // The claim expired or was lost in a restart. No other worker has the record, so the caller keeps it.
                Ok(RecordState::Open(Phase::Owed)) => {
                    holder.filter(|holder| holder.member.is_some())
                }
                Ok(RecordState::Open(_) | RecordState::Done | RecordState::Inherited) | Err(_) => {
                    None
                }
            };
            let Some(owner) = owner.cloned() else {
                results.push(Err(SettleRefused::Stale));
                continue;
            };
            let offset = item.offset.0;
            if state == Ok(RecordState::Open(Phase::Owed)) {
                self.acquit(offset);
            }
            self.leave(core, offset);
            let lease = self.claim(core, owner, granted, &[offset]);
            core.set_renewed_by(lease, holder);
            results.push(Ok(Outcome::Extended(granted)));
        }
        at_once(core, results)
    }

    fn bury_asked(
        &mut self,
        core: &mut Core,
        items: &[Item],
        holder: Option<&Holder>,
        reason: Option<Arc<str>>,
    ) -> Settled {
        let id = core.begin_settling();
        let reason = reason.unwrap_or_else(|| "set aside by its consumer".into());
        let mut results = Vec::with_capacity(items.len());
        let mut burials: BTreeMap<u64, PendingDeadLetter> = BTreeMap::new();
        for (index, &item) in items.iter().enumerate() {
            let offset = item.offset.0;
            let result = match self.record_state(core, item, holder) {
                Ok(RecordState::Claimed(..) | RecordState::Open(_)) => {
                    burials.entry(offset).or_insert_with(|| PendingDeadLetter {
                        offset,
                        reason: Arc::clone(&reason),
                        waiter: Some(SettlingSlot { request: id, index }),
                    });
                    Ok(Outcome::Done)
                }
                Ok(RecordState::Done) => Err(SettleRefused::Finished),
                Ok(RecordState::Inherited) => Err(SettleRefused::NotHandedOut),
                Err(refused) => Err(refused),
            };
            results.push(result);
        }
        let left = burials.len();
        let burials: Vec<PendingDeadLetter> = burials.into_values().collect();
        for burial in &burials {
            self.leave(core, burial.offset);
        }
        self.bury(core, burials);
        Settled { id, results, left }
    }

    /// Reads records to copy them into dead letters. The caller has called [`Self::leave`] for each.
    pub(super) fn bury(&mut self, core: &mut Core, burials: Vec<PendingDeadLetter>) {
        if burials.is_empty() {
            return;
        }
        let mut wants = Vec::with_capacity(burials.len());
        for burial in &burials {
            if let Some(open) = self.fold.open.get_mut(&burial.offset) {
                open.state = Phase::Burying;
                wants.push(want(burial.offset, open));
            }
        }
        let group = self.id;
        core.read(Reading::Bury { group, burials }, wants);
    }

    /// Writes the dead letters for records that have been read.
    pub(super) fn buried(
        &mut self,
        core: &mut Core,
        burials: Vec<PendingDeadLetter>,
        found: Vec<(RecordToRead, RecordRead)>,
    ) {
        let mut found: BTreeMap<RecordToRead, RecordRead> = found.into_iter().collect();
        let mut again = Vec::new();
        for burial in burials {
            if self.fold.notes.cancelled.contains(burial.offset) {
                core.tell(burial.waiter, Err(SettleRefused::Stale));
                continue;
            }
            let Some(&open) = self.fold.open.get(&burial.offset) else {
                core.tell(burial.waiter, Ok(Outcome::Done));
                continue;
            };
            if open.state != Phase::Burying {
                core.tell(burial.waiter, Ok(Outcome::Done));
                continue;
            }
            match found.remove(&want(burial.offset, &open)) {
                None => again.push(burial),
                Some(found) => match self.no_room_for_letter(core) {
                    Some(refused) => self.bury_later(core, &burial, refused),
                    // An unreadable record becomes a dead letter without a copy, so that it blocks no others.
                    None => self.write_dead_letter(core, burial, open, found),
                },
            }
        }
        self.bury(core, again);
        self.serve(core);
    }

    /// The refusal for a new dead letter, or `None` if there is room.
    pub(super) fn no_room_for_letter(&self, core: &Core) -> Option<SettleRefused> {
        let letters = limits::DEAD_LETTERS_MAX;
        if self.fold.dead_letters.len() >= letters {
            return Some(SettleRefused::TooManyLetters { letters });
        }
        core.are_dead_letters_paused
            .then_some(SettleRefused::StorageFull)
    }

    /// Postpones a dead letter for which there is no room. The record blocks no others and is not redelivered
    /// meanwhile.
    fn bury_later(&mut self, core: &mut Core, burial: &PendingDeadLetter, refused: SettleRefused) {
        let due = core.now().plus(limits::BURY_AGAIN_MS);
        self.rest(core, burial.offset, due);
        core.tell(burial.waiter, Err(refused));
    }

    fn write_dead_letter(
        &mut self,
        core: &mut Core,
        burial: PendingDeadLetter,
        open: Open,
        found: RecordRead,
    ) {
        let batch = match found {
            RecordRead::Record(record) => log::encode_single(&record).unwrap_or_default(),
            RecordRead::Nothing | RecordRead::Unreadable => bytes::Bytes::new(),
        };
        let reason_bytes_max = if core.reason_bytes < limits::LONG_REASONS_BYTES_MAX {
            limits::REASON_BYTES_MAX
        } else {
            limits::SHORT_REASON_BYTES_MAX
        };
        let letter = NewDeadLetter {
            offset: burial.offset,
            attempts: open.attempts,
            at: core.wall(),
            reason: shortened(burial.reason, reason_bytes_max),
            batch,
        };
        self.commit(core, &Change::DeadLetter(Box::new(letter)));
        core.tell(burial.waiter, Ok(Outcome::DeadLetter));
    }

    /// Writes a dead letter for a record that is already in memory.
    pub(super) fn set_aside(
        &mut self,
        core: &mut Core,
        record: &Record,
        attempts: u32,
        reason: Arc<str>,
    ) {
        let offset = record.offset.0;
        self.leave(core, offset);
        let batch = log::encode_single(record).unwrap_or_default();
        let letter = NewDeadLetter {
            offset,
            attempts,
            at: core.wall(),
            reason,
            batch,
        };
        self.commit(core, &Change::DeadLetter(Box::new(letter)));
    }
}

pub(super) fn at_once(core: &mut Core, results: Vec<Result<Outcome, SettleRefused>>) -> Settled {
    Settled {
        id: core.begin_settling(),
        results,
        left: 0,
    }
}

/// Whether `caller` may settle a claim that belongs to `held`. A named member may settle its claims from any
/// connection. Any client may settle a claim that has no member name.
fn same(held: &Holder, caller: &Holder) -> bool {
    held.member.is_none() || held.member == caller.member
}

pub(super) fn shortened(reason: Arc<str>, bytes_max: usize) -> Arc<str> {
    if reason.len() <= bytes_max {
        return reason;
    }
    let mut end = bytes_max - '…'.len_utf8();
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}…", reason.get(..end).unwrap_or_default()).into()
}
