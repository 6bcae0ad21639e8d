//! The requests of a group's workers, and what they do with the answers.

use felix_engine::groups::{
    Delivery, GroupRefused, GroupReply, GroupRequest, Holder, Input, Item, Poll, Settle, Ticket,
    Verb,
};
use felix_model::Offset;

use super::{Asked, Workers, group};
use crate::check::Check;
use crate::history::group::{Delivered, Settled};
use crate::readings::Twin;
use crate::readings::machine::Machine;

impl Workers {
    pub(super) fn work(&mut self, machine: &mut Machine, ending: bool) {
        let index = machine.random.index(self.workers.len());
        let Some(worker) = self.workers.get(index) else {
            return;
        };
        let has_work = !worker.holds.is_empty();
        match machine.random.below(10) {
            0..=4 if !worker.is_polling && (!ending || !has_work) => {
                self.poll(machine, index, ending);
            }
            5..=7 if has_work => self.acknowledge(machine, index),
            8 if has_work && !ending => self.give_back(machine, index),
            9 if !ending && machine.random.percent(20) => self.leave(machine, index),
            _ => {}
        }
    }

    fn ask(&mut self, machine: &mut Machine, asked: Asked, ask: GroupRequest) {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        machine
            .transcript
            .say(format_args!("ask {}: {ask:?}", ticket.0));
        self.asked.insert(ticket, asked);
        self.tell(
            machine,
            Input::Ask {
                ticket,
                request: ask,
            },
        );
    }

    fn poll(&mut self, machine: &mut Machine, index: usize, ending: bool) {
        let visibility_ms = machine.random.pick([20, 100, 400]);
        let Some(worker) = self.workers.get_mut(index) else {
            return;
        };
        worker.is_polling = true;
        let poll = Poll {
            group: group(),
            holder: Holder {
                connection: worker.connection,
                member: Some(index.to_be_bytes().as_slice().into()),
            },
            max_records: 1 + u32::try_from(machine.random.below(5)).unwrap_or(0),
            wait_ms: if ending {
                0
            } else {
                machine.random.pick([0, 30, 300])
            },
            visibility_ms,
            reclaim: machine.random.percent(10),
            is_busy: false,
            worker_age_ms: 0,
            record_bytes_max: 1 << 20,
            bytes_max: 1 << 20,
        };
        if poll.reclaim {
            self.checker.reclaims(index as u64);
        }
        let asked = Asked::Poll {
            worker: index,
            asked: self.checker.now(),
            at: machine.now,
            visibility_ms,
        };
        self.ask(machine, asked, GroupRequest::Poll(poll));
    }

    fn acknowledge(&mut self, machine: &mut Machine, index: usize) {
        let Some(worker) = self.workers.get_mut(index) else {
            return;
        };
        let count = 1 + machine.random.index(worker.holds.len());
        let taken: Vec<(u64, u32)> = worker.holds.drain(..count).collect();
        if machine.strikes(Twin::DropAck, 20) {
            for (offset, _) in taken {
                self.checker.acked(offset, Settled::Done, machine.now.0);
            }
            return;
        }
        let asked = Asked::Ack(taken.iter().map(|(offset, _)| *offset).collect());
        self.ask(machine, asked, settle(Verb::Ack, &taken));
    }

    fn give_back(&mut self, machine: &mut Machine, index: usize) {
        let Some(worker) = self.workers.get_mut(index) else {
            return;
        };
        let at = machine.random.index(worker.holds.len());
        let taken = worker.holds.swap_remove(at);
        self.checker.given_back(taken.0);
        let delay_ms = machine.random.pick([0, 10, 200]);
        let ask = settle(Verb::Nack { delay_ms }, &[taken]);
        self.ask(machine, Asked::Other, ask);
    }

    /// Makes a worker drop its records and reconnect.
    fn leave(&mut self, machine: &mut Machine, index: usize) {
        let polls = self.asked.iter().filter_map(|(ticket, asked)| match asked {
            Asked::Poll { worker, .. } if *worker == index => Some(*ticket),
            Asked::Poll { .. } | Asked::Ack(_) | Asked::Other => None,
        });
        for ticket in polls.collect::<Vec<_>>() {
            self.tell(machine, Input::Forget { ticket });
        }
        if let Some(worker) = self.workers.get_mut(index) {
            worker.connection = self.next_connection;
            self.next_connection += 1;
            worker.holds.clear();
        }
    }

    pub(super) fn answered(&mut self, machine: &mut Machine, ticket: Ticket, answer: GroupReply) {
        machine
            .transcript
            .say(format_args!("answer {}: {answer:?}", ticket.0));
        let Some(asked) = self.asked.remove(&ticket) else {
            let what = format!("got an answer with no pending request: {answer:?}");
            return machine.findings.report(Check::Liveness, what);
        };
        match (asked, answer) {
            (
                Asked::Poll {
                    worker,
                    asked,
                    at,
                    visibility_ms,
                },
                GroupReply::Records(deliveries),
            ) => {
                if let Some(worker) = self.workers.get_mut(worker) {
                    worker.is_polling = false;
                }
                let until_ms = at.plus(visibility_ms).0;
                self.handed_out(machine, worker, asked, until_ms, deliveries);
            }
            (Asked::Poll { worker, .. }, GroupReply::Refused(_)) => {
                if let Some(worker) = self.workers.get_mut(worker) {
                    worker.is_polling = false;
                }
            }
            (Asked::Ack(offsets), GroupReply::Settled(results)) => {
                for (offset, result) in offsets.into_iter().zip(results) {
                    let outcome = if result.is_ok() {
                        machine.tally.acked += 1;
                        Settled::Done
                    } else {
                        Settled::Refused
                    };
                    self.checker.acked(offset, outcome, machine.now.0);
                }
            }
            (Asked::Ack(offsets), GroupReply::Refused(refused)) => {
                // Closing does not wait for pending writes to the group log.
                let outcome =
                    if matches!(refused, GroupRefused::OutcomeUnknown | GroupRefused::Closed) {
                        Settled::Unknown
                    } else {
                        Settled::Refused
                    };
                for offset in offsets {
                    self.checker.acked(offset, outcome, machine.now.0);
                }
            }
            (Asked::Other, _) => {}
            (_, answer) => {
                let what = format!("got the wrong kind of answer: {answer:?}");
                machine.findings.report(Check::Group, what);
            }
        }
    }

    fn handed_out(
        &mut self,
        machine: &mut Machine,
        index: usize,
        asked: u64,
        until_ms: u64,
        mut deliveries: Vec<Delivery>,
    ) {
        if machine.plan.is(Twin::BackToFront) {
            deliveries.reverse();
        }
        for delivery in deliveries {
            let offset = delivery.record.offset.0;
            let attempts = if machine.plan.is(Twin::FreshAttempts) {
                1
            } else {
                delivery.attempts
            };
            if machine.strikes(Twin::SkipRecord, 5) {
                let ask = settle(Verb::Ack, &[(offset, delivery.attempts)]);
                self.ask(machine, Asked::Other, ask);
                continue;
            }
            machine.tally.delivered += 1;
            self.checker.delivered(Delivered {
                consumer: index as u64,
                offset,
                attempts,
                asked,
                at_ms: machine.now.0,
                until_ms,
            });
            if let Some(worker) = self.workers.get_mut(index) {
                worker.holds.retain(|(held, _)| *held != offset);
                worker.holds.push((offset, delivery.attempts));
            }
        }
    }
}

fn settle(verb: Verb, items: &[(u64, u32)]) -> GroupRequest {
    let item = |&(offset, attempts): &(u64, u32)| Item {
        offset: Offset(offset),
        attempts,
    };
    GroupRequest::Settle(Settle {
        group: group(),
        verb,
        items: items.iter().map(item).collect(),
        holder: None,
    })
}
