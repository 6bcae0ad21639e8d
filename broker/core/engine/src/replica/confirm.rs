//! Confirms with a majority that a leader still leads, so that its reads are linearizable. No clock decides that.

use felix_model::{Generation, TimeMs};

use super::assignment::MemberId;
use super::io::Effect;
use super::local::Local;
use super::message::{Body, Downstream, Message, Upstream};
use super::timer::Backoff;

/// The most rounds in flight. Further reads share the next round.
const OPEN_ROUNDS_MAX: u64 = 4;

/// How long the followers that were asked first may take, before all are asked.
const WIDEN_AFTER_MS: u64 = 3;

/// One round in this many asks all followers at once, to find out which answer quickest.
const ASK_ALL_EVERY: u64 = 256;

#[derive(Clone, Copy, Debug)]
struct RoundTimers {
    /// When to ask all followers.
    retry: Backoff,
    /// When to give up.
    deadline: TimeMs,
}

/// A leader's rounds of confirmation. The answer to a round also confirms the earlier ones.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The number of the latest round that has begun.
    latest: u64,
    /// The latest round that a majority has answered.
    confirmed: u64,
    is_wanted: bool,
    /// The followers whose answers made up the last majority. Only they are asked at first.
    quickest: Vec<MemberId>,
    /// Set while rounds are open.
    open: Option<RoundTimers>,
}

impl Rounds {
    /// Asks for a round that begins after this call, and returns its number.
    pub(super) fn request(&mut self) -> u64 {
        self.is_wanted = true;
        self.latest + 1
    }

    pub(super) fn latest(&self) -> u64 {
        self.latest
    }

    pub(super) fn next_timeout(&self) -> Option<TimeMs> {
        self.open.map(|open| open.retry.due.min(open.deadline))
    }

    pub(super) fn is_late(&self, now: TimeMs) -> bool {
        self.open.is_some_and(|open| open.deadline <= now)
    }

    /// Notes the latest round that a majority has answered. `followers` gives each follower's latest answer.
    pub(super) fn agree(
        &mut self,
        local: &mut Local,
        round: u64,
        followers: impl Iterator<Item = (MemberId, u64)>,
    ) {
        if round <= self.confirmed {
            return;
        }
        self.confirmed = round;
        local.effects.push(Effect::Confirmed(round));
        self.quickest.clear();
        let answered = followers.filter(|(_, latest)| *latest >= round);
        self.quickest.extend(answered.map(|(member, _)| member));
        self.open = (round < self.latest).then(|| timers(local));
    }

    /// Begins a round if one is wanted, and asks again for one that is late. Returns whether a round began.
    pub(super) fn ask(&mut self, local: &mut Local, all: impl Iterator<Item = MemberId>) -> bool {
        let begins = self.is_wanted && self.latest - self.confirmed < OPEN_ROUNDS_MAX;
        if begins {
            self.is_wanted = false;
            self.latest += 1;
            self.open.get_or_insert_with(|| timers(local));
        }
        let is_due = self
            .open
            .as_mut()
            .is_some_and(|open| open.retry.fire(local.now));
        let asks_all =
            is_due || self.quickest.is_empty() || self.latest.is_multiple_of(ASK_ALL_EVERY);
        if begins || is_due {
            for member in all.filter(|member| asks_all || self.quickest.contains(member)) {
                local.send(member, Body::Down(Downstream::Confirm(self.latest)));
            }
        }
        begins
    }
}

fn timers(local: &Local) -> RoundTimers {
    let widen = Backoff::starting_at(local.now.plus(WIDEN_AFTER_MS));
    RoundTimers {
        retry: widen,
        deadline: local.deadline(),
    }
}

/// The leader that a replica has accepted. With a copy of this, the task that reads a connection can answer that
/// leader's rounds by itself.
///
/// The driver must update or clear its copy after each [`Replica::poll`](super::Replica::poll), before it carries out
/// any effect. Otherwise it could confirm a leader after the replica has promised to follow a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedLeader {
    pub(super) generation: Generation,
    pub(super) leader: MemberId,
}

impl AcceptedLeader {
    /// The answer to a message, if that is this leader's request for a confirmation.
    #[must_use]
    pub fn confirm(self, from: MemberId, message: &Message) -> Option<Message> {
        let Body::Down(Downstream::Confirm(round)) = message.body else {
            return None;
        };
        (from == self.leader && message.generation == self.generation).then_some(Message {
            generation: self.generation,
            body: Body::Up(Upstream::Confirmed(round)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Limits, Promise};
    use super::*;

    const FOLLOWERS: [MemberId; 2] = [MemberId(2), MemberId(3)];

    #[test]
    fn only_the_quickest_follower_is_asked_until_it_is_late() {
        let (mut rounds, mut local) = confirmed_by(3);
        assert_eq!(rounds.request(), 2);
        assert_eq!(asked(&mut rounds, &mut local), [(3, 2)]);
        assert_eq!(asked(&mut rounds, &mut local), []);
        local.now = rounds.next_timeout().unwrap();
        assert_eq!(local.now, TimeMs(WIDEN_AFTER_MS));
        assert_eq!(asked(&mut rounds, &mut local), [(2, 2), (3, 2)]);
        rounds.agree(&mut local, 2, FOLLOWERS.into_iter().zip([2, 1]));
        assert_eq!(rounds.next_timeout(), None);
        rounds.request();
        assert_eq!(asked(&mut rounds, &mut local), [(2, 3)]);
    }

    #[test]
    fn a_read_gets_a_new_round_while_earlier_ones_are_open() {
        let (mut rounds, mut local) = confirmed_by(2);
        for round in 2..2 + OPEN_ROUNDS_MAX {
            assert_eq!(rounds.request(), round);
            assert_eq!(asked(&mut rounds, &mut local), [(2, round)]);
        }
        let shared = rounds.request();
        assert_eq!(asked(&mut rounds, &mut local), []);
        assert_eq!(rounds.request(), shared);
        rounds.agree(&mut local, 2, FOLLOWERS.into_iter().zip([2, 0]));
        assert_eq!(asked(&mut rounds, &mut local), [(2, shared)]);
    }

    /// Rounds whose first went to both followers, and was answered by one.
    fn confirmed_by(follower: u64) -> (Rounds, Local) {
        let limits = Limits {
            commit_deadline_ms: 1_000,
            window_bytes: 1,
            append_bytes: 1,
        };
        let mut local = Local::new(MemberId(1), Promise::default(), limits, 0);
        let mut rounds = Rounds::default();
        rounds.request();
        assert_eq!(asked(&mut rounds, &mut local), [(2, 1), (3, 1)]);
        let answers = FOLLOWERS.map(|it| (it, u64::from(u64::from(it.0) == follower)));
        rounds.agree(&mut local, 1, answers.into_iter());
        assert!(matches!(local.effects[..], [Effect::Confirmed(1)]));
        (rounds, local)
    }

    /// Each follower that is asked now, and the round.
    fn asked(rounds: &mut Rounds, local: &mut Local) -> Vec<(u64, u64)> {
        rounds.ask(local, FOLLOWERS.into_iter());
        let sent = local.effects.drain(..).filter_map(|effect| {
            let Effect::Send(to, message) = effect else {
                return None;
            };
            let Body::Down(Downstream::Confirm(round)) = message.body else {
                return None;
            };
            Some((to.0.into(), round))
        });
        sent.collect()
    }
}
