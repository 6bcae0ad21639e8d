//! Declares how the messages between replicas and the promises on disk are encoded. `docs/internals/replication.md`
//! describes the formats.

use bytes::BufMut;
use felix_model::codec::{Cursor, Encoding, Field, ToEnd, WholeBatch, layout};

use super::{
    Body, Chunk, Downstream, Forgotten, History, MemberId, Message, Offer, Progress, Promise,
    ReplicaReport, Tip, Upstream,
};

layout! {
    MemberId { 0 }
    Tip { generation, end }
    ReplicaReport { run, tip, forgotten }
    Offer { run, history, end }
    Chunk { copy, index, count, end, bytes }
    Message { generation, body }
    Promise { generation, leader as Leader, forgotten, is_dirty, history }
    Progress { value, jumps }
}

layout! {
    enum Body { 0 => Down(body), 1 => Up(body) }
    enum Forgotten { 0 => Nothing, 1 => Suffix, 2 => Anything }
    enum Downstream {
        0 => Fence,
        1 => Offer(offer),
        2 => Append(committed, batches as ToEnd<WholeBatch>),
        3 => Chunk(chunk),
        4 => Trim(start),
        5 => Compact(after, survivors),
        6 => Confirm(round),
    }
    enum Upstream {
        0 => Hello(run),
        1 => Promised(answer),
        2 => Refused(promised),
        3 => Resume { end, cleaned_to },
        4 => Ack(held),
        5 => NextChunk { copy, index },
        6 => Confirmed(round),
    }
}

/// Takes the place of a history's count if it has bare or empty generations.
const EXTENDED: [u8; 4] = [0xff; 4];

/// A history is read only if its generations rise and its offsets do not fall.
impl Field for History {
    fn put(&self, to: &mut impl BufMut) {
        if self.is_extended() {
            EXTENDED.put(to);
            self.bare.put(to);
        }
        self.starts.put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Self> {
        let is_extended = from.rest().starts_with(&EXTENDED);
        let mut history = Self::default();
        if is_extended {
            from.constant(&EXTENDED)?;
            history.bare = from.field()?;
        }
        history.starts = from.field()?;
        let rises =
            history
                .starts
                .is_sorted_by(|(generation, start), (next_generation, next_start)| {
                    generation < next_generation && start <= next_start
                });
        let mut listed = history.starts.iter();
        let is_listed = |bare: &_| listed.any(|(generation, _)| generation == bare);
        let is_valid = rises && history.bare.iter().all(is_listed);
        (is_valid && history.is_extended() == is_extended).then_some(history)
    }
}

/// An optional leader, whose first byte must be 0 or 1.
struct Leader;

impl Encoding<Option<MemberId>> for Leader {
    fn put(leader: &Option<MemberId>, to: &mut impl BufMut) {
        leader.put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Option<MemberId>> {
        match from.rest() {
            [0 | 1, ..] => from.field(),
            _ => None,
        }
    }
}
