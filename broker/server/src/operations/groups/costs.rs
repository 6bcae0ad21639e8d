//! Finds what a group's request writes, and checks that the quotas and the shard have room for it.

use felix_engine::AppendRefused;
use felix_engine::groups::{GroupRequest, QueueCall, Verb};
use felix_wire::error::Failure;

use super::queues::job_bytes;
use crate::errors::append_failure;
use crate::logs::groups::shard::GroupsActor;
use crate::logs::stream::StreamSpec;
use crate::logs::stream::shard::StreamActor;
use crate::operations::client::Client;
use crate::operations::quotas::{Cost, Costs, Purpose};

/// The client's data that a request stores.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    pub(super) kind: Kind,
    pub(super) bytes: u64,
    pub(super) records: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Schedule,
    Jobs,
    Results,
    Progress,
}

impl Stored {
    /// `None` if the request stores no data.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other requests carry no data"
    )]
    pub(super) fn by(request: &GroupRequest) -> Option<Self> {
        match request {
            GroupRequest::Schedule { batch, .. } | GroupRequest::Recur { batch, .. } => {
                Self::sum(Kind::Schedule, [batch.len()])
            }
            GroupRequest::Settle(settle) => match &settle.verb {
                Verb::Complete { results, .. } => {
                    Self::sum(Kind::Results, results.iter().flatten().map(|it| it.len()))
                }
                Verb::Progress(progress) => Self::sum(Kind::Progress, [progress.len()]),
                _ => None,
            },
            GroupRequest::Queue(request) => match &request.call {
                QueueCall::Add { jobs, .. } => Self::sum(Kind::Jobs, jobs.iter().map(job_bytes)),
                QueueCall::Adopt(jobs) => {
                    let values = jobs.iter().flat_map(|job| {
                        let result = job.result.iter().flatten();
                        result.chain(&job.progress)
                    });
                    Self::sum(Kind::Results, values.map(|it| it.len()))
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn sum(kind: Kind, sizes: impl IntoIterator<Item = usize>) -> Option<Self> {
        let (bytes, records) = sizes.into_iter().fold((0, 0), |(bytes, records), size| {
            (bytes + size as u64, records + 1)
        });
        (records > 0).then_some(Self {
            kind,
            bytes,
            records,
        })
    }

    fn is_new_work(self) -> bool {
        matches!(self.kind, Kind::Schedule | Kind::Jobs)
    }

    /// Charges the quotas. Results and progress may use their reserves.
    pub(super) fn charge(self, client: &Client, spec: &StreamSpec) -> Result<(), Failure> {
        if self.is_new_work() {
            return client.charge(spec, self.bytes, self.records, None);
        }
        let namespace = spec.id.namespace.as_str();
        let cost = Cost {
            bytes: self.bytes,
            records: self.records,
            cache_bytes: 0,
        };
        // A rate never refuses a result, because its job would run again. It slows the next jobs instead.
        let may_refuse = |_: &_| self.kind == Kind::Progress;
        let used = &client.used;
        // The groups count the bytes when they write them.
        let charged = used.store(namespace, Purpose::Finish, || 0).and_then(|()| {
            let costs = || Costs::from([(namespace, cost)]);
            used.write_together(
                &client.principal.subject,
                costs,
                Purpose::Finish,
                may_refuse,
            )
        });
        charged.map(drop).map_err(|it| client.shared.exceeded(it))
    }

    /// Checks the disk, and the size limit of a queue. Results and progress may use the disk's reserve.
    pub(super) fn check_room(
        self,
        spec: &StreamSpec,
        stream: &StreamActor,
        groups: &GroupsActor,
    ) -> Result<(), Failure> {
        let space = &groups.own_log().space;
        let is_full = match self.is_new_work() {
            true => space.refuses(self.bytes),
            false => space.is_nearly_exhausted(),
        };
        if is_full {
            return Err(append_failure(AppendRefused::StorageFull));
        }
        match self.is_new_work() {
            true => stream.check_queue_size(spec),
            false => Ok(()),
        }
    }
}
