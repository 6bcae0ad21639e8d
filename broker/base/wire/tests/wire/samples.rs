//! The parts from which samples of calls and replies are built.

use bytes::Bytes;
use felix_model::{GroupSettings, MissedRuns, Rate, Recurrence};
use felix_wire::extension::requests::{
    Change, Claim, Claimed, CounterListing, DeadLetter, Entry, GroupListing, GroupStanding, Header,
    List, Listed, Precondition, Slot, StateEntry, Text, Unsettled, Waiting,
};
use felix_wire::message::Start;

/// The values from which samples are built.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    pub(crate) wide: u64,
    pub(crate) narrow: u32,
    pub(crate) signed: i64,
    /// Whether optional fields are present.
    pub(crate) there: bool,
    /// Whether flags are set.
    pub(crate) set: bool,
    pub(crate) text: String,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    /// How long lists are.
    pub(crate) count: usize,
}

impl Parts {
    pub(crate) fn least() -> Self {
        Self {
            wide: 0,
            narrow: 0,
            signed: 0,
            there: false,
            set: false,
            text: "k".to_owned(),
            key: Vec::new(),
            value: Vec::new(),
            count: 0,
        }
    }

    pub(crate) fn most() -> Self {
        Self {
            wide: 0x0102_0304,
            narrow: 3,
            signed: -2,
            there: true,
            set: true,
            text: "käse".to_owned(),
            key: b"key".to_vec(),
            value: b"value".to_vec(),
            count: 2,
        }
    }

    pub(crate) fn text(&self) -> Text {
        self.text.as_str().into()
    }

    pub(crate) fn key(&self) -> Bytes {
        self.key.clone().into()
    }

    pub(crate) fn value(&self) -> Bytes {
        self.value.clone().into()
    }

    pub(crate) fn maybe<T>(&self, value: T) -> Option<T> {
        self.there.then_some(value)
    }

    pub(crate) fn number(&self) -> Option<u64> {
        self.maybe(self.wide)
    }

    pub(crate) fn entry(&self) -> Entry {
        Entry {
            version: self.wide,
            expires_at_ms: self.wide,
            value: self.value(),
        }
    }

    pub(crate) fn headers(&self) -> List<Header> {
        let (key, value) = (self.key(), self.maybe(self.value()));
        self.list(Header { key, value })
    }

    pub(crate) fn standing(&self) -> GroupStanding {
        GroupStanding {
            committed: self.number(),
            tail: self.wide,
            lag: self.wide,
            in_flight: 1,
            owed: 2,
            dead_letters: 3,
        }
    }

    pub(crate) fn claims(&self) -> List<Claim> {
        self.list(Claim {
            offset: self.wide,
            attempts: self.narrow,
        })
    }

    pub(crate) fn unsettled(&self) -> List<Unsettled> {
        self.list(Unsettled {
            offset: self.wide,
            attempts: self.narrow,
            code: 15,
        })
    }

    pub(crate) fn start(&self) -> Start {
        match self.narrow % 3 {
            0 => Start::Latest,
            1 => Start::Earliest,
            _ => Start::Offset(self.wide),
        }
    }

    pub(crate) fn shards(&self) -> List<u32> {
        self.list(self.narrow)
    }
}

/// Builds a list by repeating one item.
pub(crate) trait Repeats<T> {
    fn list(&self, item: T) -> List<T>;
}

macro_rules! repeats {
    ($($item:ty),* $(,)?) => {
        $(impl $crate::samples::Repeats<$item> for $crate::samples::Parts {
            fn list(&self, item: $item) -> List<$item> {
                List::build(std::iter::repeat_n(item, self.count)).unwrap()
            }
        })*
    };
}

pub(crate) use repeats;

repeats!(
    Header,
    Claim,
    Unsettled,
    u32,
    u64,
    Text,
    Slot,
    Listed,
    CounterListing,
    StateEntry,
    Change,
    Precondition,
    Claimed,
    DeadLetter,
    GroupListing,
    Waiting
);

pub(crate) fn settings(p: &Parts) -> GroupSettings {
    let mut settings = GroupSettings::default();
    settings.shared = p.set;
    settings.max_running = p.maybe(p.narrow);
    settings.rate = p.maybe(Rate {
        jobs: p.narrow,
        per: std::time::Duration::from_millis(p.wide),
    });
    settings
}

pub(crate) fn recurrence(p: &Parts) -> Recurrence {
    let mut recurrence = Recurrence::new(&p.text);
    recurrence.missed = p.maybe(MissedRuns::All).unwrap_or_default();
    recurrence
}
