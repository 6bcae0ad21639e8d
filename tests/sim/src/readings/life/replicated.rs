//! Runs an engine and its clients on replicated logs, under the faults of [`crate::cluster`].
//!
//! Each of the engine's logs has a cluster of its own, which carries each batch as the value of a record. The engine hears
//! of a write when its cluster has committed it. When a leader changes, the engine starts again from what the new leader
//! holds. It does not see start records.

use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::replica::MemberId;
use felix_journal::{Log, LogOptions, LogReader, durable};
use felix_model::{BatchHeader, Generation, Offset, Records};

use super::{Life, Reading, SETTLE_TURNS_MAX};
use crate::check::Check;
use crate::cluster::{self, Cluster};
use crate::oracle::Ending;
use crate::pool::{Pool, Report};
use crate::readings::Plan;
use crate::readings::machine::{NotOpened, root};
use crate::world::{Outcome, read_all};

/// Rounds of the clusters, and steps of the engine in each.
const ROUNDS: usize = 300;
const STEPS: usize = 8;

/// One log of the engine.
struct Lane {
    cluster: Cluster,
    /// The leader that the engine writes to.
    leader: Option<(Generation, MemberId)>,
    /// The engine never goes back to an older leader, whose reads a broker would have to confirm.
    newest: Generation,
    /// The engine's own copy, and how much of it was sent to the leader.
    local: Option<(LogReader, Offset)>,
    /// For each uncommitted batch: the replicated log's length including it, and its end offset in the engine's log.
    in_flight: VecDeque<(usize, Offset)>,
}

pub(super) fn run<R: Reading>(plan: Plan, clusters: cluster::Plan) -> Outcome {
    let mut life = Life::<R>::new(plan);
    let lane = |index: usize| Lane {
        cluster: Cluster::faulty(cluster::Plan {
            seed: !clusters.seed ^ ((index as u64) << 32),
            // Without flushes a power cut may lose acknowledged writes, which the engines' checks do not allow.
            flushes: true,
            ..clusters
        }),
        leader: None,
        newest: Generation::ZERO,
        local: None,
        in_flight: VecDeque::new(),
    };
    let mut lanes: Vec<_> = (0..R::LANES.len()).map(lane).collect();
    if let Err(error) = life.live_replicated(&mut lanes) {
        life.machine
            .findings
            .report(Check::Start, error.to_string());
    }
    let mut outcome = life.finish();
    let broken = lanes.iter().flat_map(|lane| lane.cluster.violations());
    outcome
        .violations
        .extend(broken.map(|violation| crate::Violation {
            check: Check::Durable,
            at: felix_model::TimeMs::ZERO,
            what: violation.to_string(),
        }));
    outcome
}

impl<R: Reading> Life<R> {
    fn live_replicated(&mut self, lanes: &mut [Lane]) -> Result<(), Box<dyn Error>> {
        for _ in 0..ROUNDS {
            lanes.iter_mut().for_each(|lane| lane.cluster.round());
            for _ in 0..STEPS {
                self.turn(lanes, false)?;
            }
        }
        lanes.iter_mut().for_each(|lane| lane.cluster.recover());
        for _ in 0..SETTLE_TURNS_MAX {
            self.turn(lanes, true)?;
            lanes.iter_mut().for_each(|lane| lane.cluster.run_for(1));
            let is_idle =
                !self.reading.pools().iter().any(Pool::has_work) && lanes.iter().all(Lane::is_idle);
            if self.is_over() || (self.is_serving && is_idle && self.reading.is_settled()) {
                return Ok(());
            }
        }
        let what = "the faults have stopped, but a client is still waiting".to_owned();
        self.machine.findings.report(Check::Liveness, what);
        Ok(())
    }

    fn turn(&mut self, lanes: &mut [Lane], ending: bool) -> Result<(), Box<dyn Error>> {
        self.follow_leaders(lanes)?;
        if !self.is_serving {
            return Ok(());
        }
        match self.machine.random.below(10) {
            0..=5 => self.reading.act(&mut self.machine, ending),
            6..=8 => self.pass_time(),
            _ => self.run_job(),
        }
        self.write();
        // Discard the local journal's reports. Only the cluster's commits count.
        for pool in self.reading.pools() {
            while pool.next_report().is_some() {}
        }
        for (index, lane) in lanes.iter_mut().enumerate() {
            lane.send()?;
            if let Some(end) = lane.take_committed() {
                self.reading
                    .handle_report(&mut self.machine, index, Report::Written(end));
                self.reading
                    .handle_report(&mut self.machine, index, Report::Flushed(end));
            }
        }
        Ok(())
    }

    /// Stops the engine when a leader changes, and starts it when every log has a leader with nothing in flight.
    fn follow_leaders(&mut self, lanes: &mut [Lane]) -> Result<(), Box<dyn Error>> {
        for lane in lanes.iter_mut() {
            let leader = lane
                .cluster
                .serving()
                .filter(|(generation, _)| *generation >= lane.newest);
            lane.newest = leader.map_or(lane.newest, |(generation, _)| generation);
            if std::mem::replace(&mut lane.leader, leader) == leader {
                continue;
            }
            lane.in_flight.clear();
            if std::mem::take(&mut self.is_serving) {
                *self.machine.tally.endings.entry(Ending::Kill).or_default() += 1;
                self.reading.gone(&mut self.machine);
            }
        }
        if self.is_serving {
            return Ok(());
        }
        for lane in lanes.iter_mut() {
            lane.local = None;
            lane.take_committed();
        }
        if lanes
            .iter()
            .all(|lane| lane.leader.is_some() && lane.is_idle())
        {
            self.take_over(lanes)?;
        }
        Ok(())
    }

    fn take_over(&mut self, lanes: &mut [Lane]) -> Result<(), Box<dyn Error>> {
        let disk = self.machine.disk.clone();
        disk.kill();
        durable::remove_tree(&disk, root())?;
        let mut opened = Vec::new();
        for (name, lane) in R::LANES.iter().zip(lanes) {
            let (mut log, _) = Log::open(
                Arc::new(disk.clone()),
                &root().join(name),
                LogOptions::default(),
            )?;
            let batches = lane.batches();
            if !batches.is_empty() {
                log.append(&batches)?;
            }
            drop(log);
            let log = self.machine.open(name).map_err(|why| match why {
                NotOpened::Stopped => "stopped".to_owned(),
                NotOpened::Failed(why) | NotOpened::Refused(why) => why,
            })?;
            lane.local = Some((log.log.clone(), log.end));
            opened.push(log);
        }
        self.reading.open(&mut self.machine, opened)?;
        self.is_serving = true;
        Ok(())
    }
}

impl Lane {
    fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
            && self
                .local
                .as_ref()
                .is_none_or(|(log, sent)| log.end() == *sent)
    }

    fn committed(&self) -> &[Bytes] {
        self.leader
            .map_or(&[], |(_, id)| self.cluster.committed(id))
    }

    /// The engine's batches among the committed records. The cluster's own load is left out.
    fn batches(&self) -> Vec<Bytes> {
        let records = self
            .committed()
            .iter()
            .filter_map(|batch| Records::new(batch).ok());
        let values = records.flatten().filter_map(|record| record.ok()?.value);
        values
            .filter(|value| BatchHeader::parse(value).is_ok())
            .collect()
    }

    fn send(&mut self) -> Result<(), String> {
        let (Some((log, sent)), Some((_, leader))) = (&mut self.local, self.leader) else {
            return Ok(());
        };
        for batch in read_all(log, *sent, log.end(), 1 << 16)? {
            let bytes = batch.log().cloned().unwrap_or_default();
            let Some(length) = self.cluster.propose(leader, bytes) else {
                break;
            };
            *sent = batch.end;
            self.in_flight.push_back((length, batch.end));
        }
        Ok(())
    }

    /// The end offset of the batches committed since the last call.
    fn take_committed(&mut self) -> Option<Offset> {
        let committed = self.committed().len();
        let done = std::iter::from_fn(|| {
            self.in_flight
                .pop_front_if(|(length, _)| *length <= committed)
        });
        done.last().map(|(_, end)| end)
    }
}
