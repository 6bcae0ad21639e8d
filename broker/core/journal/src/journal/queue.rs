//! The thread pool's two queues: one for logs with batches to write, and one for scheduled background jobs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// A first-in, first-out queue for several threads.
///
/// The thread that went to sleep last is woken first, because its CPU caches are warm. While items arrive in quick
/// succession, one idle thread spins briefly before it sleeps. It can then take the next item without being woken.
#[derive(Debug)]
pub(super) struct Queue<T> {
    state: Mutex<QueueState<T>>,
    /// The number of items, for reading without the lock.
    waiting: AtomicUsize,
    spinning: AtomicBool,
}

#[derive(Debug)]
struct QueueState<T> {
    items: VecDeque<T>,
    sleeping: Vec<Arc<Condvar>>,
    stopped: bool,
}

/// The state of one thread that takes from a [`Queue`].
#[derive(Debug, Default)]
pub(super) struct Worker {
    wake: Arc<Condvar>,
    /// Whether the thread should spin before it sleeps. True if its last item arrived within the spin time.
    should_spin: bool,
}

/// How long an idle thread spins. A wake-up takes about as long.
const SPIN: Duration = Duration::from_micros(20);

impl<T> Queue<T> {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::new(QueueState {
                items: VecDeque::new(),
                sleeping: Vec::new(),
                stopped: false,
            }),
            waiting: AtomicUsize::new(0),
            spinning: AtomicBool::new(false),
        }
    }

    pub(super) fn push(&self, item: T) {
        let mut state = self.state.lock();
        state.items.push_back(item);
        self.waiting.store(state.items.len(), Ordering::Release);
        // Wake a sleeping thread, unless this is the only item and a spinning thread will take it.
        if (state.items.len() > 1 || !self.spinning.load(Ordering::Acquire))
            && let Some(sleeper) = state.sleeping.pop()
        {
            drop(state);
            sleeper.notify_one();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.load(Ordering::Acquire) == 0
    }

    /// Waits for the next item. Returns `None` once the queue is stopped and empty.
    pub(super) fn pop(&self, worker: &mut Worker) -> Option<T> {
        let idle_since = Instant::now();
        if worker.should_spin && self.is_empty() && !self.spinning.swap(true, Ordering::AcqRel) {
            while self.is_empty() && idle_since.elapsed() < SPIN {
                std::hint::spin_loop();
            }
            self.spinning.store(false, Ordering::Release);
        }
        let mut state = self.state.lock();
        while state.items.is_empty() && !state.stopped {
            state.sleeping.push(Arc::clone(&worker.wake));
            // No need to remove this thread from `sleeping` afterwards. The thread that wakes it does that, and
            // `parking_lot` has no spurious wake-ups.
            worker.wake.wait(&mut state);
        }
        worker.should_spin = idle_since.elapsed() < 2 * SPIN;
        let item = state.items.pop_front();
        self.waiting.store(state.items.len(), Ordering::Release);
        item
    }

    /// Ends the threads once the queue is empty.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        for sleeper in state.sleeping.drain(..) {
            sleeper.notify_one();
        }
    }
}

/// A queue of items ordered by due time.
#[derive(Debug)]
pub(super) struct Agenda<T> {
    state: Mutex<DueItems<T>>,
    changed: Condvar,
}

#[derive(Debug)]
struct DueItems<T> {
    items: BTreeMap<(Instant, u64), T>,
    count: u64,
    stopped: bool,
}

impl<T> Agenda<T> {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::new(DueItems {
                items: BTreeMap::new(),
                count: 0,
                stopped: false,
            }),
            changed: Condvar::new(),
        }
    }

    pub(super) fn push(&self, due: Instant, item: T) {
        let mut state = self.lock();
        let count = state.count;
        state.count += 1;
        state.items.insert((due, count), item);
        let first = state
            .items
            .keys()
            .next()
            .is_some_and(|(_, first)| *first == count);
        drop(state);
        if first {
            self.changed.notify_one();
        }
    }

    /// Waits for the next item that is due. After a stop, it returns the remaining items at once, and then `None`.
    pub(super) fn pop(&self) -> Option<T> {
        let mut state = self.lock();
        loop {
            let next = state.items.keys().next().copied();
            let Some(key) = next else {
                if state.stopped {
                    return None;
                }
                self.changed.wait(&mut state);
                continue;
            };
            let (due, _) = key;
            let wait = due.saturating_duration_since(Instant::now());
            if wait.is_zero() || state.stopped {
                let item = state.items.remove(&key);
                if !state.items.is_empty() {
                    // Wake another thread to take over the next item. Otherwise the others could sleep past its due
                    // time.
                    self.changed.notify_one();
                }
                return item;
            }
            self.changed.wait_for(&mut state, wait);
        }
    }

    /// Makes all items due. The threads exit once the queue is empty.
    pub(super) fn stop(&self) {
        self.lock().stopped = true;
        self.changed.notify_all();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.lock().stopped
    }

    fn lock(&self) -> MutexGuard<'_, DueItems<T>> {
        self.state.lock()
    }
}
