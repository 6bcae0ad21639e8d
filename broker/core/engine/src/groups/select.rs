//! Chooses the records for a poll. If an earlier record with the same key is unfinished, a record waits for it, and
//! records with other keys go ahead.

use std::collections::BTreeSet;

use felix_model::key_hash;

use super::backlog::Backlog;
use super::core::{Core, Mode, WaitingPoll};
use super::group::Group;
use super::limits;
use super::log::Change;
use super::ranges::Run;
use super::request::Delivery;
use super::serve::{bytes_max, carried_bytes, too_large};
use super::suspects::Load;

/// New records that a poll took from the group's buffer.
#[derive(Debug, Default)]
pub(super) struct Selection {
    pub(super) deliveries: Vec<Delivery>,
    pub(super) runs: Vec<Run>,
    pub(super) next: u64,
    /// For [`Mode::Wait`], whether a record is available.
    pub(super) available: bool,
}

impl Group {
    /// Up to `most` open records that can be delivered to a worker with this load, ascending.
    pub(super) fn select_owed(&self, mode: Mode, most: usize, mut load: Load) -> Vec<u64> {
        let mut admit = |offset: &u64| load.admit(self.suspects.rule(*offset));
        if let Some(alone) = self.first_to_run_alone().filter(&mut admit) {
            return vec![alone];
        }
        let owed = self.owed.iter().copied();
        let mut candidates: BTreeSet<u64> = owed.filter(&mut admit).take(most).collect();
        let selected = std::iter::from_fn(|| {
            let offset = candidates.pop_first()?;
            if mode != Mode::Claim {
                candidates.extend(
                    self.fold
                        .order
                        .next(offset)
                        .filter(|next| self.blocked.contains(next) && admit(next)),
                );
            }
            Some(offset)
        });
        selected.take(most).collect()
    }

    /// How many more open records may wait for their keys, if the group may have `limit` of them. They may use only
    /// half of the shard's limit of open records. The rest stays free for deliveries.
    pub(super) fn blocked_room(&self, core: &Core, limit: usize) -> usize {
        let shared = (limits::OPEN_MAX / 2).saturating_sub(core.open);
        limit.saturating_sub(self.blocked.len()).min(shared)
    }

    /// Takes up to `most` new records for an answer that already holds `bytes` bytes. The answer's first record may
    /// exceed the size limit.
    pub(super) fn take_new(
        &mut self,
        core: &mut Core,
        waiting: &WaitingPoll,
        most: usize,
        mut bytes: usize,
    ) -> Selection {
        let mode = waiting.mode;
        let room = self.room(core);
        let blocked_max = self.blocked_room(core, core.options.blocked_max);
        let has_backlog_room =
            core.are_backlogs_allowed && self.fold.backlog.bytes() < limits::BACKLOG_BYTES_MAX;
        let mut taken = Selection {
            next: self.fold.next,
            ..Selection::default()
        };
        let mut runs = Vec::new();
        let mut keys = Vec::new();
        let mut blocked = Vec::new();
        let mut backlog = Backlog::default();
        let mut claimed_keys = BTreeSet::new();
        while taken.deliveries.len() < most.min(room - blocked.len()) {
            let Some(feed) = &mut self.feed else { break };
            let Some(record) = feed.next() else { break };
            let offset = record.offset.0;
            let size = carried_bytes(&record);
            let key = record
                .key
                .as_deref()
                .filter(|_| mode != Mode::Poll)
                .map(key_hash);
            let has_backlog = key.is_some_and(|key| self.fold.backlog.has_key(key));
            let is_blocked = has_backlog
                || key
                    .is_some_and(|key| self.fold.order.has_key(key) || claimed_keys.contains(&key));
            let joins_backlog = has_backlog || (is_blocked && blocked.len() >= blocked_max);
            taken.available = mode == Mode::Wait && !is_blocked;
            let is_full = if is_blocked {
                joins_backlog && !has_backlog_room
            } else {
                bytes > 0 && bytes + size > bytes_max(waiting)
            };
            if taken.available || is_full {
                feed.put_back(record);
                break;
            }
            let hole = offset.saturating_sub(feed.position);
            feed.position = offset.saturating_add(1);
            taken.next = feed.position;
            if self.fold.ahead.contains(offset) || self.fold.open.contains_key(&offset) {
                continue;
            }
            if self.expire_early(core, &record) {
                continue;
            }
            if size > waiting.poll.record_bytes_max {
                self.set_aside(core, &record, 0, too_large());
                continue;
            }
            if let Some(key) = key.filter(|_| joins_backlog) {
                backlog.push(offset, key);
                continue;
            }
            Run::add(&mut runs, offset);
            keys.extend(key.map(|key| (offset, key)));
            if is_blocked {
                blocked.push(offset);
                continue;
            }
            claimed_keys.extend(key.filter(|_| mode == Mode::Claim));
            bytes += size;
            Run::add(&mut taken.runs, offset);
            taken.deliveries.push(Delivery {
                record,
                attempts: 1,
                skipped_before: hole + std::mem::take(&mut self.skipped),
                is_alone: false,
            });
        }
        if !keys.is_empty() || !backlog.is_empty() {
            // Include the records being delivered in the `Queued` change. It moves `next` past them, so they would be
            // skipped if a crash lost the `Delivered` change that follows.
            self.commit(
                core,
                &Change::Queued {
                    next: taken.next,
                    runs,
                    keys,
                    backlog,
                },
            );
            self.owe(core, blocked);
        }
        taken
    }
}
