//! Transactions that add, cancel and finish jobs, and their coordinator.

use std::collections::{BTreeMap, BTreeSet};

use felix_engine::groups::{
    Acks, ControlRefused, GroupReply, Item, JobName, JobWrite, JobWriteAction,
};
use felix_model::transaction::{Outcome, Step};

use super::Twin;
use super::clients::id_of;
use super::model::{Answer, Call, Phase};
use super::run::{Asked, Name, Pending, Run, bytes_of};
use crate::groups::queue::{GROUP, write};
use crate::groups::world::{BEGIN, control, name};

#[derive(Debug, Default)]
pub(super) struct Transaction {
    parts: BTreeMap<usize, Part>,
    /// Each call, with the answer that a commit stands for.
    calls: Vec<(Pending, Answer)>,
    /// The shards that have answered the `Begin`, and after the decision those that have answered the marker.
    answered: BTreeSet<usize>,
    /// The outcome, with its position in the coordinator's log.
    decision: Option<(Outcome, u64)>,
    /// The id that it adds, and the job's shard.
    added: Option<(Name, usize)>,
}

#[derive(Debug, Default)]
struct Part {
    acks: Vec<Item>,
    writes: Vec<JobWrite>,
}

impl Transaction {
    fn write(&mut self, shard: usize, action: JobWriteAction) {
        let part = self.parts.entry(shard).or_default();
        part.writes.push(write(action));
    }
}

impl Run {
    pub(super) fn start_transaction(&mut self) {
        let (added, cancelled) = (self.any_id(), self.any_id());
        if self.transactions.len() >= 2 || self.is_crowded(added) || self.is_crowded(cancelled) {
            return;
        }
        let mut transaction = Transaction::default();
        if self.once_in(2) {
            self.finish_in(&mut transaction);
        }
        // A transaction that finishes a job, cancels it and adds it again gets all three.
        let is_finished = transaction
            .calls
            .iter()
            .any(|((name, _), _)| *name == cancelled);
        if !is_finished && self.once_in(3) {
            let pointer = self.pointers.get(&cancelled).copied();
            let shard = pointer.unwrap_or_else(|| self.home(cancelled));
            let call = self.begin(cancelled, Call::Cancel { shard });
            transaction.calls.push((call, Answer::Applied));
            transaction.write(shard, JobWriteAction::Cancel(JobName::Id(id_of(cancelled))));
        }
        if transaction.parts.is_empty() || self.once_in(2) {
            self.add_in(&mut transaction, added);
        }
        let number = self.number();
        self.transactions.insert(number, transaction);
        self.advance_transaction(number);
    }

    fn finish_in(&mut self, transaction: &mut Transaction) {
        let Some(claim) = self.take_claim() else {
            return;
        };
        let (call, result) = self.begin_completion(claim);
        transaction.calls.push((call, Answer::Changed(true)));
        let part = transaction.parts.entry(claim.shard).or_default();
        part.acks.push(claim.item);
        if self.twin != Twin::TransactionWithoutResult {
            let (offset, result) = (claim.item.offset, Some(bytes_of(result)));
            transaction.write(claim.shard, JobWriteAction::Finish { offset, result });
        }
    }

    /// Adds a job whose key belongs to any shard. The client's knowledge of the id's pointer may be out of date.
    fn add_in(&mut self, transaction: &mut Transaction, id: Name) {
        let (home, shard) = (self.home(id), self.any_shard());
        let old = self.pointers.get(&id).copied();
        let number = |shard: usize| u32::try_from(shard).unwrap();
        let take = |target, pointed_to| JobWriteAction::Take {
            id: id_of(id),
            target,
            pointed_to,
        };
        if shard != home && self.twin != Twin::TransactionWithoutPointer {
            transaction.write(home, take(Some(number(shard)), old.map(number)));
        }
        if let Some(old) = old
            && old != shard
            && self.twin != Twin::TransactionWithoutOldShard
        {
            transaction.write(old, take(None, None));
        }
        let (call, job) = self.new_job(Some(id), shard);
        let add = JobWriteAction::Add {
            job,
            owner: "ann".into(),
            pointed_to: old.filter(|_| shard == home).map(number),
            request: None,
        };
        transaction.write(shard, add);
        transaction.calls.push((call, Answer::Changed(true)));
        transaction.added = Some((id, shard));
    }

    /// A transaction discards a dead letter on one shard, and adds its successor on another. A call that overlaps the
    /// transaction may come between the two, and so find the old job cancelled.
    pub(super) fn may_be_replaced(&self, (id, began): Pending, answer: Answer) -> bool {
        let mut added = self.transactions.values().filter_map(|it| it.added);
        matches!(answer, Answer::Found(_, Phase::Cancelled))
            && (added.any(|(added, _)| added == id) || self.transacted.get(&id) > Some(&began))
    }

    pub(super) fn advance_any_transaction(&mut self) {
        let index = self.below(2);
        let mut numbers = self.transactions.keys().cycle();
        if let Some(&number) = numbers.nth(index) {
            self.advance_transaction(number);
        }
    }

    pub(super) fn end_transactions(&mut self) {
        while let Some(&number) = self.transactions.keys().next() {
            self.advance_transaction(number);
            self.settle();
        }
    }

    /// Sends the current step to some shards, also to some that have answered it.
    fn advance_transaction(&mut self, number: u64) {
        let shards: Vec<usize> = self.transactions[&number].parts.keys().copied().collect();
        for shard in shards {
            let is_answered = self.transactions[&number].answered.contains(&shard);
            if self.once_in(5) == is_answered {
                self.send_control(number, shard);
            }
        }
    }

    fn send_control(&mut self, number: u64, shard: usize) {
        let position = self.number();
        let transaction = &self.transactions[&number];
        let (mut acks, mut writes) = (Acks::new(), Vec::new());
        let (control, asked) = match transaction.decision {
            Some((outcome, position)) => {
                let marker = control(Step::Marker(outcome), number, position);
                (marker, Asked::Marker(number))
            }
            None => {
                let part = &transaction.parts[&shard];
                acks.extend((!part.acks.is_empty()).then(|| (name(GROUP), part.acks.clone())));
                writes.clone_from(&part.writes);
                (control(BEGIN, number, position), Asked::Begin(number))
            }
        };
        let step = control.step;
        self.trace(format_args!(
            "shard {shard}: {number} {step:?} {acks:?} {writes:?}"
        ));
        let ticket = self.shards[shard].control_all(control, acks, Vec::new(), writes);
        self.trace(format_args!("  is {ticket:?}"));
        self.asked.insert((shard, ticket), asked);
    }

    pub(super) fn begun(&mut self, shard: usize, number: u64, reply: &GroupReply) {
        let (gives_up, position) = (self.once_in(8), self.number());
        let transaction = self.transactions.get_mut(&number);
        let Some(transaction) = transaction.filter(|it| it.decision.is_none()) else {
            return;
        };
        if matches!(reply, GroupReply::Control(Ok(()))) {
            transaction.answered.insert(shard);
        }
        let is_rejected = matches!(reply, GroupReply::Control(Err(ControlRefused::Rejected(_))));
        let outcome = match is_rejected || gives_up {
            true => Outcome::Abort,
            false if transaction.answered.len() == transaction.parts.len() => Outcome::Commit,
            false => return,
        };
        transaction.decision = Some((outcome, position));
        transaction.answered.clear();
    }

    pub(super) fn marked(&mut self, shard: usize, number: u64) {
        let Some(transaction) = self.transactions.get_mut(&number) else {
            return;
        };
        transaction.answered.insert(shard);
        if transaction.answered.len() < transaction.parts.len() {
            return;
        }
        let transaction = self.transactions.remove(&number).unwrap();
        let is_committed = matches!(transaction.decision, Some((Outcome::Commit, _)));
        self.note(if is_committed { "committed" } else { "aborted" }, true);
        for (call, answer) in transaction.calls {
            self.end(
                call,
                if is_committed {
                    answer
                } else {
                    Answer::Refused
                },
            );
        }
        if let Some((id, shard)) = transaction.added.filter(|_| is_committed) {
            let number = self.number();
            self.transacted.insert(id, number);
            self.pointers.remove(&id);
            self.pointers
                .extend((shard != self.home(id)).then_some((id, shard)));
        }
    }
}
