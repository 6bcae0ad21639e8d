//! Checks what leaders acknowledge against one history.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use felix_model::{BatchHeader, Generation, Offset};

use super::disk::end_of;

/// A rule of replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// A committed offset keeps its record: nothing acknowledged is lost, changed or reordered.
    Durable,
    /// Each generation is started once.
    OneWriter,
    /// A confirmed read includes every write that was acknowledged before it began.
    Linearizable,
    /// Once faults end, the log takes writes and its replicas catch up.
    Live,
    /// Replicas that have caught up are equal byte for byte.
    Equal,
    /// An idle log sends nothing.
    Quiet,
    /// Without faults, a planned change of leader fails no write.
    Seamless,
    /// After an accepted loss, no new record gets the offset of a lost one.
    NoReuse,
    /// After an accepted loss, a reader resumes at its offset and is told how many offsets it skips.
    GapReported,
    /// A reader whose records were lost or replaced is reset to the first such record or earlier. No other change
    /// of leader resets a reader.
    ReaderReset,
    /// With full disks the log is still served, and retention frees every copy.
    Space,
    /// No copy is dropped before its replacement holds the log.
    Copies,
    /// When a replica must remove records that it knows were committed, it sets them aside. It sets records aside
    /// only after a loss.
    Kept,
    /// If all generations are bare, only an accepted loss leaves offsets without a client's record.
    Dense,
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{check:?}: {detail}")]
pub struct Violation {
    /// The rule.
    pub check: Check,
    /// A description of the violation.
    pub detail: String,
}

/// A deliberate defect that the checks must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// Acknowledges after the leader's own write.
    AcksAlone,
    /// Trusts a replica that may have lost records.
    IgnoresLoss,
    /// Loses its promised generation in a restart.
    ForgetsPromise,
    /// Answers reads without confirming that it still leads.
    ReadsAlone,
    /// A read shares a round of confirmation that began before it.
    JoinsOpenRound,
    /// Takes the answer of any one follower for a majority.
    TrustsOneFollower,
    /// A follower goes on confirming its previous leader after it has promised a newer one.
    ConfirmsOldLeader,
    /// The control plane changes the set without waiting for the leader.
    SeatsEarly,
    /// The control plane ignores requests for a generation.
    KeepsGeneration,
    /// A follower stores different bytes from those it received.
    AltersRecords,
    /// A leader keeps confirming its leadership while the log is idle.
    Chatters,
    /// The next leader does not wait for the previous one.
    HandsOverAtOnce,
    /// A leader does not know that a loss was accepted.
    ForgetsLoss,
    /// A reader is not told of skipped offsets.
    HidesGap,
    /// A reader's position is trusted unless the log has a later generation below it.
    MissesFork,
    /// A full disk refuses start records.
    KeepsNoReserve,
    /// A follower that is behind its leader's start frees nothing.
    TrimsOnlyWhatItHolds,
    /// A copy with one damaged batch is thrown away.
    DiscardsDamagedCopy,
    /// A broker does not compare its disk's progress with the progress that its peers remember.
    MissesRollback,
    /// The control plane changes the set as soon as its leader serves.
    SeatsWithoutNewcomers,
    /// A replica loses its committed mark in a restart.
    ForgetsCommitted,
    /// A quiet log is marked clean without a flush.
    SkipsFlush,
    /// A leader appends a start record although its generations should be bare.
    WritesStartRecords,
    /// The saved history does not say which generations are bare.
    ForgetsBareStarts,
    /// A damaged log reports the last bare generation that began at offset zero.
    OffersDamagedLog,
    /// A follower answers its leader at once, and flushes the history only with the next record.
    FlushesHistoryLate,
    /// A leader counts a silent member as holding the log up to offset zero.
    TakesSilenceForZero,
    /// A reader's position is checked against a history without its empty generations.
    DropsEmptyGenerations,
}

/// An accepted loss after which no leader has started yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingLoss {
    pub(super) generation: Generation,
    /// How many committed batches the survivors hold. These must stay.
    pub(super) kept: usize,
}

/// The part of the committed log that a generation served.
#[derive(Clone, Copy, Debug)]
pub(super) struct Served {
    /// How many losses had happened. It is an index into [`Checker::before_losses`] if another followed.
    pub(super) losses: usize,
    pub(super) batches: usize,
    /// Whether every replica lost the generation's start in a power cut.
    pub(super) has_lost_start: bool,
}

#[derive(Debug, Default)]
pub(super) struct Checker {
    /// Each committed batch in order, with the generation that first committed it.
    pub(super) committed: Vec<(Bytes, Generation)>,
    pub(super) pending_loss: Option<PendingLoss>,
    /// The generation of the latest loss, and the end of the offsets that were committed before it.
    pub(super) lost: Option<(Generation, Offset)>,
    /// The committed log as it was before each loss.
    pub(super) before_losses: Vec<Vec<(Bytes, Generation)>>,
    /// Committed records may be gone without an accepted loss: all disks lost power, or a rollback went unnoticed.
    pub(super) may_have_lost: bool,
    started: BTreeSet<Generation>,
    /// What the readers of each generation that served may have seen.
    pub(super) served: BTreeMap<Generation, Served>,
    pub(super) violations: Vec<Violation>,
}

impl Checker {
    pub(super) fn fail(&mut self, check: Check, detail: String) {
        if self.violations.iter().all(|known| known.check != check) {
            self.violations.push(Violation { check, detail });
        }
    }

    pub(super) fn start(&mut self, generation: Generation, log: &[Bytes]) {
        if let Some(loss) = self
            .pending_loss
            .take_if(|loss| loss.generation <= generation)
        {
            let end = self.committed.last().map(|(last, _)| end_of(last));
            let end = end.max(self.lost.map(|(_, end)| end));
            self.lost = end.map(|end| (loss.generation, end));
            let pairs = self.committed.iter().zip(log);
            let shared = pairs
                .take_while(|((first, _), batch)| first == *batch)
                .count();
            self.lose_all_but(shared.max(loss.kept));
        }
        if !self.started.insert(generation) {
            self.fail(
                Check::OneWriter,
                format!("generation {generation} started twice"),
            );
        }
    }

    pub(super) fn serve(&mut self, generation: Generation, batches: usize) {
        let losses = self.before_losses.len();
        self.served.insert(
            generation,
            Served {
                losses,
                batches,
                has_lost_start: false,
            },
        );
    }

    /// Allows the loss of later generations' starts. A bare start can be lost although every committed batch survives.
    pub(super) fn lose_starts_after(&mut self, held: Generation) {
        for (generation, served) in &mut self.served {
            served.has_lost_start |= *generation > held;
        }
    }

    /// Allows the loss of all committed batches but the first `kept`. Readers may have seen them.
    pub(super) fn lose_all_but(&mut self, kept: usize) {
        if kept < self.committed.len() {
            self.may_have_lost = true;
            self.before_losses.push(self.committed.clone());
            self.committed.truncate(kept);
        }
    }

    pub(super) fn commit(&mut self, offset: usize, record: &Bytes, generation: Generation) {
        if let Some((loss, end)) = self.lost
            && let Ok(header) = BatchHeader::parse(record)
            && !header.is_control()
            && header.generation() >= Some(loss)
            && header.base() < end
        {
            let detail = format!("offset {} was used before a loss", header.base());
            self.fail(Check::NoReuse, detail);
        }
        match self.committed.get(offset) {
            None => self.committed.push((record.clone(), generation)),
            Some((first, _)) if first == record => {}
            Some((_, first)) => {
                let detail = format!(
                    "generations {first} and {generation} committed different records at {offset}"
                );
                self.fail(Check::Durable, detail);
            }
        }
    }

    /// The length of the log's committed prefix, up to the last record that was committed in its own generation.
    pub(super) fn committed_prefix(&self, log: &[Bytes]) -> usize {
        let equal = self
            .committed
            .iter()
            .zip(log)
            .take_while(|((first, _), record)| first == *record);
        let own = equal
            .zip(1..)
            .filter(|(((_, by), record), _)| generation_of(record) == Some(*by));
        own.last().map_or(0, |(_, length)| length)
    }
}

pub(super) fn generation_of(record: &Bytes) -> Option<Generation> {
    BatchHeader::parse(record).ok()?.generation()
}
