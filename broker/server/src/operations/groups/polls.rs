//! Withdraws the waiting polls of a client stream when it ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use felix_engine::groups::GroupRequest;
use felix_engine::groups::Ticket;
use parking_lot::Mutex;

use crate::logs::groups::shard::{GroupsActor, Reply};

/// Answered polls are not removed from a list that is shorter than this.
const SWEEP_FROM: usize = 16;

/// The polls of one client stream.
#[derive(Default)]
pub(crate) struct Polls(Mutex<PollState>);

struct WaitingPoll {
    groups: Arc<GroupsActor>,
    ticket: Ticket,
    is_answered: Arc<AtomicBool>,
}

#[derive(Default)]
struct PollState {
    /// Each poll, with a flag that is set once it is answered.
    polls: Vec<WaitingPoll>,
    /// How many polls still waited when the answered ones were last removed. The next sweep comes at twice as many.
    swept_to: usize,
    has_ended: bool,
}

impl Polls {
    /// Sends a poll that may wait.
    pub(in crate::operations) fn ask(
        &self,
        groups: Arc<GroupsActor>,
        poll: GroupRequest,
        reply: Reply,
    ) {
        let is_answered = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_answered);
        let reply = Box::new(move |answer| {
            flag.store(true, Ordering::Release);
            reply(answer);
        });
        let ticket = groups.ask(poll, reply);
        let mut state = self.0.lock();
        if state.has_ended {
            drop(state);
            return groups.forget(ticket);
        }
        if state.polls.len() >= SWEEP_FROM.max(2 * state.swept_to) {
            state
                .polls
                .retain(|poll| !poll.is_answered.load(Ordering::Acquire));
            state.swept_to = state.polls.len();
        }
        state.polls.push(WaitingPoll {
            groups,
            ticket,
            is_answered,
        });
    }

    /// Withdraws all waiting polls. Polls that arrive later are withdrawn at once.
    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        state.has_ended = true;
        let polls = std::mem::take(&mut state.polls);
        drop(state);
        for WaitingPoll {
            groups,
            ticket,
            is_answered,
        } in polls
        {
            if !is_answered.load(Ordering::Acquire) {
                groups.forget(ticket);
            }
        }
    }
}
