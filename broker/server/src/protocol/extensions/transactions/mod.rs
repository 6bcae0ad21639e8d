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
                ChangeCall::TransactionInit(ask) => calls::init(client, &ask, caller).await,
                ChangeCall::TransactionAdd(ask) => calls::add(client, &ask, caller).await,
                ChangeCall::TransactionEnd(ask) => calls::end(client, &ask, caller).await,
                ChangeCall::TransactionAbort(ask) => calls::abort(client, &ask, caller).await,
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
        InspectCall::TransactionList(ask) => listings::list(client, &ask).await,
        InspectCall::TransactionDescribe(ask) => listings::describe(client, &ask).await,
        InspectCall::ShardProducers(ask) => producers::producers(client, names, &ask).await,
        InspectCall::ShardAbort(ask) => producers::abort(client, names, &ask).await,
    }
}
