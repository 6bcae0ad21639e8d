//! Scales the broker's parallel work with the cores of its machine.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The cores that the broker may use. Tokio starts a worker for each, within the limit of the process's control group,
/// unless `TOKIO_WORKER_THREADS` sets another number.
pub(crate) fn count() -> usize {
    tokio::runtime::Handle::current().metrics().num_workers()
}

/// The number of QUIC sockets, and of connections to each peer. One task serves each, and the requests that it reads
/// keep about four cores busy.
pub(crate) fn sockets() -> u8 {
    (count() / 4).clamp(1, 8) as u8
}

/// Calls `work` for each item, on up to `threads` threads. Blocking.
pub(crate) fn spread<T: Sync>(items: &[T], threads: usize, work: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    let runtime = tokio::runtime::Handle::current();
    let take_turns = || {
        let _entered = runtime.enter();
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            work(item);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            // If a thread cannot start, the others do its share.
            let _ = std::thread::Builder::new().spawn_scoped(scope, take_turns);
        }
        take_turns();
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn each_item_is_worked_on_once_and_several_at_a_time() {
        let together = Barrier::new(3);
        let seen = Mutex::new(Vec::new());
        spread(&[1, 2, 3, 4, 5, 6], 3, |item| {
            together.wait();
            seen.lock().push(*item);
        });
        seen.lock().sort_unstable();
        assert_eq!(*seen.lock(), [1, 2, 3, 4, 5, 6]);
    }
}
