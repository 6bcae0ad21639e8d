//! Describes new jobs, checks them, and hands them to the queue's senders.

use std::time::{Duration, SystemTime};

use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{JOB_ID_HEADER, JobToAdd};

use super::{JobHandle, Queue};
use crate::error::{CallFailed, Error, Refused};
use crate::groups::JobAddress;
use crate::keyed::{checked_headers, unix_ms, unsendable};
use crate::record::Record;

/// The longest id that a job can have.
pub(super) const ID_BYTES_MAX: usize = 128;

/// How far ahead a broker lets a job be due: ten years.
const DELAY_MAX: Duration = Duration::from_secs(3_653 * 24 * 3_600);

/// A job to add. A [`Record`] or a payload converts to a job that runs at once. The broker sets its timestamp.
#[derive(Clone, Debug)]
#[must_use]
pub struct NewJob {
    record: Record,
    id: Option<String>,
    /// Whether no job can have had the id before.
    is_id_new: bool,
    due: Option<Due>,
    expires: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
enum Due {
    After(Duration),
    At(SystemTime),
}

/// A job whose arguments are valid. Only its size is still to be checked.
#[derive(Clone, Debug)]
pub(super) struct CheckedJob {
    pub(super) wire: JobToAdd,
    /// Whether the program chose the id, so that another job may have it.
    pub(super) is_named: bool,
    /// Whether it gets a random id if it has none.
    pub(super) needs_id: bool,
    /// The random number from which that id is drawn.
    pub(super) entropy: u128,
}

impl NewJob {
    /// A job that runs at once.
    pub fn new(record: impl Into<Record>) -> Self {
        Self {
            record: record.into(),
            id: None,
            is_id_new: false,
            due: None,
            expires: None,
        }
    }

    /// Gives the job an id. Adding that id again returns the first job, until [`keep`](crate::QueueOptions::keep) after
    /// its end. But a new job replaces one that is dead, cancelled or expired.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self.is_id_new = false;
        self
    }

    /// Gives the job an id that was drawn at random for this one add. The bindings use it to return a handle at once.
    #[doc(hidden)]
    pub fn random_id(self, id: String) -> Self {
        Self {
            is_id_new: true,
            ..self.id(id)
        }
    }

    /// Runs the job no earlier than `due`. It replaces a [delay](Self::delay).
    pub fn at(mut self, due: SystemTime) -> Self {
        self.due = Some(Due::At(due));
        self
    }

    /// Runs the job no earlier than `delay` after the add, by the broker's clock. It replaces a [time](Self::at).
    pub fn delay(mut self, delay: Duration) -> Self {
        self.due = (!delay.is_zero()).then_some(Due::After(delay));
        self
    }

    /// Ends the job as expired unless it has started within this time after the add. That must be after its due time.
    pub fn expires(mut self, after: Duration) -> Self {
        self.expires = Some(after);
        self
    }

    pub(super) fn check(mut self) -> Result<CheckedJob, CallFailed> {
        self.id.as_deref().map_or(Ok(()), check_id)?;
        self.check_times()?;
        let key_bytes = self.record.key.as_ref().map_or(0, |key| key.len());
        if key_bytes > u16::MAX.into() {
            let message = format!("key has {key_bytes} bytes, but at most 65535 can be sent");
            return Err(Refused::invalid_argument(message).into());
        }
        // A handler may pass its own job's headers on.
        let headers = &mut self.record.headers;
        headers.retain(|(name, _)| name != JOB_ID_HEADER);
        let (delay_ms, at_ms) = match self.due {
            Some(Due::After(delay)) => (Some(millis_up(delay)), None),
            Some(Due::At(due)) => (None, Some(unix_ms(due))),
            None => (None, None),
        };
        let job = CheckedJob {
            is_named: self.id.is_some() && !self.is_id_new,
            needs_id: false,
            entropy: 0,
            wire: JobToAdd {
                id: self.id.map(Into::into),
                delay_ms,
                at_ms,
                expires_ms: self.expires.map(millis_up),
                headers: checked_headers(&self.record)?,
                key: self.record.key,
                value: self.record.payload,
            },
        };
        match self.due.is_some() || self.expires.is_some() {
            true => job.needing_id(),
            false => Ok(job),
        }
    }

    fn check_times(&self) -> Result<(), Refused> {
        let (name, delay) = match self.due {
            Some(Due::After(delay)) => ("delay", delay),
            Some(Due::At(due)) => {
                Refused::check_due(due)?;
                let ahead = due.duration_since(SystemTime::now());
                ("the due time", ahead.unwrap_or_default())
            }
            None => ("delay", Duration::ZERO),
        };
        let too_far = |name| {
            let message = format!("{name} is more than ten years ahead");
            Err(Failure::new(Code::InvalidRequest, message)
                .with_reason("too_far_ahead")
                .into())
        };
        match self.expires {
            _ if delay > DELAY_MAX => too_far(name),
            Some(expires) if expires > DELAY_MAX => too_far("expires"),
            Some(expires) if expires <= delay => Err(Refused::invalid_argument(format!(
                "expires is {expires:?}, but the job is due in {delay:?}; it counts from the add, so make it longer"
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

impl<R: Into<Record>> From<R> for NewJob {
    fn from(record: R) -> Self {
        Self::new(record)
    }
}

impl CheckedJob {
    pub(super) fn needing_id(mut self) -> Result<Self, CallFailed> {
        if self.wire.id.is_none() && !self.needs_id {
            let mut bytes = [0; 16];
            getrandom::fill(&mut bytes).map_err(unsendable)?;
            self.entropy = u128::from_be_bytes(bytes);
            self.needs_id = true;
        }
        Ok(self)
    }

    /// An upper bound of the job's size in a request.
    pub(super) fn bytes(&self) -> usize {
        let JobToAdd {
            key,
            headers,
            value,
            ..
        } = &self.wire;
        let key = key.as_ref().map_or(0, |key| key.len());
        64 + ID_BYTES_MAX + key + headers.bytes_len() + value.len()
    }
}

impl Queue {
    /// Adds a job exactly once, also during a failover. The jobs of a key run in the order in which their futures were
    /// first polled. If the future is dropped, the job may still be added.
    ///
    /// # Errors
    /// With [`Retry::OutcomeUnknown`](crate::Retry::OutcomeUnknown), the job may have been added. If it has an id, it is
    /// safe to add it again.
    pub async fn add(&self, job: impl Into<NewJob>) -> Result<JobHandle, Error> {
        let mut added = self.submit(vec![job.into().check()?]).await?;
        added.pop().ok_or_else(|| {
            let what = "an add has no outcome".to_owned();
            CallFailed::Protocol { what }.into()
        })
    }

    /// Adds jobs in their order, with one request for each shard unless they are very many.
    ///
    /// # Errors
    /// An invalid job adds nothing, and the message names its index. After any other error, some jobs may have been
    /// added, so give them ids if you want to repeat the call safely.
    pub async fn add_many(&self, jobs: Vec<NewJob>) -> Result<Vec<JobHandle>, Error> {
        let jobs = jobs.into_iter().enumerate();
        let checked = jobs.map(|(index, job)| job.check().map_err(|it| at_index(index, it)));
        self.submit(checked.collect::<Result<_, _>>()?).await
    }
}

/// Says which of several jobs was refused.
pub(super) fn at_index(index: usize, mut failed: CallFailed) -> CallFailed {
    if let CallFailed::Refused(refused) = &mut failed {
        refused.message = format!("jobs[{index}]: {}", refused.message);
    }
    failed
}

/// Jobs and recurring schedules share their ids.
pub(super) fn id_recurs(id: &str) -> CallFailed {
    let message = format!("id is {id}, but a recurring schedule of the stream has that id");
    Refused::invalid_argument(message).into()
}

fn check_id(id: &str) -> Result<(), CallFailed> {
    let problem = if id.is_empty() || id.len() > ID_BYTES_MAX {
        format!(
            "id has {} bytes, but must have 1 to {ID_BYTES_MAX}",
            id.len()
        )
    } else if id.parse::<JobAddress>().is_ok() {
        format!("id is {id}, but that form belongs to the jobs without an id; put a word in front")
    } else {
        return Ok(());
    };
    Err(Refused::invalid_argument(problem).into())
}

fn millis_up(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
