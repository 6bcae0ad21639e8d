//! Decodes the calls that open, end and list transactions.

mod calls;

use std::sync::Arc;

use felix_wire::error::Failure;
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::families::{ChangeCall, InspectCall, TransactionCall, Turn};
use crate::operations::client::Client;
use crate::operations::transactions::{listings, producers};

/// Submits the calls that were read together. Calls for one transactional id keep their order.
pub(crate) async fn turn(client: &Arc<Client>, Turn { names, requests }: Turn<TransactionCall>) {
    for (call, caller) in requests {
        if let Err(failure) = client.check_tenant(names.tenant()) {
            caller.fail(failure);
            continue;
        }
        match call {
            TransactionCall::Change(call) => match call {
                ChangeCall::TransactionInit(request) => calls::init(client, &request, caller).await,
                ChangeCall::TransactionAdd(request) => calls::add(client, &request, caller).await,
                ChangeCall::TransactionCommit(request) => {
                    calls::commit(client, request, caller).await
                }
                ChangeCall::TransactionEnd(request) => calls::end(client, &request, caller).await,
                ChangeCall::TransactionAbort(request) => {
                    calls::abort(client, &request, caller).await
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
