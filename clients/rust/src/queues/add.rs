//! Adds jobs. A plain job is a numbered publish. One with a delay or an id is scheduled, because the
//! shard then recognises its id.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use felix_wire::error::Code;
use tokio::time::{Instant, sleep};

use super::handle::{POLL_PAUSE_MIN, longer_pause};
use super::store::{Schedule, Store, Whereabouts};
use super::{ID_HEADER, JobHandle, Queue, Shared};
use crate::clock::now_ms;
use crate::error::{CallFailed, Error, PublishFailed, Refused};
use crate::groups::JobAddress;
use crate::keyed::random_id;
use crate::record::Record;

/// The longest id that a schedule can have.
const ID_BYTES_MAX: usize = 128;

/// A job to add. A [`Record`] or a payload converts to a job that runs at once.
#[derive(Clone, Debug)]
#[must_use]
pub struct NewJob {
    pub(super) record: Record,
    pub(super) id: Option<String>,
    /// Whether no job can have had the id before.
    pub(super) is_id_new: bool,
    pub(super) due: Option<SystemTime>,
}

impl NewJob {
    /// A job that runs at once.
    pub fn new(record: impl Into<Record>) -> Self {
        Self {
            record: record.into(),
            id: None,
            is_id_new: false,
            due: None,
        }
    }

    /// Gives the job an id. Adding that id again returns the first job, for as long as the queue
    /// [keeps](crate::QueueOptions::keep) ids.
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

    /// Runs the job no earlier than `due`.
    pub fn at(mut self, due: SystemTime) -> Self {
        self.due = Some(due);
        self
    }

    /// A handler may pass its own job's headers on.
    pub(super) fn without_id_header(mut self) -> Self {
        self.record.headers.retain(|(name, _)| name != ID_HEADER);
        self
    }
}

impl<R: Into<Record>> From<R> for NewJob {
    fn from(record: R) -> Self {
        Self::new(record)
    }
}

impl Queue {
    /// Adds a job exactly once, also during a failover.
    ///
    /// # Errors
    /// With [`Retry::OutcomeUnknown`](crate::Retry::OutcomeUnknown), or any error for a job with an id or a delay, the
    /// job may have been added. If it has an id, it is safe to add it again.
    pub async fn add(&self, job: impl Into<NewJob>) -> Result<JobHandle, Error> {
        let NewJob {
            record, id, due, ..
        } = job.into().without_id_header();
        due.map_or(Ok(()), Refused::check_due)
            .map_err(CallFailed::from)?;
        if id.is_none() && due.is_none() {
            return self.publish(record).await;
        }
        let id = id.map_or_else(random_id, Ok)?;
        check_id(&id)?;
        Box::pin(self.schedule(&id, record, due)).await?;
        Ok(self.job(&id))
    }

    async fn publish(&self, record: Record) -> Result<JobHandle, Error> {
        let Shared {
            client,
            is_open,
            opening,
            ..
        } = &*self.0;
        if !is_open.load(Relaxed) {
            let _opening = opening.lock().await;
            if !is_open.load(Relaxed) {
                Box::pin(self.open()).await?;
                is_open.store(true, Relaxed);
            }
        }
        let stream = client.inner.numbered_stream(&client.target(self.name())?);
        let published = async {
            let (shard, receipt) = stream.send_located(record).await?;
            Ok::<_, PublishFailed>((shard, receipt.await?))
        };
        let (shard, published) = published.await.inspect_err(|failed| {
            if failed.code() == Code::NotFound.name() {
                is_open.store(false, Relaxed);
            }
        })?;
        let offset = published.offset.ok_or_else(|| CallFailed::Protocol {
            what: "a job was acknowledged without its offset".to_owned(),
        })?;
        Ok(self.job(&JobAddress { shard, offset }.to_string()))
    }

    /// Jobs and recurring schedules share their ids, so the shard would take the job for a repeat.
    pub(super) async fn refuse_recurring(&self, shard: u32, id: &str) -> Result<(), CallFailed> {
        if self
            .0
            .client
            .schedule(self.name())?
            .recurs_on(shard, id)
            .await?
        {
            let message = format!("id is {id}, but a recurring schedule of the stream has that id");
            return Err(Refused::invalid_argument(message).into());
        }
        Ok(())
    }

    /// The id is stored last. If that fails, the shard still recognises the repeat of this call.
    async fn schedule(
        &self,
        id: &str,
        record: Record,
        due: Option<SystemTime>,
    ) -> Result<(), CallFailed> {
        let store = Store {
            queue: self,
            incarnation: self.open().await?.incarnation,
        };
        let mut known = store.id(id).await?;
        if known.whereabouts.is_some() {
            if self.job(id).exists(store, known).await? {
                return Ok(());
            }
            known = store.id(id).await?;
        }
        let added_ms = now_ms();
        // The search for the job begins at its due time, so that must not be long ago.
        let at = SystemTime::now().max(due.unwrap_or(SystemTime::UNIX_EPOCH));
        let record = record.header(ID_HEADER, id.to_owned());
        let schedules = self.0.client.schedule(self.name())?;
        let added = schedules.add_named(id, at, record).await?;
        if added.repeated {
            self.refuse_recurring(added.shard, id).await?;
        }
        let whereabouts = Whereabouts::Scheduled(Schedule {
            shard: added.shard,
            added_ms,
            due_ms: added.due_ms,
        });
        let delay = Duration::from_millis(added.due_ms.saturating_sub(added_ms));
        store
            .set_id_if(id, whereabouts, known.unchanged, delay)
            .await?;
        if due.is_some() || added.repeated {
            return Ok(());
        }
        // Wait for the append, so that the caller's next job cannot overtake this one.
        let deadline = Instant::now() + self.0.client.inner.brokers.config.request_timeout;
        let mut pause = POLL_PAUSE_MIN;
        while Instant::now() < deadline && schedules.due_on(added.shard, id).await?.is_some() {
            sleep(pause).await;
            pause = longer_pause(pause);
        }
        Ok(())
    }
}

pub(super) fn check_id(id: &str) -> Result<(), CallFailed> {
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
