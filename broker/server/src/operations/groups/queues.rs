//! Checks the jobs that a client adds, and whether a stream can take the calls of queues.

use bytes::Bytes;
use felix_engine::groups::{JobId, JobName, NewJob};
use felix_model::routing::job_home;
use felix_model::{Offset, Remedy, TimeMs};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Header, JOB_ID_HEADER, JobToAdd, List, NOT_ADOPTED, Text};

use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::operations::publish::records::over_record_limit;
use crate::operations::shared::BrokerContext;

/// The reason of a refusal for something that needs `cluster finalize`.
pub(crate) const NOT_FINALIZED: &str = "not_finalized";

/// What a call on a queue needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Every replica can read what the call writes. That is enough to adopt jobs, and to finish one that has run.
    Finalize,
    /// The shards also know the ids and results of release 55996a6f.
    Adoption,
}

/// Refuses a call that comes too early in an upgrade.
pub(crate) async fn check_upgraded(
    shared: &BrokerContext,
    handle: &StreamHandle,
    needs: Needs,
) -> Result<(), Failure> {
    let check = || check_catalogue(shared, &handle.spec(), needs);
    if check().is_err() {
        // The client may have taken that step through another broker a moment ago.
        Box::pin(async {
            shared.names.lookups.refresh_after_miss().await;
            shared.find(&handle.spec().id).await
        })
        .await;
        return check();
    }
    Ok(())
}

fn check_catalogue(shared: &BrokerContext, spec: &StreamSpec, needs: Needs) -> Result<(), Failure> {
    if !spec.is_finalized {
        let message = format!(
            "queues need the upgrade to be finalized; {}",
            Remedy::Finalize
        );
        return Err(invalid(NOT_FINALIZED, message));
    }
    if needs == Needs::Finalize || spec.queue.is_some() {
        return Ok(());
    }
    let name = &spec.id.stream;
    let cache = format!("{name}.jobs");
    let catalogue = shared.names.catalogue();
    let cache = catalogue.cache(spec.id.tenant.as_str(), spec.id.namespace.as_str(), &cache);
    if cache.is_none() {
        return Ok(());
    }
    let remedy = Remedy::AdoptQueue {
        name: name.as_str(),
    };
    let message = format!("queue `{name}` is from an earlier release; {remedy}");
    Err(invalid(NOT_ADOPTED, message))
}

/// Refuses a schedule that stands for a queue's job. Only a package of release 55996a6f sends one, and it looks for the
/// job's id in a cache that the queue no longer uses.
pub(crate) fn check_not_old_job(spec: &StreamSpec, headers: &List<Header>) -> Result<(), Failure> {
    if spec.queue.is_none() || !headers.iter().any(|header| is_id(&header)) {
        return Ok(());
    }
    let message = format!(
        "queue `{}` belongs to a newer release; upgrade this program's Felix package to add jobs",
        spec.id.stream
    );
    Err(invalid("package_too_old", message))
}

/// Checks a job, turns its delay and expiry into times, and puts its id into its headers.
pub(crate) fn new_job(spec: &StreamSpec, job: JobToAdd, now: TimeMs) -> Result<NewJob, Failure> {
    let id = job.id.as_ref().map(new_id).transpose()?;
    let due = match (job.delay_ms, job.at_ms) {
        (Some(_), Some(_)) => return Err(bad_job("a job cannot have both `delay` and `at`")),
        (Some(delay_ms), None) => (delay_ms > 0).then(|| now.plus(delay_ms)),
        (None, at_ms) => at_ms.map(TimeMs),
    };
    if id.is_none() && (due.is_some() || job.expires_ms.is_some()) {
        return Err(bad_job("a job with `delay`, `at` or `expires` needs an id"));
    }
    if job
        .expires_ms
        .is_some_and(|ms| ms <= job.delay_ms.unwrap_or(0))
    {
        return Err(bad_job("`expires` must be after the job is due"));
    }
    let own_headers = job.headers.iter().filter(|header| !is_id(header));
    let mut checked = NewJob {
        id,
        due,
        expires: job.expires_ms.map(|ms| now.plus(ms)),
        key: job.key,
        headers: own_headers.map(|it| (it.key, it.value)).collect(),
        value: job.value,
    };
    // As for a published record, the start of the key does not count.
    let free = checked
        .key
        .as_ref()
        .map_or(0, Bytes::len)
        .min(u16::MAX.into());
    check_size(spec, "a job", job_bytes(&checked) - free)?;
    let name = Bytes::from_static(JOB_ID_HEADER.as_bytes());
    checked
        .headers
        .extend(job.id.map(|id| (name, Some(id.into()))));
    Ok(checked)
}

/// The size of a job's key, headers and value.
pub(crate) fn job_bytes(job: &NewJob) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = job.headers.iter();
    let headers = headers.map(|(name, value)| 2 + name.len() + length(value));
    length(&job.key) + headers.sum::<usize>() + job.value.len()
}

/// Refuses a job, a result or a progress that is larger than a record of the stream may be.
pub(crate) fn check_size(spec: &StreamSpec, what: &str, bytes: usize) -> Result<(), Failure> {
    match bytes > spec.max_record_bytes as usize {
        true => Err(over_record_limit(what, bytes, spec)),
        false => Ok(()),
    }
}

/// Refuses an id whose home is another shard.
pub(crate) fn check_home(spec: &StreamSpec, id: &JobId, shard: u32) -> Result<(), Failure> {
    let home = job_home(id.as_bytes(), spec.first_added_shard.unwrap_or(spec.shards));
    if home.0 == shard {
        return Ok(());
    }
    let message = format!("the job's id belongs to shard {home}, not to shard {shard}");
    Err(invalid("wrong_shard", message))
}

/// The job that a call names by exactly one of these.
pub(crate) fn job_name(id: Option<&Text>, offset: Option<u64>) -> Result<JobName, Failure> {
    match (id, offset) {
        (Some(id), None) => job_id(id).map(JobName::Id),
        (None, Some(offset)) => Ok(JobName::Offset(Offset(offset))),
        (Some(_), Some(_)) | (None, None) => Err(bad_job("name either a job's id or its offset")),
    }
}

pub(crate) fn job_id(id: &Text) -> Result<JobId, Failure> {
    JobId::new(id.as_str().as_bytes())
        .map_err(|error| invalid("bad_name", format!("invalid job id: {error}")))
}

/// Checks the id of a new job. Clients call a job without one `SHARD/OFFSET`.
pub(crate) fn new_id(id: &Text) -> Result<JobId, Failure> {
    let is_place = |(shard, offset): (&str, &str)| {
        shard.parse::<u32>().is_ok() && offset.parse::<u64>().is_ok()
    };
    if id.as_str().split_once('/').is_some_and(is_place) {
        let message = format!("invalid job id: `{id}` has the reserved form SHARD/OFFSET");
        return Err(invalid("bad_name", message));
    }
    job_id(id)
}

pub(crate) fn bad_job(message: &str) -> Failure {
    invalid("bad_job", message.to_owned())
}

fn is_id(header: &Header) -> bool {
    header.key == JOB_ID_HEADER.as_bytes()
}

fn invalid(reason: &str, message: String) -> Failure {
    Failure::new(Code::InvalidRequest, message).with_reason(reason)
}
