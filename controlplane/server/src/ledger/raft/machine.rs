//! The openraft state machine. It turns committed proposals into records and stores memberships.
//!
//! A snapshot is not a separate file. It is the record log up to a revision, and every member already has a prefix of
//! that log. openraft handles only a short description of the snapshot, and `snapshot.rs` transfers the records.

use std::io::Cursor;
use std::path::PathBuf;
use std::sync::Arc;

use openraft::storage::{RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{
    AnyError, EntryPayload, ErrorSubject, ErrorVerb, OptionalSend, RaftSnapshotBuilder,
    StorageIOError,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::raft_dir::{RaftDir, RaftDirRefused};
use super::records::{RecordLog, RecordState, RecordsFailed};
use super::room::when_there_is_room;
use super::snapshot::{self, StageFailed, Staged};
use super::types::{Answer, Entry, LogId, Member, StorageError, StoredMembership, Types};

pub(crate) type Meta = SnapshotMeta<u64, Member>;

const INSTALLING: &str = "installing.json";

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
    /// The description cannot be decoded.
    #[error("cannot read the snapshot's description: {0}")]
    Description(String),
}

/// The state machine. Clones share the records.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    records: Arc<RecordLog>,
    /// The last snapshot that was made or installed.
    current: Arc<Mutex<Option<(Meta, Description)>>>,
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

    fn remember(&self, meta: &Meta, revision: u64) -> Description {
        let staged = None;
        let description = Description { revision, staged };
        let mut current = self.current.lock();
        *current = Some((meta.clone(), description.clone()));
        description
    }

    /// Applies one entry. If the disk is full, it changes nothing and can be retried.
    fn apply_one(&self, entry: &Entry) -> Result<Answer, RecordsFailed> {
        let mut held = self.records.held();
        let answer = match &entry.payload {
            EntryPayload::Blank => Answer::Nothing,
            EntryPayload::Normal(proposal) => held.apply(entry.log_id, proposal)?,
            EntryPayload::Membership(membership) => {
                let before = (held.membership.clone(), held.applied);
                held.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                held.applied = Some(entry.log_id);
                if let Err(failed) = held.checkpoint() {
                    (held.membership, held.applied) = before;
                    return Err(failed);
                }
                Answer::Nothing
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
        held.membership = meta.last_membership.clone();
    }
    held.checkpoint()?;
    raft_dir.remove(INSTALLING)?;
    snapshot::clear(&raft_dir)?;
    Ok(())
}

fn describe(meta: Meta, description: &Description) -> Snapshot<Types> {
    let text = serde_json::to_vec(description).unwrap_or_default();
    Snapshot {
        meta,
        snapshot: Box::new(Cursor::new(text)),
    }
}

/// Decodes a snapshot's description.
pub(crate) fn description_of(snapshot: &Cursor<Vec<u8>>) -> Result<Description, InstallFailed> {
    serde_json::from_slice(snapshot.get_ref())
        .map_err(|error| InstallFailed::Description(error.to_string()))
}

/// Wraps a received snapshot's description for openraft.
pub(crate) fn received(meta: Meta, revision: u64, staged: Staged) -> Snapshot<Types> {
    let staged = Some(staged);
    describe(meta, &Description { revision, staged })
}

fn failed(
    subject: ErrorSubject<u64>,
    verb: ErrorVerb,
    why: &(impl std::error::Error + 'static),
) -> StorageError {
    tracing::error!(error = %why, "the record log failed");
    StorageIOError::new(subject, verb, AnyError::new(why)).into()
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let held = self.records.held();
        Ok((held.applied, held.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Answer>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut answers = Vec::new();
        for entry in entries {
            let applied = when_there_is_room(|| self.apply_one(&entry)).await;
            let answer = applied
                .map_err(|why| failed(ErrorSubject::StateMachine, ErrorVerb::Write, &why))?;
            answers.push(answer);
        }
        self.records.publish();
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &Meta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let installed = match description_of(&snapshot) {
            Err(why) => Err(why),
            Ok(description) => {
                when_there_is_room(|| {
                    let mut held = self.records.held();
                    let installing = Installing {
                        meta: meta.clone(),
                        description: description.clone(),
                    };
                    held.raft_dir.write(INSTALLING, &installing)?;
                    install(&mut held, meta, &description)?;
                    Ok(description.clone())
                })
                .await
            }
        };
        self.records.publish();
        match installed {
            Ok(Description { revision, .. }) => {
                self.remember(meta, revision);
                Ok(())
            }
            Err(why) => Err(failed(ErrorSubject::Snapshot(None), ErrorVerb::Write, &why)),
        }
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let current = self.current.lock();
        Ok(current
            .clone()
            .map(|(meta, description)| describe(meta, &description)))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let applied = when_there_is_room(|| self.records.held().checkpoint())
            .await
            .map_err(|why| failed(ErrorSubject::Snapshot(None), ErrorVerb::Write, &why))?;
        let at = applied.log_id.unwrap_or_default();
        let meta = Meta {
            last_log_id: applied.log_id,
            last_membership: applied.membership,
            snapshot_id: format!("{}-{}-{}", at.leader_id.term, at.index, applied.revision),
        };
        let description = self.remember(&meta, applied.revision);
        Ok(describe(meta, &description))
    }
}

/// The path of the file that stages a received snapshot.
pub(crate) fn staging_file(raft_dir: &RaftDir) -> PathBuf {
    raft_dir.file(snapshot::INCOMING)
}
