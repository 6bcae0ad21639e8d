//! Implements openraft's network on top of our messages.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use felix_model::{ClusterId, batch};
use openraft::error::{
    Fatal, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, Snapshot};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use tokio::task::JoinHandle;

use super::codec;
use super::links::Links;
use super::machine::description_of;
use super::message::{self, Ask, Call, Refused, Reply};
use super::records::RecordLog;
use super::snapshot::{CHUNK_BYTES, hex};
use super::transport::{CallFailed, Peer, Transport};
use super::types::{LogId, Member, StorageId, Types, Vote};

type Rpc<E = RaftError<u64>> = RPCError<u64, Member, E>;

/// Why a call to another member failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerFailed {
    /// The member did not reply.
    #[error(transparent)]
    Call(#[from] CallFailed),
    /// The member refused the call.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The reply is malformed or does not match the request.
    #[error("member {member} sent an unexpected reply: {detail}")]
    BadReply {
        /// The member that replied.
        member: u64,
        /// The reply or its decoding error.
        detail: String,
    },
}

/// Calls other members.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) cluster: ClusterId,
    pub(crate) member: u64,
    pub(crate) transport: Arc<dyn Transport>,
    /// The members that reported a storage id other than the one in the membership, with the id that each reported.
    new_disks: Arc<Mutex<BTreeMap<u64, StorageId>>>,
}

impl Caller {
    pub(crate) fn new(cluster: ClusterId, member: u64, transport: Arc<dyn Transport>) -> Self {
        Self {
            cluster,
            member,
            transport,
            new_disks: Arc::default(),
        }
    }

    /// Sends a request to a member and waits for the reply.
    pub(crate) async fn ask(
        &self,
        peer: &Peer,
        storage: Option<StorageId>,
        ask: Ask,
        body: &[u8],
        deadline: Duration,
    ) -> Result<Reply, PeerFailed> {
        let head = Call {
            cluster: self.cluster.clone(),
            from: self.member,
            to: peer.member,
            storage,
            ask,
        };
        let answer = self
            .transport
            .call(peer, message::encode(&head, body), deadline)
            .await?;
        let bad_reply = |error: codec::Malformed| PeerFailed::BadReply {
            member: peer.member,
            detail: error.to_string(),
        };
        let (reply, _): (Reply, Bytes) = message::decode(answer).map_err(bad_reply)?;
        let Reply::Refused(refused) = reply else {
            return Ok(reply);
        };
        if let Refused::Storage { here } = &refused {
            self.new_disks().insert(peer.member, *here);
        }
        Err(refused.into())
    }

    fn new_disks(&self) -> MutexGuard<'_, BTreeMap<u64, StorageId>> {
        self.new_disks.lock()
    }

    /// Takes the storage id mismatches found since the last call.
    pub(crate) fn take_new_disks(&self) -> BTreeMap<u64, StorageId> {
        std::mem::take(&mut *self.new_disks())
    }
}

pub(crate) fn bad_reply(member: u64, reply: &Reply) -> PeerFailed {
    PeerFailed::BadReply {
        member,
        detail: format!("{reply:?}"),
    }
}

/// Makes openraft's connections.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) caller: Caller,
    pub(crate) records: Arc<RecordLog>,
    pub(crate) links: Arc<Mutex<Links>>,
    /// How long to wait before retrying an unreachable member.
    pub(crate) backoff: Duration,
    /// The timeout for sending entries. With a longer timeout, the follower could go without heartbeats for long enough
    /// to start an election.
    pub(crate) patience: Duration,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Member) -> Connection {
        Connection {
            network: self.clone(),
            peer: Peer {
                member: target,
                address: node.address.clone(),
            },
            storage: node.storage,
            sending: None,
        }
    }
}

/// A connection to one member, tied to the storage id in the membership.
#[derive(Debug)]
pub(crate) struct Connection {
    network: Network,
    peer: Peer,
    storage: StorageId,
    /// The append in flight, kept across retries. openraft times out after one heartbeat interval and resends the same
    /// entries. If each retry started over, a large append, or an append to a slow disk, would never finish.
    sending: Option<Sending>,
}

#[derive(Debug)]
struct Sending {
    vote: Vote,
    prev: Option<LogId>,
    last: LogId,
    answer: JoinHandle<Result<Reply, PeerFailed>>,
}

impl Connection {
    async fn ask(&self, ask: Ask, body: &[u8], deadline: Duration) -> Result<Reply, PeerFailed> {
        let storage = Some(self.storage);
        self.network
            .caller
            .ask(&self.peer, storage, ask, body, deadline)
            .await
    }

    /// Sends entries. If the same entries are already in flight, it waits for that reply instead.
    async fn send(
        &mut self,
        vote: Vote,
        prev: Option<LogId>,
        last: LogId,
        ask: Ask,
        body: Bytes,
    ) -> Result<Reply, PeerFailed> {
        let same = |sending: &Sending| {
            sending.vote == vote && sending.prev == prev && sending.last == last
        };
        if !self.sending.as_ref().is_some_and(same) {
            let (caller, peer) = (self.network.caller.clone(), self.peer.clone());
            let (storage, patience) = (Some(self.storage), self.network.patience);
            let answer =
                tokio::spawn(async move { caller.ask(&peer, storage, ask, &body, patience).await });
            self.sending = Some(Sending {
                vote,
                prev,
                last,
                answer,
            });
        }
        let member = self.peer.member;
        let gone = |detail: String| PeerFailed::BadReply { member, detail };
        let Some(sending) = &mut self.sending else {
            return Err(gone("no append is in flight".into()));
        };
        let reply = (&mut sending.answer).await;
        self.sending = None;
        reply.unwrap_or_else(|error| Err(gone(error.to_string())))
    }

    /// Sends the records that the member lacks, and waits until they are installed.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        deadline: Duration,
    ) -> Result<Reply, PeerFailed> {
        let own = |why: &dyn std::fmt::Display| PeerFailed::BadReply {
            member: self.network.caller.member,
            detail: why.to_string(),
        };
        let id = snapshot.meta.snapshot_id.clone();
        let description = description_of(&snapshot.snapshot).map_err(|error| own(&error))?;
        let begin = Ask::SnapshotBegin {
            vote,
            id: id.clone(),
        };
        let begun = self.ask(begin, &[], deadline).await?;
        let Reply::Have(mut after) = begun else {
            return Ok(begun);
        };
        let mut sum = Sha256::new();
        while after < description.revision {
            let batches = self
                .network
                .records
                .batches_after(after, description.revision, CHUNK_BYTES)
                .map_err(|error| own(&error))?;
            let mut body = BytesMut::new();
            for batch in &batches {
                body.extend_from_slice(batch);
            }
            sum.update(&body);
            let chunk = Ask::SnapshotChunk {
                id: id.clone(),
                after,
                sum: batch::checksum(&body),
            };
            let taken = self.ask(chunk, &body, deadline).await?;
            let Reply::Have(revision) = taken else {
                return Err(bad_reply(self.peer.member, &taken));
            };
            if revision <= after {
                return Err(bad_reply(self.peer.member, &taken));
            }
            after = revision;
        }
        let end = Ask::SnapshotEnd {
            vote,
            meta: snapshot.meta,
            revision: after.max(description.revision),
            sum: hex(&sum.finalize()),
        };
        self.ask(end, &[], deadline).await
    }
}

fn unreachable<E: std::error::Error>(failed: &PeerFailed) -> Rpc<E> {
    tracing::debug!(error = %failed, "a call to a member failed");
    RPCError::Unreachable(Unreachable::new(failed))
}

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Rpc> {
        // openraft cannot make a leader step down. So the leader falls silent, and the others elect another.
        if !self.network.links.lock().may_lead() {
            let error = AnyError::error("most members cannot call this leader");
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        let ask = Ask::Append {
            vote: rpc.vote,
            prev: rpc.prev_log_id,
            commit: rpc.leader_commit,
        };
        let mut body = BytesMut::new();
        for entry in &rpc.entries {
            let entry = codec::encode_entry(entry)
                .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
            codec::put_list(&mut body, &[entry]);
        }
        let reply = match rpc.entries.last().map(|entry| entry.log_id) {
            None => self.ask(ask, &body, option.hard_ttl()).await,
            Some(last) => {
                self.send(rpc.vote, rpc.prev_log_id, last, ask, body.freeze())
                    .await
            }
        };
        match reply {
            Ok(Reply::Appended) => Ok(AppendEntriesResponse::Success),
            Ok(Reply::PartlyAppended(upto)) => Ok(AppendEntriesResponse::PartialSuccess(upto)),
            Ok(Reply::Conflict) => Ok(AppendEntriesResponse::Conflict),
            Ok(Reply::HigherVote(vote)) => Ok(AppendEntriesResponse::HigherVote(vote)),
            Ok(reply) => Err(unreachable(&bad_reply(self.peer.member, &reply))),
            Err(failed) => Err(unreachable(&failed)),
        }
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<Types>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Rpc<RaftError<u64, InstallSnapshotError>>> {
        // Snapshots are sent by `full_snapshot`.
        let error = AnyError::error("snapshots are not sent in openraft's chunks");
        Err(RPCError::Unreachable(Unreachable::new(&error)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Rpc> {
        match self.ask(Ask::Vote(rpc), &[], option.hard_ttl()).await {
            Ok(Reply::Vote(response)) => Ok(response),
            Ok(reply) => Err(unreachable(&bad_reply(self.peer.member, &reply))),
            Err(failed) => Err(unreachable(&failed)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        let sent = self.send_snapshot(vote, snapshot, option.hard_ttl());
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = sent => reply,
        };
        match reply {
            Ok(Reply::Installed(vote) | Reply::HigherVote(vote)) => Ok(SnapshotResponse::new(vote)),
            Ok(reply) => {
                let failed = bad_reply(self.peer.member, &reply);
                Err(StreamingError::Unreachable(Unreachable::new(&failed)))
            }
            Err(failed) => Err(StreamingError::Unreachable(Unreachable::new(&failed))),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.network.backoff))
    }
}
