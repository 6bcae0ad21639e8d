//! Writes a subscription's or watch's events for as long as its token is valid.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_auth::Principal;
use felix_model::Offset;
use felix_wire::error::Failure;
use felix_wire::message::ShardMoved;
use felix_wire::negotiate::Ending;

use super::link::{ClientGone, SendStream};
use super::login::{Login, LoginEnded, LoginState};
use super::stream::StreamState;
use crate::limits::{ENDING_WAIT, SMALL_FRAME_BYTES};
use crate::logs::cluster::{Cluster, ShardKey};
use crate::operations::shared::BrokerContext;

/// Redirects a reader to the shard's leader. If this broker is the leader, the address is left out,
/// so that the client keeps using its current address.
pub(crate) fn moved(
    shared: &BrokerContext,
    key: &ShardKey,
    subscription_id: u64,
    resume_from: Option<Offset>,
) -> Ending {
    let mut moved = ShardMoved {
        subscription_id,
        resume_from: resume_from.map(|offset| offset.0),
        node_id: None,
        addr: None,
        generation: 0,
    };
    let cluster = shared.shards.cluster();
    if let Ok((id, owner)) = Cluster::leader(&cluster.catalogue.current(), key) {
        moved.node_id = Some(owner.node_id);
        moved.addr = owner.addr.filter(|_| id != cluster.me);
        moved.generation = owner.generation;
    }
    Ending::Moved(moved)
}

/// A reader's permission check. It runs again whenever the token is renewed.
type PermissionCheck = Box<dyn Fn(&Principal) -> Result<(), Failure> + Send + Sync>;

/// Tracks whether a reader's login still allows it to read.
pub(crate) struct ReadAccess {
    login: Arc<Login>,
    /// The login's change counter (`serial`) at the last check.
    seen: u64,
    needs: PermissionCheck,
}

/// Why a reader must stop.
#[derive(Debug)]
pub(crate) enum AccessEnded {
    /// The token expired. The client can resume with a new one.
    Expired,
    /// The token was revoked, or the renewed token lacks the permission.
    Refused(Failure),
}

impl ReadAccess {
    /// Ties a reader to the login of the requesting stream. The caller must have checked that the stream's current
    /// principal passes `needs`.
    pub(crate) fn on(
        state: &StreamState,
        needs: impl Fn(&Principal) -> Result<(), Failure> + Send + Sync + 'static,
    ) -> Self {
        Self {
            login: Arc::clone(&state.login),
            seen: state.seen(),
            needs: Box::new(needs),
        }
    }

    pub(crate) fn login(&self) -> &Arc<Login> {
        &self.login
    }

    /// Like [`Self::check`], but does not mark the change as seen, so the next check reports it again. A reader uses
    /// this when it must reach a resumable position before it stops.
    pub(crate) fn peek(&mut self) -> Result<(), AccessEnded> {
        let seen = self.seen;
        let checked = self.check();
        self.seen = seen;
        checked
    }

    /// Checks the login again if it has changed. If it has not, the call costs only one comparison.
    pub(crate) fn check(&mut self) -> Result<(), AccessEnded> {
        let serial = self.login.serial();
        if serial == self.seen {
            return Ok(());
        }
        self.seen = serial;
        match self.login.now() {
            LoginState::For(principal) => (self.needs)(&principal).map_err(AccessEnded::Refused),
            LoginState::Ended(LoginEnded::Expired) => Err(AccessEnded::Expired),
            LoginState::Ended(over @ LoginEnded::Revoked(_)) => {
                Err(AccessEnded::Refused(over.failure()))
            }
        }
    }
}

/// Writes whole frames. After a revocation, the client has `ENDING_WAIT` to read them before the stream is reset.
pub(crate) async fn write_until_revoked(
    send: &mut (dyn SendStream + 'static),
    login: &Login,
    chunks: &mut Vec<Bytes>,
) -> Result<(), ClientGone> {
    gather_small(chunks);
    let written = {
        let writing = send.write_all(chunks);
        tokio::pin!(writing);
        tokio::select! {
            biased;
            written = &mut writing => Some(written),
            () = revoked(login) => tokio::time::timeout(ENDING_WAIT, writing).await.ok(),
        }
    };
    chunks.clear();
    written.unwrap_or_else(|| {
        send.cut();
        Err(ClientGone)
    })
}

/// Writes the last frame and finishes the event stream. Resets the stream if the client does not read in time.
pub(crate) async fn write_ending(send: &mut (dyn SendStream + 'static), mut last: Option<Bytes>) {
    // Ignore write errors, because a client that has disconnected needs no final frame.
    match tokio::time::timeout(ENDING_WAIT, send.write_all(last.as_mut_slice())).await {
        Ok(_) => send.finish(),
        Err(_) => send.cut(),
    }
}

/// Resolves when the login is revoked. Expiry does not interrupt a write.
async fn revoked(login: &Login) {
    match login.is_over().await {
        LoginEnded::Revoked(_) => {}
        LoginEnded::Expired => std::future::pending().await,
    }
}

/// Joins consecutive small frames into one chunk, because the transport scans its list of chunks for every datagram.
pub(crate) fn gather_small(frames: &mut Vec<Bytes>) {
    if frames.len() < 2 {
        return;
    }
    let mut gathered: Vec<Bytes> = Vec::with_capacity(frames.len());
    let mut run = BytesMut::new();
    for frame in frames.drain(..) {
        if frame.len() <= SMALL_FRAME_BYTES {
            run.extend_from_slice(&frame);
        } else {
            if !run.is_empty() {
                gathered.push(run.split().freeze());
            }
            gathered.push(frame);
        }
    }
    if !run.is_empty() {
        gathered.push(run.freeze());
    }
    *frames = gathered;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_frames_are_joined_in_order() {
        let large = Bytes::from(vec![7; SMALL_FRAME_BYTES + 1]);
        let mut frames = vec![
            Bytes::from_static(b"a"),
            Bytes::from_static(b"b"),
            large.clone(),
            Bytes::from_static(b"c"),
        ];
        gather_small(&mut frames);
        assert_eq!(
            frames,
            [Bytes::from_static(b"ab"), large, Bytes::from_static(b"c")]
        );
    }
}
