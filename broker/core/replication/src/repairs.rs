//! Repairs a replica's damaged batches from its peers, and decides when the whole copy must be discarded instead.
//!
//! A repaired replica has lost nothing, so its state machine is never told of the damage.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};

use bytes::Bytes;
use felix_engine::replica::{Assignment, Fault, Forgotten, History, Input, MemberId};
use felix_journal::replica::{self, Generations, NotMended, Salvaged, Source};
use felix_journal::{DiskError, LogReader, durable};
use felix_model::{BatchHeader, Offset};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::context::{Command, Context, Mailbox, blocking};
use crate::leader_check::{DamagedCopy, LeaderCheck};
use crate::limits::{APPEND_BYTES, MEND_PAUSE_MAX, MEND_PAUSE_MIN, SALVAGE_WAIT, SWEEP};
use crate::options::LogId;
use crate::store::SET_ASIDE;
use crate::{salvage, tls};

/// The state of one replica that repairs need. It is kept outside the log's task.
#[derive(Debug)]
pub(crate) struct Repairs {
    context: Weak<Context>,
    id: LogId,
    me: MemberId,
    dir: PathBuf,
    pub(crate) assignment: Mutex<Assignment>,
    /// A description of the damage, while its repair is waiting for a peer with an intact copy.
    pub(crate) waiting: Mutex<Option<String>>,
}

impl Repairs {
    pub(crate) fn new(
        context: &Arc<Context>,
        id: &LogId,
        me: MemberId,
        dir: PathBuf,
        assignment: Assignment,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::downgrade(context),
            id: Arc::clone(id),
            me,
            dir,
            assignment: Mutex::new(assignment),
            waiting: Mutex::default(),
        })
    }

    /// Reads intact batches for a peer whose log has the generation history `theirs`. Returns only batches from before
    /// the point where the two logs diverge. Blocking.
    pub(crate) fn salvage(&self, from: Offset, theirs: &History) -> Salvaged {
        let (Some(context), ours) = (self.context.upgrade(), self.history()) else {
            return Salvaged::Unreadable;
        };
        let fork = ours.fork(theirs);
        if fork <= from {
            let is_newer = ours.starts.last() > theirs.starts.last();
            return if is_newer {
                Salvaged::Gone
            } else {
                Salvaged::Behind
            };
        }
        let disk = context.options.disk.as_ref();
        let generations = Generations(ours.starts);
        match replica::salvage(disk, &self.dir, &generations, from, APPEND_BYTES) {
            // The history changed during the read, so the log may have been truncated and rewritten.
            _ if self.history().starts != generations.0 => Salvaged::Unreadable,
            Ok(Salvaged::Batches(mut batches)) => {
                let is_shared = |header: BatchHeader| header.next_offset() <= fork;
                batches.retain(|batch| BatchHeader::parse(batch).is_ok_and(is_shared));
                Salvaged::Batches(batches)
            }
            Ok(other) => other,
            Err(error) => {
                tracing::warn!(log = &*self.id, %error, "cannot read a log to repair a peer's damaged copy");
                Salvaged::Unreadable
            }
        }
    }

    /// Deletes the damaged copy of the log. If an operator has accepted a loss of records, the copy may still hold
    /// them, so it is moved to the `set-aside` directory instead. Blocking.
    fn remove_damaged_copy(&self, context: &Context) -> Result<(), DiskError> {
        let disk = context.options.disk.as_ref();
        let copy = replica::damaged_copy(&self.dir);
        if self.assignment.lock().loss.is_none() {
            return durable::remove_tree(disk, &copy);
        }
        let generation = context.promises.get(&self.id).generation;
        let name = format!("{}.{generation}.damaged", self.id.replace(['/', ':'], "_"));
        let set_aside = context.options.dir.join(SET_ASIDE);
        durable::create_dirs(disk, &set_aside)?;
        let kept = set_aside.join(name);
        durable::rename(disk, &copy, &kept)?;
        tracing::error!(log = &*self.id, directory = %kept.display(), "a damaged copy may hold records whose loss was accepted; it is kept until you delete it");
        Ok(())
    }

    fn history(&self) -> History {
        let context = self.context.upgrade();
        context.map_or_else(History::default, |context| {
            context.promises.get(&self.id).history
        })
    }

    fn is_committed(&self, offset: Offset) -> bool {
        let context = self.context.upgrade();
        context.is_none_or(|context| offset < context.promises.committed(&self.id))
    }

    /// Asks a peer for intact batches. Returns `Salvaged::Unreadable` if the peer cannot be reached. Blocking.
    fn ask(&self, peer: MemberId, from: Offset) -> Salvaged {
        let context = self.context.upgrade();
        let Some(context) = context.filter(|context| context.peers.is_connected(peer)) else {
            return Salvaged::Unreadable;
        };
        let request = salvage::Request {
            log: Arc::clone(&self.id),
            from,
            history: self.history(),
        };
        let peers = Arc::clone(&context.peers);
        let (reply, answer) = mpsc::channel();
        context.runtime.spawn(async move {
            let connecting = Box::pin(peers.open(peer, tls::SALVAGE));
            let _ = reply.send(Box::pin(salvage::ask(connecting, &request)).await);
        });
        match answer.recv_timeout(SALVAGE_WAIT) {
            Ok(Ok(salvaged)) => salvaged,
            Ok(Err(_)) | Err(_) => Salvaged::Unreadable,
        }
    }
}

#[derive(Debug)]
pub(crate) struct OpenLog {
    pub(crate) task: Mailbox,
    /// The `Store::opening` that the mender belongs to.
    pub(crate) opening: u64,
}

/// Fetches intact batches from peers to repair a log. Each time the log is opened it gets a new mender, and a closed
/// log is repaired with a temporary one.
#[derive(Debug)]
pub(crate) struct Mender {
    repairs: Arc<Repairs>,
    /// `None` for a closed log.
    open: Option<OpenLog>,
    is_running: AtomicBool,
}

impl Mender {
    pub(crate) fn new(repairs: &Arc<Repairs>, open: Option<OpenLog>) -> Self {
        Self {
            repairs: Arc::clone(repairs),
            open,
            is_running: AtomicBool::new(false),
        }
    }

    /// Removes the files of a discarded copy, once the log that replaces it has caught up. If the disk is full, it is
    /// enough that the leader's copy is intact.
    pub(crate) async fn remove_damaged_copy(mender: Weak<Self>) {
        let mut check = LeaderCheck::default();
        while let Some(repairs) = mender.upgrade().map(|this| Arc::clone(&this.repairs))
            && let Some(context) = repairs.context.upgrade()
        {
            let has_caught_up = context.promises.get(&repairs.id).forgotten == Forgotten::Nothing;
            let assignment = repairs.assignment.lock().clone();
            let needs_room =
                context.options.journal.is_full() && context.peers.is_connected(assignment.leader);
            if has_caught_up || (needs_room && check.has_passed(&assignment)) {
                let remove = move || repairs.remove_damaged_copy(&context);
                if let Err(error) = blocking(remove).await {
                    tracing::warn!(%error, "cannot remove a damaged copy; it stays until its log is next opened");
                }
                return;
            }
            let peers = Arc::clone(&context.peers);
            let disk = Arc::clone(&context.options.disk);
            drop(context);
            if needs_room {
                let copy = DamagedCopy {
                    log: Arc::clone(&repairs.id),
                    disk,
                    dir: replica::damaged_copy(&repairs.dir),
                };
                if let Err(error) = Box::pin(check.advance(&peers, &assignment, &copy)).await {
                    tracing::debug!(%error, "cannot check the leader's copy");
                }
                if check.has_passed(&assignment) {
                    continue;
                }
            }
            sleep(SWEEP).await;
        }
    }

    /// Retries the repair until the log is repaired, discarded or closed. Closing the log drops the mender.
    async fn run(mender: Weak<Self>, log: LogReader) {
        let mut pause = MEND_PAUSE_MIN;
        loop {
            let reader = log.clone();
            let mended = blocking(move || reader.mend()).await;
            let Some(this) = mender.upgrade() else {
                return;
            };
            let id = &*this.repairs.id;
            let damage = log.damage();
            let damage = damage.map(|damage| damage.to_string());
            let earlier = this.repairs.waiting.lock().take();
            match (mended, &this.open) {
                (Ok(()), _) => {
                    this.is_running.store(false, Ordering::SeqCst);
                    if log.damage().is_some() {
                        this.damage_found(log);
                    }
                    return;
                }
                (Err(NotMended::Gone), Some(OpenLog { task, opening })) => {
                    tracing::error!(
                        log = id,
                        damage,
                        "cannot repair a damaged replica; copying the whole log again from its peers"
                    );
                    return task.post(Command::Journal(*opening, Input::Failed(Fault::Damaged)));
                }
                (Err(why), _) => {
                    if earlier.is_none() {
                        tracing::error!(log = id, damage, %why, "a damaged replica waits for an intact copy; start the shard's other brokers");
                    }
                    *this.repairs.waiting.lock() = damage;
                }
            }
            drop(this);
            sleep(pause).await;
            pause = MEND_PAUSE_MAX.min(pause * 2);
        }
    }
}

impl Source for Mender {
    fn generations(&self) -> Generations {
        Generations(self.repairs.history().starts)
    }

    /// Fetches the batches at `from` from a peer. If it returns `Gone`, the local copy is discarded, and the replica
    /// counts towards no majority until the log is copied again. It therefore returns `Gone` in only two cases: no peer
    /// can ever supply the batch, or the leader no longer has the batch and can send a whole copy instead.
    fn fetch(&self, from: Offset, fits: &dyn Fn(&Bytes) -> bool) -> Result<Vec<Bytes>, NotMended> {
        let me = self.repairs.me;
        let assignment = self.repairs.assignment.lock().clone();
        // If this broker is the only replica, never discard its open log, which can still serve its intact records.
        let mut may_come = self.open.is_some() && assignment.replicas == [me];
        let mut is_gone_from_leader = false;
        let mut is_last_copy = self.repairs.is_committed(from);
        let mut has_peer_behind = false;
        for peer in assignment.members().into_iter().filter(|id| *id != me) {
            match self.repairs.ask(peer, from) {
                Salvaged::Batches(batches) if batches.iter().any(fits) => return Ok(batches),
                Salvaged::Batches(_) | Salvaged::Gone => {
                    is_gone_from_leader |= peer == assignment.leader;
                    is_last_copy = false;
                }
                Salvaged::Behind => has_peer_behind = true,
                Salvaged::Unreadable => may_come = true,
            }
        }
        // Keep this copy if the peers are behind, because it alone has the committed records after the damage.
        may_come |= has_peer_behind && is_last_copy;
        Err(if may_come && !is_gone_from_leader {
            NotMended::Unavailable
        } else {
            NotMended::Gone
        })
    }

    fn damage_found(self: Arc<Self>, log: LogReader) {
        if let Some(context) = self.repairs.context.upgrade()
            && !self.is_running.swap(true, Ordering::SeqCst)
        {
            context.runtime.spawn(Self::run(Arc::downgrade(&self), log));
        }
    }
}
