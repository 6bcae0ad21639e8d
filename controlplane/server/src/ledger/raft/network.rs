//! Implements openraft's network on top of our messages.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use felix_model::{ClusterId, batch};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use super::codec;
use super::links::Links;
use super::machine::{Description, Meta, Snapshot};
use super::message::{self, Call, Candidate, PeerRequest, Refused, Reply};
use super::records::RecordLog;
use super::snapshot::{CHUNK_BYTES, hex};
use super::transport::{CallFailed, Peer, Transport};
use super::types::{Member, StorageId, Types, Vote};
use crate::ledger::RefreshChange;

type Rpc = RPCError<Types>;

/// An append gets one more timeout for each of this many bytes.
const BYTES_PER_TIMEOUT: usize = 256 * 1024;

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
        request: PeerRequest,
        body: &[u8],
        deadline: Duration,
    ) -> Result<Reply, PeerFailed> {
        let head = Call {
            cluster: self.cluster.clone(),
            from: self.member,
            to: peer.member,
            storage,
            ask: request,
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
    /// The timeout of a Raft RPC. With a longer timeout, the follower could go without heartbeats for long enough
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
        }
    }
}

/// A connection to one member, tied to the storage id in the membership.
#[derive(Debug)]
pub(crate) struct Connection {
    network: Network,
    peer: Peer,
    storage: StorageId,
}

impl Connection {
    async fn ask(
        &self,
        request: PeerRequest,
        body: &[u8],
        deadline: Duration,
    ) -> Result<Reply, PeerFailed> {
        let storage = Some(self.storage);
        self.network
            .caller
            .ask(&self.peer, storage, request, body, deadline)
            .await
    }

    async fn ask_for_vote(
        &self,
        kind: fn(Candidate) -> PeerRequest,
        rpc: &VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, PeerFailed> {
        let request = kind(Candidate {
            vote: rpc.vote,
            last_log_id: rpc.last_log_id,
        });
        let reply = self.ask(request, &[], self.network.patience).await?;
        let Reply::Vote {
            vote,
            vote_granted,
            last_log_id,
        } = reply
        else {
            return Err(bad_reply(self.peer.member, &reply));
        };
        Ok(VoteResponse::new(vote, last_log_id, vote_granted))
    }

    /// Sends the records that the member lacks, and waits until they are installed.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        deadline: Duration,
    ) -> Result<Reply, PeerFailed> {
        let own = |why: &dyn std::fmt::Display| PeerFailed::BadReply {
            member: self.network.caller.member,
            detail: why.to_string(),
        };
        let description = snapshot.snapshot;
        let meta = Meta::new(&snapshot.meta, description.revision);
        let id = meta.snapshot_id.clone();
        let begin = PeerRequest::SnapshotBegin {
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
            let chunk = PeerRequest::SnapshotChunk {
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
        // These may be newer than the snapshot. That is safe, because they are committed and older ones replace none.
        let refreshes = self.network.records.refreshes.lock().get(None);
        for change in RefreshChange::storing(&refreshes) {
            self.ask(PeerRequest::SnapshotRefreshes(change), &[], deadline)
                .await?;
        }
        let end = PeerRequest::SnapshotEnd {
            vote,
            meta,
            revision: after.max(description.revision),
            sum: hex(&sum.finalize()),
        };
        self.ask(end, &[], deadline).await
    }
}

fn unreachable(error: impl std::fmt::Display) -> Rpc {
    tracing::debug!(%error, "a call to a member failed");
    RPCError::Unreachable(Unreachable::from_string(error.to_string()))
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Description;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, Rpc> {
        // A leader with poor links may be unable to name a successor. So it falls silent, and the others elect one.
        if !self.network.links.lock().may_lead() {
            return Err(unreachable("most members cannot call this leader"));
        }
        let previous = rpc.prev_log_id;
        let last = rpc.last_log_id();
        let request = PeerRequest::Append {
            vote: rpc.vote,
            prev: previous,
            commit: rpc.leader_commit,
        };
        let mut body = BytesMut::new();
        for entry in &rpc.entries {
            let entry = codec::encode_entry(entry).map_err(unreachable)?;
            codec::put_list(&mut body, &[entry]);
        }
        // A large append to a slow member would otherwise start over for ever. Heartbeats do not wait for it.
        let deadline = self.network.patience * (1 + body.len() / BYTES_PER_TIMEOUT) as u32;
        let reply = self.ask(request, &body, deadline).await;
        match (reply.map_err(unreachable)?, previous) {
            (Reply::Appended, _) => Ok(Ok(last)),
            (Reply::PartlyAppended(upto), _) if (previous..=last).contains(&upto) => Ok(Ok(upto)),
            (Reply::Conflict, Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Reply::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (reply, _) => Err(unreachable(bad_reply(self.peer.member, &reply))),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, Rpc> {
        self.ask_for_vote(PeerRequest::Vote, &rpc)
            .await
            .map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, Rpc> {
        self.ask_for_vote(PeerRequest::PreVote, &rpc)
            .await
            .map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sent = self.send_snapshot(vote, snapshot, option.hard_ttl());
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = sent => reply,
        };
        match reply {
            Ok(Reply::Installed(vote) | Reply::HigherVote(vote)) => Ok(SnapshotResponse::new(vote)),
            Ok(reply) => Err(unreachable(bad_reply(self.peer.member, &reply)).into()),
            Err(failed) => Err(unreachable(failed).into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.network.backoff)))
    }
}
