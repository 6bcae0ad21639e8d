//! Lets the task that wakes a QUIC connection's driver (its I/O future) run that driver itself.
//!
//! A publish wakes two tasks: a subscriber, and the driver that sends the acknowledgement. With two
//! tasks ready, tokio wakes a second thread, and that takes longer than running either task. So the
//! publisher's task runs the driver itself.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use felix_tcp::Driver;
use parking_lot::Mutex;
use quinn::TokioRuntime;

/// A driver that has a tokio task, and may also be run by [`run_woken`].
struct Task {
    /// The driver, or `None` once it has ended.
    driver: Mutex<Option<Driver>>,
    /// Wakes the tokio task.
    owner: Waker,
}

/// Whether this thread intercepts the wake-up of a driver, in order to run the driver itself.
#[derive(Default)]
enum Catch {
    #[default]
    Off,
    On,
    Caught(Arc<Task>),
}

thread_local! {
    static CATCH: RefCell<Catch> = const { RefCell::new(Catch::Off) };
}

/// Runs a driver on a task of its own.
pub(super) fn spawn(driver: Driver) {
    tokio::spawn(async {
        let task = Owned(Arc::new(Task {
            owner: poll_fn(|cx| Poll::Ready(cx.waker().clone())).await,
            driver: Mutex::new(Some(driver)),
        }));
        poll_fn(|_| task.0.poll(&mut task.0.driver.lock())).await;
    });
}

/// Awaits `future`. If a poll of `future` wakes exactly one driver, this task then runs that driver. If it wakes
/// several, they are left to their own tasks so that they run in parallel.
pub(super) async fn run_woken<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|cx| {
        let scope = Scope(CATCH.replace(Catch::On));
        let poll = future.as_mut().poll(cx);
        let caught = CATCH.take();
        if let Catch::Caught(task) = caught {
            task.run_here();
        }
        drop(scope);
        poll
    })
    .await
}

impl Task {
    fn poll(self: &Arc<Self>, driver: &mut Option<Driver>) -> Poll<()> {
        if let Some(running) = driver {
            let waker = Waker::from(Arc::clone(self));
            std::task::ready!(running.as_mut().poll(&mut Context::from_waker(&waker)));
        }
        *driver = None;
        Poll::Ready(())
    }

    /// Polls the driver on this thread. Wakes its tokio task if the driver is running elsewhere or has ended.
    fn run_here(self: &Arc<Self>) {
        let poll = self.driver.try_lock().map(|mut it| self.poll(&mut it));
        if poll != Some(Poll::Pending) {
            self.owner.wake_by_ref();
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        // An exiting thread may have destroyed its thread-local variables.
        match CATCH.try_with(RefCell::take).unwrap_or_default() {
            Catch::Off => self.owner.wake_by_ref(),
            Catch::On => CATCH.set(Catch::Caught(self)),
            Catch::Caught(first) if Arc::ptr_eq(&first, &self) => CATCH.set(Catch::Caught(first)),
            Catch::Caught(first) => {
                first.owner.wake_by_ref();
                self.owner.wake_by_ref();
            }
        }
    }
}

/// Restores the thread's previous `Catch` state when dropped, even after a panic.
struct Scope(Catch);

impl Drop for Scope {
    fn drop(&mut self) {
        if let Catch::Caught(task) = CATCH.replace(std::mem::take(&mut self.0)) {
            task.owner.wake_by_ref();
        }
    }
}

/// Drops the driver when its tokio task ends. The driver holds wakers that would otherwise keep it alive.
struct Owned(Arc<Task>);

impl Drop for Owned {
    fn drop(&mut self) {
        let driver = self.0.driver.lock().take();
        drop(driver);
    }
}

/// A tokio runtime for `quinn` that spawns drivers through this module. When the endpoint's driver reads data for a
/// connection, it runs that connection's driver in place.
#[derive(Debug)]
pub(super) struct Runtime;

impl quinn::Runtime for Runtime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn quinn::AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, driver: Driver) {
        spawn(Box::pin(run_woken(driver)));
    }

    fn wrap_udp_socket(
        &self,
        socket: std::net::UdpSocket,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// Spawns a driver that sends back what it gets, and waits until it has run.
    async fn echo() -> (mpsc::UnboundedSender<u8>, mpsc::UnboundedReceiver<u8>) {
        let (input, mut received) = mpsc::unbounded_channel();
        let (echo, mut output) = mpsc::unbounded_channel();
        spawn(Box::pin(async move {
            while let Some(byte) = received.recv().await {
                echo.send(byte).unwrap();
            }
        }));
        input.send(0).unwrap();
        assert_eq!(output.recv().await, Some(0));
        (input, output)
    }

    #[tokio::test]
    async fn the_only_woken_driver_runs_in_place_and_later_on_its_own_task() {
        let (input, mut output) = echo().await;
        run_woken(async { input.send(1).unwrap() }).await;
        assert_eq!(output.try_recv(), Ok(1));
        input.send(2).unwrap();
        assert_eq!(output.recv().await, Some(2));
    }

    #[tokio::test]
    async fn several_woken_drivers_run_on_their_own_tasks() {
        let mut drivers = [echo().await, echo().await, echo().await];
        run_woken(async { drivers.iter().for_each(|it| it.0.send(1).unwrap()) }).await;
        assert!(drivers.iter().all(|(_, output)| output.is_empty()));
        for (_, output) in &mut drivers {
            assert_eq!(output.recv().await, Some(1));
        }
    }

    #[tokio::test]
    async fn a_driver_that_ends_in_place_ends_its_task() {
        let (input, mut output) = echo().await;
        run_woken(async { drop(input) }).await;
        assert_eq!(output.recv().await, None);
        tokio::task::yield_now().await;
        let runtime = tokio::runtime::Handle::current();
        assert_eq!(runtime.metrics().num_alive_tasks(), 0);
    }

    #[test]
    fn a_waiting_driver_is_dropped_with_the_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let (sender, receiver) = oneshot::channel::<()>();
        runtime.unwrap().block_on(async {
            spawn(Box::pin(async { drop(receiver.await) }));
            tokio::task::yield_now().await;
        });
        assert!(sender.is_closed());
    }
}
