//! Throttles addresses that fail to authenticate.
//!
//! Each source address has a budget of failures, which allows an initial burst and refills at a few per second. Once
//! the budget is used up, the source's requests are delayed, or refused if too many are already waiting. A source is
//! never blocked outright, because a thousand users and one broken program may share an address.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limits::{
    AUTH_FAILURES_AT_ONCE, AUTH_FAILURES_PER_SECOND, AUTH_PLACES_MAX, AUTH_WAITING_MAX,
};

/// The number of budgets among which the accounts of one address are divided.
const ACCOUNT_BUDGETS: u64 = 4096;

/// The source that failures are counted against: an IPv4 address or an IPv6 /64 prefix. IPv6 uses the prefix because
/// one host usually owns all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Source {
    V4([u8; 4]),
    V6([u16; 4]),
    /// The hash of an address and an account's name.
    Login(u64),
    /// Stands for all sources that do not fit in the table. They share one failure budget.
    Overflow,
}

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self::V4(address.octets()),
            IpAddr::V6(address) => {
                let [a, b, c, d, ..] = address.segments();
                Self::V6([a, b, c, d])
            }
        }
    }
}

#[derive(Debug)]
struct Account {
    /// Failures left before requests are delayed.
    left: f64,
    at: Instant,
    waiting: u32,
}

impl Account {
    const fn full(at: Instant) -> Self {
        Self {
            left: AUTH_FAILURES_AT_ONCE,
            at,
            waiting: 0,
        }
    }

    fn refill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.left = (self.left + passed * AUTH_FAILURES_PER_SECOND).min(AUTH_FAILURES_AT_ONCE);
        self.at = now;
    }
}

/// Too many requests from this source are already waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TurnedAway;

/// Tracks the failure budget of each source address. Clones share the budgets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Throttle {
    sources: Arc<Mutex<BTreeMap<Source, Account>>>,
    hasher: RandomState,
}

impl Throttle {
    /// The source for logins to one account from one address. Guessing names gives an address only a fixed number of
    /// budgets. While the table is half full, it gets only its own, so that it cannot push others into the overflow.
    pub(crate) fn source_of_login(&self, from: IpAddr, account: &str) -> Source {
        let budget = self.hasher.hash_one(account) % ACCOUNT_BUDGETS;
        let source = Source::Login(self.hasher.hash_one((Source::from(from), budget)));
        let mut sources = self.sources.lock();
        let is_crowded = |sources: &BTreeMap<_, _>| sources.len() >= AUTH_PLACES_MAX / 2;
        if is_crowded(&sources) {
            forget_recovered(&mut sources, Instant::now());
        }
        match is_crowded(&sources) && !sources.contains_key(&source) {
            true => from.into(),
            false => source,
        }
    }

    /// Admits a request from this address, after a delay if its source has failed too often.
    pub(crate) async fn pass(&self, from: impl Into<Source>) -> Result<(), TurnedAway> {
        let Some((wait, source)) = self.reserve(from, Instant::now())? else {
            return Ok(());
        };
        let _waiting = WaitGuard {
            throttle: self,
            source,
        };
        tokio::time::sleep(wait).await;
        Ok(())
    }

    /// Counts a failure.
    pub(crate) fn failed(&self, from: impl Into<Source>) {
        let now = Instant::now();
        self.with(from, now, |_, account| account.left -= 1.0);
    }

    /// Returns how long to delay a request and the source that it is charged to, or [`None`] for no delay. Call `done`
    /// after the delay.
    fn reserve(
        &self,
        from: impl Into<Source>,
        now: Instant,
    ) -> Result<Option<(Duration, Source)>, TurnedAway> {
        self.with(from, now, |source, account| {
            if account.left > 0.0 {
                return Ok(None);
            }
            if account.waiting >= AUTH_WAITING_MAX {
                return Err(TurnedAway);
            }
            account.waiting += 1;
            let turn = f64::from(account.waiting) / AUTH_FAILURES_PER_SECOND;
            Ok(Some((Duration::from_secs_f64(turn), source)))
        })
    }

    fn with<T>(
        &self,
        from: impl Into<Source>,
        now: Instant,
        act: impl FnOnce(Source, &mut Account) -> T,
    ) -> T {
        let mut sources = self.sources.lock();
        let mut source = from.into();
        if sources.len() >= AUTH_PLACES_MAX && !sources.contains_key(&source) {
            forget_recovered(&mut sources, now);
            if sources.len() >= AUTH_PLACES_MAX {
                source = Source::Overflow;
            }
        }
        let account = sources.entry(source).or_insert_with(|| Account::full(now));
        account.refill(now);
        act(source, account)
    }

    /// Stops counting a delayed request as waiting. Pass the `source` that `reserve` returned, because looking the
    /// address up again could find a different budget. A budget is never evicted while it has waiting requests.
    fn done(&self, source: Source) {
        let mut sources = self.sources.lock();
        if let Some(account) = sources.get_mut(&source) {
            account.waiting = account.waiting.saturating_sub(1);
        }
    }
}

fn forget_recovered(sources: &mut BTreeMap<Source, Account>, now: Instant) {
    sources.retain(|_, account| {
        account.refill(now);
        account.waiting > 0 || account.left < AUTH_FAILURES_AT_ONCE
    });
}

/// Counts a request as waiting until it is dropped.
struct WaitGuard<'a> {
    throttle: &'a Throttle,
    source: Source,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.throttle.done(self.source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_that_fails_too_often_is_delayed_and_then_refused() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        let (here, there) = (ip("192.0.2.1"), ip("192.0.2.2"));
        for _ in 0..AUTH_FAILURES_AT_ONCE as usize {
            assert_eq!(throttle.reserve(here, now), Ok(None));
            throttle.with(here, now, |_, account| account.left -= 1.0);
        }
        for _ in 0..AUTH_WAITING_MAX {
            assert!(matches!(throttle.reserve(here, now), Ok(Some(_))));
        }
        assert_eq!(throttle.reserve(here, now), Err(TurnedAway));
        assert_eq!(
            throttle.reserve(there, now),
            Ok(None),
            "another address is not delayed"
        );
        let later = now + Duration::from_secs(1);
        assert_eq!(throttle.reserve(here, later), Ok(None));
    }

    #[test]
    fn an_address_that_guesses_names_fills_only_a_part_of_the_table() {
        let throttle = Throttle::default();
        for name in 0..20 * ACCOUNT_BUDGETS {
            throttle.failed(throttle.source_of_login(ip("192.0.2.1"), &name.to_string()));
        }
        assert!(throttle.sources.lock().len() as u64 <= ACCOUNT_BUDGETS);
    }

    #[test]
    fn an_ipv6_prefix_is_one_source() {
        let source = |text: &str| Source::from(ip(text));
        assert_eq!(source("2001:db8:1:2::1"), source("2001:db8:1:2:ffff::9"));
        assert_ne!(source("2001:db8:1:2::1"), source("2001:db8:1:3::1"));
        assert_eq!(source("::ffff:192.0.2.1"), source("192.0.2.1"));
    }

    #[test]
    fn sources_beyond_the_limit_share_one_account() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..2 * AUTH_PLACES_MAX as u32 {
            let from = IpAddr::from(n.to_be_bytes());
            throttle.with(from, now, |_, account| account.left -= 1.0);
        }
        let sources = throttle.sources.lock().len();
        assert_eq!(sources, AUTH_PLACES_MAX + 1);
    }

    #[test]
    fn a_delayed_request_releases_the_account_that_counted_it() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..AUTH_PLACES_MAX as u32 {
            let from = IpAddr::from(n.to_be_bytes());
            throttle.with(from, now, |_, account| account.left -= 1.0);
        }
        let late = ip("203.0.113.9");
        throttle.with(late, now, |_, account| account.left = 0.0);
        let Ok(Some((_, source))) = throttle.reserve(late, now) else {
            panic!("the request was not delayed");
        };
        assert_eq!(source, Source::Overflow);
        throttle.sources.lock().remove(&Source::V4([0, 0, 0, 0]));
        throttle.done(source);
        let sources = throttle.sources.lock();
        assert_eq!(sources[&Source::Overflow].waiting, 0);
        assert!(!sources.contains_key(&Source::from(late)));
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }
}
