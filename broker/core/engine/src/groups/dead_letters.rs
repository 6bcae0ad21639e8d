//! Lists, redrives and discards dead letters.

use std::ops::Bound;

use felix_model::Offset;

use super::core::{Core, Reading};
use super::group::Group;
use super::io::{LogKind, RecordToRead};
use super::limits;
use super::log::Change;
use super::ranges::Run;
use super::request::{DeadLetterSelection, DeadLetterView, GroupRefused, GroupReply, Ticket};

impl Group {
    pub(super) fn list_dead_letters(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        after: Option<Offset>,
        limit: u32,
        payloads: bool,
    ) {
        self.used = core.now();
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.0));
        let mut left = self.fold.dead_letters.range((from, Bound::Unbounded));
        let most = if payloads {
            limits::PAGE_MAX as usize
        } else {
            limits::DEAD_LETTERS_MAX
        };
        let limit = (limit as usize).clamp(1, most);
        let page: Vec<(DeadLetterView, RecordToRead)> = left
            .by_ref()
            .take(limit)
            .map(|(&offset, letter)| {
                let view = DeadLetterView {
                    offset: Offset(offset),
                    attempts: letter.attempts,
                    reason: letter.reason.clone(),
                    at: letter.at,
                    record: None,
                };
                let at = if letter.bytes > 0 {
                    letter.group_log
                } else {
                    u64::MAX
                };
                let place = LogKind::Group;
                let at = Offset(at);
                (view, RecordToRead { place, at })
            })
            .collect();
        let more = left.next().is_some();
        let wants: Vec<RecordToRead> = page
            .iter()
            .filter(|(_, want)| want.at.0 != u64::MAX)
            .map(|(_, want)| *want)
            .collect();
        if !payloads || wants.is_empty() {
            let letters = page.into_iter().map(|(view, _)| view).collect();
            return core.answer(ticket, GroupReply::Letters { letters, more });
        }
        let reading = Reading::DeadLetters {
            ticket,
            letters: page,
            more,
        };
        core.read(reading, wants);
    }

    /// Queues dead letters for redelivery, with their attempts reset.
    pub(super) fn redrive(&mut self, core: &mut Core, ticket: Ticket, which: &DeadLetterSelection) {
        let (runs, missing) = self.choose(core, which);
        let mut offsets = runs.iter().copied().flat_map(Run::offsets);
        if offsets.any(|offset| core.queue.is_replacing(offset)) {
            return core.answer(ticket, GroupReply::Refused(GroupRefused::Reserved));
        }
        if !runs.is_empty() {
            let fresh: Vec<u64> = runs
                .iter()
                .copied()
                .flat_map(Run::offsets)
                .filter(|offset| !self.fold.open.contains_key(offset))
                .collect();
            self.commit(core, &Change::Redriven(runs.clone()));
            self.owe(core, fresh);
        }
        self.answer_moved(core, ticket, &runs, missing);
        self.serve(core);
    }

    /// Drops dead letters.
    pub(super) fn discard(&mut self, core: &mut Core, ticket: Ticket, which: &DeadLetterSelection) {
        let (runs, missing) = self.choose(core, which);
        if !runs.is_empty() {
            self.cancel_dead_letters(core, &runs);
            self.commit(core, &Change::Discarded(runs.clone()));
        }
        self.answer_moved(core, ticket, &runs, missing);
    }

    fn answer_moved(&self, core: &mut Core, ticket: Ticket, runs: &[Run], missing: Vec<Offset>) {
        let count = runs.iter().map(|run| run.count).sum();
        let left = self.fold.dead_letters.len() as u64;
        core.answer(
            ticket,
            GroupReply::Moved {
                count,
                left,
                missing,
            },
        );
    }

    /// Splits `which` into ranges of offsets that have a dead letter, and the offsets that have none.
    fn choose(&mut self, core: &Core, which: &DeadLetterSelection) -> (Vec<Run>, Vec<Offset>) {
        self.used = core.now();
        let mut runs = Vec::new();
        let mut missing = Vec::new();
        match which {
            DeadLetterSelection::All => {
                for &offset in self.fold.dead_letters.keys() {
                    Run::add(&mut runs, offset);
                }
            }
            DeadLetterSelection::These(offsets) => {
                let mut offsets = offsets.clone();
                offsets.sort_unstable();
                offsets.dedup();
                for offset in offsets {
                    if self.fold.dead_letters.contains_key(&offset.0) {
                        Run::add(&mut runs, offset.0);
                    } else {
                        missing.push(offset);
                    }
                }
            }
        }
        (runs, missing)
    }
}
