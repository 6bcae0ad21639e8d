//! Runs one stream: authenticates it, then reads requests and writes answers until it ends.

use std::sync::Arc;

use felix_wire::extension::Extension;
use felix_wire::session::{Heard, Refusal, Session, Ways};

use super::framed_stream::FramedStream;
use super::frames::{Frames, FramesEnded, RecvStream};
use crate::limits::ENDING_WAIT;
use crate::protocol::authenticate;
use crate::protocol::connection::Conn;
use crate::protocol::dispatch::{end_turn, handle_frame};
use crate::protocol::link::SendStream;
use crate::protocol::login::Over;
use crate::protocol::stream::StreamState;

/// Serves one stream. `send` is absent on a stream that only the client may write.
pub(crate) async fn serve(conn: Arc<Conn>, send: Option<Box<dyn SendStream>>, recv: RecvStream) {
    let Ok(permit) = Arc::clone(&conn.unknown).acquire_owned().await else {
        return;
    };
    let ways = if send.is_some() {
        Ways::Both
    } else {
        Ways::OneWay
    };
    let mut session = Session::new(ways);
    let mut wire = FramedStream::new(Frames::new(recv, session.accepts()), send);
    let opened = tokio::time::timeout(
        crate::limits::AUTHENTICATION_TIMEOUT,
        Box::pin(open(&conn, &mut session, &mut wire)),
    );
    let opened = opened.await;
    drop(permit);
    // Otherwise it was refused, is gone, or was silent for too long.
    if let Ok(Some(mut state)) = opened {
        wire.frames.accept(session.accepts());
        let ran = run(&mut state, &session, &mut wire).await;
        if ran == Ran::Revoked {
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
    conn: &Arc<Conn>,
    session: &mut Session,
    wire: &mut FramedStream,
) -> Option<StreamState> {
    let heard = match wire.frames.next().await {
        Ok(Some(frame)) => session.hear(frame),
        Ok(None) | Err(FramesEnded::Cut | FramesEnded::Lost) => return None,
        Err(FramesEnded::Refused(why)) => Heard::Refused(session.unreadable(why)),
    };
    let answer = match heard {
        Heard::Auth(message, offer) => match authenticate::authenticate(conn, &message).await {
            Ok((login, used)) => {
                let grant = conn.service.served.grant(&offer);
                session.open(grant.peer);
                if !wire.write(&mut vec![grant.answer.encode()]).await {
                    return None;
                }
                let state = StreamState::new(conn, login, used, grant.peer);
                if grant.peer.extensions.contains(Extension::Reauth) {
                    conn.keep_told(&state.answers, &state.client.principal);
                }
                if grant.peer.extensions.contains(Extension::Goaway) {
                    conn.warn_before_exit();
                }
                return Some(state);
            }
            Err(failure) => {
                conn.shared.metrics.auth_refused.increment(1);
                Some(offer.peer().error(failure).encode())
            }
        },
        Heard::Refused(Refusal { answer, .. }) => answer,
        // Before `auth` a session hears nothing else.
        Heard::Publish(_) | Heard::Request(_) | Heard::Extension { .. } => None,
    };
    wire.write(&mut answer.into_iter().collect()).await;
    None
}

/// How a stream came to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ran {
    /// Everything is said, or nobody is there any more.
    Out,
    /// What it rests on was revoked.
    Revoked,
}

async fn run(state: &mut StreamState, session: &Session, wire: &mut FramedStream) -> Ran {
    let mut out = Vec::new();
    let mut finished = false;
    let mut ending = false;
    // Nobody reads a stream any more that has said all it will, but its client may still go away.
    let gone = wire.gone();
    tokio::pin!(gone);
    let login = Arc::clone(&state.login);
    let moved = login.changed();
    tokio::pin!(moved);
    loop {
        // One comparison a turn, however many requests it holds.
        if login.serial() != state.seen() {
            moved.set(login.changed());
            if let Some(Over::Revoked(_)) = state.check_login() {
                return Ran::Revoked;
            }
        }
        while !ending && !state.answers.is_full() {
            match wire.frames.buffered() {
                Ok(Some(frame)) => ending = handle_frame(state, session, frame).await.is_break(),
                Ok(None) => {
                    // What came with the request that was refused is refused as well.
                    ending = state.has_refused();
                    break;
                }
                Err(error) => {
                    if let FramesEnded::Refused(why) = error {
                        state.answers_refusal(session.unreadable(why));
                    }
                    ending = true;
                }
            }
        }
        end_turn(state).await;
        let taken = state.answers.take(&mut out);
        if !out.is_empty() && !wire.write_while(&login, &mut out).await {
            return Ran::Out;
        }
        if taken.is_err() || ((ending || finished) && state.answers.is_idle()) {
            // A client takes the end of the stream to mean that its unacknowledged publishes have reached their shards.
            state.client.router.settle().await;
            return Ran::Out;
        }
        tokio::select! {
            biased;
            () = state.answers.ready() => {}
            () = &mut moved => {}
            () = &mut gone, if finished => return Ran::Out,
            more = wire.frames.fill(), if !ending && !finished && !state.answers.is_full() => {
                match more {
                    Ok(true) => {}
                    Ok(false) => finished = true,
                    Err(_) => return Ran::Out,
                }
            }
        }
    }
}

/// Says why the stream ends, once what was accepted on it is answered.
async fn end_revoked(state: &mut StreamState, wire: &mut FramedStream) {
    let Some(over) = state.login.over() else {
        return;
    };
    state.answers.ends_with(over.failure());
    // Polls and fetches that wait are taken back.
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
    // What waits for records may wait for long: the last word is said without it.
    match tokio::time::timeout(ENDING_WAIT / 2, settled).await {
        Ok(true) => {}
        Ok(false) => return,
        // Behind a part of a frame nothing can be said.
        Err(_) if !written => return wire.cut(),
        Err(_) => out.clear(),
    }
    out.push(state.peer.error(over.failure()).encode());
    wire.write(&mut out).await;
}
