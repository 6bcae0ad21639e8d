//! Runs a short blocking job on a tokio worker while the runtime has one to spare.
//!
//! For a single writer, a sync takes about as long as the wake-ups to and from a journal thread. `block_in_place` would
//! save only one of those wake-ups. A blocked job holds one worker and no other task, so the other workers keep
//! serving.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Lends one worker at a time.
#[derive(Clone, Debug)]
pub(super) struct SpareWorker(Arc<Semaphore>);

impl Default for SpareWorker {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl SpareWorker {
    /// Runs `job` after the current task, or drops it if no worker is spare.
    pub(super) fn try_run(&self, job: impl FnOnce() + Send + 'static) {
        let Some(runtime) = Handle::try_current().ok().filter(has_idle_worker) else {
            return;
        };
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else {
            return;
        };
        runtime.spawn(async move {
            wake_another_worker().await;
            job();
            drop(permit);
        });
    }
}

fn has_idle_worker(runtime: &Handle) -> bool {
    let (metrics, is_parked) = (runtime.metrics(), |count: u64| count % 2 == 1);
    let workers = metrics.num_workers();
    workers > 1 && (0..workers).any(|worker| is_parked(metrics.worker_park_unpark_count(worker)))
}

/// Makes tokio wake another worker, which it does when a task wakes itself. That worker takes over polling sockets and
/// timers, in case this one was doing it.
async fn wake_another_worker() {
    let mut is_woken = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut is_woken, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    /// The result depends on tokio's scheduling, so the test repeats many times.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn timers_and_tasks_go_on_while_a_job_blocks() {
        let (spare, mut ran) = (SpareWorker::default(), 0);
        while ran < 100 {
            let ((release, released), (report, reported)) = (mpsc::channel(), oneshot::channel());
            let spare = spare.clone();
            tokio::spawn(async move {
                // The timer makes this the worker that was polling.
                sleep(TICK).await;
                spare.try_run(move || {
                    let _ = report.send(released.recv_timeout(Duration::from_secs(20)));
                });
                sleep(TICK).await;
                let _ = release.send(());
            });
            if let Ok(outcome) = reported.await {
                assert_eq!(outcome, Ok(()));
                ran += 1;
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_is_never_lent() {
        let (report, reported) = oneshot::channel();
        sleep(TICK).await;
        SpareWorker::default().try_run(|| report.send(()).unwrap());
        assert!(reported.await.is_err());
    }
}
