//! The openraft state machine. It turns committed proposals into records and stores memberships.
//!
//! A snapshot is not a separate file. It is the record log up to a revision, and every member already has a prefix of
//! that log. openraft handles only a short description of the snapshot, and `snapshot.rs` transfers the records.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::frozen;
use super::raft_dir::{RaftDir, RaftDirRefused};
use super::records::{RecordLog, RecordState, RecordsFailed};
use super::room::when_there_is_room;
use super::snapshot::{self, StageFailed, Staged};
use super::types::{ApplyOutcome, Entry, LogId, StoredMembership, Types, Write};

pub(crate) type Snapshot = SnapshotOf<Types, Description>;

const INSTALLING: &str = "installing.json";

/// A snapshot's position in the Raft log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Meta {
    #[serde(default, with = "frozen")]
    last_log_id: Option<LogId>,
    #[serde(with = "frozen")]
    last_membership: StoredMembership,
    /// Names the snapshot during its transfer.
    pub(crate) snapshot_id: String,
}

impl Meta {
    pub(crate) fn new(meta: &SnapshotMetaOf<Types>, revision: u64) -> Self {
        let at = meta.last_log_id.map(|it| (it.leader_id.term, it.index));
        let (term, index) = at.unwrap_or_default();
        Self {
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership.clone(),
            snapshot_id: format!("{term}-{index}-{revision}"),
        }
    }
}

/// The description that openraft treats as a snapshot's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The number of records in the snapshot.
    pub(crate) revision: u64,
    /// The staging file with the records that this member lacked, or `None` on the member that built the snapshot.
    pub(crate) staged: Option<Staged>,
}

/// The contents of `installing.json`, which describes a fully received snapshot. If the file exists at startup, the
/// member finishes installing that snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Installing {
    meta: Meta,
    description: Description,
}

/// Why a snapshot was not installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallFailed {
    /// The record log failed.
    #[error(transparent)]
    Records(#[from] RecordsFailed),
    /// A metadata file could not be read or written.
    #[error(transparent)]
    RaftDir(#[from] RaftDirRefused),
    /// The received data is incomplete or corrupt.
    #[error(transparent)]
    Staged(#[from] StageFailed),
}

/// The state machine. Clones share the records.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    records: Arc<RecordLog>,
    /// The last snapshot that was made or installed.
    current: Arc<Mutex<Option<Snapshot>>>,
}

impl Machine {
    /// Builds the state machine on an open record log, and finishes any interrupted snapshot installation.
    pub(crate) fn open(records: Arc<RecordLog>) -> Result<Self, InstallFailed> {
        let mut held = records.held();
        let unfinished: Option<Installing> = held.raft_dir.read(INSTALLING)?;
        if let Some(Installing { meta, description }) = &unfinished {
            tracing::info!(
                revision = description.revision,
                "finishing an interrupted snapshot installation"
            );
            install(&mut held, meta, description)?;
        } else {
            snapshot::clear(&held.raft_dir)?;
        }
        drop(held);
        records.publish();
        Ok(Self {
            records,
            current: Arc::default(),
        })
    }

    pub(crate) fn records(&self) -> &Arc<RecordLog> {
        &self.records
    }

    fn remember(&self, meta: SnapshotMetaOf<Types>, revision: u64) -> Snapshot {
        let staged = None;
        let snapshot = Description { revision, staged };
        self.current
            .lock()
            .insert(Snapshot { meta, snapshot })
            .clone()
    }

    /// Applies one entry. If the disk is full, it changes nothing and can be retried.
    fn apply_one(&self, entry: &Entry) -> Result<ApplyOutcome, RecordsFailed> {
        let mut held = self.records.held();
        let answer = match &entry.payload {
            EntryPayload::Blank => ApplyOutcome::Nothing,
            EntryPayload::Normal(Write::Append(proposal)) => held.apply(entry.log_id, proposal)?,
            EntryPayload::Normal(Write::Refreshes(change)) => {
                self.records.refreshes.lock().change(change)?;
                ApplyOutcome::Nothing
            }
            EntryPayload::Membership(membership) => {
                let before = (held.membership.clone(), held.applied);
                held.set_membership(StoredMembership::new(
                    Some(entry.log_id),
                    membership.clone(),
                ));
                held.applied = Some(entry.log_id);
                if let Err(failed) = held.checkpoint() {
                    (held.membership, held.applied) = before;
                    return Err(failed);
                }
                ApplyOutcome::Nothing
            }
        };
        held.applied = Some(entry.log_id);
        Ok(answer)
    }
}

/// Installs a fully received snapshot. It is safe to repeat after an interruption.
fn install(
    held: &mut RecordState,
    meta: &Meta,
    description: &Description,
) -> Result<(), InstallFailed> {
    let raft_dir = held.raft_dir.clone();
    if let Some(staged) = &description.staged
        && held.reach().revision < description.revision
    {
        snapshot::take(&raft_dir, staged, held)?;
    }
    let found = held.reach().revision;
    if found < description.revision {
        let expected = description.revision;
        return Err(RecordsFailed::Missing { expected, found }.into());
    }
    // Keep the applied position and membership if the snapshot is older, so that they never move back.
    if meta.last_log_id >= held.applied {
        held.applied = meta.last_log_id;
        held.set_membership(meta.last_membership.clone());
    }
    held.checkpoint()?;
    raft_dir.remove(INSTALLING)?;
    snapshot::clear(&raft_dir)?;
    Ok(())
}

/// Describes a received snapshot to openraft.
pub(crate) fn received(meta: Meta, revision: u64, staged: Staged) -> Snapshot {
    let staged = Some(staged);
    Snapshot {
        meta: openraft::SnapshotMeta {
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership,
        },
        snapshot: Description { revision, staged },
    }
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    tracing::error!(%error, "the record log failed");
    io::Error::other(error)
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Description;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let held = self.records.held();
        Ok((held.applied, held.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = when_there_is_room(|| self.apply_one(&entry)).await;
            let answer = applied.map_err(failed)?;
            self.records.publish();
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        description: Description,
    ) -> io::Result<()> {
        let installing = Installing {
            meta: Meta::new(meta, description.revision),
            description,
        };
        let installed = when_there_is_room(|| {
            let mut held = self.records.held();
            held.raft_dir.write(INSTALLING, &installing)?;
            install(&mut held, &installing.meta, &installing.description)
        })
        .await;
        self.records.publish();
        installed.map_err(failed)?;
        self.remember(meta.clone(), installing.description.revision);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.current.lock().clone())
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Description;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let applied = when_there_is_room(|| self.records.held().checkpoint())
            .await
            .map_err(failed)?;
        let meta = openraft::SnapshotMeta {
            last_log_id: applied.log_id,
            last_membership: applied.membership,
        };
        Ok(self.remember(meta, applied.revision))
    }
}

/// The path of the file that stages a received snapshot.
pub(crate) fn staging_file(raft_dir: &RaftDir) -> PathBuf {
    raft_dir.file(snapshot::INCOMING)
}
