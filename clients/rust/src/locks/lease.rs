//! Decides how one contender takes, renews and releases a lock. It does no I/O, and times count from its creation.
//!
//! Every write is conditional, and the value names the contender. After a lost answer it therefore reads the key, and
//! learns whether the write was applied. It then writes again, because only an answered write starts a lease.

use std::time::Duration;

use crate::keyed::Condition;

/// A waiter tries this often even if its watch reports nothing.
const RECHECK: Duration = Duration::from_secs(1);

/// The pause after a request has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A request about the lock's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Writes this contender's name, with the lock's lifetime.
    Put(Condition),
    Read,
    /// Deletes this version.
    Delete(u64),
}

/// The answer to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The put was applied, and has this version.
    Written(u64),
    Deleted,
    /// The write's condition did not hold.
    Mismatch,
    /// The key names this contender, and has this version.
    Own(u64),
    /// The key names another contender.
    Taken,
    Absent,
    /// The request may have been applied, or may still be. Trying again can help.
    Unknown,
    /// Trying again cannot help.
    Refused,
}

/// The contender's claim to the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Waiting,
    /// No other contender holds the lock before `until`.
    Held {
        token: u64,
        until: Duration,
    },
    /// Another contender held the lock when the wait ended.
    Busy,
    /// The broker refused a request, or answered too few in time.
    Failed,
    /// The lock was held, but another contender may have it now.
    Lost,
    /// The caller gave the lock up, or stopped waiting for it.
    Left,
}

/// The times that a contender works with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) ttl: Duration,
    /// How long to wait for another holder.
    pub(super) wait: Duration,
    /// How much longer to wait for an answer.
    pub(super) patience: Duration,
}

/// One contender. It has at most one request in flight.
#[derive(Debug)]
pub(super) struct Lease {
    terms: Terms,
    standing: Standing,
    /// The next request. `None` once nothing is left to do.
    next: Option<Request>,
    due: Duration,
    /// When the request in flight was sent.
    sent: Option<Duration>,
    /// Whether the latest answer showed another holder.
    is_taken: bool,
    /// Whether a put has been applied, or may be.
    may_own: bool,
    /// When the latest lease ends. Zero if the lock was never held.
    held_until: Duration,
    /// Whether a delete may have been applied without an answer.
    may_have_deleted: bool,
    /// When the contender began to leave, or when its last put ended if that was later.
    leaving_since: Option<Duration>,
}

impl Lease {
    pub(super) const fn new(terms: Terms) -> Self {
        Self {
            terms,
            standing: Standing::Waiting,
            next: Some(Request::Put(Condition::Absent)),
            due: Duration::ZERO,
            sent: None,
            is_taken: false,
            may_own: false,
            held_until: Duration::ZERO,
            may_have_deleted: false,
            leaving_since: None,
        }
    }

    pub(super) const fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether the contender has left, and has cleaned up as far as it can.
    pub(super) const fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Applies the passing of time, and returns a request if one is to be sent now.
    pub(super) fn poll(&mut self, now: Duration) -> Option<Request> {
        self.check_deadline(now);
        if self.request_due()? > now {
            return None;
        }
        self.sent = Some(now);
        // If `wake` is called before the answer comes, it lowers this again.
        self.due = Duration::MAX;
        self.next
    }

    /// When to call [`Self::poll`] again, unless something else happens first.
    pub(super) fn wakes_at(&self) -> Option<Duration> {
        self.deadline().into_iter().chain(self.request_due()).min()
    }

    /// Tells a waiter that the key may be free.
    pub(super) fn wake(&mut self) {
        if self.standing == Standing::Waiting {
            self.due = Duration::ZERO;
        }
    }

    /// Releases the lock, or stops waiting for it.
    pub(super) fn leave(&mut self, now: Duration) {
        self.check_deadline(now);
        match self.standing {
            Standing::Waiting | Standing::Held { .. } => self.end(Standing::Left, now),
            Standing::Lost => self.end(Standing::Lost, now),
            Standing::Busy | Standing::Failed | Standing::Left => {}
        }
    }

    /// Takes the answer to the request in flight.
    pub(super) fn answer(&mut self, now: Duration, answer: Answer) {
        self.check_deadline(now);
        let (Some(sent), Some(request)) = (self.sent.take(), self.next) else {
            return;
        };
        if matches!(answer, Answer::Written(_) | Answer::Unknown) {
            self.may_own |= matches!(request, Request::Put(_));
            self.may_have_deleted |= matches!(request, Request::Delete(_));
        }
        if let Some(since) = self.leaving_since {
            if matches!(request, Request::Put(_)) {
                self.leaving_since = Some(now);
            }
            return self.clean_up(now, since, request, answer);
        }
        let is_waiting = self.standing == Standing::Waiting;
        self.is_taken = false;
        match answer {
            Answer::Written(version) => self.written(now, sent, version),
            Answer::Own(version) => self.plan(Request::Put(Condition::Version(version)), now),
            Answer::Mismatch if self.may_own => self.plan(Request::Read, now),
            Answer::Unknown => self.plan(request, now + RETRY_PAUSE),
            Answer::Refused if is_waiting => self.end(Standing::Failed, now),
            Answer::Absent if is_waiting => self.plan(Request::Put(Condition::Absent), now),
            Answer::Mismatch | Answer::Taken if is_waiting => self.wait(now),
            Answer::Mismatch
            | Answer::Taken
            | Answer::Absent
            | Answer::Refused
            | Answer::Deleted => {
                self.standing = Standing::Lost;
            }
        }
    }

    fn written(&mut self, now: Duration, sent: Duration, version: u64) {
        let ttl = self.terms.ttl;
        // The broker's lifetime began after `sent`. The margin allows for clocks that differ.
        let until = sent + ttl - ttl / 10;
        match self.standing {
            Standing::Held { token, .. } => self.standing = Standing::Held { token, until },
            // A lease that is half over is renewed before the caller gets it.
            Standing::Waiting if now < sent + ttl / 2 => {
                let token = version;
                self.standing = Standing::Held { token, until };
            }
            Standing::Waiting
            | Standing::Busy
            | Standing::Failed
            | Standing::Lost
            | Standing::Left => {}
        }
        if matches!(self.standing, Standing::Held { .. }) {
            self.held_until = until;
        }
        self.plan(Request::Put(Condition::Version(version)), sent + ttl / 3);
    }

    fn wait(&mut self, now: Duration) {
        self.is_taken = true;
        if now >= self.terms.wait {
            return self.end(Standing::Busy, now);
        }
        let due = self.due.min(now + RECHECK).min(self.terms.wait);
        self.plan(Request::Put(Condition::Absent), due);
    }

    /// Starts to remove this contender's name from the key. A request in flight is awaited first.
    fn end(&mut self, standing: Standing, now: Duration) {
        self.standing = standing;
        if self.leaving_since.is_some() {
            return;
        }
        self.leaving_since = Some(now);
        if self.sent.is_none() {
            self.due = now;
            self.next = match self.next {
                Some(Request::Put(Condition::Version(version))) => Some(Request::Delete(version)),
                _ => self.may_own.then_some(Request::Read),
            };
        }
    }

    fn clean_up(&mut self, now: Duration, since: Duration, request: Request, answer: Answer) {
        match answer {
            Answer::Written(version) | Answer::Own(version) => {
                self.plan(Request::Delete(version), now);
            }
            Answer::Mismatch if self.may_own => self.plan(Request::Read, now),
            // After one lifetime, the key has expired by itself.
            Answer::Unknown if request == Request::Read && now >= since + self.terms.ttl => {
                self.next = None;
            }
            Answer::Unknown => self.plan(Request::Read, now + RETRY_PAUSE),
            Answer::Taken | Answer::Absent => {
                // The name is gone, although this contender has not removed it.
                if now < self.held_until && !self.may_have_deleted {
                    self.standing = Standing::Lost;
                }
                self.next = None;
            }
            Answer::Deleted | Answer::Mismatch | Answer::Refused => self.next = None,
        }
    }

    const fn plan(&mut self, request: Request, due: Duration) {
        self.next = Some(request);
        self.due = due;
    }

    /// When the next request may be sent. A contender that has lost the lock sends none until its caller leaves, so
    /// that the caller has what remains of the key's lifetime to stop.
    fn request_due(&self) -> Option<Duration> {
        let is_idle = self.standing == Standing::Lost && self.leaving_since.is_none();
        (self.next.is_some() && self.sent.is_none() && !is_idle).then_some(self.due)
    }

    const fn deadline(&self) -> Option<Duration> {
        match self.standing {
            Standing::Waiting => Some(self.terms.wait.saturating_add(self.terms.patience)),
            Standing::Held { until, .. } => Some(until),
            Standing::Busy | Standing::Failed | Standing::Lost | Standing::Left => None,
        }
    }

    fn check_deadline(&mut self, now: Duration) {
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            match self.standing == Standing::Waiting {
                true if self.is_taken => self.end(Standing::Busy, now),
                true => self.end(Standing::Failed, now),
                false => self.standing = Standing::Lost,
            }
        }
    }
}
