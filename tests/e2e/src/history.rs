//! Records a stream's acks and reads on the client side, and checks that they agree.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

/// The history of one stream with one shard, as its clients know it: payloads by offset.
#[derive(Debug, Default)]
pub struct History {
    /// The acknowledged payloads, by offset.
    acknowledged: BTreeMap<u64, Vec<u8>>,
    /// A digest of each record read, by offset. A long campaign's payloads would not fit in memory.
    read: Vec<u64>,
    /// How many acknowledgements were compared.
    compared: u64,
}

/// A promise that was not kept.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lost {
    /// An acknowledged record is not there.
    #[error("offset {offset} was acknowledged, but the log ends at {end}")]
    Acknowledged {
        /// Its offset.
        offset: u64,
        /// The end of the log, exclusive.
        end: u64,
    },
    /// The payload at an offset has changed.
    #[error("offset {offset} held {before:?} and now holds {now:?}")]
    Reused {
        /// The offset.
        offset: u64,
        /// The payload that was acknowledged or read earlier.
        before: String,
        /// The payload that is there now.
        now: String,
    },
    /// Two publishes were acknowledged with the same offset.
    #[error("offset {offset} was acknowledged twice, for {first:?} and {second:?}")]
    AcknowledgedTwice {
        /// The offset.
        offset: u64,
        /// The first payload.
        first: String,
        /// The second payload.
        second: String,
    },
    /// The offsets have a gap.
    #[error("got offset {found}, expected {expected}")]
    Hole {
        /// The expected offset.
        expected: u64,
        /// The offset that arrived.
        found: u64,
    },
    /// A record that a reader saw is gone.
    #[error("a reader saw offset {offset}, but the log ends at {end}")]
    Unread {
        /// The offset.
        offset: u64,
        /// The end of the log, exclusive.
        end: u64,
    },
}

impl History {
    /// Records the offset with which a publish was acknowledged.
    ///
    /// # Errors
    /// Fails if the offset already belongs to another record.
    pub fn acknowledge(&mut self, offset: u64, payload: &[u8]) -> Result<(), Lost> {
        if let Some(first) = self.contradiction(offset, payload) {
            return Err(Lost::AcknowledgedTwice {
                offset,
                first,
                second: text(payload),
            });
        }
        self.acknowledged.insert(offset, payload.to_vec());
        Ok(())
    }

    /// The offset at which the next read must start. All earlier records have been compared.
    pub fn next(&self) -> u64 {
        self.read.len() as u64
    }

    /// Records a record that was read. Reads must start at [`History::next`] and have no gaps.
    ///
    /// # Errors
    /// Fails if there is a gap, or the payload differs from the acknowledged one.
    pub fn see(&mut self, offset: u64, payload: &[u8]) -> Result<(), Lost> {
        let expected = self.next();
        if offset != expected {
            return Err(Lost::Hole {
                expected,
                found: offset,
            });
        }
        if let Some(before) = self.acknowledged.remove(&offset) {
            self.compared += 1;
            if before != payload {
                return Err(Lost::Reused {
                    offset,
                    before: text(&before),
                    now: text(payload),
                });
            }
        }
        self.read.push(digest(payload));
        Ok(())
    }

    /// Checks a record from a second read of the whole log.
    ///
    /// # Errors
    /// Fails if the payload differs from the first read.
    pub fn see_again(&self, offset: u64, payload: &[u8]) -> Result<(), Lost> {
        match self.contradiction(offset, payload) {
            Some(before) => Err(Lost::Reused {
                offset,
                before,
                now: text(payload),
            }),
            None => Ok(()),
        }
    }

    /// Checks that no acknowledged or read record lies at or after `end`, the end of the log.
    ///
    /// # Errors
    /// The first offset that is missing.
    pub fn ends_at(&self, end: u64) -> Result<(), Lost> {
        if let Some(offset) = self.acknowledged.keys().find(|offset| **offset >= end) {
            return Err(Lost::Acknowledged {
                offset: *offset,
                end,
            });
        }
        if self.next() > end {
            return Err(Lost::Unread {
                offset: self.next().saturating_sub(1),
                end,
            });
        }
        Ok(())
    }

    /// The number of acknowledged records that were read back and compared.
    pub fn compared(&self) -> u64 {
        self.compared
    }

    /// Describes the payload known at an offset, if it differs from this one.
    fn contradiction(&self, offset: u64, payload: &[u8]) -> Option<String> {
        let read = usize::try_from(offset)
            .ok()
            .and_then(|offset| self.read.get(offset));
        if let Some(known) = read {
            return (*known != digest(payload))
                .then(|| format!("a payload with digest {known:016x}"));
        }
        self.acknowledged
            .get(&offset)
            .filter(|known| *known != payload)
            .map(|known| text(known))
    }
}

fn digest(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}

fn text(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(acknowledged: &[(u64, &str)], read: &[&str]) -> History {
        let mut history = History::default();
        for (offset, payload) in acknowledged {
            history.acknowledge(*offset, payload.as_bytes()).unwrap();
        }
        for (offset, payload) in (0..).zip(read) {
            history.see(offset, payload.as_bytes()).unwrap();
        }
        history
    }

    #[test]
    fn acknowledged_records_that_are_read_back_are_counted() {
        let history = of(&[(0, "a"), (2, "c")], &["a", "b", "c", "not acknowledged"]);
        assert_eq!(history.ends_at(4), Ok(()));
        assert_eq!(history.compared(), 2);
    }

    #[test]
    fn a_lost_acknowledged_record_is_caught() {
        let history = of(&[(0, "a"), (1, "b")], &["a"]);
        assert_eq!(
            history.ends_at(1),
            Err(Lost::Acknowledged { offset: 1, end: 1 })
        );
    }

    #[test]
    fn a_changed_payload_is_caught() {
        let mut history = of(&[(0, "a"), (1, "b")], &["a"]);
        assert!(matches!(
            history.see(1, b"x"),
            Err(Lost::Reused { offset: 1, .. })
        ));
        assert!(matches!(
            history.see_again(0, b"x"),
            Err(Lost::Reused { offset: 0, .. })
        ));
        assert_eq!(history.see_again(0, b"a"), Ok(()));
    }

    #[test]
    fn an_offset_acknowledged_twice_is_caught() {
        let mut history = of(&[(3, "d")], &["a"]);
        assert!(matches!(
            history.acknowledge(3, b"x"),
            Err(Lost::AcknowledgedTwice { offset: 3, .. })
        ));
        assert!(matches!(
            history.acknowledge(0, b"x"),
            Err(Lost::AcknowledgedTwice { offset: 0, .. })
        ));
        assert_eq!(history.acknowledge(3, b"d"), Ok(()));
    }

    #[test]
    fn a_gap_and_a_shortened_log_are_caught() {
        let mut history = of(&[], &["a", "b"]);
        assert_eq!(
            history.see(3, b"d"),
            Err(Lost::Hole {
                expected: 2,
                found: 3
            })
        );
        assert_eq!(history.ends_at(1), Err(Lost::Unread { offset: 1, end: 1 }));
    }
}
