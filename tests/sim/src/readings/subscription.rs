//! A client's subscription to a shard: subscribes, pulls, and reads the journal when the shard asks for it.

use felix_engine::{Effect, Input, Page, ReaderId, Shard, Start};
use felix_journal::LogReader;
use felix_model::{Offset, Record};

use super::machine::records;
use crate::world::batches;

const READER: ReaderId = ReaderId(0);

/// Small, so that a reader that is behind needs several pages.
const PULL_BYTES: u32 = 1_000;

#[derive(Default)]
pub(super) struct Subscription {
    /// The offset after the last record that it got.
    pub(super) next: Offset,
    state: State,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Off,
    Idle,
    Waiting,
    Reading {
        from: Offset,
        until: Offset,
    },
}

impl Subscription {
    /// Whether the reader has everything and waits for the next commit.
    pub(super) fn has_caught_up(shard: &Shard) -> bool {
        shard.reader(READER).is_some_and(|reader| reader.waiting)
    }

    pub(super) fn disconnect(&mut self) {
        self.state = State::Off;
    }

    /// The next input for the shard. `start` is used only when it subscribes.
    pub(super) fn step(&mut self, start: Start, log: &LogReader) -> Option<Input> {
        let reader = READER;
        match std::mem::replace(&mut self.state, State::Waiting) {
            State::Off => Some(Input::Subscribe { reader, start }),
            State::Idle => Some(Input::Pull {
                reader,
                max_bytes: PULL_BYTES,
            }),
            State::Waiting => None,
            State::Reading { from, until } => {
                let page = log.read(from, PULL_BYTES as usize, until).ok();
                let page = page.and_then(|page| batches(page.batches));
                let page = page.map_or(Page::Unreadable, Page::Batches);
                Some(Input::PageRead { reader, from, page })
            }
        }
    }

    /// Follows an effect of the shard, and returns the records that it delivers.
    pub(super) fn handle_effect(&mut self, effect: &Effect) -> Vec<Record> {
        match effect {
            Effect::Subscribed { start, .. } => (self.state, self.next) = (State::Idle, *start),
            Effect::SubscribeRefused { .. } | Effect::ReaderEnded { .. } => self.disconnect(),
            &Effect::Read { from, until, .. } => self.state = State::Reading { from, until },
            Effect::Deliver { from, batches, .. } => {
                self.state = State::Idle;
                self.next = batches.last().map_or(*from, |last| last.end);
                let wanted = records(batches).filter(|record| record.offset >= *from);
                return wanted.collect();
            }
            Effect::Write { .. } | Effect::Reply { .. } | Effect::Closed => {}
        }
        Vec::new()
    }
}
