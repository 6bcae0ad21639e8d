//! Compares each log that this broker leads with its followers' copies, in the background.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use felix_engine::replica::{MemberId, Phase, Status};
use felix_model::{Generation, Offset};
use tokio::time::{Instant, sleep};

use crate::checksums::{self, Batches, Checksums, Request};
use crate::context::{Command, Context, Mailbox};
use crate::limits::{COMPARE_AGAIN_ROUNDS, COMPARE_PAGES_PER_LOG, COMPARE_PAGES_PER_ROUND};
use crate::options::LogId;
use crate::peers::Tunnel;
use crate::tls::CHECKSUMS;

/// A result of [`crate::Replicas::compare`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compared {
    /// This many more batches were found equal on all replicas.
    Equal(usize),
    /// The replicas of a log differ. This is not reported again for the log until the difference is resolved.
    Diverged {
        log: LogId,
        /// The first batch that differs, or the start of the page that is damaged.
        offset: Offset,
        /// The followers whose copies differ from this broker's. Empty if this broker's own log is damaged.
        followers: Vec<MemberId>,
    },
    /// A log that had diverged now matches at the offset where it differed, or this broker no longer leads it.
    Resolved(LogId),
}

/// How far one log has been compared.
struct Progress {
    next: Offset,
    /// When the comparison started from the oldest record.
    began: Instant,
    /// The last generation that this broker had led, and the log's end, when the comparison last caught up.
    done_at: Option<(Generation, Offset)>,
    diverged_at: Option<Offset>,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            next: Offset::ZERO,
            began: Instant::now(),
            done_at: None,
            diverged_at: None,
        }
    }
}

/// One round of comparisons, which visits every log that has something to compare.
struct Round<'a> {
    context: &'a Context,
    every: Duration,
    report: &'a (dyn Fn(Compared) + Sync),
    /// The connection to each peer. `None` for a peer that has failed in this round.
    connections: BTreeMap<MemberId, Option<Tunnel>>,
}

/// A log to visit.
struct DueComparison {
    log: LogId,
    replica: Mailbox,
    led_in: Generation,
    end: Offset,
}

/// The result of comparing one page.
enum Verdict {
    /// A replica cannot answer now.
    Unknown,
    /// The replicas agree. Holds the next offset to compare, and the number of batches that all replicas had.
    Equal(Offset, usize),
    Diverged(Offset, Vec<MemberId>),
}

pub(crate) async fn run(context: &Context, every: Duration, report: &(dyn Fn(Compared) + Sync)) {
    let mut logs = HashMap::<LogId, Progress>::new();
    let mut has_more = false;
    loop {
        if !std::mem::take(&mut has_more) {
            sleep(every).await;
        }
        let mut round = Round {
            context,
            every,
            report,
            connections: BTreeMap::new(),
        };
        for due in round.plan(&mut logs) {
            if let Some(progress) = logs.get_mut(&due.log) {
                has_more |= round.visit(&due, progress).await;
            }
        }
    }
}

impl Round<'_> {
    /// Picks the logs to visit. An idle log is neither woken nor read.
    fn plan(&self, logs: &mut HashMap<LogId, Progress>) -> Vec<DueComparison> {
        let open = self.context.open_logs.lock();
        for (log, progress) in logs.extract_if(|log, _| !open.contains_key(log)) {
            if progress.diverged_at.is_some() {
                (self.report)(Compared::Resolved(log));
            }
        }
        let mut due = Vec::new();
        for (log, watched) in open.iter() {
            let progress = logs.entry(LogId::clone(log)).or_default();
            let is_old = progress.began.elapsed() >= self.every * COMPARE_AGAIN_ROUNDS;
            if is_old && progress.done_at.is_some() {
                *progress = Progress::default();
            }
            let end = watched.reader.end();
            let led_in = watched.led_in;
            if progress.done_at != Some((led_in, end)) {
                let log = LogId::clone(log);
                let replica = watched.mailbox.clone();
                due.push(DueComparison {
                    log,
                    replica,
                    led_in,
                    end,
                });
            }
        }
        due
    }

    /// Compares the next pages of a log. Returns whether it stopped only to give other logs their turn.
    async fn visit(&mut self, due: &DueComparison, progress: &mut Progress) -> bool {
        let status = due.replica.ask(Command::Status).await.unwrap_or_default();
        let is_alone = status.phase == Phase::Leading && status.followers.is_empty();
        if status.phase == Phase::Following || is_alone {
            if std::mem::take(progress).diverged_at.is_some() {
                (self.report)(Compared::Resolved(LogId::clone(&due.log)));
            }
            // Mark the log as done. It is visited again if this broker takes over as leader.
            progress.done_at = Some((due.led_in, due.end));
            return false;
        }
        if status.phase != Phase::Leading {
            return false;
        }
        for _ in 0..COMPARE_PAGES_PER_LOG {
            if progress.next >= due.end {
                progress.done_at = Some((due.led_in, due.end));
                return false;
            }
            sleep(self.every / COMPARE_PAGES_PER_ROUND).await;
            let verdict = self.compare_page(due, &status, progress.next).await;
            if !self.advance(LogId::clone(&due.log), progress, verdict) {
                return false;
            }
        }
        true
    }

    /// Records and reports a verdict. Returns whether the comparison advanced to the next page.
    fn advance(&self, log: LogId, progress: &mut Progress, verdict: Verdict) -> bool {
        match verdict {
            Verdict::Equal(next, batches) if next > progress.next => {
                progress.next = next;
                (self.report)(Compared::Equal(batches));
                if progress.diverged_at.take_if(|at| *at < next).is_some() {
                    (self.report)(Compared::Resolved(log));
                }
                true
            }
            Verdict::Diverged(offset, followers) => {
                // Mark the log as not done, so that every round compares this page again.
                progress.done_at = None;
                if progress.diverged_at.replace(offset).is_none() {
                    (self.report)(Compared::Diverged {
                        log,
                        offset,
                        followers,
                    });
                }
                false
            }
            Verdict::Equal(..) | Verdict::Unknown => false,
        }
    }

    async fn compare_page(
        &mut self,
        due: &DueComparison,
        status: &Status,
        from: Offset,
    ) -> Verdict {
        let request = Request {
            log: LogId::clone(&due.log),
            generation: status.generation,
            from,
        };
        let mut pages = Vec::new();
        for &(follower, _) in &status.followers {
            match self.ask(follower, &request).await {
                Checksums::Unknown => return Verdict::Unknown,
                Checksums::Damaged => return Verdict::Diverged(from, vec![follower]),
                Checksums::Page(next, batches) => pages.push(FollowerPage {
                    follower,
                    next,
                    batches,
                }),
            }
        }
        // Read the local page last. If the read finds damage that cannot be repaired, the leader discards its copy. It
        // must therefore first know that the followers' pages are intact, so that one of them can take over.
        match checksums::read(&due.replica, status.generation, from).await {
            Checksums::Unknown => Verdict::Unknown,
            Checksums::Damaged => Verdict::Diverged(from, Vec::new()),
            Checksums::Page(next, own) => judge(next, &own, &pages),
        }
    }

    async fn ask(&mut self, follower: MemberId, request: &Request) -> Checksums {
        let mut connection = match self.connections.remove(&follower) {
            Some(known) => known,
            None => self.context.peers.open(follower, CHECKSUMS).await.ok(),
        };
        let answer = match &mut connection {
            Some(connection) => checksums::ask(connection, request).await.ok(),
            None => None,
        };
        self.connections
            .insert(follower, connection.filter(|_| answer.is_some()));
        answer.unwrap_or(Checksums::Unknown)
    }
}

/// One follower's page of checksums.
struct FollowerPage {
    follower: MemberId,
    next: Offset,
    batches: Batches,
}

/// Compares the batches that both the leader and a follower have. A batch that only one side has is not a difference,
/// because lag, retention or compaction can explain it.
fn judge(next: Offset, own: &Batches, pages: &[FollowerPage]) -> Verdict {
    let mut equal = 0;
    for (base, checksum) in own {
        let followers: Vec<_> = pages
            .iter()
            .filter(|page| {
                page.batches
                    .get(base)
                    .is_some_and(|other| other != checksum)
            })
            .map(|page| page.follower)
            .collect();
        if !followers.is_empty() {
            return Verdict::Diverged(*base, followers);
        }
        equal += usize::from(pages.iter().all(|page| page.batches.contains_key(base)));
    }
    let ends = pages.iter().map(|page| page.next);
    Verdict::Equal(ends.fold(next, Offset::min), equal)
}
