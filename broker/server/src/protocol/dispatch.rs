//! Passes each frame of an authenticated stream to the code that decodes its kind of request.

use std::ops::ControlFlow;

use felix_wire::extension::Request;
use felix_wire::frame::Incoming;
use felix_wire::session::{Heard, Session};

use super::extensions::calls::{Caller, Family, Gathered};
use super::extensions::{
    caches, commits, groups, kafka_groups, members, raw, reauth, transactions,
};
use super::stream::StreamState;
use super::{publish, published};

/// Handles one frame. On `Break`, the caller sends the pending answers and ends the stream.
pub(crate) async fn handle_frame(
    state: &mut StreamState,
    session: &Session,
    frame: Incoming,
) -> ControlFlow<()> {
    let heard = session.hear(frame);
    if !matches!(heard, Heard::Publish(_)) {
        // Submit the gathered publishes first. This request may depend on them, or may change the
        // token.
        submit_publishes(state).await;
    }
    match heard {
        Heard::Publish(binary) => publish::binary(state, binary).await,
        // Boxed, so that an idle stream does not hold memory for the largest request's future.
        Heard::Request(message) => Box::pin(published::answer(state, message)).await,
        Heard::Extension {
            correlation,
            request,
        } => match request {
            Request::PublishRecords(records) => publish::records(state, correlation, records).await,
            Request::Call(call) => {
                let caller = Caller::new(&state.answers, correlation);
                match state.refusal() {
                    Some(failure) => caller.fail(failure),
                    None => state.calls.push(call, caller),
                }
            }
            Request::Renew(renew) => Box::pin(reauth::renew(state, correlation, renew)).await,
        },
        Heard::Refused(refusal) => {
            let ends = refusal.ends;
            state.send_refusal(refusal);
            if ends {
                return ControlFlow::Break(());
            }
        }
        // This cannot happen, because the session accepts `auth` only once.
        Heard::Auth(..) => return ControlFlow::Break(()),
    }
    ControlFlow::Continue(())
}

/// Submits the requests that [`handle_frame`] has gathered. Call it when no further frame is buffered.
pub(crate) async fn end_turn(state: &mut StreamState) {
    submit_publishes(state).await;
    if !state.calls.is_empty() {
        let calls = std::mem::take(&mut state.calls);
        Box::pin(submit_calls(state, calls)).await;
    }
}

async fn submit_publishes(state: &mut StreamState) {
    if !state.publishes.is_empty() {
        Box::pin(state.publishes.submit(&state.client)).await;
    }
}

/// Submits the calls that were read together, without waiting for their answers.
pub(crate) async fn submit_calls(state: &StreamState, calls: Gathered) {
    for (family, turn) in calls.0 {
        match family {
            Family::Caches => caches::turn(&state.client, turn).await,
            Family::Groups => Box::pin(groups::calls(state, turn)).await,
            Family::Commits => Box::pin(commits::turn(&state.client, turn)).await,
            Family::Members => members::turn(state, turn),
            Family::Transactions => Box::pin(transactions::turn(&state.client, turn)).await,
            Family::Raw => raw::turn(state, turn).await,
            Family::KafkaGroups => Box::pin(kafka_groups::calls(&state.client, turn)).await,
        }
    }
}
