//! Lets a journal thread send the answer to a write itself.
//!
//! Waking the stream's task from outside the runtime wakes two workers, and costs four system calls. So a journal
//! thread that answers only one stream writes to it. If it answers several, their tasks send in parallel.

use std::cell::RefCell;
use std::sync::Weak;

use tokio::runtime::Handle;

/// A stream that has answers to send.
pub(crate) trait AnswerSender: Send + Sync {
    /// Sends on this thread, which must be outside the runtime. Wakes the stream's task for anything that would block.
    fn send_here(&self);
    fn wake_task(&self);
}

/// The stream to which this thread will write when its work is done.
#[derive(Default)]
enum Deferred {
    #[default]
    Off,
    Nobody,
    One(Weak<dyn AnswerSender>),
}

thread_local! {
    static DEFERRED: RefCell<Deferred> = const { RefCell::new(Deferred::Off) };
}

/// Runs `work`, and then sends its answers if they are all for one stream. By then `work` has released its locks.
pub(crate) fn send_after(work: impl FnOnce()) {
    // Inside the runtime, a task is cheap to wake.
    if Handle::try_current().is_ok() {
        return work();
    }
    let outer = DEFERRED.replace(Deferred::Nobody);
    work();
    if let Deferred::One(sender) = DEFERRED.replace(outer)
        && let Some(sender) = sender.upgrade()
    {
        sender.send_here();
    }
}

/// Asks this thread to send a stream's answers. If it returns `false`, the caller must wake the stream's task.
pub(crate) fn defer(sender: &Weak<dyn AnswerSender>) -> bool {
    // An exiting thread may have destroyed its thread-local variables.
    match DEFERRED.try_with(RefCell::take).unwrap_or_default() {
        Deferred::Off => false,
        Deferred::One(first) if !first.ptr_eq(sender) => {
            if let Some(first) = first.upgrade() {
                first.wake_task();
            }
            false
        }
        Deferred::Nobody | Deferred::One(_) => {
            DEFERRED.set(Deferred::One(Weak::clone(sender)));
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn the_only_answered_stream_is_written_once_after_the_work() {
        let stream = Arc::new(Recorded::default());
        send_after(|| {
            answer(&stream);
            answer(&stream);
            assert!(stream.0.lock().is_empty());
        });
        answer(&stream);
        assert_eq!(*stream.0.lock(), ["sent here", "woken"]);
    }

    #[test]
    fn several_answered_streams_are_left_to_their_tasks() {
        let streams = [(); 3].map(|()| Arc::new(Recorded::default()));
        send_after(|| streams.iter().for_each(answer));
        for stream in streams {
            assert_eq!(*stream.0.lock(), ["woken"]);
        }
    }

    #[tokio::test]
    async fn a_thread_of_the_runtime_wakes_the_task() {
        let stream = Arc::new(Recorded::default());
        send_after(|| answer(&stream));
        assert_eq!(*stream.0.lock(), ["woken"]);
    }

    #[derive(Default)]
    struct Recorded(Mutex<Vec<&'static str>>);

    impl AnswerSender for Recorded {
        fn send_here(&self) {
            self.0.lock().push("sent here");
        }

        fn wake_task(&self) {
            self.0.lock().push("woken");
        }
    }

    fn answer(stream: &Arc<Recorded>) {
        let sender: Weak<Recorded> = Arc::downgrade(stream);
        if !defer(&(sender as _)) {
            stream.wake_task();
        }
    }
}
