//! Has the leader read its copy of a log, before a follower deletes a damaged copy that it has not replaced yet.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use felix_engine::replica::Assignment;
use felix_journal::Disk;
use felix_journal::replica::{self, Generations, Salvaged};
use felix_model::{Generation, Offset};

use crate::checksums::{self, Checksums, Request};
use crate::context::blocking;
use crate::options::LogId;
use crate::peers::Peers;
use crate::tls;

/// The pages between two looks at the damaged copy's end. Each look scans a segment.
const PAGES_PER_LOOK: usize = 256;

/// The files of a discarded copy.
pub(crate) struct DamagedCopy {
    pub(crate) log: LogId,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
}

impl DamagedCopy {
    async fn ends_before(&self, offset: Offset) -> bool {
        let disk = Arc::clone(&self.disk);
        let dir = self.dir.clone();
        let read = move || replica::salvage(&*disk, &dir, &Generations(Vec::new()), offset, 1);
        matches!(blocking(read).await, Ok(Salvaged::Behind))
    }
}

/// How far the copy of one generation's leader is known to be intact.
#[derive(Default)]
pub(crate) struct LeaderCheck {
    generation: Option<Generation>,
    next: Offset,
    is_complete: bool,
}

impl LeaderCheck {
    pub(crate) fn has_passed(&self, assignment: &Assignment) -> bool {
        self.is_complete && self.generation == Some(assignment.generation)
    }

    /// Asks the leader for checksums, which makes it verify its batches. Stops at a page that it cannot read, at the end
    /// of its log, or past the end of `copy`, because a busy log has no end.
    pub(crate) async fn advance(
        &mut self,
        peers: &Arc<Peers>,
        assignment: &Assignment,
        copy: &DamagedCopy,
    ) -> io::Result<()> {
        if self.generation != Some(assignment.generation) {
            *self = Self {
                generation: Some(assignment.generation),
                ..Self::default()
            };
        }
        let mut leader = Box::pin(peers.open(assignment.leader, tls::CHECKSUMS)).await?;
        while !self.is_complete {
            for _ in 0..PAGES_PER_LOOK {
                let request = Request {
                    log: Arc::clone(&copy.log),
                    generation: assignment.generation,
                    from: self.next,
                };
                let Checksums::Page(next, _) = checksums::ask(&mut leader, &request).await? else {
                    return Ok(());
                };
                if next <= self.next {
                    self.is_complete = true;
                    return Ok(());
                }
                self.next = next;
            }
            self.is_complete = copy.ends_before(self.next).await;
        }
        Ok(())
    }
}
