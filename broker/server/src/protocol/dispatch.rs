//! Passes each frame of an authenticated stream to the code that decodes its kind of request.

use std::ops::ControlFlow;

use felix_wire::extension::{Extension, Request};
use felix_wire::frame::Incoming;
use felix_wire::session::{ClientFrame, Session};

use super::extensions::calls::StreamCaller;
use super::extensions::families::{Family, Turn};
use super::extensions::{caches, commits, members, raw, reauth};
use super::stream::StreamState;
use super::{publish, published};
use crate::operations::caller::Caller as _;
use crate::operations::{groups, kafka, transactions};

/// Why [`handle_frames`] stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// No further frame is buffered.
    Drained,
    /// The stream must send answers before it reads more requests.
    Full,
    /// The caller must send the pending answers and end the stream.
    Ends,
}

/// Handles the frames that `next` has buffered. Call [`end_turn`] afterwards.
pub(crate) async fn handle_frames<E>(
    state: &mut StreamState,
    session: &Session,
    mut next: impl FnMut() -> Result<Option<Incoming>, E>,
) -> Result<Stopped, E> {
    loop {
        let frame = match gather_key_calls(state, &mut next)? {
            ControlFlow::Break(stopped) => return Ok(stopped),
            ControlFlow::Continue(frame) => frame,
        };
        if handle_frame(state, session, frame).await.is_break() {
            return Ok(Stopped::Ends);
        }
    }
}

/// Adds the calls on single keys to their runs, and continues with the first frame that is something else.
fn gather_key_calls<E>(
    state: &mut StreamState,
    next: &mut impl FnMut() -> Result<Option<Incoming>, E>,
) -> Result<ControlFlow<Stopped, Incoming>, E> {
    let takes_calls = state.peer.extensions.contains(Extension::Requests) && state.is_logged_in();
    let room = state.answers.room();
    let mut gathered = 0;
    let result = loop {
        if gathered == room {
            break Ok(ControlFlow::Break(Stopped::Full));
        }
        match next() {
            Ok(Some(Incoming::Extension(frame))) if takes_calls => {
                match state.calls.push_frame(frame, &state.answers) {
                    Ok(()) => gathered += 1,
                    Err(frame) => break Ok(ControlFlow::Continue(Incoming::Extension(frame))),
                }
            }
            Ok(Some(frame)) => break Ok(ControlFlow::Continue(frame)),
            Ok(None) => break Ok(ControlFlow::Break(Stopped::Drained)),
            Err(error) => break Err(error),
        }
    };
    if gathered > 0 {
        state.answers.calls_begin(gathered);
    }
    result
}

async fn handle_frame(
    state: &mut StreamState,
    session: &Session,
    frame: Incoming,
) -> ControlFlow<()> {
    let heard = session.hear(frame);
    if !matches!(heard, ClientFrame::Publish(_)) {
        // Submit the gathered publishes first. This request may depend on them, or may change the
        // token.
        submit_publishes(state).await;
    }
    match heard {
        ClientFrame::Publish(binary) => publish::binary(state, binary).await,
        // Boxed, so that an idle stream does not hold memory for the largest request's future.
        ClientFrame::Request(message) => Box::pin(published::answer(state, message)).await,
        ClientFrame::Extension {
            correlation,
            request,
        } => match request {
            Request::PublishRecords(records) => publish::records(state, correlation, records).await,
            Request::Call(call) => {
                let caller = StreamCaller::new(&state.answers, correlation);
                match state.refusal() {
                    Some(failure) => caller.fail(failure),
                    None => state.calls.push(call, caller),
                }
            }
            Request::Renew(renew) => Box::pin(reauth::renew(state, correlation, renew)).await,
        },
        ClientFrame::Refused(refusal) => {
            let ends = refusal.ends;
            state.send_refusal(refusal);
            if ends {
                return ControlFlow::Break(());
            }
        }
        // This cannot happen, because the session accepts `auth` only once.
        ClientFrame::Auth(..) => return ControlFlow::Break(()),
    }
    ControlFlow::Continue(())
}

/// Submits the requests that [`handle_frames`] has gathered. Call it when no further frame is buffered.
pub(crate) async fn end_turn(state: &mut StreamState) {
    submit_publishes(state).await;
    if !state.calls.is_empty() {
        let calls = state.calls.take();
        Box::pin(submit_calls(state, calls)).await;
    }
}

async fn submit_publishes(state: &mut StreamState) {
    if !state.publishes.is_empty() {
        Box::pin(state.publishes.submit(&state.client)).await;
    }
}

/// Submits the calls that were read together, without waiting for their answers.
pub(crate) async fn submit_calls(state: &StreamState, calls: Vec<Family>) {
    let client = &state.client;
    for family in calls {
        match family {
            Family::Keys(names, run) => run.submit(client, &names).await,
            Family::Caches(turn) => Box::pin(caches::turn(client, turn)).await,
            Family::Groups(Turn { names, requests }) => {
                let connection = state.connection.id;
                let extensions = state.peer.extensions;
                let calls = groups::calls::submit(client, connection, extensions, &names, requests);
                Box::pin(calls).await;
            }
            Family::Commits(turn) => Box::pin(commits::turn(client, turn)).await,
            Family::Members(turn) => members::turn(state, turn),
            Family::Transactions(Turn { names, requests }) => {
                Box::pin(transactions::dispatch::submit(client, &names, requests)).await;
            }
            Family::Raw(turn) => Box::pin(raw::turn(state, turn)).await,
            Family::KafkaGroups(Turn { names, requests }) => {
                Box::pin(kafka::groups::submit(client, &names, requests)).await;
            }
        }
    }
}
