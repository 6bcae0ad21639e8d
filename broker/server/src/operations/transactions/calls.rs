//! Takes the calls that change a transaction to its coordinator, and charges them there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_engine::transactions::{Call, CoordinatorReply, Participant, Refused, TransactionalId};
use felix_model::routing::transaction_shard;
use felix_model::transaction::{Outcome, WRITES_BYTES_MAX};
use felix_wire::error::Failure;

use super::abandoned::is_bound_to_connection;
use super::costs::charge;
use super::{coordinator, local};
use crate::logs::stream::StreamSpec;
use crate::logs::stream::shard::StreamActor;
use crate::logs::transactions::Writes;
use crate::operations::client::Client;
use crate::operations::submit::{Request, Target, submit};

/// A call that passed its checks.
pub(crate) struct Admitted {
    pub(crate) id: TransactionalId,
    pub(crate) call: Call,
    pub(crate) writes: BTreeMap<Participant, Writes>,
}

/// The coordinator's answer.
pub(crate) struct ThrottledReply {
    pub(crate) answer: CoordinatorReply,
    /// How long the client must pause to keep to its quotas.
    pub(crate) throttle_ms: u64,
}

impl Admitted {
    pub(crate) fn new(id: TransactionalId, call: Call) -> Self {
        let writes = BTreeMap::new();
        Self { id, call, writes }
    }

    /// Submits the call, without waiting for its answer.
    pub(crate) async fn submit(
        self,
        client: &Arc<Client>,
        done: impl FnOnce(Result<ThrottledReply, Failure>) + Send + 'static,
    ) {
        let to = Target {
            client,
            handle: client.shared.transactions.handle(&client.shared.shards),
            shard: transaction_shard(&self.id.tenant, &self.id.id),
        };
        submit(
            to,
            Submitted {
                admitted: self,
                done,
            },
        )
        .await;
    }
}

struct Submitted<D> {
    admitted: Admitted,
    done: D,
}

impl<D: FnOnce(Result<ThrottledReply, Failure>) + Send + 'static> Request for Submitted<D> {
    type Spec = StreamSpec;

    /// An estimate. The writes keep their whole frame in memory, but the frame's size is not known here.
    fn bytes(&self) -> usize {
        let writes = &self.admitted.writes;
        let jobs = writes.values().flat_map(|it| &it.jobs);
        let records = writes.values().flat_map(|it| &it.records);
        let carried = jobs.map(|it| &it.job.value).chain(records);
        match writes.is_empty() {
            true => 64 * 1024,
            false => WRITES_BYTES_MAX + carried.map(bytes::Bytes::len).sum::<usize>(),
        }
    }

    async fn serve(self, to: Target<'_, StreamSpec>, actor: &Arc<StreamActor>) {
        let Self { admitted, done } = self;
        let Admitted {
            id,
            mut call,
            writes,
        } = admitted;
        let coordinator = match coordinator(&to.client.shared, to.shard, actor).await {
            Ok(coordinator) => coordinator,
            Err(failure) => return done(Err(failure)),
        };
        let shared = &to.client.shared;
        let local = Box::pin(local::open(shared, actor, &id, &call, &writes)).await;
        let charged = match charge(to.client, &coordinator, actor, &id, &call, &writes) {
            Ok(charged) => charged,
            Err(failure) => return done(Err(failure)),
        };
        if charged.rejection.is_some()
            && let Call::End {
                outcome, prepared, ..
            }
            | Call::OneRequest {
                outcome, prepared, ..
            } = &mut call
        {
            *outcome = Outcome::Abort;
            *prepared = BTreeSet::new();
        }
        let opener = is_bound_to_connection(&call).then(|| {
            let transactions = Arc::clone(&to.client.transactions);
            (transactions, id.clone(), Arc::downgrade(&coordinator))
        });
        let local = local.filter(|_| charged.rejection.is_none());
        let done = move |mut answer: CoordinatorReply| {
            // A call that ran out of time may have opened the transaction too.
            if let (Some((open, id, coordinator)), Ok(_) | Err(Refused::Busy), Some(number)) =
                (opener, &answer.result, answer.stamp)
            {
                open.opened(id, coordinator, number);
            }
            if let Some(rejection) = charged.rejection.filter(|_| answer.result.is_ok()) {
                answer.result = Err(Refused::Rejected(rejection));
            }
            done(Ok(ThrottledReply {
                answer,
                throttle_ms: charged.throttle_ms,
            }));
        };
        match local {
            Some(local) => {
                coordinator.commit_locally(&shared.shards.store, local, id, call, writes, done);
            }
            None => coordinator.call(id, call, writes, done),
        }
    }

    fn refuse(self, _: Target<'_, StreamSpec>, failure: Failure) {
        (self.done)(Err(failure));
    }
}
