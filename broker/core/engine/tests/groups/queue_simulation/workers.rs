//! Workers that claim jobs, and then finish them, fail them or die.

use felix_engine::groups::{DeadLetterSelection, GroupReply, GroupRequest, Settle, Verb};
use felix_engine::groups::{Item, Poll};
use felix_model::Offset;

use super::model::{Answer, Call, Serial};
use super::run::{ATTEMPTS_MAX, Asked, IDS, Pending, Run, bytes_of, number_in};
use super::{KEEP_MS, Twin};
use crate::groups::queue::{GROUP, completion};
use crate::groups::world::{holder, name, poll};

#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) shard: usize,
    pub(super) item: Item,
    serial: Serial,
    worker: u64,
}

impl Run {
    pub(super) fn poll(&mut self, shard: usize) {
        let (worker, at, number) = (self.pick(&[1, 2, 3]), self.now, self.number());
        let poll = Poll {
            visibility_ms: self.pick(&[2_000, 10_000]),
            ..poll(GROUP, holder(worker, None), self.pick(&[1, 3, 8]))
        };
        let sequential = false;
        let claim = GroupRequest::Claim { poll, sequential };
        self.ask(shard, claim, Asked::Poll { worker, at, number });
    }

    pub(super) fn polled(
        &mut self,
        shard: usize,
        worker: u64,
        at: u64,
        number: u64,
        reply: GroupReply,
    ) {
        let GroupReply::Records(deliveries) = reply else {
            return self.fail(format!("a poll got {reply:?}"));
        };
        for delivery in deliveries {
            let (offset, attempts) = (delivery.record.offset, delivery.attempts);
            let serial = number_in(&delivery.record.value.unwrap());
            self.note("delivered from a copy", offset.0 < self.shards[shard].start);
            let name = self.sent[&serial].name;
            // The answer to an add that replaces the job can overtake that to a poll.
            if self.replaced.get(&name).is_none_or(|added| *added < number) {
                let first_at = (attempts == 1).then_some(at);
                let call = self.begin(name, Call::Start { serial, first_at });
                self.end(call, Answer::Changed(true));
            }
            self.count_attempts(serial, attempts);
            self.claims.push(Claim {
                shard,
                item: Item { offset, attempts },
                serial,
                worker,
            });
        }
    }

    pub(super) fn count_attempts(&mut self, serial: Serial, attempts: u32) {
        let number = self.number();
        let sent = self.sent.get_mut(&serial).unwrap();
        sent.attempts = attempts;
        if attempts >= ATTEMPTS_MAX {
            let model = self.models.get_mut(&sent.name).unwrap();
            model.mortal.insert(serial, number);
        }
    }

    pub(super) fn take_claim(&mut self) -> Option<Claim> {
        let index = self.below(self.claims.len().max(1));
        (!self.claims.is_empty()).then(|| self.claims.swap_remove(index))
    }

    pub(super) fn work(&mut self) {
        for _ in 0..3 {
            let Some(claim) = self.take_claim() else {
                return;
            };
            let reason = None;
            let verb = match self.below(12) {
                0 => continue,
                1 => {
                    self.claims.push(claim);
                    Verb::Progress(bytes_of(claim.serial))
                }
                2..4 => {
                    self.count_attempts(claim.serial, ATTEMPTS_MAX);
                    Verb::Bury { reason }
                }
                4..6 => {
                    let delay_ms = Some(self.pick(&[0, 500, 3 * KEEP_MS]));
                    Verb::Fail { delay_ms, reason }
                }
                _ => {
                    self.finish(claim);
                    continue;
                }
            };
            self.ask(claim.shard, settlement(claim, verb), Asked::Ignored);
        }
    }

    /// Begins a call that finishes the job, and returns it with its result.
    pub(super) fn begin_completion(&mut self, claim: Claim) -> (Pending, u64) {
        let (serial, result) = (claim.serial, self.number());
        let name = self.sent[&serial].name;
        (self.begin(name, Call::Complete { serial, result }), result)
    }

    pub(super) fn finish(&mut self, claim: Claim) {
        let (call, result) = self.begin_completion(claim);
        let verb = match self.twin == Twin::AckWithoutResult {
            true => Verb::Ack,
            false => completion(bytes_of(result)),
        };
        self.ask(claim.shard, settlement(claim, verb), Asked::Complete(call));
    }

    /// Redrives a job that may be a dead letter, also one whose id has a new job by now.
    pub(super) fn redrive(&mut self) {
        let back = self.below(3);
        let sent = self.sent.iter();
        let sent = sent.filter(|(_, it)| it.name < IDS || back == 2);
        let mut mortal = sent.filter(|(_, it)| it.attempts >= ATTEMPTS_MAX && it.offset.is_some());
        let Some((&serial, sent)) = mortal.nth_back(back % 2) else {
            return;
        };
        let redrive = GroupRequest::Redrive {
            group: name(GROUP),
            which: DeadLetterSelection::These(vec![Offset(sent.offset.unwrap())]),
        };
        let shard = sent.shard;
        let call = self.begin(sent.name, Call::Redrive(serial));
        self.ask(shard, redrive, Asked::Redrive(call));
    }
}

fn settlement(claim: Claim, verb: Verb) -> GroupRequest {
    GroupRequest::Settle(Settle {
        group: name(GROUP),
        verb,
        items: vec![claim.item],
        holder: Some(holder(claim.worker, None)),
    })
}
