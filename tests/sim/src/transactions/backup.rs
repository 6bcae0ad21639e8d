//! Notes an end for every log in the order of [`felix_meta::backup`], and checks that a restore would tear nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use felix_engine::transactions::Input;
use felix_model::transaction::{Outcome, Stamp};
use felix_model::{Offset, ShardIndex};

use super::check::Check;
use super::coordinator::{decode, participant};
use super::log::Span;
use super::run::Simulation;
use super::twin::Twin;
use super::world::{COORDINATORS, GROUPS, LOGS, LeaderId, Step, World};

/// A backup that is under way.
pub(super) struct Backup {
    id: u64,
    stages: VecDeque<(Stage, usize)>,
    /// The leader of each log when the backup began.
    leaders: [LeaderId; LOGS],
    ends: [Offset; LOGS],
}

/// A request to the leader of one log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Pause,
    AwaitQuiet,
    Note,
    /// Notes a coordinator's end, and lets it decide again.
    Resume,
}

impl Simulation {
    pub(super) fn start_backup(&mut self) {
        if self.backup.is_some() {
            return;
        }
        let mut stages = VecDeque::new();
        if !self.world.is(Twin::BackupSkipsPause) {
            stages.extend(COORDINATORS.map(|log| (Stage::Pause, log)));
            if !self.world.is(Twin::BackupSkipsMarkers) {
                stages.extend(COORDINATORS.map(|log| (Stage::AwaitQuiet, log)));
            }
        }
        stages.extend((GROUPS..LOGS).map(|log| (Stage::Note, log)));
        stages.extend(COORDINATORS.map(|log| (Stage::Resume, log)));
        self.backup = Some(Backup {
            id: self.world.unique(),
            stages,
            leaders: std::array::from_fn(|log| self.current(log)),
            ends: [Offset::ZERO; LOGS],
        });
        self.world.soon(Step::Backup);
    }

    pub(super) fn continue_backup(&mut self) {
        let Some(mut backup) = self.backup.take() else {
            return;
        };
        let Some((stage, log)) = backup.stages.pop_front() else {
            let is_confirmed = backup.leaders.iter().all(|it| self.world.is_current(*it));
            if is_confirmed || self.world.is(Twin::BackupNeverRestarts) {
                self.world.count("backups");
                self.world.check_restore(&backup.ends);
            }
            return;
        };
        let (leader, mut is_quiet) = (backup.leaders[log], None);
        self.with(leader, |it, _| {
            is_quiet = (it.coordinating.as_ref()).and_then(|it| it.core.is_quiet(backup.id));
        });
        let trusts =
            self.world.is(Twin::BackupSkipsPause) || self.world.is(Twin::BackupNeverRestarts);
        match (stage, is_quiet) {
            (Stage::Pause, _) => self.tell(
                leader,
                Input::Pause {
                    backup: backup.id,
                    limit_ms: felix_meta::backup::PAUSE_MS_FIRST,
                },
            ),
            (Stage::AwaitQuiet, Some(false)) => backup.stages.push_front((stage, log)),
            (Stage::AwaitQuiet, Some(true)) | (Stage::Note, _) => {}
            (Stage::Resume, _) if is_quiet == Some(true) || trusts => {
                self.tell(leader, Input::Resume { backup: backup.id });
            }
            (Stage::AwaitQuiet | Stage::Resume, _) => {
                self.world.count("abandoned backups");
                for log in COORDINATORS {
                    self.tell(backup.leaders[log], Input::Resume { backup: backup.id });
                }
                return;
            }
        }
        // A log grows only in a later step, so a coordinator's end is still that of its pause.
        backup.ends[log] = self.world.logs[log].end();
        self.backup = Some(backup);
        let longest = if self.world.fails(2) { 4_000 } else { 10 };
        let delay = self.world.random.between(1, longest);
        self.world.schedule(delay, Step::Backup);
    }

    fn tell(&mut self, coordinator: LeaderId, input: Input) {
        self.with(coordinator, |it, world| it.coordinate(world, input));
    }
}

impl World {
    /// A copy must hold every marker of a committed transaction. Any other that it leaves open must get an abort.
    fn check_restore(&mut self, ends: &[Offset; LOGS]) {
        let (mut committed, mut aborted) = (BTreeSet::new(), BTreeMap::new());
        for index in COORDINATORS {
            let (shard, mut newest) = (ShardIndex(index as u32), BTreeMap::new());
            let copy = self.logs[index].between(Offset::ZERO, ends[index]);
            for (id, record) in copy.iter().filter_map(decode) {
                let transaction = record.as_ref().and_then(|it| it.transaction.as_ref());
                let commit = transaction.filter(|it| it.outcome == Some(Outcome::Commit));
                committed.extend(commit.map(|it| (shard, it.number)));
                newest.insert(id, record);
            }
            let restored = newest.into_values().flatten();
            let aborts = (restored.filter_map(|it| it.for_backup(self.now).transaction))
                .filter(|it| it.outcome == Some(Outcome::Abort));
            aborted.extend(aborts.map(|it| ((shard, it.number), it.participants)));
        }
        let is_whole = |index: usize, span: &Span| {
            let name: (ShardIndex, Stamp) = (span.begin.coordinator, span.begin.number);
            let outcome = span.outcome(ends[index]);
            if committed.contains(&name) {
                return outcome == Some(Outcome::Commit);
            }
            let gets_abort =
                (aborted.get(&name)).is_some_and(|it| it.contains(&participant(index)));
            outcome == Some(Outcome::Abort)
                || (outcome.is_none() && (gets_abort || span.offset >= ends[index]))
        };
        let mut logs = self.logs.iter().enumerate().filter(|it| it.1.is_intact());
        let torn = logs.find_map(|(index, log)| {
            let mut spans = log.spans.iter();
            let span = spans.find(|it| !is_whole(index, it) && !log.may_hang(it))?;
            Some(format!(
                "the ends {ends:?} tear {:?} in log {index}",
                span.begin
            ))
        });
        if let Some(detail) = torn {
            self.fail(Check::Backup, detail);
        }
    }
}
