//! Runs uploads on threads of their own.
//!
//! S3's signature needs the SHA-256 of the whole object, which `object_store` computes in one poll. For a piece that can
//! take 50 ms, and on the broker's runtime publishes would wait for it.

use std::num::NonZero;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::error::{Result, StoreError};

/// Enough to hash about 1 GB a second without SHA instructions.
const THREADS_MAX: usize = 4;

/// The runtime is `None` only while this is dropped.
pub(super) struct UploadThreads(Option<Runtime>);

impl UploadThreads {
    pub(super) fn start() -> Result<Self> {
        let cores = available_parallelism().map_or(1, NonZero::get);
        let runtime = Builder::new_multi_thread()
            .worker_threads(cores.min(THREADS_MAX))
            .thread_name("felix-upload")
            .enable_all()
            .build();
        Ok(Self(Some(runtime.map_err(StoreError::unavailable)?)))
    }

    /// Dropping the returned future cancels the upload.
    pub(super) async fn run(
        &self,
        upload: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        let mut task = JoinSet::new();
        if let Some(runtime) = &self.0 {
            task.spawn_on(upload, runtime.handle());
        }
        match task.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(error)) => Err(StoreError::unavailable(error)),
            None => Err(StoreError::unavailable("its uploads have stopped")),
        }
    }
}

impl Drop for UploadThreads {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which an async caller must not do.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_busy_upload_does_not_block_its_callers_thread() {
        let threads = UploadThreads::start().unwrap();
        let (release, released) = std::sync::mpsc::channel();
        let upload = threads.run(async move { released.recv().map_err(StoreError::unavailable) });
        let (result, ()) = tokio::join!(upload, async { release.send(()).unwrap() });
        result.unwrap();
    }

    #[tokio::test]
    async fn an_upload_ends_when_its_caller_gives_up() {
        let threads = UploadThreads::start().unwrap();
        let (running, ended) = oneshot::channel::<()>();
        let mut upload = Box::pin(threads.run(async move {
            let _running = running;
            std::future::pending().await
        }));
        assert!(futures_util::FutureExt::now_or_never(&mut upload).is_none());
        drop(upload);
        ended.await.unwrap_err();
    }
}
