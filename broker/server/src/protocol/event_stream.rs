//! Writes a subscription's or watch's events for as long as its token is valid.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_auth::Principal;
use felix_model::Offset;
use felix_wire::error::Failure;
use felix_wire::message::ShardMoved;
use felix_wire::negotiate::Ending;

use super::link::{ClientGone, SendStream};
use super::login::{Login, LoginState, Over};
use super::stream::StreamState;
use crate::limits::{ENDING_WAIT, SMALL_FRAME_BYTES};
use crate::logs::cluster::{Cluster, ShardKey};
use crate::operations::shared::Shared;

/// Sends a reader to the shard's leader. If that is this broker, the client keeps the address at which it reached it.
pub(crate) fn moved(
    shared: &Shared,
    key: &ShardKey,
    subscription_id: u64,
    resume_from: Option<Offset>,
) -> Ending {
    let (node_id, addr, generation) = match shared.shards.cluster() {
        None => (Some(shared.config.node_id.clone()), None, 0),
        Some(cluster) => match Cluster::leader(&cluster.catalogue.current(), key) {
            Ok((id, owner)) => {
                let addr = owner.addr.filter(|_| id != cluster.me);
                (Some(owner.node_id), addr, owner.generation)
            }
            Err(_) => (None, None, 0),
        },
    };
    Ending::Moved(ShardMoved {
        subscription_id,
        resume_from: resume_from.map(|offset| offset.0),
        node_id,
        addr,
        generation,
    })
}

/// What a reader needs to be allowed, asked again whenever a token takes the place of another.
type Needs = Box<dyn Fn(&Principal) -> Result<(), Failure> + Send + Sync>;

/// What a reader rests on.
pub(crate) struct ReadAccess {
    login: Arc<Login>,
    /// How it was at the last look.
    seen: u64,
    needs: Needs,
}

/// Why a reader may not go on.
#[derive(Debug)]
pub(crate) enum Barred {
    /// The token ran out: a fresh one may go on where this one stopped.
    Expired,
    /// It was revoked, or the rights are gone.
    Refused(Failure),
}

impl ReadAccess {
    /// On what the stream rests that asked, for as long as the principal is allowed what `needs` asks for. It was allowed
    /// at the stream's last look.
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

    /// As [`Self::look`], for a reader that stops only where it can be resumed: the next look says the same.
    pub(crate) fn look_ahead(&mut self) -> Result<(), Barred> {
        let seen = self.seen;
        let looked = self.look();
        self.seen = seen;
        looked
    }

    /// Looks at it again if it moved. One comparison if it did not.
    pub(crate) fn look(&mut self) -> Result<(), Barred> {
        let serial = self.login.serial();
        if serial == self.seen {
            return Ok(());
        }
        self.seen = serial;
        match self.login.now() {
            LoginState::For(principal) => (self.needs)(&principal).map_err(Barred::Refused),
            LoginState::Over(Over::Expired) => Err(Barred::Expired),
            LoginState::Over(over @ Over::Revoked(_)) => Err(Barred::Refused(over.failure())),
        }
    }
}

/// Writes whole frames. Once the login is revoked, a client that does not take them soon has its stream cut.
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

/// Says the last thing on an event stream, for as long as a client may take to hear it.
pub(crate) async fn last_words(send: &mut (dyn SendStream + 'static), mut last: Option<Bytes>) {
    // A client that is gone needs no ending.
    match tokio::time::timeout(ENDING_WAIT, send.write_all(last.as_mut_slice())).await {
        Ok(_) => send.finish(),
        Err(_) => send.cut(),
    }
}

/// Resolves once a login was revoked. A token that runs out ends nothing that is on its way.
async fn revoked(login: &Login) {
    match login.is_over().await {
        Over::Revoked(_) => {}
        Over::Expired => std::future::pending().await,
    }
}

/// Copies runs of small frames together: the transport looks through its list of chunks for every datagram.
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
    fn small_frames_go_together_and_order_stays() {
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
