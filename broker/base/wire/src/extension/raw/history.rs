//! Calls that let operators name, inspect and repair the object store that keeps streams' history.

use std::fmt;

use felix_model::for_people;

use crate::extension::requests::field::{List, Text, item, layout};
use crate::publish::PublishTooLong;

layout! {
    /// Asks which records of a shard are on disk, and which are in the store. The call's `names` identify the stream.
    HistoryDescribe {
        /// The shard.
        shard: u32,
    }
}

item! {
    /// The offsets and sizes of a shard's records on disk and in the store.
    ShardHistory {
        /// The stream, as `tenant/namespace/stream`.
        stream: Text,
        /// The shard.
        shard: u32,
        /// The first offset that readers can get.
        start: u64,
        /// The first offset that the leader reads from its disk.
        local_start: u64,
        /// The offset below which records are in the store.
        uploaded_end: u64,
        /// The next offset.
        end: u64,
        /// The bytes on the leader's disk.
        local_bytes: u64,
        /// The bytes in the store.
        remote_bytes: u64,
        /// The bytes that are not uploaded yet.
        waiting_bytes: u64,
        /// Why the last call to the store failed.
        error: Option<Text>,
        /// The objects that were found missing or damaged. Readers stop there.
        damaged: List<Text>,
        /// 1 if the shard deletes nothing from the store until `HistoryResume`; otherwise 0.
        paused: u16,
    }
}

layout! {
    /// The state of one shard.
    HistoryDescribed {
        /// The shard's state after the call.
        shard: ShardHistory,
    }
}

layout! {
    /// Downloads and checks the next few objects of a shard. The call's `names` identify the stream.
    HistoryVerify {
        /// The shard.
        shard: u32,
        /// The offset at which to begin.
        from: u64,
    }
}

layout! {
    /// The result of checking some objects.
    HistoryVerified {
        /// How many pieces were checked.
        pieces: u64,
        /// One line for each object that is missing or damaged.
        faults: List<Text>,
        /// The `from` of the next call, unless the shard has no more objects.
        next: Option<u64> = 0x0001,
    }
}

layout! {
    /// Gives up the records of a shard's damaged objects. The call's `names` identify the stream.
    HistorySkip {
        /// The shard.
        shard: u32,
    }
}

item! {
    /// Offsets whose records were given up.
    SkippedOffsets {
        /// The first offset.
        start: u64,
        /// The offset after the last.
        end: u64,
    }
}

layout! {
    /// The records that were given up.
    HistorySkipped {
        /// Empty if every object can be read again.
        skipped: List<SkippedOffsets>,
    }
}

layout! {
    /// Lets a shard delete from the store again. The call's `names` identify the stream.
    HistoryResume {
        /// The shard.
        shard: u32,
    }
}

layout! {
    /// Asks a broker about the store, and about the shards with history that it leads.
    HistoryCheck {
        /// Also looks for prefixes that belong to no stream.
        prefixes: bool = 0x0001,
    }
}

layout! {
    /// One broker's view of the store.
    HistoryChecked {
        /// The broker's name.
        broker: Text,
        /// How many shards with history it leads.
        shards: u64,
        /// The bytes that those shards have on its disk.
        local_bytes: u64,
        /// The bytes that those shards have in the store.
        remote_bytes: u64,
        /// The bytes that those shards have not uploaded yet.
        waiting_bytes: u64,
        /// The free bytes on its disk.
        free_bytes: u64,
        /// Up to 100 shards whose calls to the store fail, have a damaged object or have paused deletion.
        troubled: List<ShardHistory>,
        /// Up to 100 prefixes that belong to no stream.
        unknown: List<Text>,
        /// Why the broker changes nothing in the store.
        fault: Option<Text> = 0x0001,
        /// When its disk will be full, if its free space is falling.
        seconds_left: Option<u64> = 0x0002,
    }
}

layout! {
    /// Writes a new `owner` into an empty store. The control plane must then be given the URL and the owner.
    HistoryClaim {
        /// The store.
        url: Text,
        /// Writes nothing, and returns the `owner` that the store already has.
        adopt: bool = 0x0001,
    }
}

layout! {
    /// The owner of a store.
    HistoryClaimed {
        /// The id in the `owner` object.
        owner: Text,
    }
}

layout! {
    /// Asks for the objects of a shard that readers cannot rely on. The call's `names` identify the stream.
    HistoryFaults {
        /// The shard.
        shard: u32,
        /// Downloads and checks the next few objects from this offset on, as `HistoryVerify` does. Without it, the
        /// reply lists the faults that the leader already knows.
        verify_from: Option<u64> = 0x0001,
    }
}

item! {
    /// An object that is missing or damaged, or that needs a forgotten key.
    ObjectFault {
        /// The object's name below the store's location.
        object: Text,
        /// The first offset that needs the object.
        start: u64,
        /// The offset after the last one that needs the object.
        end: u64,
        /// The forgotten key that the object is encrypted with.
        key: Option<Text>,
        /// 1 if the object is a manifest, which lists all other objects; otherwise 0.
        is_manifest: u16,
        /// 1 if the broker could read the object, because it still has the forgotten key; otherwise 0. The offsets
        /// are then 0.
        is_intact: u16,
    }
}

/// The line that `HistoryVerified` and `ShardHistory` carry.
impl fmt::Display for ObjectFault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            object, start, end, ..
        } = self;
        match &self.key {
            Some(key) if self.is_intact != 0 => write!(
                out,
                "{object} (intact, but needs the forgotten key {key}; keep it in every key file)"
            ),
            Some(key) => write!(
                out,
                "{object} (offsets {start} up to {end}, forgotten key {key})"
            ),
            None => write!(out, "{object} (offsets {start} up to {end})"),
        }
    }
}

layout! {
    /// The faults of a shard's objects.
    HistoryFaultsFound {
        /// How many pieces were checked.
        pieces: u64,
        /// The faults.
        faults: List<ObjectFault>,
        /// The `verify_from` of the next call, unless the shard has no more objects.
        next: Option<u64> = 0x0001,
    }
}

impl From<HistoryVerify> for HistoryFaults {
    fn from(verify: HistoryVerify) -> Self {
        Self {
            shard: verify.shard,
            verify_from: Some(verify.from),
        }
    }
}

impl TryFrom<HistoryFaultsFound> for HistoryVerified {
    type Error = PublishTooLong;

    fn try_from(found: HistoryFaultsFound) -> Result<Self, PublishTooLong> {
        let lines = found.faults.iter().map(|it| for_people(it.to_string()));
        Ok(Self {
            pieces: found.pieces,
            faults: List::build(lines.map(Text::from))?,
            next: found.next,
        })
    }
}

layout! {
    /// Asks a broker for the causes of the trouble that `HistoryCheck` reports.
    HistoryDiagnose {}
}

item! {
    /// The first damaged object of a shard.
    ShardFault {
        /// The stream, as `tenant/namespace/stream`.
        stream: Text,
        /// The shard.
        shard: u32,
        /// The object's fault.
        fault: ObjectFault,
    }
}

layout! {
    /// The causes of one broker's trouble with history.
    HistoryDiagnosed {
        /// The broker's name.
        broker: Text,
        /// Up to 100 shards that it leads, and that have a damaged object.
        damaged: List<ShardFault>,
        /// Whether it lacks a key that the catalogue names.
        lacks_key: bool = 0x0001,
    }
}
