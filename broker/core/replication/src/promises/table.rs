//! The contents of the promises file, and the entries that change them.

use std::collections::BTreeMap;

use felix_engine::replica::{Forgotten, MemberId, Progress, Promise};
use felix_model::Offset;
use felix_model::codec::{Cursor, Encoding, Field, layout};

use crate::codec::LogName;
use crate::options::{LogId, Sets};

/// A change, and the log that it applies to. The id is empty for a change that concerns the whole broker.
pub(super) type Entry = (LogId, Change);

/// The content of an entry. The last four variants are written only once the broker's progress counter has started.
#[derive(Debug)]
pub(crate) enum Change {
    DropPromise,
    Promised(Promise),
    Learned(Sets),
    DropAll,
    Committed(Offset),
    Progressed(Progress),
    PeerProgressed(MemberId, u64),
    Held(Offset),
}

layout! {
    enum Change {
        0 => DropPromise,
        1 => Promised(promise),
        2 => Learned(sets),
        3 => DropAll,
        4 => Committed(end),
        5 => Progressed(progress),
        6 => PeerProgressed(peer, value),
        7 => Held(end),
    }
}

pub(super) fn put_entry((log, change): &Entry, to: &mut Vec<u8>) {
    LogName::put(log, to);
    change.put(to);
}

pub(super) fn read_entry(from: &mut impl Cursor) -> Option<Entry> {
    Some((LogName::read(from)?, from.field()?))
}

#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    pub(super) promises: BTreeMap<LogId, Promise>,
    pub(super) sets: BTreeMap<LogId, Sets>,
    pub(super) committed: BTreeMap<LogId, Offset>,
    pub(super) held: BTreeMap<LogId, Offset>,
    pub(super) progress: Progress,
    pub(super) peers: BTreeMap<MemberId, u64>,
    /// The default promise, for a log that has none in the file.
    pub(super) blank: Promise,
}

impl Table {
    pub(super) fn apply(&mut self, (log, change): Entry) {
        match change {
            Change::DropPromise => {
                self.promises.remove(&log);
                self.committed.remove(&log);
                self.held.remove(&log);
            }
            Change::Promised(promise) => drop(self.promises.insert(log, promise)),
            Change::Learned(sets) => drop(self.sets.insert(log, sets)),
            Change::DropAll => {
                self.sets.remove(&log);
                self.apply((log, Change::DropPromise));
            }
            Change::Committed(_) | Change::Held(_) if !self.promises.contains_key(&log) => {}
            Change::Committed(end) => drop(self.committed.insert(log, end)),
            Change::Held(end) => drop(self.held.insert(log, end)),
            Change::Progressed(progress) => self.progress = progress,
            Change::PeerProgressed(peer, value) => {
                let known = self.peers.entry(peer).or_default();
                *known = value.max(*known);
            }
        }
    }

    /// Notes that every log may have lost its newest records, including logs that are not in the table.
    pub(super) fn mark_restored(&mut self) {
        for promise in self.promises.values_mut().chain([&mut self.blank]) {
            promise.forgotten = promise.forgotten.max(Forgotten::Suffix);
        }
    }

    /// Encodes the table as the entries that would rebuild it.
    pub(super) fn encode(self) -> Vec<u8> {
        let mut body = Vec::new();
        let mut put = |entry| put_entry(&entry, &mut body);
        for (log, promise) in self.promises {
            put((log, Change::Promised(promise)));
        }
        for (log, sets) in self.sets {
            put((log, Change::Learned(sets)));
        }
        if self.progress.value > 0 {
            put((LogId::default(), Change::Progressed(self.progress)));
            for (log, end) in self.committed {
                put((log, Change::Committed(end)));
            }
            for (log, end) in self.held {
                put((log, Change::Held(end)));
            }
            for (peer, value) in self.peers {
                put((LogId::default(), Change::PeerProgressed(peer, value)));
            }
        }
        body
    }
}

#[cfg(test)]
mod tests {
    use felix_engine::replica::History;
    use felix_model::Generation;

    use super::*;
    use crate::golden;

    #[test]
    fn every_kind_of_entry_keeps_its_bytes() {
        let promise = |leader, forgotten| Promise {
            generation: Generation(4),
            leader,
            forgotten,
            is_dirty: true,
            history: History::from(vec![(Generation(1), Offset(0)), (Generation(4), Offset(7))]),
        };
        let sets = Sets {
            generation: Generation(4),
            leader: MemberId(1),
            replicas: vec![MemberId(1), MemberId(2)],
            joining: vec![MemberId(3)],
        };
        let changes = [
            Change::DropPromise,
            Change::Promised(promise(None, Forgotten::Nothing)),
            Change::Promised(promise(Some(MemberId(1)), Forgotten::Suffix)),
            Change::Promised(promise(Some(MemberId(2)), Forgotten::Anything)),
            Change::Learned(sets),
            Change::DropAll,
            Change::Committed(Offset(8)),
            Change::Progressed(Progress {
                value: 30,
                jumps: vec![(10, 20)],
            }),
            Change::PeerProgressed(MemberId(2), 31),
            Change::Held(Offset(9)),
        ];
        let entries: Vec<Entry> = changes.map(|change| (LogId::from("log"), change)).into();
        let mut body = Vec::new();
        entries.iter().for_each(|entry| put_entry(entry, &mut body));
        golden::check("promises-entries", &format!("{entries:?}"), &body, |body| {
            let mut body = bytes::Bytes::copy_from_slice(body);
            let mut entries: Vec<Entry> = Vec::new();
            while !body.is_empty() {
                entries.push(read_entry(&mut body)?);
            }
            Some(format!("{entries:?}"))
        });
    }
}
