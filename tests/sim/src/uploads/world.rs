//! Picks the events of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_engine::history::{Manifest, ObjectName, Sections, Span};
use felix_model::{Generation, Offset, TimeMs};

use super::check::{self, Check, Violation};
use super::leader::Leader;
use super::log::Log;
use super::loss::{Loss, Survivor};
use super::store::{Object, Store};
use super::{Outcome, Plan, Twin};
use crate::random::Random;

const STEPS: usize = 1_000;

/// Everything but the leaders.
#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: TimeMs,
    pub(super) log: Log,
    pub(super) store: Store,
    pub(super) loss: Option<Loss>,
    /// The first piece that was ever uploaded for each range. Only a twin uses it.
    pub(super) uploads: BTreeMap<(Offset, Offset), ObjectName>,
    /// The pieces that the store has lost.
    pub(super) vanished: BTreeSet<ObjectName>,
    generation: Generation,
    tally: BTreeMap<&'static str, u64>,
}

/// Runs one seed.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    let mut world = World {
        plan,
        random: Random::new(plan.seed),
        now: TimeMs::ZERO,
        log: Log::default(),
        store: Store::default(),
        loss: None,
        uploads: BTreeMap::new(),
        vanished: BTreeSet::new(),
        generation: Generation(1),
        tally: BTreeMap::new(),
    };
    Outcome {
        violation: world.run().err(),
        tally: world.tally,
    }
}

impl World {
    pub(super) fn is(&self, twin: Twin) -> bool {
        self.plan.twin == Some(twin)
    }

    /// Whether deletion from the store waits for an operator.
    pub(super) fn is_paused(&self) -> bool {
        self.loss.as_ref().is_some_and(|loss| loss.is_paused)
    }

    /// Reads a manifest and its sections. Only after a loss may a section be missing.
    pub(super) fn read_manifest(&self, name: &ObjectName) -> Option<(Arc<Manifest>, Sections)> {
        match self.loss {
            Some(_) => self.store.read_remains(name),
            None => self.store.read_manifest(name),
        }
    }

    /// The pieces of the current manifest that readers need.
    pub(super) fn pieces(&self) -> Vec<Span> {
        let record = self.log.records().last();
        let Some((manifest, sections)) = record.and_then(|it| self.read_manifest(&it.manifest))
        else {
            return Vec::new();
        };
        let pieces = manifest.pieces_from(self.log.start, &sections);
        pieces.flatten().cloned().collect()
    }

    /// Those of [`Self::pieces`] that the store has lost.
    pub(super) fn lost_pieces(&self) -> Vec<Span> {
        if self.vanished.is_empty() {
            return Vec::new();
        }
        let mut pieces = self.pieces();
        pieces.retain(|piece| self.vanished.contains(&piece.name));
        pieces
    }

    pub(super) fn count(&mut self, event: &'static str) {
        if self.plan.is_printed {
            println!("{} ms: {event}", self.now);
        }
        *self.tally.entry(event).or_default() += 1;
    }

    /// The random part of a name. `names` counts the round's names so far.
    pub(super) fn random_name(&mut self, names: &mut u64) -> [u8; 16] {
        *names += 1;
        let number = if self.is(Twin::ReusesNames) {
            *names
        } else {
            self.random.next()
        };
        u128::from(number).to_be_bytes()
    }

    fn run(&mut self) -> Result<(), Violation> {
        let mut leaders = Vec::new();
        self.elect(&mut leaders);
        if self.plan.has_loss {
            self.run_with_loss(&mut leaders)?;
        } else {
            self.take_steps(STEPS, &mut leaders)?;
        }
        leaders.retain(|leader| leader.appended.is_some());
        leaders
            .iter_mut()
            .try_for_each(|leader| self.come_to_rest(leader))
    }

    /// Leaves a copy behind, runs on for a while, and then loses all but that copy.
    fn run_with_loss(&mut self, leaders: &mut Vec<Leader>) -> Result<(), Violation> {
        self.take_steps(STEPS / 3, leaders)?;
        let survivor = Survivor::of(&self.log);
        let manifest = survivor.and_then(|it| self.store.objects.get(&it.record.manifest).cloned());
        let lost_steps = self.random.index(STEPS / 3);
        self.take_steps(lost_steps, leaders)?;
        if let Some((survivor, manifest)) = survivor.zip(manifest) {
            self.count("losses");
            self.leave_behind(survivor.record.manifest, manifest);
            self.loss = Some(Loss::accept(survivor, &mut self.log, &self.store));
            self.generation.0 += 1;
            leaders.clear();
            self.elect(leaders);
            if leaders.is_empty() {
                return Err(Violation {
                    check: Check::Live,
                    detail: "no manifest can be rebuilt after the loss".into(),
                });
            }
        }
        self.take_steps(STEPS / 3, leaders)
    }

    /// At times lets the survivor's manifest outlast the objects that it lists, which random faults do too rarely.
    fn leave_behind(&mut self, mut name: ObjectName, manifest: Object) {
        match self.random.below(4) {
            // Every DELETE of it was refused.
            0 => {}
            // A failed round wrote the same lists, under a name that sorts last.
            1 => (name.round.generation, name.round.number) = (self.generation, u64::MAX),
            _ => return,
        }
        self.store.objects.insert(name, manifest);
    }

    fn take_steps(&mut self, count: usize, leaders: &mut Vec<Leader>) -> Result<(), Violation> {
        for _ in 0..count {
            self.now = self.now.plus(self.random.below(500));
            self.step(leaders);
            if self.plan.loses_pieces && self.random.percent(3) {
                self.lose_piece();
            }
            check::reads(self)?;
        }
        Ok(())
    }

    fn step(&mut self, leaders: &mut Vec<Leader>) {
        let chosen = self.random.index(leaders.len());
        match (self.random.below(100), leaders.get_mut(chosen)) {
            (0..8, _) => self.log.append(self.now, None),
            (8..18, _) => self.commit(),
            (18..55, _) => self.serve(leaders),
            (55..85, Some(leader)) => leader.advance(self),
            (85..92, Some(leader)) => leader.retain(self),
            (92..96, Some(leader)) => leader.sweep(self),
            (96, Some(leader)) => leader.fail(self),
            _ => self.replace_leader(leaders),
        }
    }

    /// Removes a piece that local retention has not reached from the store.
    fn lose_piece(&mut self) {
        let mut pieces = self.pieces();
        pieces.retain(|it| it.offsets.start.max(self.log.start) >= self.log.local_start);
        if let Some(piece) = pieces.get(self.random.index(pieces.len())) {
            self.store.objects.remove(&piece.name);
            self.vanished.insert(piece.name);
            self.count("lost pieces");
        }
    }

    /// Commits one more batch.
    fn commit(&mut self) {
        let Some(batch) = self.log.get(self.log.committed) else {
            return;
        };
        self.log.committed = self.log.committed.plus(1);
        if batch.record.is_some() && !self.is(Twin::SkipsFlush) {
            self.log.flushed = self.log.committed;
        }
    }

    /// Carries out one request, or fails it.
    fn serve(&mut self, leaders: &mut [Leader]) {
        let chosen = self.random.index(self.store.in_flight.len());
        let is_awaited = self
            .store
            .in_flight
            .get(chosen)
            .map(|it| it.sender.is_some());
        // A request that has no sender tends to stay in flight, so that it lands late.
        if is_awaited.is_none_or(|is_awaited| !is_awaited && self.random.percent(30)) {
            return;
        }
        let request = self.store.in_flight.swap_remove(chosen);
        let sender = request.sender;
        let (is_refused, is_answer_lost) = (self.random.percent(4), self.random.percent(3));
        if is_refused {
            self.count("refused requests");
        } else {
            if sender.is_none() && request.object.is_some() {
                self.count("late uploads");
            }
            self.store.carry_out(request);
        }
        if (is_refused || is_answer_lost)
            && let Some(leader) = leaders.iter_mut().find(|it| Some(it.id) == sender)
        {
            leader.fail(self);
        }
    }

    fn replace_leader(&mut self, leaders: &mut Vec<Leader>) {
        if self.random.percent(40) {
            return;
        }
        let (event, kept) = match self.random.below(3) {
            0 => ("failovers", self.log.committed),
            1 => ("restarts", self.log.end()),
            _ => ("power cuts", self.log.flushed),
        };
        self.count(event);
        if event == "failovers" {
            // Only the last leader lives on after it is deposed.
            leaders.retain_mut(|leader| leader.appended.take().is_some());
        } else {
            leaders.clear();
        }
        // An unreplicated log keeps its generation when it restarts.
        if event == "failovers" || self.random.percent(50) {
            self.generation.0 += 1;
        }
        let end = self.random.between(kept.0, self.log.end().0);
        self.log.take_over(Offset(end));
        self.elect(leaders);
    }

    fn elect(&mut self, leaders: &mut Vec<Leader>) {
        let id = self.random.next();
        leaders.extend(Leader::new(id, self.generation, self));
    }

    /// Ends the faults, publishes one more record, and checks what is left after its round and a listing.
    fn come_to_rest(&mut self, leader: &mut Leader) -> Result<(), Violation> {
        self.settle(leader)?;
        self.log.append(self.now, None);
        self.settle(leader)?;
        if let Some(loss) = &mut self.loss {
            loss.is_paused = false;
        }
        leader.sweep(self);
        self.settle(leader)?;
        check::at_rest(self)
    }

    /// Runs without faults until the leader has been idle for ten minutes.
    fn settle(&mut self, leader: &mut Leader) -> Result<(), Violation> {
        let mut idle = 0;
        for _ in 0..STEPS {
            self.now = self.now.plus(60_000);
            leader.advance(self);
            let is_idle = self.store.in_flight.is_empty() && self.log.committed == self.log.end();
            idle = if is_idle { idle + 1 } else { 0 };
            if idle == 10 {
                return check::reads(self);
            }
            while let Some(request) = self.store.in_flight.pop() {
                self.store.carry_out(request);
            }
            while self.log.committed < self.log.end() {
                self.commit();
            }
        }
        Err(Violation {
            check: Check::Live,
            detail: "an idle log never stops uploading".into(),
        })
    }
}
