//! Makes an existing stream a queue. If release 55996a6f used it as one, its cache is first copied into the shards.
//!
//! A shard keeps what it already knows, and the cache goes last. So any step can be repeated, also by several programs.

use felix_model::Remedy;
use felix_wire::error::Code;
use felix_wire::extension::requests::{AdoptedJob, List, NOT_ADOPTED, QueueAdopt};
use serde_json::json;

use super::layout::Layout;
use super::released::{Released, cache_name};
use super::{KEEP_DEFAULT, Queue, Shared, is_unadopted};
use crate::calls::{CallOptions, Repeat};
use crate::error::{CallFailed, Retry};
use crate::groups::millis;
use crate::keyed::oversized;

/// The most jobs and bytes in one request. A larger job is sent alone.
const REQUEST_JOBS_MAX: usize = 1_000;
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// What [`Queue::adopt`] has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Adoption {
    /// The jobs whose id, progress or result it has copied.
    pub jobs: u64,
    /// Whether it has deleted the cache `NAME.jobs`. It leaves a cache that holds anything that no queue has written.
    pub is_cache_removed: bool,
}

impl Queue {
    /// Makes the existing stream a queue that removes no records. If an older release kept ids, progress and results in
    /// the cache `NAME.jobs`, it copies them; stop that release's programs first. A queue is left as it is.
    ///
    /// It needs the permissions to manage and read the stream, its group and that cache.
    pub async fn adopt(&self) -> Result<Adoption, CallFailed> {
        let Shared { client, name, .. } = &*self.0;
        let _adopting = self.0.adopting.lock().await;
        let layout = self.learn(client.newest_stream(name).await?)?;
        if layout.stream.queue.is_some() {
            return Ok(Adoption::default());
        }
        let adopted = Box::pin(self.take_over(&layout)).await;
        let layout = self.learn(client.newest_stream(name).await?)?;
        match adopted {
            // Another program was faster, and has deleted the cache.
            Err(_) if layout.stream.queue.is_some() => Ok(Adoption::default()),
            adopted => adopted,
        }
    }

    /// Adopts the queue because the broker has refused a call.
    pub(super) async fn adopt_on_demand(&self) -> Result<(), CallFailed> {
        // A task finishes the work even if the caller's time runs out.
        let queue = self.clone();
        let adopted = tokio::spawn(async move { queue.adopt().await }).await;
        match adopted.map_err(super::interrupted)? {
            Err(CallFailed::Refused(mut refused)) if refused.retry == Retry::Fatal => {
                let name = self.name();
                refused.message = format!(
                    "an older release made the queue {name}, and this program cannot adopt it ({}); \
                     ask an administrator to {}",
                    refused.message,
                    Remedy::AdoptQueue { name }
                );
                refused.reason = Some(NOT_ADOPTED.to_owned());
                Err(refused.into())
            }
            adopted => adopted.map(drop),
        }
    }

    async fn take_over(&self, layout: &Layout) -> Result<Adoption, CallFailed> {
        let Shared { client, name, .. } = &*self.0;
        // Copy nothing unless the last step is allowed. The old programs would go on, and the copy would be outdated.
        if let Err(failed) = client.change_stream(name, &json!({})).await
            && failed.code() == Code::Forbidden.name()
        {
            return Err(failed);
        }
        let how = CallOptions::new(Repeat::Always);
        let released = match self.ask_once(0, self.probe_call(), how).await {
            Err(failed) if is_unadopted(&failed) => Some(self.copy_cache(layout).await?),
            probed => probed.map(|_| None)?,
        };
        let stream = client.newest_stream(name).await?;
        if stream.is_some_and(|it| it.queue.is_none()) {
            let queue = json!({
                "group": self.group().name(),
                "keep_ms": self.adopted_keep_ms(),
                "removes_finished": false,
            });
            let patch = json!({ "queue": queue });
            client.change_stream(name, &patch).await?;
        }
        let Some(released) = released else {
            return Ok(Adoption::default());
        };
        Ok(Adoption {
            jobs: released.count,
            is_cache_removed: self.remove_cache(&released).await,
        })
    }

    async fn copy_cache(&self, layout: &Layout) -> Result<Released, CallFailed> {
        // From now on each shard notes the offsets of the delayed jobs that fall due.
        for shard in 0..layout.stream.shards {
            self.send_adopted(self.group().name(), shard, Vec::new())
                .await?;
        }
        let mut released = Released::read(self, layout).await?;
        for ((group, shard), jobs) in std::mem::take(&mut released.jobs) {
            let (mut request, mut bytes) = (Vec::new(), 0);
            for job in jobs {
                let size = [&job.result, &job.progress].into_iter().flatten();
                let size = size.map(|it| it.len()).sum::<usize>() + 256;
                let is_full = request.len() == REQUEST_JOBS_MAX || bytes + size > REQUEST_BYTES_MAX;
                if is_full && !request.is_empty() {
                    let full = std::mem::take(&mut request);
                    self.send_adopted(&group, shard, full).await?;
                    bytes = 0;
                }
                request.push(job);
                bytes += size;
            }
            self.send_adopted(&group, shard, request).await?;
        }
        Ok(released)
    }

    async fn send_adopted(
        &self,
        group: &str,
        shard: u32,
        jobs: Vec<AdoptedJob>,
    ) -> Result<(), CallFailed> {
        let adopt = QueueAdopt {
            shard,
            group: group.into(),
            jobs: List::build(jobs).map_err(oversized("results"))?,
            keep_ms: Some(self.adopted_keep_ms()),
        };
        let how = CallOptions::new(Repeat::Always);
        self.ask_once(shard, adopt, how).await.map(drop)
    }

    /// The queue works with or without the cache, so a failure is only logged.
    async fn remove_cache(&self, released: &Released) -> bool {
        let cache = cache_name(self.name());
        if !released.is_understood {
            tracing::warn!(
                "the cache {cache} stays, because it has keys that no queue has written"
            );
            return false;
        }
        let deleted = self.0.client.delete_cache(&cache).await;
        deleted.unwrap_or_else(|failed| {
            tracing::warn!(%failed, "the cache {cache} is no longer needed, but cannot be deleted");
            false
        })
    }

    fn adopted_keep_ms(&self) -> u64 {
        millis(self.0.options.keep.unwrap_or_default().max(KEEP_DEFAULT))
    }
}
