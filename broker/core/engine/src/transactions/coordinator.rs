//! Keeps the transactional ids of one shard of `_transactions`, with their timers and their tenants' limits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use felix_model::transaction::Stamp;
use felix_model::{ShardIndex, TimeMs};

use super::calls::{Call, CoordinatorReply, Effect, Input, Options, Refused};
use super::entry::{Context, Entry};
use super::pause::Pause;
use super::record::{Record, State, TransactionalId};
use super::steps::Steps;
use crate::input::Ticket;

/// How many of a tenant's oldest transactional ids are searched for an unused id to evict.
const EVICTION_SEARCH_MAX: usize = 1024;

/// The coordinator of one shard.
#[derive(Debug)]
pub struct Coordinator {
    options: Options,
    shard: ShardIndex,
    /// The position of the newest record that is known to be committed.
    committed: Stamp,
    entries: BTreeMap<TransactionalId, Entry>,
    timers: BTreeSet<(TimeMs, TransactionalId)>,
    /// Each tenant's stored ids, least recently used first.
    by_age: BTreeMap<Arc<str>, BTreeSet<(TimeMs, Arc<str>)>>,
    /// The ids whose transaction is open, or still needs markers.
    unfinished: BTreeSet<TransactionalId>,
    /// The ids whose [`Steps`] are not answered yet.
    in_steps: BTreeSet<TransactionalId>,
    /// The newest catalogue revision that was passed to [`Self::follow_catalogue`].
    revision: Option<u64>,
    /// For each tenant, the catalogue revision below which its ids have been swept. The ids that were taken before that
    /// revision are left over from a deleted tenant, and are already marked as orphans.
    swept_below: BTreeMap<Arc<str>, u64>,
    pause: Option<Pause>,
    is_closed: bool,
}

impl Coordinator {
    /// Takes over a shard whose log ends at `committed`. It resends missing markers and restarts the timeouts.
    pub fn open(
        now: TimeMs,
        options: Options,
        shard: ShardIndex,
        committed: Stamp,
        records: impl IntoIterator<Item = (TransactionalId, Record)>,
        effects: &mut Vec<Effect>,
    ) -> Self {
        let mut coordinator = Self {
            options,
            shard,
            committed,
            entries: BTreeMap::new(),
            timers: BTreeSet::new(),
            by_age: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            in_steps: BTreeSet::new(),
            revision: None,
            swept_below: BTreeMap::new(),
            pause: None,
            is_closed: false,
        };
        for (id, record) in records {
            coordinator.update(now, &id, effects, |entry, cx| entry.adopt(Some(record), cx));
        }
        coordinator
    }

    /// Handles one input and adds the resulting effects. `now` must not decrease.
    pub fn handle(&mut self, now: TimeMs, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Call { ticket, id, call } => match self.admit(now, &id, &call, effects) {
                Ok(()) => self.update(now, &id, effects, |entry, cx| entry.call(ticket, call, cx)),
                Err(refused) => effects.push(Effect::Answer {
                    ticket,
                    answer: CoordinatorReply {
                        result: Err(refused),
                        stamp: None,
                    },
                    must_confirm: false,
                }),
            },
            _ if self.is_closed => {}
            Input::Written { id, position } => {
                self.committed = self.committed.max(position.unwrap_or_default());
                self.in_steps.remove(&id);
                self.update(now, &id, effects, |entry, cx| entry.written(position, cx));
            }
            Input::Committed {
                id,
                record,
                position,
            } => {
                self.committed = self.committed.max(position);
                self.in_steps.remove(&id);
                self.update(now, &id, effects, |it, cx| {
                    it.committed(record, position, cx)
                });
            }
            Input::Sent { message, delivery } => {
                let id = message.id.clone();
                self.update(now, &id, effects, |it, cx| it.sent(message, delivery, cx));
            }
            Input::Pause { backup, limit_ms } => {
                self.pause
                    .get_or_insert_with(|| Pause::new(backup, now.plus(limit_ms)));
            }
            Input::Resume { backup } => self.resume_if(|pause| pause.backup == backup, effects),
            Input::Timeout => {
                self.resume_if(|pause| pause.until <= now, effects);
                while let Some((_, id)) =
                    self.timers.first().filter(|(due, _)| *due <= now).cloned()
                {
                    self.update(now, &id, effects, |_, _| {});
                }
            }
            Input::Close => {
                self.is_closed = true;
                self.pause = None;
                self.timers.clear();
                self.entries.values_mut().for_each(|it| it.close(effects));
            }
        }
    }

    /// Like [`Input::Call`]. But if the call opens a commit in one request, returns its steps instead of adding their
    /// first write to `effects`. A pause allows no such steps.
    pub fn call_in_steps(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        id: TransactionalId,
        call: Call,
        effects: &mut Vec<Effect>,
    ) -> Option<Steps> {
        let input = Input::Call {
            ticket,
            id: id.clone(),
            call,
        };
        self.handle(now, input, effects);
        let entry = self.entries.get(&id).filter(|_| self.pause.is_none())?;
        let listing = entry.listing_of(ticket)?.clone();
        effects.pop_if(|last| matches!(last, Effect::Write { id: of, .. } if *of == id))?;
        self.in_steps.insert(id.clone());
        Some(Steps {
            id,
            listing,
            coordinator: self.shard,
            now,
        })
    }

    /// Aborts the transactions of deleted tenants and deletes their transactional ids. `created` returns the revision
    /// at which a tenant was created, or `None` if this catalogue has no such tenant. An id that a producer took after
    /// `revision` is left alone, because its tenant may be newer than this catalogue.
    pub fn follow_catalogue(
        &mut self,
        now: TimeMs,
        revision: u64,
        created: impl Fn(&str) -> Option<u64>,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_closed || self.revision >= Some(revision) {
            return;
        }
        self.revision = Some(revision);
        let mut orphans = Vec::new();
        for (tenant, ids) in &self.by_age {
            let below = created(tenant).unwrap_or_else(|| revision.saturating_add(1));
            if self.swept_below.insert(Arc::clone(tenant), below) == Some(below) {
                continue;
            }
            let ids = ids.iter().map(|(_, id)| TransactionalId {
                tenant: Arc::clone(tenant),
                id: Arc::clone(id),
            });
            let taken_at = |id: &TransactionalId| self.entries.get(id)?.record()?.revision;
            orphans.extend(ids.filter(|id| taken_at(id).is_some_and(|at| at < below)));
        }
        for id in orphans {
            self.update(now, &id, effects, |entry, _| entry.orphan());
        }
    }

    /// The newest revision that was passed to [`Self::follow_catalogue`].
    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// When to pass in the next [`Input::Timeout`].
    pub fn next_timeout(&self) -> Option<TimeMs> {
        let due = self.timers.first().map(|(due, _)| *due);
        let pause = self.pause.as_ref().map(|pause| pause.until);
        due.into_iter().chain(pause).min()
    }

    /// Whether the coordinator is quiet: every marker is committed and no decision is in flight. Returns `None` unless
    /// this backup's pause is in progress. A quiet coordinator stays quiet until the pause ends.
    pub fn is_quiet(&self, backup: u64) -> Option<bool> {
        let pause = self.pause.as_ref().filter(|it| it.backup == backup)?;
        let is_quiet = |id| {
            let entry = self.entries.get(id);
            entry.is_none_or(|entry| {
                entry.state() == State::Open && (!entry.is_deciding() || pause.holds(id))
            })
        };
        Some(!self.has_steps() && self.unfinished.iter().all(is_quiet))
    }

    fn resume_if(&mut self, is_over: impl FnOnce(&mut Pause) -> bool, effects: &mut Vec<Effect>) {
        if let Some(pause) = self.pause.take_if(is_over) {
            pause.end(effects);
        }
    }

    /// Whether [`Steps`] are in progress. Their `Begin` may be on a participant before their listing is committed.
    pub fn has_steps(&self) -> bool {
        !self.in_steps.is_empty()
    }

    /// Whether the coordinator has stopped.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// An id's committed record, unless the id is left over from a deleted tenant.
    pub fn record(&self, id: &TransactionalId) -> Option<&Record> {
        self.entries.get(id)?.visible_record()
    }

    /// The records of the ids that sort after `after` and belong to the same tenant, in order.
    pub fn records_after<'a>(
        &'a self,
        after: &'a TransactionalId,
    ) -> impl Iterator<Item = (&'a TransactionalId, &'a Record)> {
        self.entries
            .range((Bound::Excluded(after), Bound::Unbounded))
            .take_while(|(id, _)| id.tenant == after.tenant)
            .filter_map(|(id, entry)| Some((id, entry.visible_record()?)))
    }

    /// The ids with a transaction that is open or still needs markers, across all tenants and in order.
    pub fn unfinished(&self) -> impl Iterator<Item = (&TransactionalId, &Record)> {
        let ids = self.unfinished.iter();
        ids.filter_map(|id| Some((id, self.entries.get(id)?.record()?)))
    }

    /// Checks that a call may proceed. If the call needs room for a new id, drops the tenant's oldest unused id.
    fn admit(
        &mut self,
        now: TimeMs,
        id: &TransactionalId,
        call: &Call,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refused> {
        if self.is_closed {
            return Err(Refused::NotCoordinator);
        }
        if !matches!(call, Call::Init { .. }) || self.entries.contains_key(id) {
            return Ok(());
        }
        let ids = self.by_age.get(&id.tenant);
        let Some(ids) = ids.filter(|ids| ids.len() >= self.options.ids_of_tenant_max) else {
            return Ok(());
        };
        let oldest = ids.iter().take(EVICTION_SEARCH_MAX);
        let unused = oldest
            .map(|(_, name)| TransactionalId {
                tenant: Arc::clone(&id.tenant),
                id: Arc::clone(name),
            })
            .find(|id| self.entries.get(id).is_some_and(Entry::is_unused))
            .ok_or(Refused::TooManyIds)?;
        self.update(now, &unused, effects, Entry::delete);
        Ok(())
    }

    /// Applies `change` to an id's entry, runs any of the entry's work that is due, and updates the indexes.
    fn update(
        &mut self,
        now: TimeMs,
        id: &TransactionalId,
        effects: &mut Vec<Effect>,
        change: impl FnOnce(&mut Entry, &mut Context<'_>),
    ) {
        let entry = self.entries.entry(id.clone()).or_default();
        let updated = |entry: &Entry| entry.record().map(|record| record.updated);
        let before = updated(entry);
        if let Some(due) = entry.due.take() {
            self.timers.remove(&(due, id.clone()));
        }
        let first_effect = effects.len();
        let mut context = Context {
            now,
            id,
            options: &self.options,
            shard: self.shard,
            committed: self.committed,
            revision: self.revision,
            effects,
        };
        change(entry, &mut context);
        entry.advance(&mut context);
        if let Some(pause) = &mut self.pause {
            pause.hold(effects, first_effect);
        }

        entry.due = entry
            .next_timeout(&self.options)
            .map(|due| due.max(now.plus(1)));
        self.timers.extend(entry.due.map(|due| (due, id.clone())));
        if entry.state().is_unfinished() {
            self.unfinished.insert(id.clone());
        } else {
            self.unfinished.remove(id);
        }
        let after = updated(entry);
        if after.is_none() && entry.is_unused() {
            self.entries.remove(id);
        }
        if before != after {
            let ids = self.by_age.entry(Arc::clone(&id.tenant)).or_default();
            if let Some(before) = before {
                ids.remove(&(before, Arc::clone(&id.id)));
            }
            ids.extend(after.map(|after| (after, Arc::clone(&id.id))));
            if ids.is_empty() {
                self.by_age.remove(&id.tenant);
                self.swept_below.remove(&id.tenant);
            }
        }
    }
}
