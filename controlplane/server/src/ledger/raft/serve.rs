//! Handles calls from other members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_model::Remedy;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::codec;
use super::core::{Core, Metrics};
use super::machine::{self, Meta};
use super::message::{self, Call, MemberHello, PeerRequest, Refused, Reply};
use super::snapshot::Incoming;
use super::stats::Counts;
use super::types::{Entry, LogId, Types, Vote, Write};

/// The most entries accepted in one call. openraft sends fewer.
const ENTRIES_MAX: usize = 4096;

/// The longest that a forwarded proposal may wait, whatever its sender requests.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl Core {
    /// Handles a message from another member. `caller` is its number, if the transport has verified it.
    pub async fn answer(self: &Arc<Self>, caller: Option<u64>, message: Bytes) -> Bytes {
        let reply = match message::decode::<Call>(message) {
            Ok((call, body)) => match self.check(caller, &call) {
                Ok(()) => {
                    if matches!(call.ask, PeerRequest::Heartbeats(_)) {
                        self.links.lock().on_heartbeats(call.from, Instant::now());
                    }
                    self.dispatch(call.ask, body).await
                }
                Err(refused) => {
                    Counts::add(&self.counts.rejected);
                    tracing::debug!(from = call.from, %refused, "a member's call was refused");
                    Err(refused)
                }
            },
            Err(error) => {
                Counts::add(&self.counts.rejected);
                Err(Refused::not("malformed", error))
            }
        };
        message::encode(&reply.unwrap_or_else(Reply::Refused), &[])
    }

    /// Whether a call is meant for this member of this cluster, on this disk.
    fn check(&self, caller: Option<u64>, call: &Call) -> Result<(), Refused> {
        if call.cluster != self.options.cluster {
            let here = self.options.cluster.clone();
            return Err(Refused::Cluster { here });
        }
        if call.to != self.options.member {
            let here = self.options.member;
            return Err(Refused::Member { here });
        }
        if caller.is_some_and(|caller| caller != call.from) {
            return Err(Refused::not(
                "foreign",
                "the caller's certificate names another member",
            ));
        }
        if call.storage.is_none() && is_protocol(&call.ask) {
            return Err(Refused::not("malformed", "the call has no storage id"));
        }
        if call
            .storage
            .is_some_and(|storage| storage != self.identity.storage)
        {
            let here = self.identity.storage;
            return Err(Refused::Storage { here });
        }
        if self.stopping.is_cancelled() {
            return Err(Refused::not("stopping", "this member is stopping"));
        }
        if !self.may_ask(caller, call) {
            let detail = format!(
                "member {} does not belong to this control plane; {}",
                call.from,
                Remedy::ListMembers
            );
            return Err(Refused::not("not_a_member", detail));
        }
        Ok(())
    }

    /// Whether the current membership allows the caller to make this call. Credentials are not enough, because a
    /// removed member keeps its certificate and the cluster's token.
    fn may_ask(&self, caller: Option<u64>, call: &Call) -> bool {
        let metrics = self.metrics();
        let is_member = metrics
            .membership_config
            .membership()
            .get_node(&call.from)
            .is_some();
        if is_member || matches!(call.ask, PeerRequest::Hello) {
            return true;
        }
        let lease = self.options.timing.election_max;
        let has_leader = self.leads_by(&metrics)
            || self
                .followed_at
                .lock()
                .is_some_and(|at| at.elapsed() <= lease);
        if !is_protocol(&call.ask) {
            return false;
        }
        if has_leader {
            // The leader may be committing its own removal.
            return metrics.current_leader == Some(call.from);
        }
        // A new leader may have joined without this member's knowledge. Only a certificate proves a caller's number.
        caller.is_none_or(|caller| self.may_have_joined(caller, &metrics))
    }

    /// Whether a caller outside the membership can be a new member, rather than a removed one. A new member has a higher
    /// number than all before it. Only a voter can tell, because a member that still catches up sees old memberships.
    fn may_have_joined(&self, caller: u64, metrics: &Metrics) -> bool {
        let stored = &metrics.membership_config;
        let own = self.options.member;
        let record = stored.membership().get_node(&own);
        let is_voter = record.is_some_and(|it| it.storage == self.identity.storage)
            && stored.voter_ids().any(|it| it == own);
        let is_expected = stored
            .nodes()
            .any(|(_, it)| it.expects.contains_key(&caller));
        !is_voter || is_expected || Some(caller) > self.records.held().highest_member()
    }

    async fn dispatch(
        self: &Arc<Self>,
        request: PeerRequest,
        body: Bytes,
    ) -> Result<Reply, Refused> {
        match request {
            PeerRequest::Append {
                vote,
                prev: previous,
                commit,
            } => self.take_entries(vote, previous, commit, body).await,
            PeerRequest::Vote(vote) => vote_reply(
                self.raft
                    .vote(VoteRequest::new(vote.vote, vote.last_log_id))
                    .await,
            ),
            PeerRequest::PreVote(vote) => vote_reply(
                self.raft
                    .pre_vote(VoteRequest::new(vote.vote, vote.last_log_id))
                    .await,
            ),
            PeerRequest::SnapshotBegin { vote, id } => self.begin_snapshot(vote, &id),
            PeerRequest::SnapshotChunk { id, after, sum } => {
                self.take_chunk(&id, after, sum, &body)
            }
            PeerRequest::SnapshotRefreshes(change) => {
                let stored = self.records.refreshes.lock().change(&change);
                stored.map_err(|error| Refused::not("failed", error))?;
                Ok(Reply::Appended)
            }
            PeerRequest::SnapshotEnd {
                vote,
                meta,
                revision,
                sum,
            } => self.end_snapshot(vote, meta, revision, sum).await,
            PeerRequest::Propose { wait_ms } => {
                let mut body = body;
                let proposal = codec::get_proposal(&mut body)
                    .map_err(|error| Refused::not("malformed", error))?;
                self.take_write(Write::Append(proposal), wait_ms).await
            }
            PeerRequest::ProposeRefreshes { wait_ms, change } => {
                self.take_write(Write::Refreshes(change), wait_ms).await
            }
            PeerRequest::ReadIndex => Ok(Reply::Index(self.read_index_here().await?)),
            PeerRequest::Heartbeats(heard) => {
                self.pool_heartbeats_here(&heard).map(Reply::Heartbeats)
            }
            PeerRequest::Disks(reports) => self.pool_disks_here(&reports).map(Reply::Disks),
            PeerRequest::Reports(exchange) => self.pool_reports_here(&exchange).map(Reply::Reports),
            PeerRequest::Hello => Ok(Reply::Here(self.here())),
            PeerRequest::Change(change) => {
                self.change_here(change).await?;
                Ok(Reply::Changed)
            }
        }
    }

    async fn take_write(&self, write: Write, wait_ms: u64) -> Result<Reply, Refused> {
        let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
        Ok(Reply::Decided(self.propose_here(write, wait).await?))
    }

    async fn take_entries(
        &self,
        vote: Vote,
        previous: Option<LogId>,
        commit: Option<LogId>,
        mut body: Bytes,
    ) -> Result<Reply, Refused> {
        let malformed = |error| Refused::not("malformed", error);
        if !body.is_empty() && !self.has_room(body.len() as u64) {
            // Refuse before writing, because after a failed write the log would accept no more entries.
            return Err(Refused::not("full", "the disk is full"));
        }
        let listed = codec::get_list(&mut body).map_err(malformed)?;
        if listed.len() > ENTRIES_MAX {
            return Err(Refused::not(
                "malformed",
                format!("{} entries", listed.len()),
            ));
        }
        let mut entries: Vec<Entry> = Vec::with_capacity(listed.len());
        let first = previous.map_or(0, |previous| previous.index + 1);
        for (next, entry) in (first..).zip(listed) {
            let entry = codec::decode_entry(entry).map_err(malformed)?;
            if entry.log_id.index != next {
                return Err(Refused::not("malformed", "the entries are not consecutive"));
            }
            entries.push(entry);
        }
        let request = AppendEntriesRequest::<Types> {
            vote,
            prev_log_id: previous,
            entries,
            leader_commit: commit,
        };
        let last = request.last_log_id();
        let response = self.raft.append_entries(request).await;
        let reply = match response.map_err(Refused::unknown)? {
            Ok(upto) if upto == last => Reply::Appended,
            Ok(upto) => Reply::PartlyAppended(upto),
            Err(AppendError::Conflict { .. }) => Reply::Conflict,
            Err(AppendError::HigherVote(vote)) => return Ok(Reply::HigherVote(vote)),
        };
        *self.followed_at.lock() = Some(Instant::now());
        Ok(reply)
    }

    fn begin_snapshot(&self, vote: Vote, id: &str) -> Result<Reply, Refused> {
        let known = self.metrics().vote;
        if known > vote {
            return Ok(Reply::HigherVote(known));
        }
        let mut incoming = self
            .incoming
            .try_lock()
            .map_err(|_| Refused::not("busy", "a snapshot is being installed"))?;
        let have = self.records.reach().revision;
        let begun = Incoming::begin(&self.raft_dir, id, have);
        *incoming = Some(begun.map_err(|error| Refused::not("failed", error))?);
        Ok(Reply::Have(have))
    }

    fn take_chunk(&self, id: &str, after: u64, sum: u32, chunk: &Bytes) -> Result<Reply, Refused> {
        let mut incoming = self
            .incoming
            .try_lock()
            .map_err(|_| Refused::not("busy", "a snapshot is being installed"))?;
        if !self.has_room(chunk.len() as u64) {
            return Err(Refused::not("full", "the disk is full"));
        }
        let Some(transfer) = incoming.as_mut() else {
            return Err(Refused::not(
                "failed",
                "no snapshot transfer is in progress",
            ));
        };
        transfer
            .take(id, after, sum, chunk)
            .map(Reply::Have)
            .map_err(|error| Refused::not("failed", error))
    }

    async fn end_snapshot(
        self: &Arc<Self>,
        vote: Vote,
        meta: Meta,
        revision: u64,
        sum: String,
    ) -> Result<Reply, Refused> {
        let mut incoming = Arc::clone(&self.incoming)
            .try_lock_owned()
            .map_err(|_| Refused::not("busy", "a snapshot is being installed"))?;
        let Some(transfer) = incoming.take() else {
            return Err(Refused::not(
                "failed",
                "no snapshot transfer is in progress",
            ));
        };
        let staged = transfer
            .end(&meta.snapshot_id, revision, &sum)
            .map_err(|error| Refused::not("failed", error))?;
        let raft = self.raft.clone();
        // Install in a separate task that holds the lock, so that it finishes even if the caller gives up.
        let installing = tokio::spawn(async move {
            let _held = incoming;
            let snapshot = machine::received(meta, revision, staged);
            raft.install_full_snapshot(vote, snapshot).await
        });
        match installing.await {
            Ok(Ok(response)) => Ok(Reply::Installed(response.vote)),
            Ok(Err(fatal)) => Err(Refused::unknown(fatal)),
            Err(error) => Err(Refused::unknown(error)),
        }
    }

    /// Describes this member, in reply to a hello.
    pub(crate) fn here(&self) -> MemberHello {
        MemberHello {
            member: self.options.member,
            storage: self.identity.storage,
            blank: self.log.is_blank(),
            forms: self.options.forms.then(|| self.options.peers.clone()),
            view: self.view(),
        }
    }
}

fn vote_reply(response: Result<VoteResponse<Types>, RaftError<Types>>) -> Result<Reply, Refused> {
    let response = response.map_err(Refused::unknown)?;
    Ok(Reply::Vote {
        vote: response.vote,
        vote_granted: response.vote_granted,
        last_log_id: response.last_log_id,
    })
}

/// Whether a call is a Raft RPC, which relies on the receiver's stored vote and log.
fn is_protocol(request: &PeerRequest) -> bool {
    match request {
        PeerRequest::Append { .. }
        | PeerRequest::Vote(_)
        | PeerRequest::PreVote(_)
        | PeerRequest::SnapshotBegin { .. }
        | PeerRequest::SnapshotChunk { .. }
        | PeerRequest::SnapshotRefreshes(_)
        | PeerRequest::SnapshotEnd { .. } => true,
        PeerRequest::Propose { .. }
        | PeerRequest::ProposeRefreshes { .. }
        | PeerRequest::ReadIndex
        | PeerRequest::Hello
        | PeerRequest::Change(_)
        | PeerRequest::Heartbeats(_)
        | PeerRequest::Disks(_)
        | PeerRequest::Reports(_) => false,
    }
}
