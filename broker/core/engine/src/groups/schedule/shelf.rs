//! A compact index of scheduled records, which lives in the group log.
//!
//! A *shelf* is an immutable list of jobs, sorted by due time, and is one record of the group log. A job takes 28 bytes:
//! its id and its payload stay on disk. Only a bitmap of the jobs that have left the shelf changes. A checkpoint stores
//! that bitmap and the shelf's offset, so recovery does not need to read the shelf.
//!
//! ```text
//! job = due ms u48 | offset of its record in the group log u48 | SHA-256 of its id, 12 bytes | size u32    (big-endian)
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use felix_model::TimeMs;
use felix_model::codec::{self, Field, layout};
use hashbrown::HashTable;
use sha2::{Digest as _, Sha256};

use crate::groups::ScheduleId;
use crate::groups::log::{Fields, Writer, kind};

const JOB_BYTES: usize = 28;

/// The most jobs on one shelf, because a position has 16 bits.
pub(super) const POSITIONS_MAX: usize = u16::MAX as usize;

/// A job's due time and its offset in the group log. Jobs are appended and listed in this order.
pub(super) type Rank = (TimeMs, u64);

/// The hash of a schedule's id. At 96 bits, two ids of one shard do not collide.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct IdHash([u8; 12]);

impl IdHash {
    pub(super) fn of(id: &ScheduleId) -> Self {
        let digest = Sha256::digest(id.as_bytes());
        Self(digest.first_chunk().copied().unwrap_or_default())
    }

    fn short(self) -> u64 {
        u64::from_le_bytes(self.0.first_chunk().copied().unwrap_or_default())
    }
}

/// One entry of a shelf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct Job {
    due: [u8; 6],
    at: [u8; 6],
    id: IdHash,
    bytes: u32,
}

layout! {
    Job { due, at, id, bytes }
    IdHash { 0 }
}

impl Job {
    pub(super) fn new(id: &ScheduleId, due: TimeMs, at: u64, bytes: u64) -> Self {
        let narrow = |number: u64| {
            let [_, _, low @ ..] = codec::encode_array::<8>(&number.min((1 << 48) - 1));
            low
        };
        Self {
            due: narrow(due.0),
            at: narrow(at),
            id: IdHash::of(id),
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        }
    }

    pub(super) fn due(&self) -> TimeMs {
        TimeMs(widen(self.due))
    }

    /// The offset of the job's record in the group log.
    pub(super) fn at(&self) -> u64 {
        widen(self.at)
    }

    pub(super) fn rank(&self) -> Rank {
        (self.due(), self.at())
    }

    pub(super) fn id(&self) -> IdHash {
        self.id
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.into()
    }

    fn decode(bytes: &[u8; JOB_BYTES]) -> Self {
        // Any bytes of this length are a job.
        codec::decode(bytes).unwrap_or_default()
    }
}

fn widen([a, b, c, d, e, f]: [u8; 6]) -> u64 {
    u64::from_be_bytes([0, 0, a, b, c, d, e, f])
}

/// The kind of entry on a shelf. The discriminants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShelfKind {
    /// Jobs that wait for their time.
    Waiting = 0,
    /// The ids of jobs that were appended. `due` is the time of the append.
    Fired = 1,
}

impl ShelfKind {
    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        match fields.number()? {
            0 => Some(Self::Waiting),
            1 => Some(Self::Fired),
            _ => None,
        }
    }
}

/// The group log record that creates a shelf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShelfRecord {
    pub(super) kind: ShelfKind,
    /// The offsets of the shelves that were merged into this one.
    pub(super) replaces: Vec<u64>,
    pub(super) jobs: Arc<[Job]>,
}

impl ShelfRecord {
    pub(super) fn encode(&self) -> Writer {
        let mut out = Writer::of(kind::SHELF);
        out.number(self.kind as u64);
        out.number(self.replaces.len() as u64);
        for shelf in &self.replaces {
            out.number(*shelf);
        }
        out.number((self.jobs.len() * JOB_BYTES) as u64);
        out.0.reserve(self.jobs.len() * JOB_BYTES);
        for job in self.jobs.iter() {
            job.put(&mut out.0);
        }
        out
    }

    pub(super) fn decode(mut fields: Fields) -> Option<Self> {
        let kind = ShelfKind::decode(&mut fields)?;
        let replaces = fields.pairs(Fields::number)?;
        let bytes = fields.bytes()?;
        let (jobs, rest) = bytes.as_chunks::<JOB_BYTES>();
        let is_valid = rest.is_empty() && (1..=POSITIONS_MAX).contains(&jobs.len());
        is_valid.then(|| Self {
            kind,
            replaces,
            // A new leader decodes millions of jobs. This writes them straight to their final place.
            jobs: jobs.iter().map(Job::decode).collect(),
        })
    }
}

/// The jobs of a shelf, and which of them have left it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Jobs {
    /// Empty until the shelf is loaded.
    all: Arc<[Job]>,
    /// One bit per position.
    gone: Vec<u64>,
    /// Every job below this position is gone.
    first: usize,
}

impl Jobs {
    fn is_gone(&self, position: usize) -> bool {
        let word = self.gone.get(position / 64);
        word.is_some_and(|word| (word >> (position % 64)) & 1 == 1)
    }

    fn skip_gone(&mut self) {
        while self.is_gone(self.first) {
            self.first += 1;
        }
    }

    /// The jobs that are left, in order, beginning at `position`.
    fn left_from(&self, position: usize) -> impl Iterator<Item = &Job> {
        let positions = position.max(self.first)..self.all.len();
        let left = positions.filter(move |position| !self.is_gone(*position));
        left.filter_map(move |position| self.all.get(position))
    }
}

#[derive(Clone, Debug)]
struct Shelf {
    jobs: Jobs,
    /// The position of each job, by its id.
    by_id: HashTable<u16>,
    /// The number of positions.
    count: usize,
    /// The number of jobs that are left, and the size of their records.
    left: usize,
    bytes: u64,
}

impl Shelf {
    fn unloaded(count: usize, bytes: u64) -> Self {
        Self {
            jobs: Jobs {
                all: Arc::from([]),
                gone: vec![0; count.div_ceil(64)],
                first: 0,
            },
            by_id: HashTable::new(),
            count,
            left: count,
            bytes,
        }
    }

    fn load(&mut self, jobs: Arc<[Job]>) {
        let hash = |position: &u16| {
            let job = jobs.get(usize::from(*position));
            job.map_or(0, |job| job.id.short())
        };
        self.by_id = HashTable::with_capacity(jobs.len());
        for position in (0..u16::MAX).take(jobs.len()) {
            self.by_id.insert_unique(hash(&position), position, hash);
        }
        self.jobs.all = jobs;
    }
}

/// A job and its place on a shelf.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) shelf: u64,
    pub(super) position: u64,
    pub(super) job: Job,
}

/// Shelves that hold the same kind of entry, by their offsets in the group log.
#[derive(Clone, Debug, Default)]
pub(super) struct Shelves {
    shelves: BTreeMap<u64, Shelf>,
    /// The shelves that were not read since recovery.
    pub(super) unloaded: BTreeSet<u64>,
    /// The number of jobs that are left on all shelves.
    len: usize,
}

impl Shelves {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The size of the shelves and of the records that they list.
    pub(super) fn bytes(&self) -> u64 {
        let bytes = |shelf: &Shelf| shelf.bytes + (shelf.count * JOB_BYTES) as u64;
        self.shelves.values().map(bytes).sum()
    }

    pub(super) fn offsets(&self) -> impl Iterator<Item = u64> {
        self.shelves.keys().copied()
    }

    /// Finds the job with this id that is due at `since` or later.
    pub(super) fn find(&self, id: IdHash, since: TimeMs) -> Option<Slot> {
        self.shelves.iter().find_map(|(at, shelf)| {
            let job = |position: &u16| {
                let position = usize::from(*position);
                let job = shelf.jobs.all.get(position)?;
                (job.id == id && job.due() >= since && !shelf.jobs.is_gone(position))
                    .then_some(*job)
            };
            let position = shelf.by_id.find(id.short(), |it| job(it).is_some())?;
            Some(Slot {
                shelf: *at,
                position: u64::from(*position),
                job: job(position)?,
            })
        })
    }

    /// The rank of the first job, apart from those whose offsets are in `skipped`.
    pub(super) fn first(&self, skipped: &BTreeSet<u64>) -> Option<Rank> {
        let firsts = self.shelves.values().filter_map(|shelf| {
            let mut left = shelf.jobs.left_from(0);
            left.find(|job| !skipped.contains(&job.at()))
        });
        firsts.map(Job::rank).min()
    }

    /// The jobs that rank after `after`, in order.
    pub(super) fn sorted(&self, after: Option<Rank>) -> impl Iterator<Item = Job> {
        let is_passed = |job: &Job| after.is_some_and(|after| job.rank() <= after);
        let mut lists = Vec::new();
        let mut heads = BinaryHeap::new();
        for Shelf { jobs, .. } in self.shelves.values() {
            let mut list = jobs.left_from(jobs.all.partition_point(is_passed));
            if let Some(job) = list.next() {
                heads.push(Reverse((job.rank(), lists.len())));
                lists.push((*job, list));
            }
        }
        std::iter::from_fn(move || {
            let Reverse((_, index)) = heads.pop()?;
            let (head, list) = lists.get_mut(index)?;
            let job = *head;
            if let Some(next) = list.next() {
                *head = *next;
                heads.push(Reverse((next.rank(), index)));
            }
            Some(job)
        })
    }

    /// Plans a shelf for `jobs`. It absorbs the shelves that are no larger than itself, up to `most` jobs in all. This
    /// keeps the number of shelves low, and frees the memory of shelves that are nearly empty.
    pub(super) fn plan(&self, kind: ShelfKind, mut jobs: Vec<Job>, most: usize) -> ShelfRecord {
        let mut smallest: Vec<_> = self.shelves.iter().collect();
        smallest.sort_by_key(|(_, shelf)| shelf.left);
        let mut replaces = Vec::new();
        for (at, shelf) in smallest {
            if shelf.left > jobs.len() || shelf.left + jobs.len() > most {
                break;
            }
            if !self.unloaded.contains(at) {
                jobs.extend(shelf.jobs.left_from(0));
                replaces.push(*at);
            }
        }
        jobs.sort_by_key(Job::rank);
        ShelfRecord {
            kind,
            replaces,
            jobs: jobs.into(),
        }
    }

    /// Adds the shelf whose record is at offset `at`.
    pub(super) fn add(&mut self, at: u64, record: ShelfRecord) {
        for replaced in record.replaces {
            self.discard(replaced);
        }
        let bytes = record.jobs.iter().map(Job::bytes).sum();
        let mut shelf = Shelf::unloaded(record.jobs.len(), bytes);
        shelf.load(record.jobs);
        self.len += shelf.left;
        self.shelves.insert(at, shelf);
    }

    /// Supplies the jobs of a shelf that a checkpoint named. Returns `None` if they are not that shelf's.
    pub(super) fn load(&mut self, at: u64, jobs: Arc<[Job]>) -> Option<()> {
        let shelf = self.shelves.get_mut(&at)?;
        (shelf.count == jobs.len()).then(|| shelf.load(jobs))?;
        self.unloaded.remove(&at);
        Some(())
    }

    pub(super) fn discard(&mut self, at: u64) {
        self.len -= self.shelves.remove(&at).map_or(0, |shelf| shelf.left);
        self.unloaded.remove(&at);
    }

    /// Takes one job off its shelf, which need not be loaded. `bytes` is the size of the job's record.
    pub(super) fn remove(&mut self, at: u64, position: u64, bytes: u64) -> Option<()> {
        let shelf = self.shelves.get_mut(&at)?;
        let position = usize::try_from(position).ok()?;
        if position >= shelf.count || shelf.jobs.is_gone(position) {
            return None;
        }
        *shelf.jobs.gone.get_mut(position / 64)? |= 1 << (position % 64);
        shelf.jobs.skip_gone();
        shelf.bytes = shelf.bytes.saturating_sub(bytes);
        shelf.left -= 1;
        self.len -= 1;
        if shelf.left == 0 {
            self.discard(at);
        }
        Some(())
    }

    /// Discards the oldest shelves while they end before `since`, or while `enough` entries remain without them.
    pub(super) fn forget(&mut self, since: TimeMs, enough: usize) {
        while let Some((&at, shelf)) = self.shelves.first_key_value()
            && (shelf.jobs.all.last().is_some_and(|job| job.due() < since)
                || self.len - shelf.left >= enough)
        {
            self.discard(at);
        }
    }

    /// The state of each shelf as one record of a checkpoint.
    pub(super) fn encode(&self, kind: ShelfKind, states: &mut Vec<(Bytes, Writer)>) {
        for (at, shelf) in &self.shelves {
            let mut out = Writer::of(kind::SHELF_STATE);
            out.number(kind as u64);
            out.number(*at);
            out.number(shelf.count as u64);
            out.number(shelf.bytes);
            let words = (0_u64..).zip(shelf.jobs.gone.iter().copied());
            let words: Vec<_> = words.filter(|(_, word)| *word != 0).collect();
            out.number_pairs(words.into_iter());
            states.push((Bytes::new(), out));
        }
    }

    /// Restores one shelf from a checkpoint, without its jobs. Returns `None` if the record is malformed.
    pub(super) fn decode(&mut self, mut fields: Fields) -> Option<()> {
        let at = fields.number()?;
        let count = u16::try_from(fields.number()?).ok()?;
        let mut shelf = Shelf::unloaded(count.into(), fields.number()?);
        for (index, word) in fields.number_pairs()? {
            *shelf.jobs.gone.get_mut(usize::try_from(index).ok()?)? = word;
        }
        let gone = (0..shelf.count).filter(|position| shelf.jobs.is_gone(*position));
        shelf.left = shelf.count - gone.count();
        shelf.jobs.skip_gone();
        self.discard(at);
        self.len += shelf.left;
        self.shelves.insert(at, shelf);
        self.unloaded.insert(at);
        Some(())
    }

    /// The records of the jobs that are on the shelves now. This is cheap, because the jobs are shared.
    pub(super) fn snapshot(&self) -> ShelvedRecords {
        ShelvedRecords {
            shelves: self.shelves.values().map(|it| it.jobs.clone()).collect(),
            offsets: OnceLock::new(),
        }
    }
}

/// The offsets of the shelved jobs' records. They are collected at first use, so that the shard does not wait for that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) struct ShelvedRecords {
    shelves: Vec<Jobs>,
    /// The sorted low 16 bits of the offsets, by their high bits.
    offsets: OnceLock<BTreeMap<u64, Vec<u16>>>,
}

impl ShelvedRecords {
    pub(in crate::groups) fn contains(&self, at: u64) -> bool {
        let low = self.offsets().get(&(at >> 16));
        low.is_some_and(|low| low.binary_search(&(at as u16)).is_ok())
    }

    pub(in crate::groups) fn oldest(&self) -> Option<u64> {
        let (high, low) = self.offsets().first_key_value()?;
        Some((high << 16) | u64::from(*low.first()?))
    }

    fn offsets(&self) -> &BTreeMap<u64, Vec<u16>> {
        self.offsets.get_or_init(|| {
            let mut offsets: BTreeMap<u64, Vec<u16>> = BTreeMap::new();
            for job in self.shelves.iter().flat_map(|jobs| jobs.left_from(0)) {
                let at = job.at();
                offsets.entry(at >> 16).or_default().push(at as u16);
            }
            for low in offsets.values_mut() {
                low.sort_unstable();
            }
            offsets
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_job_takes_28_bytes_of_memory() {
        assert_eq!(size_of::<Job>(), JOB_BYTES);
    }

    #[test]
    fn a_shelf_keeps_its_bytes() {
        let job = |id: &str, due| {
            Job::new(
                &ScheduleId::new(id.as_bytes()).unwrap(),
                TimeMs(due),
                77,
                1_000,
            )
        };
        let shelf = ShelfRecord {
            kind: ShelfKind::Fired,
            replaces: vec![3, 400],
            jobs: [job("a", 1_800_000_000_000), job("b", u64::MAX)].into(),
        };
        golden::check("group-log-shelf", &shelf, &shelf.encode().0, |value| {
            let fields = value.strip_prefix(&[1, kind::SHELF])?;
            ShelfRecord::decode(Fields(Bytes::copy_from_slice(fields)))
        });
    }
}
