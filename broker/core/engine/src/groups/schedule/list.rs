//! Lists the scheduled records page by page, in the order in which they will be appended.

use std::collections::BTreeMap;

use felix_model::{Offset, TimeMs};

use super::shelf::Rank;
use super::{Schedules, count_in_one_read, want};
use crate::groups::core::{Core, Reading};
use crate::groups::{
    GroupRefused, GroupReply, RecordRead, RecordToRead, ScheduleId, ScheduleView, Ticket, limits,
    log, page,
};

/// A page whose records are being read.
#[derive(Debug)]
pub(in crate::groups) struct Listing {
    items: Vec<ListedSchedule>,
    /// Whether the client asked for the records.
    records: bool,
    more: bool,
}

#[derive(Debug)]
struct ListedSchedule {
    /// `None` for a shelved job, whose id is on disk.
    id: Option<ScheduleId>,
    rank: Rank,
    bytes: u64,
    is_recurring: bool,
}

impl Schedules {
    pub(in crate::groups) fn list(
        &self,
        core: &mut Core,
        ticket: Ticket,
        after: Option<(TimeMs, u64)>,
        limit: u32,
        records: bool,
    ) {
        let limit = limit.clamp(1, limits::PAGE_MAX) as usize;
        // A recurring schedule stays listed during a run.
        let held = self
            .by_id
            .iter()
            .filter(|(_, it)| it.data_end.is_none() || it.recurring.is_some())
            .map(|(id, schedule)| ListedSchedule {
                id: Some(id.clone()),
                rank: (schedule.due, schedule.group_log),
                bytes: schedule.bytes,
                is_recurring: schedule.recurring.is_some(),
            })
            .filter(|it| after.is_none_or(|after| it.rank > after));
        let shelved = self
            .shelved
            .waiting
            .sorted(after)
            .map(|job| ListedSchedule {
                id: None,
                rank: job.rank(),
                bytes: job.bytes(),
                is_recurring: false,
            });
        let mut items: Vec<ListedSchedule> = held.chain(shelved.take(limit + 1)).collect();
        items.sort_unstable_by_key(|it| it.rank);
        let needs_read = |item: &ListedSchedule| records || item.id.is_none();
        let read_bytes = |item: &ListedSchedule| if needs_read(item) { item.bytes } else { 0 };
        let count = count_in_one_read(items.iter().take(limit).map(read_bytes));
        let more = items.len() > count;
        items.truncate(count);
        let wants: Vec<RecordToRead> = items
            .iter()
            .filter(|it| needs_read(it))
            .map(
                |ListedSchedule {
                     rank: (_, order), ..
                 }| want(*order),
            )
            .collect();
        let listing = Listing {
            items,
            records,
            more,
        };
        if wants.is_empty() {
            core.answer(ticket, listing.answer(Vec::new()));
        } else {
            core.read(Reading::Schedules { ticket, listing }, wants);
        }
    }
}

impl Listing {
    /// Builds the page from the records that were read for it.
    pub(in crate::groups) fn answer(self, found: Vec<(RecordToRead, RecordRead)>) -> GroupReply {
        let mut found: BTreeMap<RecordToRead, RecordRead> = found.into_iter().collect();
        let mut views = Vec::new();
        let mut records = Vec::new();
        let mut missing = None;
        for item in self.items {
            let (due, order) = item.rank;
            let read = found.remove(&want(order));
            let is_gone = read == Some(RecordRead::Nothing);
            let (stored_id, record) = read.and_then(log::read_schedule).unzip();
            let Some(id) = item.id.or(stored_id) else {
                missing = Some(Offset(order));
                if is_gone {
                    // The job was appended or cancelled during the read.
                    continue;
                }
                views.clear();
                break;
            };
            let view = ScheduleView {
                id,
                due,
                order,
                bytes: item.bytes,
                is_recurring: item.is_recurring,
                record: None,
            };
            let record = record.filter(|_| self.records);
            views.push((view, want(order)));
            records.push((
                want(order),
                record.map_or(RecordRead::Nothing, RecordRead::Record),
            ));
        }
        if let Some(offset) = missing.filter(|_| views.is_empty()) {
            return GroupReply::Refused(GroupRefused::Unreadable { offset });
        }
        let (schedules, is_cut) = page::fill(views, records, |it, record| it.record = Some(record));
        let more = self.more || is_cut;
        GroupReply::Schedules { schedules, more }
    }
}
