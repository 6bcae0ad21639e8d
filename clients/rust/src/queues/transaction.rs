//! Adds a job in a transaction. The same commit publishes or schedules the job, and stores its id.

use std::time::{Duration, SystemTime};

use super::add::check_id;
use super::store::{Schedule, Store, Whereabouts};
use super::{ID_HEADER, JobHandle, NewJob, Queue, cache_name};
use crate::clock::now_ms;
use crate::error::{CallFailed, Refused, TransactionFailed};
use crate::keyed::{Delayed, random_id, unix_ms};
use crate::transactions::Transaction;

impl Transaction {
    /// Adds a job if the transaction commits. Until then, its status is unknown. A job with an id of its own joins the
    /// queue a moment after the commit, so a later job with the same key can overtake it.
    pub async fn add_job(
        &self,
        queue: &Queue,
        job: impl Into<NewJob>,
    ) -> Result<JobHandle, TransactionFailed> {
        self.in_time(self.stage_job(queue, job.into())).await
    }

    async fn stage_job(&self, queue: &Queue, job: NewJob) -> Result<JobHandle, TransactionFailed> {
        let NewJob {
            record,
            id,
            is_id_new,
            due,
        } = job.without_id_header();
        let client = &queue.0.client;
        if client.named(queue.name())? != self.client().named(queue.name())? {
            let message = "the queue and the transaction belong to different namespaces";
            return Err(CallFailed::from(Refused::invalid_argument(message)).into());
        }
        let is_named = id.is_some() && !is_id_new;
        let id = id.map_or_else(random_id, Ok)?;
        check_id(&id)?;
        due.map_or(Ok(()), Refused::check_due)
            .map_err(CallFailed::from)?;
        let added_ms = now_ms();
        let at = SystemTime::now().max(due.unwrap_or(SystemTime::UNIX_EPOCH));
        let store = Store {
            queue,
            incarnation: queue.open().await?.incarnation,
        };
        let cache = cache_name(queue.name());
        let key = store.id_key(&id);
        if is_named && Box::pin(self.has_job(store, &id)).await? {
            return Ok(queue.job(&id));
        }
        let record = record.header(ID_HEADER, id.clone());
        let shard = if is_named || due.is_some() {
            let delayed = Delayed::new(at, record).id(id.clone());
            self.schedule_located(queue.name(), delayed).await?
        } else {
            self.publish_located(queue.name(), record).await?
        };
        if is_named {
            queue.refuse_recurring(shard, &id).await?;
        }
        let due_ms = unix_ms(at);
        let whereabouts = Whereabouts::Scheduled(Schedule {
            shard,
            added_ms,
            due_ms,
        });
        let delay = Duration::from_millis(due_ms.saturating_sub(added_ms));
        let keep = queue.0.options.keep.saturating_add(delay);
        self.put_with_ttl(&cache, &key, whereabouts.text(), keep)?;
        Ok(queue.job(&id))
    }

    /// Whether a job has this id. If not, the commit fails if one gets it meanwhile.
    async fn has_job(&self, store: Store<'_>, id: &str) -> Result<bool, TransactionFailed> {
        let queue = store.queue;
        if queue.job(id).exists(store, store.id(id).await?).await? {
            return Ok(true);
        }
        let entry = self
            .get(&cache_name(queue.name()), &store.id_key(id))
            .await?;
        let whereabouts = entry.map(|it| store.whereabouts(&it)).transpose()?;
        Ok(matches!(
            whereabouts,
            Some(Whereabouts::Scheduled(_) | Whereabouts::Appended(_))
        ))
    }
}
