//! Limits the write rate and byte rate of each session and user with token buckets. Callers supply the current
//! time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::Limits;
use crate::metrics::Limited;

/// A rate per second and a burst size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    /// Tokens added per second; at least 1.
    pub(crate) per_second: u64,
    /// The bucket's capacity; at least 1.
    pub(crate) burst: u64,
}

/// Limits on the number of writes and on their bytes. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rates {
    pub(crate) writes: Option<Rate>,
    pub(crate) bytes: Option<Rate>,
}

/// A token bucket, initially full.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    rate: Rate,
    /// The tokens that were available at the time `filled`, in thousandths of a token.
    held: u64,
    filled: Duration,
}

/// A bucket for writes and one for bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Buckets {
    writes: Option<Bucket>,
    bytes: Option<Bucket>,
}

/// A write exceeded a rate limit. No tokens were taken from any bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateExceeded {
    pub(crate) why: Limited,
    /// The time until every bucket has enough tokens.
    pub(crate) wait: Duration,
}

impl Bucket {
    fn new(rate: Rate, now: Duration) -> Self {
        Self {
            rate,
            held: rate.burst.saturating_mul(1_000),
            filled: now,
        }
    }

    fn fill(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.filled);
        let micros = u64::try_from(passed.as_micros()).unwrap_or(u64::MAX);
        // `held` counts thousandths of a token. At one token per second, it grows by one every 1,000 microseconds.
        let gained = micros.saturating_mul(self.rate.per_second) / 1_000;
        if gained == 0 {
            return;
        }
        self.filled = now;
        let most = self.rate.burst.saturating_mul(1_000);
        self.held = self.held.saturating_add(gained).min(most);
    }

    /// The time until the bucket holds `amount`.
    fn wait(&self, amount: u64) -> Duration {
        let lacking = amount.saturating_mul(1_000).saturating_sub(self.held);
        Duration::from_micros(lacking.saturating_mul(1_000).div_ceil(self.rate.per_second))
    }

    fn is_full(&self) -> bool {
        self.held >= self.rate.burst.saturating_mul(1_000)
    }
}

impl Buckets {
    pub(crate) fn new(rates: Rates, now: Duration) -> Self {
        Self {
            writes: rates.writes.map(|rate| Bucket::new(rate, now)),
            bytes: rates.bytes.map(|rate| Bucket::new(rate, now)),
        }
    }

    fn wait(&mut self, now: Duration, bytes: u64) -> Duration {
        let sides = [(&mut self.writes, 1), (&mut self.bytes, bytes)];
        let waits = sides.into_iter().filter_map(|(bucket, amount)| {
            let bucket = bucket.as_mut()?;
            bucket.fill(now);
            Some(bucket.wait(amount))
        });
        waits.max().unwrap_or_default()
    }

    fn take(&mut self, bytes: u64) {
        for (bucket, amount) in [(&mut self.writes, 1), (&mut self.bytes, bytes)] {
            if let Some(bucket) = bucket {
                bucket.held = bucket.held.saturating_sub(amount.saturating_mul(1_000));
            }
        }
    }

    /// Takes the token for one write, or returns the time until one is available.
    pub(crate) fn take_one(&mut self, now: Duration) -> Result<(), Duration> {
        let wait = self.wait(now, 0);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.take(0);
        Ok(())
    }

    fn is_full(&mut self, now: Duration) -> bool {
        [&mut self.writes, &mut self.bytes]
            .into_iter()
            .flatten()
            .all(|bucket| {
                bucket.fill(now);
                bucket.is_full()
            })
    }
}

/// Each user's write rate limiter, shared by all of the user's sessions. An entry is kept until its buckets have
/// refilled, so reconnecting does not reset the limit.
#[derive(Debug)]
pub(crate) struct PrincipalRates {
    rates: Rates,
    left: Mutex<HashMap<Arc<str>, Buckets>>,
}

impl PrincipalRates {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            rates: limits.principal,
            left: Mutex::default(),
        }
    }

    /// Counts a write of `bytes` against three rate limits: the session's, the resource's and the user's. If
    /// any limit refuses the write, none is charged.
    ///
    /// # Errors
    /// [`RateExceeded`] if a limit is exceeded. It says how long to wait until all three limits allow the write.
    pub(crate) fn charge(
        &self,
        who: &Arc<str>,
        now: Duration,
        bytes: usize,
        [session, alias]: [&mut Buckets; 2],
    ) -> Result<(), RateExceeded> {
        let bytes = bytes as u64;
        let mut principals = self.lock();
        let fresh = || Buckets::new(self.rates, now);
        let person = principals.entry(Arc::clone(who)).or_insert_with(fresh);
        let waits = [
            (Limited::SessionRate, session.wait(now, bytes)),
            (Limited::AliasRate, alias.wait(now, bytes)),
            (Limited::PrincipalRate, person.wait(now, bytes)),
        ];
        let longest = waits.into_iter().max_by_key(|(_, wait)| *wait);
        if let Some((why, wait)) = longest.filter(|(_, wait)| !wait.is_zero()) {
            return Err(RateExceeded { why, wait });
        }
        for buckets in [session, alias, person] {
            buckets.take(bytes);
        }
        Ok(())
    }

    /// Counts one write against a user's rate limit, for a request that belongs to no session.
    pub(crate) fn charge_alone(&self, who: &Arc<str>, now: Duration) -> Result<(), RateExceeded> {
        let mut none = Buckets::default();
        let mut nor = Buckets::default();
        self.charge(who, now, 0, [&mut none, &mut nor])
    }

    /// Forgets users whose buckets are full.
    pub(crate) fn sweep(&self, now: Duration) {
        self.lock().retain(|_, buckets| !buckets.is_full(now));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Buckets>> {
        self.left.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn rates(writes: u64, burst: u64, bytes: u64) -> Rates {
        let bytes = Rate {
            per_second: bytes,
            burst: bytes,
        };
        Rates {
            writes: Some(Rate {
                per_second: writes,
                burst,
            }),
            bytes: Some(bytes),
        }
    }

    fn principals(principal: Rates) -> PrincipalRates {
        PrincipalRates {
            rates: principal,
            left: Mutex::default(),
        }
    }

    #[test]
    fn a_burst_passes_and_then_the_rate_holds() {
        let principals = principals(Rates::default());
        let who: Arc<str> = "ann".into();
        let mut session = Buckets::new(rates(10, 3, 1_000), ms(0));
        let mut alias = Buckets::default();
        let mut write = |now| principals.charge(&who, ms(now), 1, [&mut session, &mut alias]);
        for _ in 0..3 {
            assert_eq!(write(0), Ok(()));
        }
        let over = write(0).unwrap_err();
        assert_eq!((over.why, over.wait), (Limited::SessionRate, ms(100)));
        assert_eq!(write(99).unwrap_err().wait, ms(1));
        assert_eq!(write(100), Ok(()));
        assert!(write(100).is_err());
    }

    #[test]
    fn a_refused_write_takes_nothing_from_any_bucket() {
        let principals = principals(rates(1, 1, 1_000));
        let who: Arc<str> = "ann".into();
        let mut session = Buckets::new(rates(1, 5, 1_000), ms(0));
        let mut alias = Buckets::new(rates(1, 5, 1_000), ms(0));
        let mut write = || principals.charge(&who, ms(0), 10, [&mut session, &mut alias]);
        assert_eq!(write(), Ok(()));
        let before = write().unwrap_err();
        assert_eq!(before.why, Limited::PrincipalRate);
        assert_eq!(write().unwrap_err(), before);
        assert_eq!(session.writes.unwrap().held, 4_000);
        assert_eq!(alias.bytes.unwrap().held, 990_000);
    }

    #[test]
    fn the_longest_wait_is_the_one_reported() {
        let principals = principals(rates(10, 1, 100));
        let who: Arc<str> = "ann".into();
        let mut session = Buckets::new(rates(1, 1, 100), ms(0));
        let mut alias = Buckets::default();
        let mut write = || principals.charge(&who, ms(0), 1, [&mut session, &mut alias]);
        write().unwrap();
        assert_eq!(
            write().unwrap_err(),
            RateExceeded {
                why: Limited::SessionRate,
                wait: ms(1_000)
            }
        );
    }

    #[test]
    fn a_users_budget_is_kept_until_it_has_refilled() {
        let principals = principals(rates(1, 2, 1_000));
        let who: Arc<str> = "ann".into();
        assert_eq!(principals.charge_alone(&who, ms(0)), Ok(()));
        assert_eq!(principals.charge_alone(&who, ms(0)), Ok(()));
        principals.sweep(ms(500));
        assert!(principals.charge_alone(&who, ms(500)).is_err());
        principals.sweep(ms(3_000));
        assert!(principals.lock().is_empty());
    }
}
