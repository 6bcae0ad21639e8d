//! Runs openraft on tokio, with a watch channel that wakes its receivers in order.
//!
//! tokio's own wakes them in a random order, so a simulation would not repeat.

use std::sync::Arc;
use std::time::Duration;

use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::rt::{AsyncRuntime, OptionalSend, OptionalSync};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use tokio::sync::{Notify, watch};

/// openraft's tokio runtime, with [`OrderedWatch`].
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = tokio::time::Timeout<F>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn<F>(future: F) -> Self::JoinHandle<F::Output>
    where
        F: Future<Output: OptionalSend + 'static> + OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(time: Duration) -> Self::Sleep {
        TokioRuntime::sleep(time)
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        time: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(time, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TokioInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }
}

/// Keeps its value in tokio's channel, but lets receivers wait in a single queue.
#[derive(Debug)]
pub struct OrderedWatch;

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = End<watch::Sender<T>>;
    type Receiver<T: OptionalSend + OptionalSync> = End<watch::Receiver<T>>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Self::Sender<T>, Self::Receiver<T>) {
        let sender = End {
            channel: watch::Sender::new(value),
            queue: Queue::default(),
        };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

/// A sender or a receiver.
#[derive(Clone, Debug)]
pub struct End<C> {
    channel: C,
    /// Dropped last, so that the receivers which it wakes see the channel closed.
    queue: Queue,
}

#[derive(Clone, Debug, Default)]
struct Queue(Arc<Notify>);

impl Drop for Queue {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for End<watch::Sender<T>> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.channel.send(value).map_err(|it| SendError(it.0))?;
        self.queue.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.channel.send_if_modified(modify);
        if is_modified {
            self.queue.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.channel.borrow()
    }

    fn subscribe(&self) -> End<watch::Receiver<T>> {
        End {
            channel: self.channel.subscribe(),
            queue: self.queue.clone(),
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for End<watch::Receiver<T>> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let woken = self.queue.0.notified();
            if self.channel.has_changed().unwrap_or(true) {
                return self.channel.changed().await.map_err(|_| RecvError(()));
            }
            woken.await;
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.channel.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.channel.borrow_and_update()
    }
}
