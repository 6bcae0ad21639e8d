//! Serves polls. Redeliveries come first, lowest offset first, and then new records.

use std::collections::{BTreeMap, VecDeque};

use felix_model::{Offset, Record};

use super::core::{Core, Mode, Reading, Timer, WaitingPoll};
use super::feed::{Demand, Feed};
use super::fold::{Open, Phase};
use super::group::Group;
use super::io::{Effect, FeedEnd, FeedId, LogKind, ReadId, RecordRead, RecordToRead};
use super::limits;
use super::log::Change;
use super::ranges::Run;
use super::request::{Delivery, GroupRefused, GroupReply, Ticket};
use super::select::Selection;
use super::suspects::Isolation;

impl Group {
    /// Queues a poll, and serves it at once if records are available.
    pub(super) fn poll(&mut self, core: &mut Core, mut waiting: WaitingPoll) {
        self.used = core.now();
        self.has_ordered_claims |= waiting.mode.keeps_order();
        self.decide_sharing(core, &waiting);
        let ticket = waiting.ticket;
        core.polls.insert(ticket, self.id);
        if waiting.poll.max_records == 0 {
            return self.answer_empty(core, &waiting);
        }
        let reclaimed = if waiting.poll.reclaim {
            self.reclaim(core, &waiting)
        } else {
            Vec::new()
        };
        if reclaimed.is_empty() && self.must_drain(core, &waiting) {
            core.polls.remove(&ticket);
            return core.answer(ticket, GroupReply::Drain);
        }
        let wait = match waiting.poll.wait_ms.min(limits::WAIT_MS_MAX) {
            0 => limits::FETCH_MS_MAX,
            ms => ms,
        };
        waiting.deadline = core.now().plus(wait);
        core.set_timer(waiting.deadline, Timer::Wait(self.id, ticket));
        if !reclaimed.is_empty() {
            return self.fetch(core, waiting, reclaimed);
        }
        self.waiting.push_back(waiting);
        if self.awaits_settings(core) {
            return self.set_share_timer(core);
        }
        self.serve(core);
        // While the shard is at its limit of claims or unfinished records, groups are served round robin, so the poll
        // must wait.
        if !core.crowded {
            self.end_if_no_wait(core, ticket);
        }
    }

    /// Gives a non-blocking poll an empty answer, unless records are being fetched for it.
    fn end_if_no_wait(&mut self, core: &mut Core, ticket: Ticket) {
        let coming = self.feed.as_ref().is_some_and(|feed| {
            feed.asked == Demand::Yes && feed.position < core.moment.visible_end.0
        });
        if coming || self.is_refilling {
            return;
        }
        let idle = |waiting: &WaitingPoll| {
            waiting.ticket == ticket
                && waiting.poll.wait_ms == 0
                && !self.is_held_back(core, waiting)
        };
        if let Some(place) = self.waiting.iter().position(idle)
            && let Some(waiting) = self.waiting.remove(place)
        {
            self.answer_empty(core, &waiting);
        }
    }

    /// Serves the waiting polls in order, for as long as records are available.
    pub(super) fn serve(&mut self, core: &mut Core) {
        self.trim(core);
        while !self.waiting.is_empty() && !core.crowded && !self.awaits_settings(core) {
            let load = self.choose_poll(core);
            self.refill(core);
            let Some((load, first)) = load.zip(self.waiting.front()) else {
                return;
            };
            let most = self.most(core, first);
            if most == 0 {
                core.crowded |= core.claims >= limits::CLAIMS_MAX;
                if self.allowance(core) == 0 {
                    self.sharing.short_until = core.now().plus(limits::SHARE_SHORT_MS);
                    self.wait_for_rate(core);
                    self.dismiss(core);
                }
                return;
            }
            let owed = self.select_owed(first.mode, most, load);
            if !owed.is_empty() {
                if let Some(waiting) = self.waiting.pop_front() {
                    if waiting.mode == Mode::Wait {
                        self.answer_empty(core, &waiting);
                    } else {
                        self.fetch(core, waiting, owed);
                    }
                }
                continue;
            }
            let space = bytes_max(first) as u64;
            let tail = core.moment.visible_end.0;
            let is_short = |feed: &Feed| feed.is_short(most, space, tail);
            if self.room(core) > 0 && self.feed.as_ref().is_some_and(is_short) {
                return self.ask_for_more(core);
            }
            let Some(waiting) = self.waiting.pop_front() else {
                return;
            };
            let taken = self.take_new(core, &waiting, most, 0);
            if taken.available {
                self.answer_empty(core, &waiting);
            } else if taken.deliveries.is_empty() {
                self.waiting.push_front(waiting);
                if self.room(core) > 0 && self.feed.as_mut().is_some_and(Feed::has_next) {
                    // The next record must wait for its key, and even the backlog has no room for it.
                    return self.dismiss(core);
                }
                return self.ask_for_more(core);
            } else {
                self.hand_out(core, waiting, Vec::new(), taken);
            }
        }
    }

    /// Requeues the records that the same member has claimed on older connections, and returns those to deliver to this
    /// poll first. Each redelivery counts as another attempt. A connection can do this only once.
    fn reclaim(&mut self, core: &mut Core, waiting: &WaitingPoll) -> Vec<u64> {
        let holder = &waiting.poll.holder;
        let most = self.most(core, waiting);
        let Some(member) = &holder.member else {
            return Vec::new();
        };
        let newest = self.reclaimed.get(member).copied();
        if newest.is_some_and(|newest| newest >= holder.connection) {
            return Vec::new();
        }
        if self.reclaimed.len() >= limits::CLAIMS_MAX {
            self.reclaimed.clear();
        }
        self.reclaimed.insert(member.clone(), holder.connection);
        self.dismiss_older(core, holder);
        let theirs: Vec<u64> = self
            .fold
            .open
            .iter()
            .filter(|(_, open)| match open.state {
                Phase::Claimed(lease) => core.holder(lease).is_some_and(|held| {
                    held.member.as_ref() == Some(member) && held.connection < holder.connection
                }),
                Phase::Owed
                | Phase::Resting(_)
                | Phase::Fetching(_)
                | Phase::Burying
                | Phase::Reserved(_) => false,
            })
            .map(|(&offset, _)| offset)
            .collect();
        self.suspect(core, &theirs);
        let Some(mut load) = self.load_of(core, waiting) else {
            return Vec::new();
        };
        let mut first = theirs;
        first
            .retain(|offset| self.owed.contains(offset) && load.admit(self.suspects.rule(*offset)));
        first.truncate(most.max(1));
        first
    }

    /// Ends the member's polls on older connections. Those connections are probably dead, so records sent on them would
    /// be stuck until their claims expired.
    fn dismiss_older(&mut self, core: &mut Core, holder: &super::request::Holder) {
        let is_older = |waiting: &WaitingPoll| {
            let caller = &waiting.poll.holder;
            caller.member == holder.member && caller.connection < holder.connection
        };
        let (older, others) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(is_older);
        self.waiting = others;
        let older: VecDeque<WaitingPoll> = older;
        for waiting in older {
            self.answer_empty(core, &waiting);
        }
        let group = self.id;
        let reads = core.reads.extract_if(.., |_, reading| match reading {
            Reading::Poll {
                group: polled,
                waiting,
                ..
            } => *polled == group && is_older(waiting),
            Reading::Bury { .. }
            | Reading::Backlog { .. }
            | Reading::DeadLetters { .. }
            | Reading::Schedules { .. }
            | Reading::Owner(_)
            | Reading::Job(_)
            | Reading::Copies(_)
            | Reading::Schedule(_) => false,
        });
        for (read, reading) in reads.collect::<Vec<_>>() {
            let Reading::Poll {
                waiting, offsets, ..
            } = reading
            else {
                continue;
            };
            self.answer_empty(core, &waiting);
            let fetching = Phase::Fetching(read);
            let back = offsets.into_iter().filter(|offset| {
                let open = self.fold.open.get(offset);
                open.is_some_and(|open| open.state == fetching)
            });
            let back: Vec<u64> = back.collect();
            self.owe(core, back);
        }
    }

    /// Reads records for redelivery to a poll.
    fn fetch(&mut self, core: &mut Core, waiting: WaitingPoll, offsets: Vec<u64>) {
        let read = ReadId(core.name());
        let mut wants = Vec::with_capacity(offsets.len());
        for offset in &offsets {
            self.owed.remove(offset);
            self.blocked.remove(offset);
            if let Some(open) = self.fold.open.get_mut(offset) {
                open.state = Phase::Fetching(read);
                wants.push(want(*offset, open));
            }
        }
        let group = self.id;
        core.read_as(
            read,
            Reading::Poll {
                group,
                waiting,
                offsets,
            },
            wants,
        );
    }

    /// Handles the records that were read for redelivery.
    pub(super) fn fetched(
        &mut self,
        core: &mut Core,
        read: ReadId,
        waiting: WaitingPoll,
        offsets: &[u64],
        found: Vec<(RecordToRead, RecordRead)>,
    ) {
        let mut found: BTreeMap<RecordToRead, RecordRead> = found.into_iter().collect();
        let mut old = Vec::new();
        let mut bytes = 0;
        let mut back = Vec::new();
        let mut gone = Vec::new();
        let allowance = self.allowance(core);
        for &offset in offsets {
            let Some(open) = self.fold.open.get(&offset) else {
                continue;
            };
            if open.state != Phase::Fetching(read) {
                continue;
            }
            let attempts = open.attempts;
            // Check again whether the record may be delivered. During the read, other polls may have used up the
            // limits, or the previous record with this key may have been left out of the answer.
            let is_delivered = |offset| {
                old.binary_search_by_key(&offset, |(record, _): &(Record, u32)| record.offset.0)
                    .is_ok()
            };
            if old.len() >= allowance || !self.fold.order.previous(offset).is_none_or(is_delivered)
            {
                back.push(offset);
                continue;
            }
            match found.remove(&want(offset, open)) {
                Some(RecordRead::Record(record)) => {
                    let size = carried_bytes(&record);
                    if size > waiting.poll.record_bytes_max {
                        self.set_aside(core, &record, attempts, too_large());
                    } else if old.is_empty() || bytes + size <= bytes_max(&waiting) {
                        bytes += size;
                        old.push((record, attempts));
                    } else {
                        back.push(offset);
                    }
                }
                Some(RecordRead::Nothing) => gone.push(offset),
                Some(RecordRead::Unreadable) => {
                    let due = core.now().plus(limits::BURY_AGAIN_MS);
                    self.rest(core, offset, due);
                }
                None => back.push(offset),
            }
        }
        self.owe(core, back);
        self.lose(core, gone);
        let room = self.most(core, &waiting).saturating_sub(old.len());

        let is_alone = |(record, _): &(Record, u32)| {
            self.suspects.rule(record.offset.0) == Some(Isolation::Alone)
        };
        let may_add = !old.iter().any(is_alone) && self.load_of(core, &waiting).is_some();
        // Take new records only if no redeliveries have been queued meanwhile, because those come first.
        let taken = if room > 0 && may_add && self.owed.is_empty() {
            self.take_new(core, &waiting, room, bytes)
        } else {
            Selection::default()
        };
        if old.is_empty() && taken.deliveries.is_empty() {
            // The poll's timer may have fired during the read, so check its deadline here.
            if waiting.deadline <= core.now() {
                self.answer_empty(core, &waiting);
                return self.serve(core);
            }
            let ticket = waiting.ticket;
            self.waiting.push_front(waiting);
            self.serve(core);
            if !core.crowded {
                self.end_if_no_wait(core, ticket);
            }
            return;
        }
        self.hand_out(core, waiting, old, taken);
        self.serve(core);
    }

    /// Finishes records that are no longer in the log, and counts them as trimmed.
    pub(super) fn lose(&mut self, core: &mut Core, mut gone: Vec<u64>) {
        if gone.is_empty() {
            return;
        }
        gone.sort_unstable();
        self.trimmed += gone.len() as u64;
        let runs = Run::covering(gone);
        // They did not run, so they must not count as done.
        for offset in runs.iter().copied().flat_map(Run::offsets) {
            self.leave(core, offset);
        }
        self.commit(core, &Change::Cancelled(runs));
    }

    /// Claims the records, and answers the poll once their delivery is committed to the group log.
    fn hand_out(
        &mut self,
        core: &mut Core,
        waiting: WaitingPoll,
        old: Vec<(Record, u32)>,
        taken: Selection,
    ) {
        self.leave_sharing_undecided(core, &waiting.poll);
        self.count_starts(core, old.len() + taken.deliveries.len());
        let mut deliveries = Vec::with_capacity(old.len() + taken.deliveries.len());
        let mut offsets = Vec::with_capacity(old.len() + taken.deliveries.len());
        if !old.is_empty() {
            let again = old
                .iter()
                .map(|(record, attempts)| (record.offset.0, attempts + 1))
                .collect();
            self.commit(core, &Change::Redelivered(again));
        }
        for (record, attempts) in old {
            self.suspects.note_delivery(record.offset.0);
            offsets.push(record.offset.0);
            deliveries.push(Delivery {
                is_alone: self.suspects.rule(record.offset.0) == Some(Isolation::Alone),
                record,
                attempts: attempts + 1,
                skipped_before: 0,
            });
        }
        if !taken.deliveries.is_empty() {
            let Selection { runs, next, .. } = taken;
            self.commit(core, &Change::Delivered { next, runs });
            offsets.extend(taken.deliveries.iter().map(|new| new.record.offset.0));
            deliveries.extend(taken.deliveries);
        }
        let visibility = match waiting.poll.visibility_ms {
            0 => core.options.visibility_ms,
            ms => ms.min(limits::VISIBILITY_MS_MAX),
        };
        self.claim(core, waiting.poll.holder, visibility, &offsets);
        core.last = self.id;
        core.polls.remove(&waiting.ticket);
        core.clear_timer(waiting.deadline, Timer::Wait(self.id, waiting.ticket));
        core.answer(waiting.ticket, GroupReply::Records(deliveries));
    }

    /// How many records a poll may get now.
    fn most(&self, core: &Core, waiting: &WaitingPoll) -> usize {
        let room = limits::CLAIMS_MAX.saturating_sub(core.claims);
        let share = limits::GROUP_CLAIMS_MAX.saturating_sub(self.claimed);
        let asked = usize::try_from(waiting.poll.max_records).unwrap_or(usize::MAX);
        asked
            .min(limits::POLL_RECORDS_MAX)
            .min(room)
            .min(share)
            .min(self.allowance(core))
    }

    /// How many new records may be handed out now.
    pub(super) fn room(&self, core: &Core) -> usize {
        let room = limits::OPEN_MAX.saturating_sub(core.open);
        let share = limits::GROUP_OPEN_MAX.saturating_sub(self.fold.open.len());
        room.min(share)
    }

    /// Pulls more records from the stream, attaching a cursor if needed.
    fn ask_for_more(&mut self, core: &mut Core) {
        if self.room(core) == 0 {
            core.crowded |= core.open >= limits::OPEN_MAX;
            return;
        }
        if self.feed.is_none() {
            let id = FeedId(core.name());
            core.feeds.insert(id, self.id);
            self.feed = Some(Feed::new(id, self.fold.next));
            core.effects.push(Effect::Feed {
                feed: id,
                from: Offset(self.fold.next),
            });
        }
        if let Some(feed) = &mut self.feed
            && feed.asked == Demand::No
        {
            feed.asked = Demand::Yes;
            core.effects.push(Effect::Pull { feed: feed.id });
        }
    }

    /// Handles a cursor that has reached the end of the stream. Polls that waited for more get the buffered records, and
    /// other non-blocking polls get an empty answer.
    pub(super) fn parked(&mut self, core: &mut Core) {
        if let Some(feed) = &mut self.feed
            && feed.asked == Demand::Yes
        {
            feed.asked = Demand::Parked;
            if feed.has_next() {
                self.serve(core);
            }
        }
        self.dismiss(core);
    }

    /// Gives every non-blocking poll an empty answer, unless records are being fetched.
    pub(super) fn dismiss(&mut self, core: &mut Core) {
        let hasty: Vec<Ticket> = self
            .waiting
            .iter()
            .filter(|waiting| waiting.poll.wait_ms == 0)
            .map(|waiting| waiting.ticket)
            .collect();
        for ticket in hasty {
            self.end_if_no_wait(core, ticket);
        }
    }

    /// Handles a cursor that the stream's shard has ended.
    pub(super) fn feed_ended(&mut self, core: &mut Core, why: FeedEnd) {
        if let Some(feed) = self.feed.take() {
            core.feeds.remove(&feed.id);
        }
        match why {
            FeedEnd::TooOld { oldest } => {
                core.moment.start = core.moment.start.max(oldest);
                self.serve(core);
            }
            FeedEnd::Unreadable { position } => {
                self.refuse_waiting(core, GroupRefused::Unreadable { offset: position });
            }
            FeedEnd::Closed => {
                for waiting in std::mem::take(&mut self.waiting) {
                    self.answer_empty(core, &waiting);
                }
            }
        }
    }

    pub(super) fn refuse_waiting(&mut self, core: &mut Core, refused: GroupRefused) {
        for waiting in std::mem::take(&mut self.waiting) {
            core.polls.remove(&waiting.ticket);
            core.clear_timer(waiting.deadline, Timer::Wait(self.id, waiting.ticket));
            core.answer(waiting.ticket, GroupReply::Refused(refused));
        }
    }

    /// Ends a poll that has timed out or whose client has gone.
    pub(super) fn stop_waiting(&mut self, core: &mut Core, ticket: Ticket) {
        let place = self
            .waiting
            .iter()
            .position(|waiting| waiting.ticket == ticket);
        if let Some(waiting) = place.and_then(|place| self.waiting.remove(place)) {
            self.answer_empty(core, &waiting);
        }
    }
}

/// The size limit of a poll's answer. The first record may exceed it.
pub(super) fn bytes_max(waiting: &WaitingPoll) -> usize {
    match waiting.poll.bytes_max {
        0 => limits::POLL_BYTES_MAX,
        bytes => bytes.min(limits::POLL_BYTES_MAX),
    }
}

/// The location of an open record: its copy in the group log if it has one, or else the stream.
pub(super) fn want(offset: u64, open: &Open) -> RecordToRead {
    match open.kept {
        Some(group_log) => RecordToRead {
            place: LogKind::Group,
            at: Offset(group_log),
        },
        None => RecordToRead {
            place: LogKind::Data,
            at: Offset(offset),
        },
    }
}

/// An upper bound on a record's size in an answer.
pub fn carried_bytes(record: &Record) -> usize {
    let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers: usize = record
        .headers
        .iter()
        .map(|(key, value)| limits::HEADER_BYTES + key.len() + len(&value))
        .sum();
    limits::RECORD_BYTES + len(&record.key) + len(&record.value) + headers
}

pub(super) fn too_large() -> std::sync::Arc<str> {
    "larger than its consumer's protocol can carry".into()
}
