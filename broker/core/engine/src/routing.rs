//! Decides whether a broker serves, holds, forwards or refuses a request, and keeps one client's requests in order.

use std::collections::VecDeque;

use felix_model::TimeMs;

/// A shard's location, as this broker sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// The shard is open on this broker.
    Here,
    /// Another broker leads the shard in this generation, and the request can be sent there.
    Leader(u64),
    /// The shard is being opened or taken over, or its leader cannot be reached yet.
    Pending,
    /// The request cannot reach the shard.
    Unavailable,
}

/// The next step for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Give it to the shard.
    Serve,
    /// Send it to the leader, and call [`Route::answered`] when the answer arrives.
    Forward,
    /// Keep it and ask again later.
    Hold,
    /// Answer with the reason why the shard is unavailable.
    Refuse,
}

/// Routes the requests of one client stream to one shard.
///
/// A forwarded request may still be in transit when the leader changes. To keep the order, later requests wait for its
/// answer before they go to the new leader.
#[derive(Debug)]
pub struct Route<R> {
    held: VecDeque<R>,
    /// Whether a request is held, or was taken by [`Route::next_held`] and is not decided yet.
    is_holding: bool,
    unanswered: u64,
    /// The generation of the leader that the unanswered requests were forwarded to.
    forwarded_in: u64,
}

impl<R> Default for Route<R> {
    fn default() -> Self {
        Self {
            held: VecDeque::new(),
            is_holding: false,
            unanswered: 0,
            forwarded_in: 0,
        }
    }
}

impl<R> Route<R> {
    /// Decides a new request. After [`Decision::Hold`], pass it to [`Route::hold`].
    pub fn offer(&mut self, location: Location) -> Decision {
        if self.is_holding {
            return Decision::Hold;
        }
        self.decide(location)
    }

    /// Queues a request. If this returns true, the caller must call [`Route::next_held`] until the
    /// queue is empty.
    pub fn hold(&mut self, request: R) -> bool {
        self.held.push_back(request);
        !std::mem::replace(&mut self.is_holding, true)
    }

    /// Takes the oldest held request. Call [`Route::decide`] for it until the result is not
    /// [`Decision::Hold`], and only then take the next one.
    pub fn next_held(&mut self) -> Option<R> {
        let next = self.held.pop_front();
        self.is_holding = next.is_some();
        next
    }

    /// Decides the oldest request.
    pub fn decide(&mut self, location: Location) -> Decision {
        match location {
            Location::Unavailable => Decision::Refuse,
            Location::Here if self.unanswered == 0 => Decision::Serve,
            Location::Leader(generation)
                if self.unanswered == 0 || generation == self.forwarded_in =>
            {
                self.unanswered += 1;
                self.forwarded_in = generation;
                Decision::Forward
            }
            Location::Here | Location::Leader(_) | Location::Pending => Decision::Hold,
        }
    }

    /// Records that a forwarded request was answered, or that its connection was lost.
    pub fn answered(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }

    /// Whether a forwarded request awaits its answer.
    #[must_use]
    pub fn has_unanswered(&self) -> bool {
        self.unanswered > 0
    }

    /// Whether the route can be dropped.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.is_holding && self.unanswered == 0
    }
}

/// A period in which requests found a shard without a leader.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    began: TimeMs,
    last_seen: TimeMs,
}

impl Outage {
    /// An outage that is first seen now.
    #[must_use]
    pub fn new(now: TimeMs) -> Self {
        Self {
            began: now,
            last_seen: now,
        }
    }

    /// Whether a request may wait longer. The limit counts from the start of the outage, so that pipelined requests do
    /// not each wait the full time. If no request was seen for longer than the limit, a new outage begins.
    pub fn may_hold(&mut self, now: TimeMs, limit_ms: u64) -> bool {
        if now.since(std::mem::replace(&mut self.last_seen, now)) > limit_ms {
            self.began = now;
        }
        now.since(self.began) < limit_ms
    }
}
