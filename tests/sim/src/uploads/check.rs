//! Checks the log and the store against the promises of history.

use std::fmt;

use felix_engine::history::{ObjectName, OffsetLocation, Span};
use felix_model::Offset;

use super::world::World;

/// A promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Every retained offset reads as it was committed, from disk or from the store. After a loss, a read may fail
    /// instead if its object was deleted or replaced before.
    Read,
    /// Once the faults end, every record is uploaded, every lost piece is replaced, and rounds stop. A loss does not stop the uploads.
    Live,
    /// No orphan outlasts a round and a listing.
    Orphans,
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The promise.
    pub check: Check,
    /// A description of the violation.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.check, self.detail)
    }
}

fn broken(check: Check, detail: String) -> Violation {
    Violation { check, detail }
}

/// Holds after every step.
pub(super) fn reads(world: &World) -> Result<(), Violation> {
    let (log, store) = (&world.log, &world.store);
    let loss = world.loss.as_ref();
    let is_gone = |name: &ObjectName| {
        loss.is_some_and(|it| *name == it.survivor.record.manifest && it.is_gone(name, store))
    };
    let (manifest, sections) = match log.records().last() {
        // Every read from the store fails until a rebuilt manifest is committed.
        Some(record) if is_gone(&record.manifest) => return Ok(()),
        Some(record) => world
            .read_manifest(&record.manifest)
            .ok_or_else(|| broken(Check::Read, format!("{} cannot be read", record.manifest)))?,
        None => Default::default(),
    };
    for offset in (log.start.0..log.local_start.max(manifest.end).0).map(Offset) {
        let place = manifest.locate(offset, &sections);
        let read = match &place {
            Ok(OffsetLocation::Piece(piece, from)) if *from == offset => {
                store.read_batch(&piece.name, offset)
            }
            _ => None,
        };
        let has_vanished =
            matches!(&place, Ok(OffsetLocation::Piece(it, _)) if world.vanished.contains(&it.name));
        if has_vanished && offset >= log.local_start {
            continue;
        }
        if read.is_none() && loss.is_some_and(|it| it.explains(offset, &place, log, store)) {
            continue;
        }
        let committed = log.get(offset).map(|batch| batch.id);
        if read.is_none() || read != committed {
            let detail =
                format!("offset {offset} reads {read:?} from {place:?}, but holds {committed:?}");
            return Err(broken(Check::Read, detail));
        }
    }
    Ok(())
}

/// Holds once the faults have ended and the leader has listed the store.
pub(super) fn at_rest(world: &World) -> Result<(), Violation> {
    let (log, store) = (&world.log, &world.store);
    let Some(record) = log.records().last() else {
        return Err(broken(Check::Live, "no round was committed".into()));
    };
    if log
        .committed_from(record.end)
        .any(|batch| batch.record.is_none())
    {
        return Err(broken(
            Check::Live,
            format!("records wait above {}", record.end),
        ));
    }
    let is_on_disk = |it: &Span| it.offsets.start.max(log.start) >= log.local_start;
    if let Some(piece) = world.lost_pieces().into_iter().find(is_on_disk) {
        let detail = format!("{} was not uploaded again", piece.name);
        return Err(broken(Check::Live, detail));
    }
    let read = store.read_manifest(&record.manifest);
    // Nothing is known to be an orphan while a section is missing.
    if read.is_none() && world.loss.is_some() {
        return Ok(());
    }
    let needed = read.and_then(|(manifest, sections)| manifest.objects(&sections).ok());
    let needed = needed.unwrap_or_default();
    let mut names = store.objects.keys();
    match names.find(|name| **name != record.manifest && !needed.contains(name)) {
        Some(orphan) => Err(broken(Check::Orphans, format!("{orphan} is left"))),
        None => Ok(()),
    }
}
