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
        /// When it is appended, Unix milliseconds on the broker's clock; at once if that has passed.
        due_ms: u64,
        /// Routes it to a shard, and is its key.
        key: Option<Bytes>,
        /// Its headers, in order.
        headers: List<Header>,
        /// Its value.
        value: Bytes,
        /// The schedule's id, which makes a repeated call harmless. If absent, the broker chooses one.
        id: Option<Text> = 0x0001,
        /// The shard instead of hashing the key.
        shard: Option<u32> = 0x0002,
    }
}

layout! {
    /// The record is scheduled, durably.
    Scheduled {
        /// Its name.
        id: Text,
        /// The shard it will be on.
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
        /// Its name.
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
        /// The shard; absent for every one.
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
        /// Its name.
        id: Text,
        /// The shard it will be on.
        shard: u32,
        /// When it is due, Unix milliseconds.
        due_ms: u64,
        /// Its key.
        key: Option<Bytes>,
        /// Its headers, in order.
        headers: List<Header>,
        /// Its value; absent where values were not asked for.
        value: Option<Bytes>,
    }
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
    /// Creates a recurring schedule, or replaces the one of this name on the same shard.
    RecurringAdd {
        /// The schedule's name.
        id: Text,
        /// When it runs.
        recurrence: Recurrence,
        /// The key of its records, which chooses the shard.
        key: Option<Bytes>,
        /// Their headers.
        headers: List<Header>,
        /// Their value.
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
