//! Collects the completions that a journal reports for a log.

use std::sync::{Arc, Condvar, Mutex};

use felix_journal::{Completions, WriteFailure};
use felix_model::Offset;

/// One completion that the journal reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Written(u64),
    Flushed(u64),
    Failed(u64, WriteFailure),
}

/// A log's completions, in order.
#[derive(Default)]
pub struct Events {
    pub events: Mutex<Vec<Event>>,
    pub changed: Condvar,
}

impl Events {
    fn tell(&self, event: Event) {
        self.events.lock().unwrap().push(event);
        self.changed.notify_all();
    }

    /// Waits for a matching event, and returns all events so far.
    pub fn wait(&self, wanted: impl Fn(&Event) -> bool) -> Vec<Event> {
        self.next(0, wanted);
        self.all()
    }

    /// Waits for a matching event after the first `seen`, and returns it.
    pub fn next(&self, seen: usize, wanted: impl Fn(&Event) -> bool) -> Event {
        let mut events = self.events.lock().unwrap();
        loop {
            match events[seen..].iter().find(|event| wanted(event)) {
                Some(event) => return *event,
                None => events = self.changed.wait(events).unwrap(),
            }
        }
    }

    pub fn all(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }
}

pub struct Listener(pub Arc<Events>);

impl Completions for Listener {
    fn written(&self, end: Offset) {
        self.0.tell(Event::Written(end.0));
    }

    fn flushed(&self, end: Offset) {
        self.0.tell(Event::Flushed(end.0));
    }

    fn failed(&self, from: Offset, why: WriteFailure) {
        self.0.tell(Event::Failed(from.0, why));
    }
}
