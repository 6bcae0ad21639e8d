//! Takes all steps of a commit at once, if its logs are idle single copies on this broker.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use felix_engine::transactions::{
    Call, CoordinatorReply, Input, Participant, Record, Steps, TransactionalId,
};
use felix_journal::Chain;
use felix_model::transaction::{Control, Stamp};

use super::{TransactionShard, Unknown, Writes, draft, position_of};
use crate::clock::steady;
use crate::logs::log::{Log, Store};

/// A participant's open shard on this broker, with the writes that it is to get.
pub(crate) struct LocalParticipant {
    pub(crate) log: Log,
    /// Gives the shard a `Begin` with the writes, or a marker. For a `Begin`, it returns whether all of that is now
    /// queued in `log`.
    pub(crate) submit: Box<dyn FnMut(Control) -> bool + Send>,
}

impl TransactionShard {
    /// Like [`Self::call`], for a commit in one request whose participants are all in `local`. It takes one flush if
    /// their logs can form a chain with the coordinator's.
    pub(crate) fn commit_locally(
        self: &Arc<Self>,
        store: &Store,
        mut local: Vec<LocalParticipant>,
        id: TransactionalId,
        call: Call,
        writes: BTreeMap<Participant, Writes>,
        done: impl FnOnce(CoordinatorReply) + Send + 'static,
    ) {
        let stream = Arc::clone(&self.lock().stream);
        let own = stream.log();
        // A chain reports in this order, so the participants have committed when the coordinator asks them.
        let logs = local.iter().map(|it| &it.log).chain(&own);
        let Some(mut chain) = store.chain(logs) else {
            return self.call(id, call, writes, done);
        };
        let steps = self.with(|machine, _| {
            let ticket = machine.remember(writes, done);
            let (now, effects) = (steady(), &mut machine.effects);
            machine.core.call_in_steps(now, ticket, id, call, effects)
        });
        if let Some(steps) = steps {
            self.take_steps(&steps, &mut chain, &mut local);
        }
    }

    /// Returns `None` if it stops early. The coordinator then goes on from the listing.
    fn take_steps(
        self: &Arc<Self>,
        steps: &Steps,
        chain: &mut Chain<'_>,
        local: &mut [LocalParticipant],
    ) -> Option<()> {
        // Set once the decision is appended, and thus before either record can be committed.
        let decided = Arc::new(OnceLock::<Record>::new());
        let (id, is_decided) = (steps.id.clone(), Arc::clone(&decided));
        let number = self.append(&steps.id, &steps.listing, move |position| {
            is_decided.get().is_none().then_some(match position {
                Ok(position) => Input::Written { id, position },
                Err(Unknown) => Input::Close,
            })
        })?;
        chain.end_step();

        let begin = steps.begin(number);
        local
            .iter_mut()
            .all(|it| (it.submit)(begin))
            .then_some(())?;
        chain.end_step();

        let decision = steps.decision(number);
        let (id, stored) = (steps.id.clone(), Arc::clone(&decided));
        let commits = self.lock().metrics.transactions_committed.clone();
        let position = self.append(&steps.id, &decision, move |position| {
            let record = stored.get()?.clone();
            let Ok(Some(position)) = position else {
                return Some(Input::Close);
            };
            commits.increment(1);
            Some(Input::Committed {
                id,
                record,
                position,
            })
        })?;
        decided.get_or_init(|| decision);
        chain.end_step();

        let marker = steps.marker(number, position);
        for participant in local {
            (participant.submit)(marker);
        }
        Some(())
    }

    /// Appends an id's record, and returns its position unless it is refused. `answer` turns the outcome into an input.
    fn append(
        self: &Arc<Self>,
        id: &TransactionalId,
        record: &Record,
        answer: impl FnOnce(Result<Option<Stamp>, Unknown>) -> Option<Input> + Send + 'static,
    ) -> Option<Stamp> {
        let (stream, generation) = {
            let machine = self.lock();
            (Arc::clone(&machine.stream), machine.generation)
        };
        let coordinator = Arc::clone(self);
        let tell = move |position| answer(position).map(|input| coordinator.request(input));
        let Some(batch) = draft(id, Some(record)) else {
            tell(Ok(None));
            return None;
        };
        let done = move |outcome, _| _ = tell(position_of(outcome, generation));
        let end = stream.append_now(batch, Box::new(done))?;
        Some(Stamp { generation, end })
    }
}
