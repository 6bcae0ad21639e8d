//! Runs a queue's jobs, and stores their progress and results.
//!
//! A result is stored before its job is acknowledged, so no job is done without it. The first attempt that gets that far
//! stores it without a receipt. Any later one draws a receipt, and acknowledges with it. The group's receipt therefore
//! names the result of the attempt that finished the job.

use bytes::Bytes;

use super::store::{Finished, NO_RECEIPT, Store};
use super::{ID_HEADER, Queue};
use crate::error::CallFailed;
use crate::groups::{ActiveJob, GroupRecord, JobAddress, JobFailed, JobRunner};

impl JobRunner {
    /// Adds a queue, like [`serve`](Self::serve), or with a weight like [`serve_weighted`](Self::serve_weighted). What
    /// the handler returns is the job's result.
    pub fn serve_queue<F>(
        self,
        queue: &Queue,
        weight: Option<u32>,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Option<Bytes>, JobFailed>> + Send + 'static,
    {
        let served = queue.clone();
        let handle = move |job: ActiveJob| {
            let queue = served.clone();
            let handling = handler(job.clone());
            async move {
                let result = handling.await?;
                job.stop_time();
                queue.store_result(&job, result).await
            }
        };
        let runner = self.before_start(queue.clone().prepare_worker());
        match weight {
            Some(weight) => runner.serve_weighted(queue.group(), weight, handle),
            None => runner.serve(queue.group(), handle),
        }
    }
}

impl Queue {
    /// The id of a job that this queue has delivered.
    #[must_use]
    pub fn id_of(job: &GroupRecord) -> String {
        let own = job.headers.iter().rfind(|(name, _)| name == ID_HEADER);
        match own.and_then(|(_, id)| id.as_ref()) {
            Some(id) => String::from_utf8_lossy(id).into_owned(),
            None => address_of(job).to_string(),
        }
    }

    /// Stores how far this attempt has come, for the job's [status](crate::JobHandle::status).
    pub async fn report_progress(
        &self,
        job: &GroupRecord,
        progress: impl Into<Bytes>,
    ) -> Result<(), CallFailed> {
        let store = self.store_of(job);
        let progress = progress.into();
        store
            .set_progress(address_of(job), job.attempts, progress)
            .await
    }

    /// Fails before any job has run, if its result could not be stored.
    async fn prepare_worker(self) -> Result<(), CallFailed> {
        let store = Store {
            queue: &self,
            incarnation: self.open().await?.incarnation,
        };
        if self.0.options.keeps_results {
            store.check_writable().await?;
        }
        Ok(())
    }

    async fn store_result(&self, job: &ActiveJob, result: Option<Bytes>) -> Result<(), JobFailed> {
        if !self.0.options.keeps_results {
            return Ok(());
        }
        let store = self.store_of(job);
        let finished = Finished {
            attempts: job.attempts,
            result,
        };
        let mut receipt = NO_RECEIPT;
        loop {
            let added = store.add_result(address_of(job), receipt, &finished).await;
            if added.map_err(|failed| unstored(&failed))? {
                break;
            }
            receipt = getrandom::u64()?;
        }
        if receipt != NO_RECEIPT {
            job.set_receipt(receipt);
        }
        Ok(())
    }

    fn store_of(&self, job: &GroupRecord) -> Store<'_> {
        Store {
            queue: self,
            incarnation: job.origin.incarnation,
        }
    }
}

fn address_of(job: &GroupRecord) -> JobAddress {
    JobAddress {
        shard: job.shard,
        offset: job.offset,
    }
}

fn unstored(failed: &CallFailed) -> JobFailed {
    let reason = format!("the handler succeeded, but its result was not stored: {failed}");
    match failed.code() {
        // Another attempt would repeat the handler's work, and fail in the same way.
        "limit_exceeded" => JobFailed::reject(reason),
        _ => reason.into(),
    }
}
