//! Passes on the cache calls that did not join a run when their frames were read: those on many keys, and those from
//! this process.

use std::sync::Arc;

use felix_wire::extension::requests::Reply;

use super::families::{CacheCall, Turn};
use crate::operations::cache::{self, Callbacks, Run};
use crate::operations::client::Client;

/// Submits the calls on one cache that were read together.
pub(crate) async fn turn(client: &Arc<Client>, Turn { names, requests }: Turn<CacheCall>) {
    let mut run = Run::new(Callbacks, requests.len());
    for (call, caller) in requests {
        let done = |outcome| caller.answer(outcome);
        match call {
            CacheCall::CacheGet(ask) => run.push_call(&names, ask, done),
            CacheCall::CachePut(ask) => run.push_call(&names, ask, done),
            CacheCall::CacheDelete(ask) => run.push_call(&names, ask, done),
            CacheCall::CounterAdd(ask) => run.push_call(&names, ask, done),
            CacheCall::CounterGet(ask) => run.push_call(&names, ask, done),
            CacheCall::CounterDelete(ask) => run.push_call(&names, ask, done),
            CacheCall::CacheList(ask) => {
                Box::pin(cache::list_entries(client, &names, ask, done)).await
            }
            CacheCall::CounterList(ask) => {
                Box::pin(cache::list_counters(client, &names, ask, done)).await
            }
            CacheCall::TransactionGet(ask) => {
                Box::pin(cache::get_for_transaction(client, &names, ask, done)).await;
            }
            CacheCall::CacheGetMany(ask) => {
                let client = Arc::clone(client);
                let names = names.clone();
                tokio::spawn(async move {
                    done(
                        cache::get_many(&client, &names, ask)
                            .await
                            .map(Reply::CacheGetMany),
                    );
                });
            }
        }
    }
    run.submit(client, &names).await;
}
