//! Serves the calls about the catalogue. Each may wait for the control plane, so it runs on a task of its own.

use std::sync::Arc;

use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use crate::operations::caller::Caller as _;
use crate::operations::families::CatalogueCall;
use crate::operations::manage;
use crate::protocol::extensions::calls::StreamCaller;
use crate::protocol::stream::StreamState;

pub(super) fn start(state: &StreamState, names: Names, call: CatalogueCall, caller: StreamCaller) {
    let client = Arc::clone(&state.client);
    let token = state.login.holder().token.0.unwrap_or_default();
    let gone = state.gone.clone();
    let answering = Box::pin(async move {
        match call {
            CatalogueCall::CatalogueGet(request) => {
                let got = manage::get(&client, &names, &request).await;
                caller.reply(got.map(Reply::CatalogueGet));
            }
            CatalogueCall::CatalogueList(request) => {
                let listing = manage::list(&client, &names, &request);
                if let Some(listed) = gone.run_until_cancelled(listing).await {
                    caller.reply(listed.map(Reply::CatalogueList));
                }
            }
            CatalogueCall::CatalogueCreate(request) => {
                let created = manage::create(&client, &token, &names, &request).await;
                caller.reply(created.map(Reply::CatalogueCreate));
            }
            CatalogueCall::CatalogueChange(request) => {
                let changed = manage::change(&client, &token, &names, &request).await;
                caller.reply(changed.map(Reply::CatalogueChange));
            }
            CatalogueCall::CatalogueDelete(request) => {
                let deleted = manage::delete(&client, &token, &names, &request).await;
                caller.reply(deleted.map(Reply::CatalogueDelete));
            }
        }
    });
    state.connection.tasks.spawn(answering);
}
