//! Passes each call that opens, ends or lists transactions to the code that serves it.

use std::sync::Arc;

use felix_wire::error::Failure;
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::{changes, listings, producers};
use crate::operations::caller::Caller;
use crate::operations::client::Client;
use crate::operations::families::{ChangeCall, InspectCall, TransactionCall};

/// Submits the calls that were read together. Calls for one transactional id keep their order.
pub(crate) async fn submit(
    client: &Arc<Client>,
    names: &Names,
    calls: Vec<(TransactionCall, impl Caller)>,
) {
    for (call, caller) in calls {
        if let Err(failure) = client.check_tenant(names.tenant()) {
            caller.fail(failure);
            continue;
        }
        match call {
            TransactionCall::Change(call) => match call {
                ChangeCall::TransactionInit(request) => {
                    changes::init(client, &request, caller).await
                }
                ChangeCall::TransactionAdd(request) => changes::add(client, &request, caller).await,
                ChangeCall::TransactionCommit(request) => {
                    changes::commit(client, &request, caller).await
                }
                ChangeCall::TransactionEnd(request) => changes::end(client, request, caller).await,
                ChangeCall::TransactionAbort(request) => {
                    changes::abort(client, &request, caller).await
                }
            },
            TransactionCall::Inspect(call) => {
                let client = Arc::clone(client);
                let names = names.clone();
                tokio::spawn(async move { caller.reply(inspect(&client, &names, call).await) });
            }
        }
    }
}

async fn inspect(client: &Arc<Client>, names: &Names, call: InspectCall) -> Result<Reply, Failure> {
    match call {
        InspectCall::TransactionList(request) => listings::list(client, &request).await,
        InspectCall::TransactionDescribe(request) => listings::describe(client, &request).await,
        InspectCall::ShardProducers(request) => producers::producers(client, names, &request).await,
        InspectCall::ShardAbort(request) => producers::abort(client, names, &request).await,
    }
}
