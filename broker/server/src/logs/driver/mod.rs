//! Runs a state machine on a log. Streams, caches, work queues and coordinators all use it.
//!
//! The driver has no task of its own. The thread that has an input takes the lock and runs the
//! machine. It also handles every input that arrived meanwhile. Decisions are made under the lock,
//! and answers are sent after the lock is released. Under the lock, a machine may only add to
//! queues: its log's write queue, a reader's mailbox, or another driver's inbox.

pub(crate) mod attached;
pub(super) mod timers;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use felix_model::Incarnation;
use felix_wire::error::Failure;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::runtime::Handle;

use self::timers::{Deadlines, Timeout, Timers};
use super::cluster::leadership::Leadership;
use super::log::{Core, Log, WriteReport};
use super::readers::position::memory_incarnation;

/// Translates between a pure core and a [`Driver`]. No method may block.
pub(crate) trait StateMachine: Send + Sized + 'static {
    type Request: Send;
    /// An outcome, together with the reply that waits for it.
    type Answer: Send;
    /// Whether the core can go on after the disk was full. Any other failure needs recovery.
    const SURVIVES_FULL_DISK: bool = true;
    /// Whether a thread that finds the machine busy leaves its input for the running thread, instead of waiting for the
    /// lock.
    const LEAVES_INPUTS: bool = false;

    fn handle(&mut self, input: Input<Self::Request>, io: &mut Io<Self>);
    /// Called after each batch of inputs. A machine that collects its inputs processes them here.
    fn finish(&mut self, _io: &mut Io<Self>) {}
    fn next_timeout(&self) -> Deadlines;
    /// Delivers the answers that the machine has queued. The lock is not held.
    fn answer(driver: &Arc<Driver<Self>>, answers: Vec<Self::Answer>);
}

/// An input to a state machine.
pub(crate) enum Input<R> {
    Request(R),
    Write(WriteReport),
    Timeout,
}

/// A function that puts a value in another driver's inbox and returns that driver. See [`Io::send`].
pub(crate) type Link<T> = Box<dyn FnMut(T) -> Option<Arc<dyn Run>> + Send>;

/// A driver of any kind.
pub(crate) trait Run: Send + Sync {
    /// Handles the pending inputs. Each driver that was sent a message meanwhile is added to `woken`.
    fn run(self: Arc<Self>, woken: &mut Vec<Arc<dyn Run>>);
}

/// Lets a state machine carry out or queue its effects while it holds the driver's lock.
pub(crate) struct Io<M: StateMachine> {
    pub(super) log: Option<Log>,
    driver: Weak<Driver<M>>,
    runtime: Handle,
    answers: Vec<M::Answer>,
    woken: Vec<Arc<dyn Run>>,
}

impl<M: StateMachine> Io<M> {
    /// Queues an answer, which is delivered after the lock is released.
    pub(super) fn answer(&mut self, answer: M::Answer) {
        self.answers.push(answer);
    }

    /// Sends a value to another driver, which runs after this one releases its lock. Values arrive in the order in
    /// which they are sent.
    pub(super) fn send<T>(&mut self, link: &mut Link<T>, value: T) {
        if let Some(driver) = link(value) {
            self.wake(driver);
        }
    }

    /// Like [`Io::send`], but takes the driver instead of a link.
    pub(super) fn send_to<N: StateMachine>(
        &mut self,
        driver: &Arc<Driver<N>>,
        request: N::Request,
    ) {
        driver.inbox.lock().push(Input::Request(request));
        self.wake(Arc::clone(driver) as _);
    }

    fn wake(&mut self, driver: Arc<dyn Run>) {
        let is_woken = |last| Arc::ptr_eq(last, &driver);
        if !self.woken.last().is_some_and(is_woken) {
            self.woken.push(driver);
        }
    }

    /// Makes a link back to this machine.
    pub(super) fn link<T>(
        &self,
        mut request: impl FnMut(T) -> Option<M::Request> + Send + 'static,
    ) -> Link<T> {
        let driver = Weak::clone(&self.driver);
        Box::new(move |value| {
            let request = request(value)?;
            let driver = driver.upgrade()?;
            driver.inbox.lock().push(Input::Request(request));
            Some(driver)
        })
    }

    /// Runs `work` on a thread that may block.
    pub(super) fn spawn_blocking(&self, work: impl FnOnce(Arc<Driver<M>>) + Send + 'static) {
        if let Some(driver) = self.driver.upgrade() {
            self.runtime.spawn_blocking(move || work(driver));
        }
    }

    /// Runs `work` as a task.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Driver<M>>) -> F,
    ) {
        if let Some(driver) = self.driver.upgrade() {
            self.runtime.spawn(work(driver));
        }
    }

    /// Calls `then` once a majority has confirmed that this broker still leads. This makes the preceding reads
    /// linearizable. `then` runs without the lock, and must not block.
    pub(super) fn confirm(
        &self,
        then: impl FnOnce(Arc<Driver<M>>, Result<(), Failure>) + Send + 'static,
    ) {
        if let Some((driver, log)) = self.driver.upgrade().zip(self.log.as_ref()) {
            log.on_confirmed(&self.runtime, |confirmed| then(driver, confirmed));
        }
    }
}

/// Owns a running state machine, and passes inputs to it.
pub(crate) struct Driver<M: StateMachine> {
    inbox: Mutex<Vec<Input<M::Request>>>,
    /// Whether the thread that is running the machine will check the inbox again. The flag is read and cleared under
    /// the inbox's lock.
    is_inbox_watched: AtomicBool,
    state: Mutex<DriverState<M>>,
    log: Option<Log>,
    /// For a shard without a log: a random incarnation, which readers' positions carry instead of the incarnation in
    /// the catalogue.
    pub(super) memory_incarnation: Option<Incarnation>,
    pub(super) runtime: Handle,
    timers: Arc<Timers>,
}

struct DriverState<M: StateMachine> {
    machine: M,
    io: Io<M>,
    /// The timeouts that are registered with [`Timers`].
    due: Deadlines,
}

impl<M: StateMachine> Driver<M> {
    /// Starts a driver for the machine, and runs the machine once.
    pub(super) fn start(machine: M, log: Option<Log>, timers: &Arc<Timers>) -> Arc<Self> {
        let runtime = Handle::current();
        let driver = Arc::new_cyclic(|driver| Self {
            inbox: Mutex::default(),
            is_inbox_watched: AtomicBool::new(false),
            state: Mutex::new(DriverState {
                machine,
                io: Io {
                    log: log.clone(),
                    driver: Weak::clone(driver),
                    runtime: runtime.clone(),
                    answers: Vec::new(),
                    woken: Vec::new(),
                },
                due: Deadlines::default(),
            }),
            memory_incarnation: log.is_none().then(memory_incarnation),
            log,
            runtime,
            timers: Arc::clone(timers),
        });
        if let Some(log) = &driver.log {
            log.report_to(&driver);
        }
        driver.catch_up();
        driver
    }

    /// The log of a durable machine.
    pub(crate) fn log(&self) -> Option<Log> {
        self.log.clone()
    }

    pub(crate) fn leadership(&self) -> Leadership {
        self.log.as_ref().map(Log::leadership).unwrap_or_default()
    }

    /// Handles a request before returning, unless the machine [leaves inputs](StateMachine::LEAVES_INPUTS).
    pub(super) fn request(self: &Arc<Self>, request: M::Request) {
        self.input(Input::Request(request));
    }

    /// Leaves a request for a task, so that the requests that arrive until that task runs are handled as one batch.
    /// Later inputs do not overtake it.
    pub(super) fn request_soon(self: &Arc<Self>, request: M::Request) {
        let mut inbox = self.inbox.lock();
        inbox.push(Input::Request(request));
        // If the inbox held an input already, a thread or a task is about to handle it.
        if inbox.len() == 1 {
            drop(inbox);
            let driver = Arc::clone(self);
            self.runtime.spawn(async move { driver.catch_up() });
        }
    }

    fn input(self: &Arc<Self>, input: Input<M::Request>) {
        if !self.state.is_locked() {
            return self.with(|machine, io| machine.handle(input, io));
        }
        // The next thread to get the lock handles the inputs of all waiting threads as one batch.
        let mut inbox = self.inbox.lock();
        inbox.push(input);
        if !self.is_inbox_watched.load(Ordering::Relaxed) {
            drop(inbox);
            self.catch_up();
        }
    }

    /// Handles every input that has arrived.
    pub(super) fn catch_up(self: &Arc<Self>) {
        self.with(|_, _| {});
    }

    /// Handles the pending inputs and calls `act`. Then it runs the drivers that were sent messages.
    pub(super) fn with<T>(self: &Arc<Self>, act: impl FnOnce(&mut M, &mut Io<M>) -> T) -> T {
        let mut woken = Vec::new();
        let result = self.turn(act, &mut woken);
        while let Some(driver) = woken.pop() {
            driver.run(&mut woken);
        }
        result
    }

    /// Locks the machine without handling inputs, for work that has no effects.
    pub(super) fn lock(&self) -> MappedMutexGuard<'_, M> {
        MutexGuard::map(self.state.lock(), |state| &mut state.machine)
    }

    fn turn<T>(
        self: &Arc<Self>,
        act: impl FnOnce(&mut M, &mut Io<M>) -> T,
        woken: &mut Vec<Arc<dyn Run>>,
    ) -> T {
        let mut state = self.state.lock();
        let DriverState { machine, io, due } = &mut *state;
        if M::LEAVES_INPUTS {
            self.is_inbox_watched.store(true, Ordering::Relaxed);
        }
        let mut has_timed_out = false;
        let inputs = std::mem::take(&mut *self.inbox.lock());
        for input in inputs {
            has_timed_out |= matches!(input, Input::Timeout);
            machine.handle(input, io);
        }
        let result = act(machine, io);
        machine.finish(io);
        // Set the timer again after it has fired, even if the timeout is unchanged, because firing
        // removes it. The timeout can be unchanged when a clock was set back.
        let next = machine.next_timeout();
        if has_timed_out || next != *due {
            let driver = Weak::clone(&io.driver) as _;
            self.timers.set(&driver, std::mem::replace(due, next), next);
        }
        let answers = std::mem::take(&mut io.answers);
        if M::LEAVES_INPUTS {
            let inbox = self.inbox.lock();
            self.is_inbox_watched.store(false, Ordering::Relaxed);
            if !inbox.is_empty() {
                woken.push(Arc::clone(self) as _);
            }
        }
        woken.append(&mut io.woken);
        drop(state);
        if !answers.is_empty() {
            M::answer(self, answers);
        }
        result
    }
}

impl<M: StateMachine> Run for Driver<M> {
    fn run(self: Arc<Self>, woken: &mut Vec<Arc<dyn Run>>) {
        self.turn(|_, _| {}, woken);
    }
}

impl<M: StateMachine> Timeout for Driver<M> {
    fn timeout(self: Arc<Self>) {
        self.inbox.lock().push(Input::Timeout);
        self.catch_up();
    }
}

impl<M: StateMachine> Core for Driver<M> {
    fn on_write(self: Arc<Self>, report: WriteReport) {
        self.input(Input::Write(report));
    }

    fn survives_full_disk(&self) -> bool {
        M::SURVIVES_FULL_DISK
    }
}

impl<M: StateMachine> Drop for Driver<M> {
    fn drop(&mut self) {
        let DriverState { io, due, .. } = self.state.get_mut();
        let driver = Weak::clone(&io.driver) as _;
        self.timers.set(&driver, *due, Deadlines::default());
    }
}

impl<M: StateMachine> std::fmt::Debug for Driver<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").finish_non_exhaustive()
    }
}
