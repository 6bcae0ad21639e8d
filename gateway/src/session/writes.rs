//! Queues a browser's writes, so that they reach the broker in the order sent.
//!
//! By default a session has one queue. With the feature `independent_writes`, each stream, cache and counter
//! has its own, so a shard without a leader delays only the writes to that resource.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::message::Condition;
use super::once::Once;
use crate::limits::{RESOURCE_WRITES_MAX, WRITES_WAITING_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Stream,
    Cache,
    Counter,
}

/// The resource that a queue writes to, or `None` for the queue that all resources share.
pub(crate) type QueueId = Option<(Kind, usize)>;

/// A write request. Its resource is identified by its index in the scope file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Publish {
        stream: usize,
        payload: Bytes,
        ack: bool,
        id: u64,
        /// Set if the page may retry the publish, which must then be stored only once.
        once: Option<Once>,
    },
    Add {
        counter: usize,
        key: String,
        delta: i64,
        ttl_ms: Option<u64>,
        id: u64,
    },
    DeleteCounter {
        counter: usize,
        key: String,
        id: u64,
    },
    Put {
        cache: usize,
        key: String,
        payload: Bytes,
        /// Set if the browser wants an answer.
        id: Option<u64>,
    },
    Delete {
        cache: usize,
        key: String,
        id: Option<u64>,
    },
    PutIf {
        cache: usize,
        key: String,
        payload: Bytes,
        condition: Condition,
        id: u64,
    },
    DeleteIf {
        cache: usize,
        key: String,
        version: u64,
        id: u64,
    },
}

impl Write {
    const fn resource(&self) -> (Kind, usize) {
        match *self {
            Self::Publish { stream, .. } => (Kind::Stream, stream),
            Self::Add { counter, .. } | Self::DeleteCounter { counter, .. } => {
                (Kind::Counter, counter)
            }
            Self::Put { cache, .. }
            | Self::Delete { cache, .. }
            | Self::PutIf { cache, .. }
            | Self::DeleteIf { cache, .. } => (Kind::Cache, cache),
        }
    }
}

/// A session's unanswered writes.
#[derive(Debug)]
pub(crate) struct Writes {
    independent: bool,
    queues: BTreeMap<QueueId, Queue>,
}

/// A queue of writes that stay in order. Consecutive publishes to the same stream are pipelined. Any other write
/// waits until all earlier writes are answered.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    waiting: VecDeque<Write>,
    /// The number of started, unanswered writes.
    begun: usize,
    /// The stream that the writes in flight publish to, or `None` if the write in flight must run alone.
    lane: Option<usize>,
}

impl Writes {
    pub(crate) const fn new(independent: bool) -> Self {
        let queues = BTreeMap::new();
        Self {
            independent,
            queues,
        }
    }

    pub(crate) fn push(&mut self, write: Write) {
        let id = self.independent.then_some(write.resource());
        self.queues.entry(id).or_default().waiting.push_back(write);
    }

    pub(crate) fn queues(&mut self) -> impl Iterator<Item = (&QueueId, &mut Queue)> {
        self.queues.iter_mut()
    }

    /// Whether this resource's own queue can take another write.
    pub(crate) fn has_room_for(&self, kind: Kind, place: usize) -> bool {
        let queue = self.queues.get(&Some((kind, place)));
        queue.is_none_or(|queue| queue.len() < RESOURCE_WRITES_MAX)
    }

    /// Whether so many writes are unanswered that the gateway must pause reading the socket.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= WRITES_WAITING_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.queues.values().map(Queue::len).sum()
    }
}

impl Queue {
    fn len(&self) -> usize {
        self.waiting.len() + self.begun
    }

    /// The next write that may begin now.
    pub(crate) fn next(&mut self) -> Option<Write> {
        let lane = match self.waiting.front()? {
            Write::Publish {
                stream, once: None, ..
            } => Some(*stream),
            // A publish that may be retried runs alone, because a retry could reorder it with other writes.
            Write::Publish { once: Some(_), .. }
            | Write::Add { .. }
            | Write::DeleteCounter { .. }
            | Write::Put { .. }
            | Write::Delete { .. }
            | Write::PutIf { .. }
            | Write::DeleteIf { .. } => None,
        };
        let may = self.begun == 0 || (lane.is_some() && lane == self.lane);
        if !may {
            return None;
        }
        self.begun += 1;
        self.lane = lane;
        self.waiting.pop_front()
    }

    /// Records that the oldest started write was answered.
    pub(crate) fn answered(&mut self) {
        self.begun = self.begun.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(stream: usize, id: u64) -> Write {
        Write::Publish {
            stream,
            payload: Bytes::new(),
            ack: true,
            id,
            once: None,
        }
    }

    fn put(key: &str) -> Write {
        Write::Put {
            cache: 0,
            key: key.into(),
            payload: Bytes::new(),
            id: None,
        }
    }

    #[test]
    fn only_publishes_to_the_same_stream_are_pipelined() {
        let mut all = Writes::new(false);
        for write in [
            publish(0, 1),
            publish(0, 2),
            publish(1, 3),
            put("a"),
            put("b"),
        ] {
            all.push(write);
        }
        let (_, writes) = all.queues().next().unwrap();
        assert_eq!(writes.next(), Some(publish(0, 1)));
        assert_eq!(writes.next(), Some(publish(0, 2)));
        assert_eq!(writes.next(), None, "a publish to another stream must wait");
        writes.answered();
        assert_eq!(writes.next(), None, "an earlier write is still unanswered");
        writes.answered();
        assert_eq!(writes.next(), Some(publish(1, 3)));
        assert_eq!(writes.next(), None);
        writes.answered();
        assert_eq!(writes.next(), Some(put("a")));
        assert_eq!(writes.next(), None, "cache writes go one at a time");
        writes.answered();
        assert_eq!(writes.next(), Some(put("b")));
        writes.answered();
        assert!(all.is_empty());
    }

    #[test]
    fn the_number_of_unanswered_writes_is_bounded() {
        let mut writes = Writes::new(false);
        while !writes.is_full() {
            writes.push(publish(0, 0));
        }
        assert_eq!(writes.len(), WRITES_WAITING_MAX);
        writes.queues().next().unwrap().1.next();
        assert!(writes.is_full(), "a started write still counts");
        writes.queues().next().unwrap().1.answered();
        assert!(!writes.is_full());
    }
}
