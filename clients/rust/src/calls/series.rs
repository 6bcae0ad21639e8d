//! Numbers the writes to caches and counters, so that they can be repeated after a lost answer.
//!
//! A client has one series. Each write in flight holds one of its slots, and a shard remembers the newest write of each
//! slot. So a shard's memory depends on how many writes are in flight at once, and a slow write delays no other.

use std::sync::Arc;

use felix_wire::extension::Extension;
use felix_wire::extension::requests::{SERIES_UNKNOWN, WriteNumber};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::brokers::Brokers;
use crate::clock::now_ms;
use crate::error::CallFailed;
use crate::limits::SERIES_PROBE_INTERVAL;

/// The numbers of one client's writes.
#[derive(Debug)]
pub(crate) struct Series(Mutex<SeriesState>);

#[derive(Debug)]
struct SeriesState {
    numbering: Numbering,
    free: Vec<Slot>,
    /// How many slots exist, free or held.
    slots: usize,
    /// Until then, writes to one key are sent one at a time, because a broker could not keep their order.
    follows_from: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Numbering {
    /// No broker is known to take numbers. The client asks again at `probe_at`.
    Off { probe_at: Instant },
    /// Sequences count microseconds, from `first_sequence` at `since`.
    On {
        id: u64,
        since: Instant,
        first_sequence: u64,
    },
}

/// A slot, and the series and sequence of its newest write.
#[derive(Clone, Copy, Debug)]
struct Slot {
    index: u16,
    series: u64,
    sequence: u64,
}

/// The slot of a write in flight. Dropping it frees the slot.
pub(super) struct HeldSlot {
    series: Arc<Series>,
    slot: Slot,
}

impl Numbering {
    fn off() -> Self {
        let probe_at = Instant::now() + SERIES_PROBE_INTERVAL;
        Self::Off { probe_at }
    }

    /// Starts a new series. Its id comes from the operating system, so that no forked process can share it.
    fn start(first_sequence: u64) -> Self {
        let Ok(id) = getrandom::u64() else {
            return Self::off();
        };
        Self::On {
            id,
            since: Instant::now(),
            first_sequence,
        }
    }

    fn start_now() -> Self {
        Self::start(now_ms().saturating_mul(1000))
    }
}

impl Series {
    pub(crate) fn new(brokers: &Brokers) -> Arc<Self> {
        let granted = brokers
            .open_link(None, 0)
            .map(|link| link.granted.extensions);
        let numbering = match granted.is_some_and(|it| it.contains(Extension::WriteSeries)) {
            true => Numbering::start_now(),
            false => Numbering::off(),
        };
        Arc::new(Self(Mutex::new(SeriesState {
            numbering,
            free: Vec::new(),
            slots: 0,
            follows_from: Instant::now(),
        })))
    }

    /// Whether the cluster is known to take numbered writes and temporary producers.
    pub(crate) fn is_on(self: &Arc<Self>, brokers: &Brokers) -> bool {
        let numbering = self.0.lock().numbering;
        if matches!(numbering, Numbering::Off { probe_at } if probe_at <= Instant::now()) {
            self.probe(brokers);
        }
        matches!(numbering, Numbering::On { .. })
    }

    /// Numbers a write. `None` if the cluster takes no numbers, or all slots are held.
    pub(super) fn take(self: &Arc<Self>, brokers: &Brokers) -> Option<HeldSlot> {
        let now = Instant::now();
        let mut state = self.0.lock();
        match state.numbering {
            Numbering::On {
                id,
                since,
                first_sequence,
            } => {
                let elapsed = u64::try_from(now.duration_since(since).as_micros());
                let time = first_sequence.saturating_add(elapsed.unwrap_or(u64::MAX));
                let slot = state.next_slot(id, time)?;
                let series = Arc::clone(self);
                return Some(HeldSlot { series, slot });
            }
            Numbering::Off { probe_at } if probe_at <= now => {
                drop(state);
                self.probe(brokers);
            }
            Numbering::Off { .. } => {}
        }
        None
    }

    /// Whether a write may be sent before the one that it follows is answered.
    pub(super) fn may_follow(&self) -> bool {
        self.0.lock().follows_from <= Instant::now()
    }

    pub(super) fn stop_following(&self) {
        self.0.lock().follows_from = Instant::now() + SERIES_PROBE_INTERVAL;
    }

    /// Asks in the background whether the cluster takes numbers by now.
    #[cold]
    fn probe(self: &Arc<Self>, brokers: &Brokers) {
        self.0.lock().numbering = Numbering::off();
        let link = brokers.open_link(None, 0);
        let Some(link) = link.filter(|link| link.granted.extensions.contains(Extension::Requests))
        else {
            return;
        };
        let opening = link.open_calls(&brokers.config);
        let series = Arc::clone(self);
        tokio::spawn(async move {
            if let Ok((stream, _)) = opening.await
                && stream.granted.extensions.contains(Extension::WriteSeries)
            {
                series.0.lock().numbering = Numbering::start_now();
            }
        });
    }

    /// Whether a write of the series `refused_id` failed because of its number. If so, this changes the numbering.
    #[cold]
    pub(super) fn adapt(&self, refused_id: u64, failed: &CallFailed) -> bool {
        let CallFailed::Refused(refused) = failed else {
            return false;
        };
        // The usual cause is that this machine's clock differs from the cluster's.
        let (Some(SERIES_UNKNOWN), Some(sequence)) = (refused.reason.as_deref(), refused.number)
        else {
            return false;
        };
        let mut state = self.0.lock();
        if matches!(state.numbering, Numbering::On { id, .. } if id == refused_id) {
            state.numbering = Numbering::start(sequence);
        }
        true
    }
}

impl SeriesState {
    /// Takes a slot, and gives it a sequence of at least `time`.
    fn next_slot(&mut self, series: u64, time: u64) -> Option<Slot> {
        let (index, sequence) = match self.free.pop() {
            Some(last) if last.series == series => {
                (last.index, time.max(last.sequence.saturating_add(1)))
            }
            Some(last) => (last.index, time),
            None => {
                let index = u16::try_from(self.slots).ok()?;
                self.slots += 1;
                (index, time)
            }
        };
        Some(Slot {
            index,
            series,
            sequence,
        })
    }
}

impl HeldSlot {
    /// Gives the slot the number of its next write.
    pub(super) fn advance(&mut self) {
        self.slot.sequence = self.slot.sequence.saturating_add(1);
    }

    pub(super) fn number(&self) -> WriteNumber {
        WriteNumber {
            series: self.slot.series,
            slot: self.slot.index,
            sequence: self.slot.sequence,
            repeats: 0,
        }
    }
}

impl Drop for HeldSlot {
    fn drop(&mut self) {
        self.series.0.lock().free.push(self.slot);
    }
}
