//! Checks that every reader sees a commit's event and its state changes together, or neither.
//!
//! Every commit has a number, which is both its event and the value that it sets. At the end, all reads are
//! compared with the log. A key's state must match the events up to some offset, and that offset must not be before
//! any event that was already seen.

use std::collections::BTreeMap;

/// A rule that was broken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// An acknowledged commit is not at its offset.
    #[error("commit {commit} was answered with offset {offset}, where the log has {found:?}")]
    Lost {
        /// The commit.
        commit: u64,
        /// The acknowledged offset.
        offset: u64,
        /// The commit that the log has at that offset.
        found: Option<u64>,
    },
    /// A commit is in the log more than once.
    #[error("commit {commit} is at offset {first} and again at {second}")]
    Twice {
        /// The commit.
        commit: u64,
        /// Its first offset.
        first: u64,
        /// Its second offset.
        second: u64,
    },
    /// A refused commit is in the log.
    #[error("commit {commit} was refused and is at offset {offset}")]
    Refused {
        /// The commit.
        commit: u64,
        /// Its offset.
        offset: u64,
    },
    /// A reader saw an event that differs from the log.
    #[error("a reader saw commit {commit} at offset {offset}, where the log has {found:?}")]
    Event {
        /// The commit that the reader saw.
        commit: u64,
        /// The offset at which the reader saw it.
        offset: u64,
        /// The commit that the log has at that offset.
        found: Option<u64>,
    },
    /// A read returned a state that never existed or was out of date.
    #[error(
        "key {key} was read as {seen:?} (commit, version), but it has no such state from offset {floor} on"
    )]
    State {
        /// The key.
        key: u64,
        /// The commit and version that the read returned.
        seen: Option<(u64, u64)>,
        /// The offset after the last event that had been read or acknowledged when the read began.
        floor: u64,
    },
}

/// A commit's state changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Keys it sets.
    pub sets: Vec<u64>,
    /// Keys it removes.
    pub removes: Vec<u64>,
}

/// A state that was read.
#[derive(Clone, Copy, Debug)]
struct Read {
    key: u64,
    seen: Option<(u64, u64)>,
    floor: u64,
}

/// Collects what clients observe. Each reader's observations must arrive in order.
#[derive(Debug, Default)]
pub struct Checker {
    commits: BTreeMap<u64, Changes>,
    acked: Vec<(u64, u64)>,
    refused: Vec<u64>,
    events: Vec<(u64, u64)>,
    reads: Vec<Read>,
    /// The offset after the last event that any client has seen.
    floor: u64,
}

impl Checker {
    /// Records the first attempt of a commit.
    pub fn sent(&mut self, commit: u64, changes: Changes) {
        self.commits.insert(commit, changes);
    }

    /// Records that a commit was acknowledged.
    pub fn acked(&mut self, commit: u64, offset: u64) {
        self.acked.push((commit, offset));
        self.floor = self.floor.max(offset + 1);
    }

    /// Records that a commit was definitely refused.
    pub fn refused(&mut self, commit: u64) {
        self.refused.push(commit);
    }

    /// A reader got the event of a commit.
    pub fn event(&mut self, offset: u64, commit: u64) {
        self.events.push((offset, commit));
        self.floor = self.floor.max(offset + 1);
    }

    /// The offset below which a read that begins now must reflect every commit.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Records a state read. `seen` is the commit and version that it returned. `floor` is the value of
    /// [`Self::floor`] when the read began.
    pub fn state(&mut self, key: u64, seen: Option<(u64, u64)>, floor: u64) {
        self.reads.push(Read { key, seen, floor });
    }

    /// Compares all observations with `log`, which lists each commit's offset and number in order.
    #[must_use]
    pub fn finish(&self, log: &[(u64, u64)]) -> Vec<Broken> {
        let at: BTreeMap<u64, u64> = log.iter().copied().collect();
        let mut broken = Vec::new();
        let mut places = BTreeMap::new();
        let mut of_key: BTreeMap<u64, Vec<(u64, Option<u64>)>> = BTreeMap::new();
        for &(offset, commit) in log {
            if let Some(first) = places.insert(commit, offset) {
                broken.push(Broken::Twice {
                    commit,
                    first,
                    second: offset,
                });
            }
            if let Some(changes) = self.commits.get(&commit) {
                for key in &changes.sets {
                    of_key.entry(*key).or_default().push((offset, Some(commit)));
                }
                for key in &changes.removes {
                    of_key.entry(*key).or_default().push((offset, None));
                }
            }
        }
        for &(commit, offset) in &self.acked {
            let found = at.get(&offset).copied();
            if found != Some(commit) {
                broken.push(Broken::Lost {
                    commit,
                    offset,
                    found,
                });
            }
        }
        for &commit in &self.refused {
            if let Some(&offset) = places.get(&commit) {
                broken.push(Broken::Refused { commit, offset });
            }
        }
        for &(offset, commit) in &self.events {
            let found = at.get(&offset).copied();
            if found != Some(commit) {
                broken.push(Broken::Event {
                    commit,
                    offset,
                    found,
                });
            }
        }
        for read in &self.reads {
            let history = of_key.get(&read.key).map_or(&[][..], Vec::as_slice);
            if !is_possible(history, read) {
                broken.push(Broken::State {
                    key: read.key,
                    seen: read.seen,
                    floor: read.floor,
                });
            }
        }
        broken
    }
}

/// Whether the key had this state at or after the floor. `history` lists the log's changes to the key.
fn is_possible(history: &[(u64, Option<u64>)], read: &Read) -> bool {
    // The state at the floor counts, and so does every later one.
    let before = history.partition_point(|(offset, _)| *offset < read.floor);
    let at_floor = history.get(..before).and_then(<[_]>::last);
    let later = history.get(before..).unwrap_or_default();
    if at_floor.is_none() && read.seen.is_none() {
        return true;
    }
    at_floor
        .into_iter()
        .chain(later)
        .any(|&(offset, commit)| match (commit, read.seen) {
            (None, None) => true,
            (Some(commit), Some(seen)) => seen == (commit, offset),
            (None, Some(_)) | (Some(_), None) => false,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits 1 and 2 set key 7, commit 3 removes it and sets 8.
    fn checker() -> Checker {
        let mut checker = Checker::default();
        let sets = |keys: &[u64]| Changes {
            sets: keys.to_vec(),
            removes: Vec::new(),
        };
        checker.sent(1, sets(&[7]));
        checker.sent(2, sets(&[7]));
        checker.sent(
            3,
            Changes {
                removes: vec![7],
                ..sets(&[8])
            },
        );
        checker
    }

    const LOG: &[(u64, u64)] = &[(10, 1), (11, 2), (12, 3)];

    #[test]
    fn reads_that_match_the_log_pass() {
        let mut checker = checker();
        checker.state(7, None, 0);
        checker.acked(1, 10);
        checker.state(7, Some((1, 10)), checker.floor());
        checker.event(11, 2);
        checker.state(7, Some((2, 11)), checker.floor());
        checker.event(12, 3);
        checker.state(7, None, checker.floor());
        checker.state(8, Some((3, 12)), checker.floor());
        assert_eq!(checker.finish(LOG), []);
    }

    #[test]
    fn an_event_without_its_state_or_a_state_without_its_event_is_caught() {
        let mut without_state = checker();
        without_state.event(12, 3);
        without_state.state(8, None, without_state.floor());
        without_state.state(7, Some((2, 11)), without_state.floor());
        assert_eq!(without_state.finish(LOG).len(), 2);
        let mut without_event = checker();
        without_event.state(8, Some((3, 12)), 0);
        assert_eq!(without_event.finish(LOG), []);
        assert_eq!(without_event.finish(&LOG[..2]).len(), 1);
    }

    #[test]
    fn a_stale_state_read_is_caught() {
        let mut checker = checker();
        checker.acked(2, 11);
        checker.state(7, Some((1, 10)), checker.floor());
        let behind = Broken::State {
            key: 7,
            seen: Some((1, 10)),
            floor: 12,
        };
        assert_eq!(checker.finish(LOG), [behind]);
    }

    #[test]
    fn a_value_with_the_wrong_version_is_caught() {
        let mut checker = checker();
        checker.state(7, Some((1, 11)), 0);
        assert_eq!(checker.finish(LOG).len(), 1);
    }

    #[test]
    fn repeated_lost_and_refused_commits_are_caught() {
        let mut checker = checker();
        checker.acked(1, 10);
        checker.refused(2);
        let found = checker.finish(&[(10, 2), (11, 3), (12, 3)]);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(matches!(found[0], Broken::Twice { commit: 3, .. }));
        assert!(matches!(found[1], Broken::Lost { found: Some(2), .. }));
        assert!(matches!(found[2], Broken::Refused { offset: 10, .. }));
    }

    #[test]
    fn an_event_that_differs_from_the_log_is_caught() {
        let mut checker = checker();
        checker.event(11, 1);
        let found = checker.finish(LOG);
        assert!(matches!(found[..], [Broken::Event { found: Some(2), .. }]));
    }
}
