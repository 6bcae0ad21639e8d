//! Fills a page of dead letters or schedules with the records that were read for it.

use std::collections::BTreeMap;

use felix_model::Record;

use super::io::{RecordRead, RecordToRead};
use super::limits;
use super::serve::carried_bytes;

/// Adds the records to a page of items. Returns the items that fit, and whether any are left for the next page. An item
/// that has no stored record is marked by the offset `u64::MAX`.
pub(super) fn fill<Item>(
    items: Vec<(Item, RecordToRead)>,
    found: Vec<(RecordToRead, RecordRead)>,
    set_record: fn(&mut Item, Record),
) -> (Vec<Item>, bool) {
    let mut found: BTreeMap<RecordToRead, RecordRead> = found.into_iter().collect();
    let mut page = Vec::with_capacity(items.len());
    let mut bytes = 0;
    for (mut item, want) in items {
        match found.remove(&want) {
            Some(RecordRead::Record(record)) => {
                let size = carried_bytes(&record);
                if bytes > 0 && bytes + size > limits::READ_BYTES {
                    return (page, true);
                }
                if size <= limits::LISTED_BYTES_MAX {
                    bytes += size;
                    set_record(&mut item, record);
                }
            }
            Some(RecordRead::Nothing | RecordRead::Unreadable) => {}
            None if page.is_empty() || want.at.0 == u64::MAX => {}
            None => return (page, true),
        }
        page.push(item);
    }
    (page, false)
}
