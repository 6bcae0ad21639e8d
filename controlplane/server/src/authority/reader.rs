//! The thread that asks the ledger for what may take long.

use bytes::Bytes;
use felix_meta::{BrokerId, Revision};
use tokio::sync::{mpsc, oneshot};

use crate::ledger::{
    ConfirmFailed, DiskReports, HeartbeatCounts, Ledger, PooledReport, ReadFailed, ReportExchange,
};

/// What is asked.
#[derive(Debug)]
pub(super) enum Ask {
    /// A revision that nothing acknowledged before is newer than.
    Confirm(oneshot::Sender<Result<Revision, ConfirmFailed>>),
    /// The heartbeats of all instances, after adding those heard here.
    Heartbeats(Vec<BrokerId>, oneshot::Sender<Option<HeartbeatCounts>>),
    /// The same for disk space.
    Disks(DiskReports, oneshot::Sender<Option<DiskReports>>),
    /// The same for reports on shards.
    Reports(ReportExchange, oneshot::Sender<Option<Vec<PooledReport>>>),
    /// Records.
    Read {
        after: Revision,
        bytes_max: usize,
        answer: oneshot::Sender<Result<Vec<Bytes>, ReadFailed>>,
    },
}

/// Answers until nobody can ask any more.
pub(super) fn run(ledger: &dyn Ledger, mut asked: mpsc::Receiver<Ask>) {
    while let Some(first) = asked.blocking_recv() {
        let (mut confirms, mut reads) = (Vec::new(), Vec::new());
        let mut next = Some(first);
        while let Some(ask) = next {
            match ask {
                Ask::Confirm(answer) => confirms.push(answer),
                Ask::Heartbeats(heard, answer) => drop(answer.send(ledger.pool_heartbeats(&heard))),
                Ask::Disks(reports, answer) => drop(answer.send(ledger.pool_disks(&reports))),
                Ask::Reports(exchange, answer) => drop(answer.send(ledger.pool_reports(&exchange))),
                Ask::Read {
                    after,
                    bytes_max,
                    answer,
                } => reads.push((after, bytes_max, answer)),
            }
            next = asked.try_recv().ok();
        }
        // One answer for all who asked before the question was put.
        if !confirms.is_empty() {
            let confirmed = ledger.confirm();
            for answer in confirms {
                let _ = answer.send(confirmed.clone());
            }
        }
        for (after, bytes_max, answer) in reads {
            let _ = answer.send(ledger.read_after(after, bytes_max));
        }
    }
}
