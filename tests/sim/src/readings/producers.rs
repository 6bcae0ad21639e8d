//! Idempotent producers, native and Kafka, that resend every unanswered batch. The log must hold each batch once, in order.

use std::collections::BTreeMap;

use felix_engine::{
    AckWhen, Append, AppendRefused, Appended, CloseReason, Draft, Effect, Input, KafkaObserved,
    KafkaProduced, Produced, ProducerSnapshot, ProducerTable, Shard, Ticket, payload_digest,
};
use felix_journal::LogReader;
use felix_model::{
    BatchBuilder, BatchHeader, BatchOptions, InternalHeaders, NativeProducer, Offset, Payloads,
    ProducerId, ProducerStamp, records_from_payloads,
};

use super::Twin;
use super::life::Reading;
use super::machine::{Machine, Opened, number_of, store};
use crate::check::Check;
use crate::pool::{Pool, Report};
use crate::world::observed;

/// Producers with an even id are native. The others use Kafka.
const PRODUCERS: u64 = 4;

/// Unanswered batches of one producer. A shard remembers no more for a Kafka producer.
const WINDOW: u64 = 5;

#[derive(Default)]
pub(super) struct Producers {
    serving: Option<(Shard, LogReader)>,
    pools: Vec<Pool>,
    snapshot: Option<ProducerSnapshot>,
    producers: BTreeMap<u64, Producer>,
    /// The producer and the sequence of each unanswered append.
    asked: BTreeMap<Ticket, (u64, u64)>,
}

#[derive(Default)]
struct Producer {
    /// The offset of each acknowledged batch, by sequence.
    acked: Vec<Offset>,
    /// The sequence to send next.
    next: u64,
    /// How many different batches it has sent.
    sent: u64,
}

impl Producer {
    fn oldest_unanswered(&self) -> u64 {
        self.acked.len() as u64
    }

    fn rewind(&mut self) {
        self.next = self.oldest_unanswered();
    }
}

impl Reading for Producers {
    const LANES: &'static [&'static str] = &["data"];

    fn new(_: &mut Machine) -> Self {
        Self::default()
    }

    fn open(&mut self, machine: &mut Machine, lanes: Vec<Opened>) -> Result<(), String> {
        let lane = lanes.into_iter().next().ok_or("no log")?;
        let mut table = ProducerTable::new(8);
        let mut from = Offset::ZERO;
        if let Some(snapshot) = self.snapshot.as_ref().filter(|it| it.end <= lane.end) {
            snapshot.restore(&mut table);
            from = snapshot.end;
        }
        if machine.plan.is(Twin::ForgetProducers) {
            from = lane.end;
        }
        for batch in lane.batches.iter().filter(|batch| batch.base >= from) {
            let header = batch.log().and_then(|log| BatchHeader::parse(log).ok());
            if let Some(produced) = header.as_ref().and_then(KafkaProduced::of) {
                table.observe_kafka(KafkaObserved {
                    produced,
                    base: batch.base,
                    end: batch.end,
                });
            } else if let Some(seen) = observed(batch) {
                table.observe(seen);
            }
        }
        self.serving = Some((lane.shard(machine, table), lane.log));
        self.pools = vec![lane.pool];
        Ok(())
    }

    fn act(&mut self, machine: &mut Machine, ending: bool) {
        if machine.random.percent(2) {
            let shard = self.serving.as_ref().map(|(shard, _)| shard);
            self.snapshot = shard.map(ProducerSnapshot::of);
        }
        let id = machine.random.below(PRODUCERS);
        let producer = self.producers.entry(id).or_default();
        let sequence = producer.next;
        // A shard accepts any first sequence from an unknown Kafka producer, so send the first batch alone.
        let window = if producer.acked.is_empty() { 1 } else { WINDOW };
        if sequence >= producer.oldest_unanswered() + window
            || (ending && sequence == producer.sent)
        {
            return;
        }
        producer.next += 1;
        producer.sent = producer.sent.max(producer.next);
        machine.tally.sent += 1;
        let ticket = Ticket(machine.instant());
        let Some(mut append) = append(ticket, id, sequence) else {
            let what = "a batch cannot be built".to_owned();
            return machine.findings.report(Check::Bytes, what);
        };
        if machine.plan.is(Twin::IgnoreSequence) {
            append.producer = None;
        }
        self.asked.insert(ticket, (id, sequence));
        self.tell(machine, Input::Append(append));
    }

    fn handle_report(&mut self, machine: &mut Machine, _: usize, report: Report) {
        self.tell(machine, report.into());
    }

    fn pools(&mut self) -> &mut [Pool] {
        &mut self.pools
    }

    fn has_failed(&self) -> bool {
        let serving = self.serving.as_ref();
        serving.is_some_and(|(shard, _)| shard.is_poisoned())
    }

    fn stop(&mut self, machine: &mut Machine) {
        let reason = CloseReason::Stopping;
        self.tell(machine, Input::Close { reason });
    }

    fn gone(&mut self, _: &mut Machine) -> Vec<Pool> {
        self.serving = None;
        self.asked.clear();
        self.producers.values_mut().for_each(Producer::rewind);
        std::mem::take(&mut self.pools)
    }

    fn is_settled(&self) -> bool {
        let mut producers = self.producers.values();
        self.asked.is_empty() && producers.all(|it| it.oldest_unanswered() == it.sent)
    }

    fn judge(&mut self, machine: &mut Machine) {
        let Some((_, log)) = &self.serving else {
            return;
        };
        let log = machine.read(log);
        for (id, producer) in &self.producers {
            let stored = log
                .iter()
                .filter_map(|record| Some((number_of(record)?, record.offset)))
                .filter(|(number, _)| number % PRODUCERS == *id)
                .map(|(number, offset)| (number / PRODUCERS, offset));
            let stored: Vec<_> = stored.collect();
            let acked: Vec<_> = (0..).zip(producer.acked.iter().copied()).collect();
            machine
                .findings
                .expect(stored == acked, Check::Idempotent, || {
                    format!("producer {id} was told {acked:?}, and the log has {stored:?}")
                });
        }
    }
}

impl Producers {
    fn tell(&mut self, machine: &mut Machine, input: Input) {
        let mut effects = Vec::new();
        if let Some((shard, _)) = &mut self.serving {
            shard.handle(machine.now, input, &mut effects);
        }
        for effect in effects {
            store(&mut self.pools, &effect);
            if let Effect::Reply { ticket, outcome } = effect {
                self.answered(machine, ticket, outcome);
            }
        }
    }

    fn answered(
        &mut self,
        machine: &mut Machine,
        ticket: Ticket,
        outcome: Result<Appended, AppendRefused>,
    ) {
        let Some((id, sequence)) = self.asked.remove(&ticket) else {
            return;
        };
        let what = format!("batch {sequence} of producer {id}: {outcome:?}");
        machine.transcript.say(format_args!("{what}"));
        machine.tally.duplicates += u64::from(matches!(outcome, Ok(Appended::Duplicate { .. })));
        let producer = self.producers.entry(id).or_default();
        match outcome.map(Appended::base) {
            Err(
                AppendRefused::UnknownProducer
                | AppendRefused::SequenceExpired { .. }
                | AppendRefused::SequenceReused { .. },
            ) => {
                let what = format!("the shard has forgotten {what}");
                machine.findings.report(Check::Idempotent, what);
            }
            Err(AppendRefused::SequenceGap { expected })
                if expected < producer.oldest_unanswered() =>
            {
                let what = format!("an acknowledged batch is gone before {what}");
                machine.findings.report(Check::Idempotent, what);
            }
            Ok(_) if sequence != producer.oldest_unanswered() => {}
            // One answer in ten is lost on its way.
            Ok(Some(base)) if machine.random.percent(90) => {
                machine.tally.acked += 1;
                producer.acked.push(base);
                producer.next = producer.next.max(sequence + 1);
            }
            Ok(_) | Err(_) => producer.rewind(),
        }
    }
}

/// A batch of one record, whose value names its producer and sequence.
fn append(ticket: Ticket, id: u64, sequence: u64) -> Option<Append> {
    let value = (sequence * PRODUCERS + id).to_be_bytes();
    let producer = ProducerId(id);
    let (batch, produced) = if id.is_multiple_of(2) {
        let internal = InternalHeaders {
            publisher: None,
            sequence: Some(NativeProducer { producer, sequence }),
        };
        let payloads = Payloads::build([value.as_slice()]).ok()?;
        let log = records_from_payloads(&payloads, None, 0, &internal).ok()?;
        let produced = Produced {
            producer,
            sequence,
            digest: payload_digest([value.as_slice()]),
        };
        (Draft::from_log(log), Some(produced))
    } else {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(ProducerStamp {
                id: producer,
                epoch: 0,
                base_sequence: sequence.try_into().ok()?,
            }),
            ..BatchOptions::default()
        });
        builder.push(0, None, Some(&value), &[]).ok()?;
        (Draft::from_kafka(builder.finish().ok()?), None)
    };
    Some(Append {
        ticket,
        batch: batch.ok()?,
        expected: None,
        producer: produced,
        ack: AckWhen::Committed,
    })
}
