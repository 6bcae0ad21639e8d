//! Passes on the cache calls that did not join a run when their frames were read: those on many keys, and those from
//! this process.

use std::sync::Arc;

use felix_wire::extension::requests::Reply;

use super::families::Turn;
use crate::operations::cache::{self, Callbacks, Run};
use crate::operations::caller::Caller as _;
use crate::operations::client::Client;
use crate::operations::families::CacheCall;

/// Submits the calls on one cache that were read together.
pub(crate) async fn turn(client: &Arc<Client>, Turn { names, requests }: Turn<CacheCall>) {
    let mut run = Run::new(Callbacks, requests.len());
    for (call, caller) in requests {
        let done = |outcome| caller.answer(outcome);
        match call {
            CacheCall::CacheGet(request) => run.push_call(&names, request, done),
            CacheCall::CachePut(request) => run.push_call(&names, request, done),
            CacheCall::CacheDelete(request) => run.push_call(&names, request, done),
            CacheCall::CounterAdd(request) => run.push_call(&names, request, done),
            CacheCall::CounterGet(request) => run.push_call(&names, request, done),
            CacheCall::CounterDelete(request) => run.push_call(&names, request, done),
            CacheCall::CacheList(request) => {
                Box::pin(cache::list_entries(client, &names, request, done)).await
            }
            CacheCall::CounterList(request) => {
                Box::pin(cache::list_counters(client, &names, request, done)).await
            }
            CacheCall::TransactionGet(request) => {
                Box::pin(cache::get_for_transaction(client, &names, request, done)).await;
            }
            CacheCall::CacheGetMany(request) => {
                let client = Arc::clone(client);
                let names = names.clone();
                tokio::spawn(async move {
                    done(
                        cache::get_many(&client, &names, request)
                            .await
                            .map(Reply::CacheGetMany),
                    );
                });
            }
        }
    }
    run.submit(client, &names).await;
}
