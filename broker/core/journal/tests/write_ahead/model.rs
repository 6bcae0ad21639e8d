//! Says what the simulation's logs may hold after a crash, and checks a disk against that.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use felix_journal::disk::Fault;
use felix_journal::{Log, SimDisk, replica};

use super::simulation::{Twin, is_write_ahead_file};
use super::{FILES, OPTIONS, dir, has_lost_its_tail, recover, tickets};
use crate::common::{Dice, values};

pub(super) const LOGS: usize = 3;

/// One state that a log may be found in.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// The value at each offset, as far as it was handed to the journal.
    pub(super) values: Vec<String>,
    pub(super) acknowledged: usize,
    /// The records below this offset are removed.
    pub(super) purged: u64,
    /// The records below this offset may be removed.
    pub(super) purging: u64,
}

impl State {
    fn allows(&self, log: &Log) -> bool {
        let found = values(&log.reader(), log.start());
        (self.purged..=self.purging).contains(&log.start().0)
            && (self.acknowledged..=self.values.len()).contains(&(log.end().0 as usize))
            && found.len() as u64 == log.end().0 - log.start().0
            && found
                .iter()
                .all(|(at, it)| self.values[*at as usize] == *it)
    }
}

/// A log's current state, and the earlier ones that stay possible until a change is acknowledged.
#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    pub(super) now: State,
    pub(super) earlier: Vec<State>,
    /// The offsets that the log gets in each step of the chain in progress.
    pub(super) steps: Vec<Range<u64>>,
}

/// Cuts the power to a copy of the disk, or kills its journal. May cut the power during the recovery too, and then
/// checks every log.
pub(super) fn check_power_cut(
    disk: &SimDisk,
    expected: &[Expected; LOGS],
    dice: &mut Dice,
    twin: Twin,
) -> Result<(), String> {
    let (disk, is_killed) = (disk.fork(), dice.below(4) == 0);
    match is_killed {
        true => disk.kill(),
        false => disk.power_cut(dice.below(u64::MAX)),
    }
    let is_damaged = !is_killed && dice.below(4) == 0 && damage(&disk, dice);
    if twin == Twin::ReplayedRoundNotFlushed {
        disk.ignore_syncs(is_write_ahead_file);
    }
    if twin == Twin::NoReplay {
        for ticket in (0..LOGS).flat_map(|shard| tickets(&disk, shard)) {
            felix_journal::durable::unlink(&disk, &ticket).unwrap();
        }
    }
    if is_killed || dice.below(4) == 0 {
        disk.fail(disk.calls() + dice.below(20), Fault::Crash);
        drop(recover(&disk));
        disk.power_cut(dice.below(u64::MAX));
    }
    drop(recover(&disk));
    let mut ends = Vec::new();
    for (shard, expected) in expected.iter().enumerate() {
        if twin == Twin::DamageTakenForTear {
            replica::accept_lost_tail(&disk, &dir(shard)).unwrap();
        }
        replica::finish_replacement(&disk, &dir(shard)).unwrap();
        match Log::open(Arc::new(disk.clone()), &dir(shard), OPTIONS) {
            Ok((log, _)) => ends.push(check(&log, expected).map(|()| log.end().0)?),
            Err(refused) if is_damaged && has_lost_its_tail(&refused) => {}
            Err(refused) => return Err(refused.to_string()),
        }
    }
    match is_damaged {
        true => Ok(()),
        false => check_steps(&ends, expected),
    }
}

/// Checks that no log has a part of a step unless all earlier steps are whole.
fn check_steps(ends: &[u64], expected: &[Expected; LOGS]) -> Result<(), String> {
    let mut is_whole_so_far = true;
    for step in 0..expected[0].steps.len() {
        let parts = expected.iter().map(|it| &it.steps[step]).zip(ends);
        let mut parts = parts.filter(|(part, _)| !part.is_empty());
        if !is_whole_so_far && parts.clone().any(|(part, end)| *end > part.start) {
            return Err(format!("step {step} is early at {ends:?} in {expected:?}"));
        }
        is_whole_so_far &= parts.all(|(part, end)| *end >= part.end);
    }
    Ok(())
}

fn check(log: &Log, expected: &Expected) -> Result<(), String> {
    let mut states = expected.earlier.iter().chain([&expected.now]);
    if states.any(|state| state.allows(log)) {
        return Ok(());
    }
    let found = values(&log.reader(), log.start());
    Err(format!(
        "{} holds {found:?}, not {expected:?}",
        log.dir().display()
    ))
}

/// Flips a bit of a file's header, or of a round that a whole round follows. The last round may be torn.
fn damage(disk: &SimDisk, dice: &mut Dice) -> bool {
    let file = Path::new(FILES[dice.below(2) as usize]);
    let Ok(bytes) = disk.contents(file) else {
        return false;
    };
    let Some(salt) = bytes.get(6..14) else {
        return false;
    };
    let rounds = (18..bytes.len()).filter(|at| bytes[*at..].starts_with(salt));
    let end = rounds.rev().nth(1).unwrap_or(18);
    disk.flip(file, dice.below(end as u64), dice.below(8) as u8)
        .is_ok()
}
