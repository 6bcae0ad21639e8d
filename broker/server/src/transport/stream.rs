//! Runs one stream: authenticates it, then reads requests and writes answers until it ends.

use std::sync::Arc;

use felix_wire::extension::Extension;
use felix_wire::session::{ClientFrame, Refusal, Session, StreamDirection};

use super::framed_stream::FramedStream;
use super::frames::{Frames, FramesEnded, RecvStream};
use super::idle_sender::IdleSender;
use crate::limits::ENDING_WAIT;
use crate::protocol::authenticate;
use crate::protocol::connection::ClientConnection;
use crate::protocol::dispatch::{Stopped, end_turn, handle_frames};
use crate::protocol::link::SendStream;
use crate::protocol::login::LoginEnded;
use crate::protocol::stream::StreamState;

/// Serves one stream. `send` is `None` for a unidirectional stream.
pub(crate) async fn serve(
    connection: Arc<ClientConnection>,
    send: Option<Box<dyn SendStream>>,
    recv: RecvStream,
) {
    let Ok(permit) = Arc::clone(&connection.unknown).acquire_owned().await else {
        return;
    };
    let ways = if send.is_some() {
        StreamDirection::Both
    } else {
        StreamDirection::OneWay
    };
    let mut session = Session::new(ways);
    let mut wire = FramedStream::new(Frames::new(recv, session.accepts()), send);
    let opened = tokio::time::timeout(
        crate::limits::AUTHENTICATION_TIMEOUT,
        Box::pin(open(&connection, &mut session, &mut wire)),
    );
    let opened = opened.await;
    drop(permit);
    // There is nothing to serve if the client was refused, has disconnected or has timed out.
    if let Ok(Some(mut state)) = opened {
        wire.frames.accept(session.accepts());
        let exit = run(&mut state, &session, &mut wire).await;
        if exit == Exit::Revoked {
            let last = end_revoked(&mut state, &mut wire);
            if tokio::time::timeout(ENDING_WAIT, last).await.is_err() {
                wire.cut();
            }
        }
    }
    wire.frames.stop();
    wire.finish().await;
}

async fn open(
    connection: &Arc<ClientConnection>,
    session: &mut Session,
    wire: &mut FramedStream,
) -> Option<StreamState> {
    let heard = match wire.frames.next().await {
        Ok(Some(frame)) => session.hear(frame),
        Ok(None) | Err(FramesEnded::Cut | FramesEnded::Lost) => return None,
        Err(FramesEnded::Refused(why)) => ClientFrame::Refused(session.unreadable(why)),
    };
    let answer = match heard {
        ClientFrame::Auth(message, offer) => {
            match authenticate::authenticate(connection, &message).await {
                Ok((login, used)) => {
                    let grant = connection.service.grant(&offer);
                    session.open(grant.peer);
                    // This comes before the answer, because the client's next stream relies on what it notes.
                    let state = StreamState::new(connection, login, used, grant.peer);
                    if !wire.write(&mut vec![grant.answer.encode()]).await {
                        return None;
                    }
                    if grant.peer.extensions.contains(Extension::Reauth) {
                        connection
                            .register_for_expiry_warnings(&state.answers, &state.client.principal);
                    }
                    if grant.peer.extensions.contains(Extension::Goaway) {
                        connection.warn_before_exit();
                    }
                    return Some(state);
                }
                Err(failure) => {
                    connection.shared.metrics.auth_refused.increment(1);
                    Some(offer.peer().error(failure).encode())
                }
            }
        }
        ClientFrame::Refused(Refusal { answer, .. }) => answer,
        // A session yields no requests before `auth`.
        ClientFrame::Publish(_) | ClientFrame::Request(_) | ClientFrame::Extension { .. } => None,
    };
    wire.write(&mut answer.into_iter().collect()).await;
    None
}

/// Why a stream ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    /// All answers were sent, or the stream broke.
    Closed,
    /// The stream's token was revoked.
    Revoked,
}

async fn run(state: &mut StreamState, session: &Session, wire: &mut FramedStream) -> Exit {
    let mut out = Vec::new();
    let mut finished = false;
    let mut ending = false;
    // Once the client has finished sending, the broker stops reading the stream. This future detects if the client
    // leaves after that.
    let gone = wire.gone();
    tokio::pin!(gone);
    let login = Arc::clone(&state.login);
    let login_changed = login.changed();
    tokio::pin!(login_changed);
    let idle_sender = IdleSender::new(&state.answers);
    loop {
        // Check the login once for each batch of frames, not for each request.
        if login.serial() != state.seen() {
            login_changed.set(login.changed());
            if let Some(LoginEnded::Revoked(_)) = state.check_login() {
                return Exit::Revoked;
            }
        }
        let mut has_backlog = false;
        if !ending {
            ending = match handle_frames(state, session, || wire.frames.buffered()).await {
                // End the stream only once the buffer is empty, so that requests queued behind a refused request are
                // refused too.
                Ok(Stopped::Drained) => state.has_refused(),
                Ok(Stopped::Full) => {
                    has_backlog = true;
                    false
                }
                Err(FramesEnded::Refused(why)) => {
                    state.send_refusal(session.unreadable(why));
                    true
                }
                Ok(Stopped::Ends) | Err(_) => true,
            };
        }
        end_turn(state).await;
        let taken = state.answers.take(&mut out);
        if !out.is_empty() && !wire.write_while(&login, &mut out).await {
            return Exit::Closed;
        }
        if taken.is_err() || ((ending || finished) && state.answers.is_idle()) {
            // Wait for pending requests first. When the stream ends, the client assumes that its unacknowledged
            // publishes have reached their shards.
            state.client.router.settle().await;
            return Exit::Closed;
        }
        let has_room = !state.answers.is_full();
        if has_backlog && has_room {
            // The client may send nothing more until the requests in the buffer are answered.
            continue;
        }
        // In any other state, this task has more to do after an answer than to send it.
        let is_reading = !ending && !finished && has_room;
        if is_reading {
            wire.lend_to(&idle_sender);
        }
        let mut is_broken = false;
        tokio::select! {
            biased;
            () = state.answers.ready() => {}
            () = &mut login_changed => {}
            () = &mut gone, if finished => is_broken = true,
            more = wire.frames.fill(), if is_reading => {
                match more {
                    Ok(true) => {}
                    Ok(false) => finished = true,
                    Err(_) => is_broken = true,
                }
            }
        }
        if is_reading {
            out.extend(wire.take_back(&idle_sender));
        }
        if is_broken || (!out.is_empty() && !wire.write_while(&login, &mut out).await) {
            return Exit::Closed;
        }
    }
}

/// Sends the answers to accepted requests, then the revocation error.
async fn end_revoked(state: &mut StreamState, wire: &mut FramedStream) {
    let Some(over) = state.login.over() else {
        return;
    };
    state.answers.ends_with(over.failure());
    // Cancel waiting polls and fetches.
    state.client.polls.end();
    state.gone.cancel();
    let mut out = Vec::new();
    let mut written = true;
    let settled = async {
        loop {
            let taken = state.answers.take(&mut out);
            written = false;
            if !wire.write(&mut out).await {
                return false;
            }
            written = true;
            if taken.is_err() || state.answers.is_idle() {
                return true;
            }
            state.answers.ready().await;
        }
    };
    // A request may wait a long time for records. After the timeout, send the revocation error without waiting for that
    // request's answer.
    match tokio::time::timeout(ENDING_WAIT / 2, settled).await {
        Ok(true) => {}
        Ok(false) => return,
        // A frame may be half written, so no other frame can follow it.
        Err(_) if !written => return wire.cut(),
        Err(_) => out.clear(),
    }
    out.push(state.peer.error(over.failure()).encode());
    wire.write(&mut out).await;
}
