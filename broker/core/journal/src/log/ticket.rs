//! A log's ticket, which lets it become durable through the write-ahead files.
//!
//! The ticket is an empty file, `ticket.<segment>.<number>`, with a random number. While it exists, the end of the
//! newest segment may be durable only in the write-ahead files, as entries with that number. The log flushes the
//! segment and removes the ticket before it rolls, rests or closes. No other change to a log's files needs to know of
//! the write-ahead files, because a log with a ticket does not open.
//!
//! If entries are lost, a replay leaves the empty file `tail.lost` in the ticket's place.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use felix_model::Offset;

use super::{Damage, DamageKind, Log, OpenRefused, SyncFailed, read_mark};
use crate::disk::{Disk, DiskError, Entry, IoContext};
use crate::{durable, write_ahead};

const PREFIX: &str = "ticket.";
const LOST: &str = "tail.lost";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    /// The segment, by its first offset.
    pub(crate) segment: u64,
    pub(crate) number: u64,
}

impl Ticket {
    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{PREFIX}{}.{}", self.segment, self.number))
    }

    fn parse(name: &str) -> Option<Self> {
        let (segment, number) = name.strip_prefix(PREFIX)?.split_once('.')?;
        Some(Self {
            segment: segment.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

/// The files in a log's directory which show that its segments may lack durable records.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// There is more than one only if a power cut undid the removal of an earlier one.
    pub(crate) tickets: Vec<Ticket>,
    pub(crate) is_lost: bool,
}

impl Tail {
    pub(crate) fn of(entries: &[Entry]) -> Self {
        let names = || entries.iter().map(|entry| entry.name.as_str());
        Self {
            tickets: names().filter_map(Ticket::parse).collect(),
            is_lost: names().any(|name| name == LOST),
        }
    }

    /// Lists a log's directory, which may be missing.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, DiskError> {
        match disk.list(dir).doing("list", dir) {
            Err(error) if error.is_missing() => Ok(Self::default()),
            entries => Ok(Self::of(&entries?)),
        }
    }

    pub(crate) fn note_lost(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        durable::replace(disk, &dir.join(LOST), b"")
    }

    /// Fails if the log holds a ticket.
    pub(crate) fn check_replayed(&self, dir: &Path) -> Result<(), DiskError> {
        if self.tickets.is_empty() {
            return Ok(());
        }
        let why = "its newest records may be only in the write-ahead files of its data directory; a running broker \
                   restores them as soon as its disk works";
        Err(DiskError::new("open", dir, &io::Error::other(why)))
    }

    /// Fails if the segments may lack durable records. Those of a running broker lack none.
    pub(crate) fn check_readable(&self, disk: &dyn Disk, dir: &Path) -> Result<(), OpenRefused> {
        if !self.tickets.is_empty() && has_rebooted(disk, dir)? {
            self.check_replayed(dir)?;
        }
        if !self.is_lost {
            return Ok(());
        }
        let mark = read_mark(disk, dir)?;
        Err(OpenRefused::Damaged(Damage {
            file: dir.join(LOST),
            position: 0,
            offset: Offset(mark.map_or(0, |mark| mark.next)),
            kind: DamageKind::LostTail,
        }))
    }
}

/// Fails if the closed log in `dir` may lack records that were written ahead.
pub fn check_tail(disk: &dyn Disk, dir: &Path) -> Result<(), OpenRefused> {
    Tail::read(disk, dir)?.check_readable(disk, dir)
}

/// Lets the closed log in `dir` open without the records that were lost with a write-ahead file.
pub fn accept_lost_tail(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    durable::unlink(disk, &dir.join(LOST))
}

/// Whether the log's durable mark is from an earlier boot, so that its unflushed writes may be gone.
pub(crate) fn has_rebooted(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(read_mark(disk, dir)?.is_some_and(|mark| !mark.is_of_this_boot(disk)))
}

impl Log {
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.ticket
    }

    /// The length of the newest segment.
    pub(crate) fn position(&self) -> u64 {
        self.active.bytes()
    }

    /// The entry for batches that are not appended yet. `None` if a replay could not restore them.
    pub(crate) fn entry_before_append(&self, batches: Vec<Bytes>) -> Option<write_ahead::Entry> {
        let fits = self.fitting(&self.check(&batches).ok()?) == batches.len();
        let is_durable = self.durable_end() == self.end() && !self.is_poisoned();
        Some(write_ahead::Entry {
            ticket: self.ticket.filter(|_| fits && is_durable)?.number,
            position: self.position(),
            batches,
        })
    }

    /// Makes the log refuse all further writes.
    pub(crate) fn poison(&self) {
        self.shared.poison();
    }

    /// Takes a ticket for a log that has none, and has just been synced. If that fails, the log goes on without one.
    pub(crate) fn take_ticket(&mut self, number: u64) -> Result<(), SyncFailed> {
        let segment = self.active.base;
        let ticket = *self.ticket.insert(Ticket { segment, number });
        let disk = self.shared.files.disk().as_ref();
        if let Err(error) = durable::replace(disk, &ticket.path(&self.shared.dir), b"") {
            tracing::warn!(%error, "the log cannot use the write-ahead files, and flushes its own segment");
            return self.return_ticket();
        }
        Ok(())
    }

    /// Flushes the newest segment and removes the ticket, if there is one.
    pub(super) fn return_ticket(&mut self) -> Result<(), SyncFailed> {
        let Some(ticket) = self.ticket else {
            return Ok(());
        };
        if let Some(job) = self.begin_checkpoint()? {
            let result = job.run();
            self.finish_sync(&job, result)?;
        }
        let disk = self.shared.files.disk().as_ref();
        durable::unlink(disk, &ticket.path(&self.shared.dir))
            .map_err(|error| self.sync_failed(error))?;
        self.ticket = None;
        Ok(())
    }

    /// Notes that a write-ahead file has made everything below `end` durable, and returns the durable end (exclusive).
    pub(crate) fn written_ahead(&mut self, end: Offset) -> Result<Offset, SyncFailed> {
        if self.shared.is_poisoned() {
            return Err(SyncFailed::Poisoned);
        }
        self.shared.raise_durable(end.0);
        Ok(self.durable_end())
    }
}
