//! An in-memory stream with a slow subscriber. Each new leader starts empty, and the subscriber is told of every dropped record.
//!
//! The log stays empty and only decides when the leader changes. The lease that stops the old leader is the server's, and
//! is tested with real processes.

use felix_engine::{
    AckWhen, Append, Draft, Effect, Input, Overflow, ProducerTable, Shard, ShardOptions, Start,
    Ticket,
};
use felix_journal::LogReader;
use felix_model::Offset;

use super::Twin;
use super::life::Reading;
use super::machine::{Machine, Opened, batch_of, number_of};
use super::subscription::Subscription;
use crate::check::Check;
use crate::pool::{Pool, Report};

/// About a dozen batches. A subscriber may fall behind by half of that.
const RING_BYTES: u64 = 4_000;

#[derive(Default)]
pub(super) struct Memory {
    serving: Option<(Shard, LogReader)>,
    subscription: Subscription,
    /// Records are numbered across all leaders.
    published: u64,
    /// The number of this leader's first record.
    first: u64,
}

impl Reading for Memory {
    const LANES: &'static [&'static str] = &["data"];

    fn new(_: &mut Machine) -> Self {
        Self::default()
    }

    fn open(&mut self, machine: &mut Machine, lanes: Vec<Opened>) -> Result<(), String> {
        let lane = lanes.into_iter().next().ok_or("no log")?;
        self.first = self.published;
        if self.serving.is_none() {
            let overflow = machine.random.pick([Overflow::DropNew, Overflow::DropOld]);
            let options = ShardOptions::memory(RING_BYTES, RING_BYTES / 2, overflow);
            self.serving = Some((Shard::new(options, ProducerTable::new(1)), lane.log));
            self.subscription.disconnect();
        }
        Ok(())
    }

    fn act(&mut self, machine: &mut Machine, ending: bool) {
        if ending || machine.random.percent(30) {
            let log = self.serving.as_ref().map(|(_, log)| log);
            if let Some(input) = log.and_then(|log| self.subscription.step(Start::Earliest, log)) {
                self.tell(machine, input);
            }
        } else if let Ok(batch) = Draft::from_log(batch_of(self.published)) {
            let append = Append {
                ticket: Ticket(self.published),
                batch,
                expected: None,
                producer: None,
                ack: AckWhen::Committed,
            };
            self.published += 1;
            machine.tally.sent += 1;
            self.tell(machine, Input::Append(append));
        }
    }

    fn handle_report(&mut self, _: &mut Machine, _: usize, _: Report) {}

    fn pools(&mut self) -> &mut [Pool] {
        &mut []
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn stop(&mut self, _: &mut Machine) {}

    fn gone(&mut self, machine: &mut Machine) -> Vec<Pool> {
        if !machine.plan.is(Twin::KeepMemory) {
            self.serving = None;
        }
        Vec::new()
    }

    fn is_settled(&self) -> bool {
        let serving = self.serving.as_ref();
        serving.is_none_or(|(shard, _)| Subscription::has_caught_up(shard))
    }

    fn judge(&mut self, _: &mut Machine) {}
}

impl Memory {
    fn tell(&mut self, machine: &mut Machine, input: Input) {
        let mut effects = Vec::new();
        if let Some((shard, _)) = &mut self.serving {
            shard.handle(machine.now, input, &mut effects);
        }
        for effect in effects {
            if let Effect::Reply { ticket, outcome } = effect {
                machine.tally.acked += 1;
                let offset = outcome.ok().and_then(|appended| appended.base());
                self.check_offset(machine, Some(ticket.0), offset);
            }
            if let Effect::Deliver { from, mut lost, .. } = effect {
                if machine.plan.is(Twin::DropSilently) {
                    lost = 0;
                }
                let next = self.subscription.next;
                machine
                    .findings
                    .expect(next.plus(lost) == from, Check::Memory, || {
                        format!("the subscriber went from {next} to {from} and lost {lost}")
                    });
            }
            for record in self.subscription.handle_effect(&effect) {
                machine.tally.delivered += 1;
                self.check_offset(machine, number_of(&record), Some(record.offset));
            }
        }
    }

    /// A leader has only the records that were published to it, from offset 0.
    fn check_offset(&self, machine: &mut Machine, number: Option<u64>, offset: Option<Offset>) {
        let first = self.first;
        let what =
            format!("record {number:?} is at {offset:?} on a leader that began with {first}");
        machine.transcript.say(format_args!("{what}"));
        let is_right = offset.is_some_and(|offset| number == Some(first + offset.0));
        machine.findings.expect(is_right, Check::Memory, || what);
    }
}
