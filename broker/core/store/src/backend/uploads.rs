//! Runs uploads on threads of their own.
//!
//! `object_store` computes the checksum of a whole piece in one poll. That takes up to 50 ms, and on the broker's runtime
//! publishes would wait for it. Paced uploads also run at idle priority, so that a publish gets their core at once. An
//! unprivileged thread cannot raise its priority again, so each priority has its own threads.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::contention::WAIT_MAX;
use crate::error::{Result, StoreError};
use crate::pace::Pace;

/// Enough to hash about 1 GB a second without SHA instructions.
const THREADS_MAX: usize = 4;

/// How often an upload at idle priority checks that its threads get a core.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The threads also count as starved if this many probes in a row wait longer than [`SLOW_PROBE`].
const SLOW_PROBES_MAX: u32 = 3;
const SLOW_PROBE: Duration = Duration::from_millis(10);

pub(super) struct UploadThreads<C> {
    normal: Pool<C>,
    idle: Pool<C>,
    pace: Pace,
}

impl<C> UploadThreads<C> {
    pub(super) fn new(pace: &Pace, client: impl Fn() -> Result<C>) -> Result<Self> {
        Ok(Self {
            normal: Pool::new("felix-upload", || {}, client()?),
            idle: Pool::new("felix-paced", lower_priority, client()?),
            pace: pace.clone(),
        })
    }

    /// An upload that gets no core at idle priority starts again at normal priority. Dropping the returned future
    /// cancels the upload.
    pub(super) async fn run<F>(&self, bytes: usize, upload: impl Fn(Arc<C>) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        if self.pace.applies_to(bytes) && self.pace.is_yielding() {
            tokio::select! {
                biased;
                result = self.idle.run(&upload) => return result,
                () = starved(|| self.idle.run(|_| async { Ok(()) })) => self.pace.stop_yielding(),
            }
        }
        self.normal.run(upload).await
    }
}

/// Returns once probes wait too long. A probe runs an empty task.
async fn starved<F: Future>(mut probe: impl FnMut() -> F) {
    let mut slow_probes = 0;
    while slow_probes < SLOW_PROBES_MAX {
        sleep(PROBE_INTERVAL).await;
        let began = Instant::now();
        match timeout(WAIT_MAX, probe()).await {
            Ok(_) if began.elapsed() > SLOW_PROBE => slow_probes += 1,
            Ok(_) => slow_probes = 0,
            Err(_) => return,
        }
    }
}

struct Pool<C> {
    name: &'static str,
    on_thread_start: fn(),
    /// Starts with the first upload. On a busy machine, even unused threads at idle priority can delay a program's exit.
    runtime: OnceCell<Runtime>,
    /// Each pool has its own client, because a connection stays on the runtime that opened it.
    client: Arc<C>,
}

impl<C> Pool<C> {
    fn new(name: &'static str, on_thread_start: fn(), client: C) -> Self {
        Self {
            name,
            on_thread_start,
            runtime: OnceCell::new(),
            client: Arc::new(client),
        }
    }

    fn start(&self) -> Result<Runtime> {
        let cores = available_parallelism().map_or(1, NonZero::get);
        Builder::new_multi_thread()
            .worker_threads(cores.min(THREADS_MAX))
            .thread_name(self.name)
            .on_thread_start(self.on_thread_start)
            .enable_all()
            .build()
            .map_err(StoreError::unavailable)
    }

    async fn run<F>(&self, upload: impl FnOnce(Arc<C>) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let starting = self.runtime.get_or_try_init(|| async { self.start() });
        let runtime = starting.await?;
        let mut task = JoinSet::new();
        task.spawn_on(upload(Arc::clone(&self.client)), runtime.handle());
        match task.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(error)) => Err(StoreError::unavailable(error)),
            None => Err(StoreError::unavailable("its uploads have stopped")),
        }
    }
}

impl<C> Drop for Pool<C> {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which an async caller must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(target_os = "linux")]
fn lower_priority() {
    use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy};

    static WARNING: std::sync::Once = std::sync::Once::new();
    let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
    let thread = thread_priority::thread_native_id();
    let set = thread_priority::set_thread_priority_and_policy(thread, ThreadPriority::Min, idle);
    // The call also resets the nice value, which fails harmlessly under `nice`.
    if let Err(error) = set
        && thread_priority::thread_schedule_policy() != Ok(idle)
    {
        WARNING.call_once(|| {
            tracing::warn!(%error, "cannot lower the priority of uploads, so they may delay publishes; allow the system call sched_setscheduler");
        });
    }
}

#[cfg(not(target_os = "linux"))]
fn lower_priority() {}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use tokio::sync::mpsc;

    use super::*;
    use crate::piece::PIECE_BYTES;

    fn threads(rate: Option<u64>) -> UploadThreads<()> {
        let pace = Pace::default();
        pace.set(rate);
        UploadThreads::new(&pace, || Ok(())).unwrap()
    }

    /// Runs an upload, and returns for each attempt whether it was given to the threads at idle priority.
    async fn attempts(threads: &UploadThreads<()>, bytes: usize) -> Vec<bool> {
        let found = parking_lot::Mutex::new(Vec::new());
        let upload = |client| {
            let is_idle = Arc::ptr_eq(&client, &threads.idle.client);
            found.lock().push(is_idle);
            async { Ok(()) }
        };
        threads.run(bytes, upload).await.unwrap();
        found.into_inner()
    }

    #[tokio::test]
    async fn urgent_and_small_uploads_keep_their_priority() {
        assert_eq!(attempts(&threads(None), PIECE_BYTES).await, [false]);
        assert_eq!(attempts(&threads(Some(1)), 100).await, [false]);
    }

    #[tokio::test]
    async fn an_upload_without_a_core_starts_again_at_normal_priority() {
        let threads = threads(Some(1));
        // Nothing drives this runtime, so its tasks never run.
        let stopped = Builder::new_current_thread().build().unwrap();
        threads.idle.runtime.set(stopped).unwrap();
        assert_eq!(attempts(&threads, PIECE_BYTES).await, [true, false]);
        assert_eq!(attempts(&threads, PIECE_BYTES).await, [false]);
    }

    #[tokio::test(start_paused = true)]
    async fn threads_that_often_wait_a_little_count_as_starved() {
        let mut waits_ms = [30, 30, 0, 30, 30, 30, 500].into_iter();
        starved(|| sleep(Duration::from_millis(waits_ms.next().unwrap()))).await;
        assert_eq!(waits_ms.next(), Some(500));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn linux_gives_idle_priority_to_the_threads_of_paced_uploads() {
        let check = |_| async {
            let policy = thread_priority::thread_schedule_policy().unwrap();
            assert_eq!(format!("{policy:?}"), "Normal(Idle)");
            Ok(())
        };
        threads(None).idle.run(check).await.unwrap();
    }

    #[tokio::test]
    async fn a_busy_upload_does_not_block_its_callers_thread() {
        let (threads, barrier) = (threads(None), Arc::new(Barrier::new(2)));
        let upload = threads.run(PIECE_BYTES, |_| {
            let barrier = Arc::clone(&barrier);
            async move {
                barrier.wait();
                Ok(())
            }
        });
        let (result, _) = tokio::join!(biased; upload, async { barrier.wait() });
        result.unwrap();
    }

    #[tokio::test]
    async fn an_upload_ends_when_its_caller_gives_up() {
        for threads in [None, Some(1)].map(threads) {
            let (running, mut ended) = mpsc::channel::<()>(1);
            let mut upload = Box::pin(threads.run(PIECE_BYTES, move |_| {
                let running = running.clone();
                async move {
                    let _running = running;
                    std::future::pending().await
                }
            }));
            assert!(futures_util::FutureExt::now_or_never(&mut upload).is_none());
            drop(upload);
            assert_eq!(ended.recv().await, None);
        }
    }
}
