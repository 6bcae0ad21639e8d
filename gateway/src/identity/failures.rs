//! Remembers credentials that the control plane rejected, and limits each user's failed attempts.
//!
//! The control plane limits failed sign-ins per address, and all users share the gateway's address. So each
//! user is allowed far fewer failures than that limit, and a rejected credential is not sent again for a few
//! seconds.

use std::collections::BTreeMap;

use felix_model::TimeMs;
use parking_lot::{Mutex, MutexGuard};

use super::credential::{Payer, ProviderToken};
use super::refused::{Failed, Refused};

/// The most failed or pending attempts per user. The value is well below the 200 failures that the control plane
/// allows per address, but is enough for a browser that restores all its tabs at once.
const AT_ONCE: u64 = 32;
/// The interval after which a user regains one attempt. The resulting rate is a fiftieth of the control plane's
/// limit for one address.
const ONE_MORE_MS: u64 = 5_000;
/// How long a rejection is remembered. The time is short, because a rejected token can become valid, for example
/// when the tenant adds the token's identity provider.
const REFUSED_MS: u64 = 5_000;
/// The most users whose failures are counted separately. Further users share one count.
const ACCOUNTS_MAX: usize = 16_384;
/// The most rejections that are remembered. Beyond that, the oldest is forgotten.
const REFUSED_MAX: usize = 4_096;

/// Recent failures.
#[derive(Debug, Default)]
pub(super) struct Failures(Mutex<FailureTable>);

#[derive(Debug, Default)]
struct FailureTable {
    accounts: BTreeMap<Payer, Account>,
    refused: BTreeMap<[u8; 32], (TimeMs, Refused)>,
}

/// A user's recent failures. Users without recent failures have no entry.
#[derive(Clone, Copy, Debug)]
struct Account {
    /// Milliseconds until the user's failure count has decayed to zero.
    owed_ms: u64,
    at: TimeMs,
}

/// One attempt to exchange a credential. It counts as a failure unless `passed` is called, so a client cannot
/// avoid the count by disconnecting.
#[derive(Debug)]
pub(super) struct Attempt<'a> {
    failures: &'a Failures,
    payer: Payer,
    credential: [u8; 32],
}

impl Failures {
    /// Starts an attempt to exchange a credential.
    ///
    /// # Errors
    /// When the credential was rejected recently, or the user has failed too often.
    pub(super) fn attempt(&self, shown: &ProviderToken, at: TimeMs) -> Result<Attempt<'_>, Failed> {
        let credential = shown.token.digest();
        let mut table = self.lock();
        if let Some((_, refused)) = table
            .refused
            .get(&credential)
            .filter(|(until, _)| at < *until)
        {
            return Err(Failed::NotAccepted(refused.clone()));
        }
        let payer = table.account_of(shown.payer, at);
        let account = table.accounts.entry(payer);
        let account = account.or_insert(Account { owed_ms: 0, at });
        account.forgive(at);
        if account.owed_ms > (AT_ONCE - 1) * ONE_MORE_MS {
            return Err(Failed::Undecided(
                "too many failed sign-ins for this user".into(),
            ));
        }
        account.owed_ms += ONE_MORE_MS;
        Ok(Attempt {
            failures: self,
            payer,
            credential,
        })
    }

    fn lock(&self) -> MutexGuard<'_, FailureTable> {
        self.0.lock()
    }
}

impl Attempt<'_> {
    /// Refunds the attempt, because the control plane did not reject the credential.
    pub(super) fn passed(self) {
        let mut table = self.failures.lock();
        if let Some(account) = table.accounts.get_mut(&self.payer) {
            account.owed_ms = account.owed_ms.saturating_sub(ONE_MORE_MS);
            if account.owed_ms == 0 {
                table.accounts.remove(&self.payer);
            }
        }
    }

    /// Remembers that the credential was rejected, so that it is not sent again at once.
    pub(super) fn refused(self, refused: &Refused, at: TimeMs) {
        let mut table = self.failures.lock();
        if table.refused.len() >= REFUSED_MAX {
            table.refused.retain(|_, (until, _)| at < *until);
        }
        if table.refused.len() >= REFUSED_MAX {
            let oldest = table.refused.iter().min_by_key(|(_, (until, _))| *until);
            if let Some(oldest) = oldest.map(|(credential, _)| *credential) {
                table.refused.remove(&oldest);
            }
        }
        let until = TimeMs(at.0.saturating_add(REFUSED_MS));
        table
            .refused
            .insert(self.credential, (until, refused.clone()));
    }
}

impl FailureTable {
    fn account_of(&mut self, payer: Payer, at: TimeMs) -> Payer {
        if self.accounts.len() < ACCOUNTS_MAX || self.accounts.contains_key(&payer) {
            return payer;
        }
        self.accounts.retain(|_, account| {
            account.forgive(at);
            account.owed_ms > 0
        });
        match self.accounts.len() < ACCOUNTS_MAX {
            true => payer,
            false => Payer::UNKNOWN,
        }
    }
}

impl Account {
    fn forgive(&mut self, at: TimeMs) {
        self.owed_ms = self.owed_ms.saturating_sub(at.0.saturating_sub(self.at.0));
        self.at = at;
    }
}

#[cfg(test)]
mod tests {
    use super::super::Secret;
    use super::*;

    fn shown(subject: &str, number: usize) -> ProviderToken {
        ProviderToken {
            token: Secret::new(format!("{subject} {number}")),
            payer: Payer::of(subject),
        }
    }

    fn no() -> Refused {
        Refused::Forbidden("no".into())
    }

    #[test]
    fn a_rejected_credential_is_refused_locally_for_a_while() {
        let failures = Failures::default();
        let token = shown("ann", 1);
        failures
            .attempt(&token, TimeMs(0))
            .unwrap()
            .refused(&no(), TimeMs(0));
        let again = failures.attempt(&token, TimeMs(REFUSED_MS - 1));
        assert_eq!(again.unwrap_err(), Failed::NotAccepted(no()));
        assert!(failures.attempt(&token, TimeMs(REFUSED_MS)).is_ok());
    }

    #[test]
    fn a_failing_user_is_throttled_without_affecting_others() {
        let failures = Failures::default();
        let at = TimeMs(0);
        for number in 0..AT_ONCE as usize {
            let attempt = failures.attempt(&shown("eve", number), at).unwrap();
            // Reject every second attempt and drop the rest. Both count as failures.
            if number % 2 == 0 {
                attempt.refused(&no(), at);
            }
        }
        let next = |at| failures.attempt(&shown("eve", 1_000), TimeMs(at));
        assert!(matches!(next(0), Err(Failed::Undecided(_))));
        assert!(failures.attempt(&shown("ann", 0), at).is_ok());
        assert!(next(ONE_MORE_MS).is_ok());
        assert!(matches!(next(ONE_MORE_MS), Err(Failed::Undecided(_))));
    }

    #[test]
    fn a_successful_attempt_costs_nothing_and_leaves_no_account() {
        let failures = Failures::default();
        for number in 0..4 * AT_ONCE as usize {
            let attempt = failures.attempt(&shown("ann", number), TimeMs(0));
            attempt.unwrap().passed();
        }
        assert!(failures.lock().accounts.is_empty());
    }

    #[test]
    fn accounts_and_remembered_rejections_are_bounded() {
        let failures = Failures::default();
        for number in 0..ACCOUNTS_MAX + 100 {
            let who = shown(&number.to_string(), 0);
            match failures.attempt(&who, TimeMs(0)) {
                Ok(attempt) if number < REFUSED_MAX + 100 => attempt.refused(&no(), TimeMs(0)),
                // Drop the remaining attempts instead of rejecting them. Each still creates an account, and the
                // test avoids scanning the full table of rejections every time.
                Ok(_) => {}
                Err(failed) => assert!(matches!(failed, Failed::Undecided(_))),
            }
        }
        let table = failures.lock();
        assert_eq!(table.accounts.len(), ACCOUNTS_MAX + 1);
        assert_eq!(table.refused.len(), REFUSED_MAX);
    }
}
