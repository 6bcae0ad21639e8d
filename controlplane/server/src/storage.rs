//! Opens the ledger that the configuration selects.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use felix_journal::{DataDir, DataDirRefused, Disk, RealDisk, disk_with_ballast};
use felix_model::{ClusterId, NodeId};

use crate::config::{Config, StorageBackend};
use crate::ledger::raft::{Core, RAFT, RaftLedger};
use crate::ledger::{Address, Ledger, LedgerCopy, MemoryLedger, PostgresLedger};
use crate::raft_config;
use crate::server::RunFailed;

/// The node id stored in a control plane's data directory. Checking it prevents opening a broker's directory by
/// mistake.
const NODE: &str = "controlplane";

/// Opens a ledger of the given kind with its configured settings. Blocking.
pub(crate) fn open(config: &Config, kind: StorageBackend) -> Result<Box<dyn Ledger>, RunFailed> {
    Ok(open_with_member(config, kind)?.ledger)
}

/// A ledger, and this process's Raft member if there is one.
pub(crate) struct OpenLedger {
    pub(crate) ledger: Box<dyn Ledger>,
    pub(crate) member: Option<Arc<Core>>,
}

/// As [`open`], but also returns the Raft member.
pub(crate) fn open_with_member(
    config: &Config,
    kind: StorageBackend,
) -> Result<OpenLedger, RunFailed> {
    Ok(match kind {
        StorageBackend::Memory => OpenLedger {
            ledger: Box::new(MemoryLedger::new()),
            member: None,
        },
        StorageBackend::Raft | StorageBackend::Disk => {
            let (options, peers) = raft_config::member(config)?;
            let dir = data_dir(&config.data_dir, &config.cluster_id)?;
            let ledger = RaftLedger::open(disk_of(&dir)?, dir, options, peers)?;
            let core = Arc::clone(ledger.core());
            OpenLedger {
                ledger: Box::new(ledger),
                member: Some(core),
            }
        }
        StorageBackend::Postgres => {
            let address = Address::parse(&config.postgres_url)?;
            OpenLedger {
                ledger: Box::new(PostgresLedger::open(address, &config.cluster_id)?),
                member: None,
            }
        }
    })
}

/// Opens or creates the copy of a ledger in a data directory. Blocking.
pub(crate) fn open_copy(dir: &Path, cluster: &ClusterId) -> Result<LedgerCopy, RunFailed> {
    // The next start would find two ledgers there.
    if dir.join(RAFT).exists() {
        return Err(unusable(dir, &"it holds a raft ledger"));
    }
    LedgerCopy::open(Arc::new(RealDisk), data_dir(dir, cluster)?)
        .map_err(|error| unusable(dir, &error))
}

/// Returns the directory's disk, with preallocated emergency space (ballast) that is released when the disk is full. An
/// operator frees space by deleting a stream or lowering its retention. Both write to the ledger, so the ledger must
/// stay writable on a full disk.
fn disk_of(dir: &DataDir) -> Result<Arc<dyn Disk>, DataDirRefused> {
    Ok(disk_with_ballast(Arc::new(RealDisk), dir.root())?)
}

/// Opens or creates a data directory, and locks it.
fn data_dir(dir: &Path, cluster: &ClusterId) -> Result<DataDir, RunFailed> {
    private_dir(dir)?;
    let node = NodeId::new(NODE).map_err(|error| unusable(dir, &error))?;
    Ok(DataDir::open(&RealDisk, dir, cluster, &node)?)
}

/// Creates the directory and makes it readable only by its owner, because it holds private keys.
fn private_dir(dir: &Path) -> Result<(), RunFailed> {
    let failed = |error: std::io::Error| unusable(dir, &error);
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(failed)?;
    let mut permissions = std::fs::metadata(dir).map_err(failed)?.permissions();
    if permissions.mode() & 0o077 != 0 {
        permissions.set_mode(0o700);
        std::fs::set_permissions(dir, permissions).map_err(failed)?;
    }
    Ok(())
}

fn unusable(dir: &Path, why: &dyn std::fmt::Display) -> RunFailed {
    RunFailed::DataDir {
        dir: dir.display().to_string(),
        detail: why.to_string(),
    }
}
