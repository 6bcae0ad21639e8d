//! Decodes the calls that open, end and list transactions.

mod calls;
mod listings;
mod shards;

use std::sync::Arc;

use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::Ask;

use super::calls::Turn;
use crate::operations::client::Client;

/// Submits the calls that were read together. Calls for one transactional id keep their order.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "dispatch sends only this family's calls here"
)]
pub(crate) async fn turn(client: &Arc<Client>, Turn { names, requests }: Turn) {
    for (ask, caller) in requests {
        if let Err(failure) = client.check_tenant(names.tenant()) {
            caller.fail(failure);
            continue;
        }
        match ask {
            Ask::TransactionInit(ask) => calls::init(client, &ask, caller).await,
            Ask::TransactionAdd(ask) => calls::add(client, &ask, caller).await,
            Ask::TransactionEnd(ask) => calls::end(client, &ask, caller).await,
            Ask::TransactionAbort(ask) => calls::abort(client, &ask, caller).await,
            ask => {
                let (client, names) = (Arc::clone(client), names.clone());
                tokio::spawn(async move {
                    let reply = match ask {
                        Ask::TransactionList(ask) => listings::list(&client, &ask).await,
                        Ask::TransactionDescribe(ask) => listings::describe(&client, &ask).await,
                        Ask::ShardProducers(ask) => shards::producers(&client, &names, &ask).await,
                        Ask::ShardAbort(ask) => shards::abort(&client, &names, &ask).await,
                        _ => Err(Failure::new(
                            Code::Forbidden,
                            "only brokers may make this call",
                        )),
                    };
                    caller.answer(reply.map_err(Into::into));
                });
            }
        }
    }
}
