//! Records that become visible at a given time.

use bytes::{Bytes, BytesMut};
use felix_model::{MissedRuns, Recurrence};

use super::field::{Field, List, Text, item, layout};
use super::group::Header;
use crate::cursor::{Cursor, Malformed};
use crate::publish::PublishTooLong;

layout! {
    /// Schedules one record.
    ScheduleAdd {
        /// When to append the record, in Unix milliseconds on the broker's clock. A time in the past means immediately.
        due_ms: u64,
        /// The record's key, which also selects its shard.
        key: Option<Bytes>,
        /// The record's headers, in order.
        headers: List<Header>,
        /// The record's value.
        value: Bytes,
        /// The schedule's id. Repeating the call with the same id does not schedule the record twice. If absent, the
        /// broker chooses one.
        id: Option<Text> = 0x0001,
        /// The shard to write to instead of hashing the key.
        shard: Option<u32> = 0x0002,
    }
}

layout! {
    /// The record is scheduled, durably.
    Scheduled {
        /// The schedule's id.
        id: Text,
        /// The shard that the record will be appended to.
        shard: u32,
        /// When it is due, Unix milliseconds.
        due_ms: u64,
        /// The same record was already scheduled.
        repeated: bool = 0x0001,
    }
}

layout! {
    /// Cancels a scheduled record.
    ScheduleCancel {
        /// The schedule's id.
        id: Text,
        /// The record's shard; absent to search all shards.
        shard: Option<u32> = 0x0001,
    }
}

layout! {
    /// The record will not be appended.
    ScheduleCancelled {
        /// False if no such record is pending: it was appended, was cancelled, or never existed.
        existed: bool = 0x0001,
    }
}

layout! {
    /// Lists pending scheduled records.
    ScheduleList {
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// The shard to list; absent for all shards.
        shard: Option<u32> = 0x0001,
        /// The cursor from the previous page.
        cursor: Option<Bytes> = 0x0002,
        /// Whether to send headers and values too.
        want_values: bool = 0x0004,
    }
}

item! {
    /// A pending scheduled record.
    Waiting {
        /// The schedule's id.
        id: Text,
        /// The shard that the record will be appended to.
        shard: u32,
        /// When it is due, Unix milliseconds.
        due_ms: u64,
        /// Its key.
        key: Option<Bytes>,
        /// Its headers, in order.
        headers: List<Header>,
        /// The record's value; absent if the request did not ask for values.
        value: Option<Bytes>,
    }
}

impl Waiting {
    /// The header that a listing adds to a recurring schedule whose runs are skipped. Its value says why.
    pub const SUSPENDED_HEADER: &'static [u8] = b"felix-suspended";
}

layout! {
    /// One page of scheduled records.
    ScheduleListed {
        /// Sorted by shard, then by due time.
        records: List<Waiting>,
        /// The cursor for the next page; absent on the last.
        cursor: Option<Bytes> = 0x0001,
    }
}

layout! {
    /// Lists the pending scheduled records of all shards, with their values and the principals that added them.
    ScheduleOwnerList {
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// The cursor from the previous page.
        cursor: Option<Bytes> = 0x0001,
    }
}

layout! {
    /// One page of scheduled records, with their owners.
    ScheduleOwnersListed {
        /// Sorted by shard, then by due time.
        records: List<Waiting>,
        /// The principal that added each record; empty if it is not known.
        owners: List<Text>,
        /// The cursor for the next page; absent on the last.
        cursor: Option<Bytes> = 0x0001,
    }
}

layout! {
    /// Creates a recurring schedule. It replaces any schedule with the same name on the same shard.
    RecurringAdd {
        /// The schedule's name.
        id: Text,
        /// When it runs.
        recurrence: Recurrence,
        /// The key of each record that the schedule appends. It also selects the shard.
        key: Option<Bytes>,
        /// The headers of each record.
        headers: List<Header>,
        /// The value of each record.
        value: Bytes,
    }
}

layout! {
    /// Lists the recurring schedules of a shard.
    RecurringList {
        /// The shard.
        shard: u32,
    }
}

item! {
    /// One recurring schedule.
    RecurringListing {
        /// The schedule's name.
        id: Text,
        /// When it runs.
        recurrence: Recurrence,
    }
}

layout! {
    /// The recurring schedules of a shard.
    RecurringListed {
        /// Ordered by name.
        schedules: List<RecurringListing>,
    }
}

impl Field for Recurrence {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        Text::from(self.cron.as_str()).put(into, field)?;
        Text::from(self.time_zone.as_str()).put(into, field)?;
        (self.missed as u16).put(into, field)
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        let mut recurrence = Self::new(Text::read(cursor, field)?.as_str());
        recurrence.time_zone = Text::read(cursor, field)?.to_string();
        let value = cursor.u16(field)?.into();
        recurrence.missed =
            MissedRuns::from_number(value).ok_or(Malformed::Value { field, value })?;
        Ok(recurrence)
    }
}
