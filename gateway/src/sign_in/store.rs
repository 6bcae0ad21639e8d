//! Stores sign-ins in memory, by the hash of their cookie, so that a memory dump does not reveal valid
//! cookies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use felix_login::{Provider, ProviderFailed, User};
use felix_model::TimeMs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::cookie;
use crate::identity::{Refused, Secret, now};

/// A sign-in ends after being unused for this long.
pub(super) const IDLE: Duration = Duration::from_secs(12 * 3600);
/// The longest life of a sign-in.
pub(super) const LIFE: Duration = Duration::from_secs(72 * 3600);
/// The most sign-ins in total. At the limit, the least recently used one is ended.
const SESSIONS_MAX: usize = 50_000;
/// The most sign-ins per user. At the limit, that user's least recently used one is ended.
const SESSIONS_PER_PERSON_MAX: usize = 16;
/// An ID token that expires within this time is renewed, if possible.
const SPARE_MS: u64 = 60_000;

/// The value of a browser's session cookie.
#[derive(Clone, Debug)]
pub(crate) struct SessionId(Secret);

impl SessionId {
    pub(super) const fn new(text: Secret) -> Self {
        Self(text)
    }

    pub(super) const fn secret(&self) -> &Secret {
        &self.0
    }
}

/// One sign-in, with the provider's tokens.
#[derive(Debug)]
pub(crate) struct Session {
    digest: [u8; 32],
    subject: String,
    name: Option<String>,
    ends_at: TimeMs,
    provider: Arc<Provider>,
    state: Mutex<StoreState>,
    /// Held while the token is renewed, so that concurrent callers share one renewal.
    turn: tokio::sync::Mutex<()>,
    over: watch::Sender<bool>,
}

#[derive(Debug)]
struct StoreState {
    id_token: Secret,
    until: TimeMs,
    refresh_token: Option<Secret>,
    used_at: TimeMs,
}

impl Session {
    /// Returns a valid ID token, and renews it first if it expires soon.
    ///
    /// # Errors
    /// [`Refused`] when the user has to sign in again.
    pub(crate) async fn id_token(&self) -> Result<Secret, Refused> {
        if let Some(token) = self.good_token()? {
            return Ok(token);
        }
        let _turn = self.turn.lock().await;
        if let Some(token) = self.good_token()? {
            return Ok(token);
        }
        let (refresh, held, until) = {
            let state = self.state();
            (
                state.refresh_token.clone(),
                state.id_token.clone(),
                state.until,
            )
        };
        let over = || Refused::SignedOut("the sign-in has expired".into());
        let is_valid = now() < until;
        let Some(refresh) = refresh else {
            return is_valid.then_some(held).ok_or_else(over);
        };
        match self.provider.refresh(&refresh, &self.subject).await {
            Ok(renewed) => {
                let mut state = self.state();
                if let Some(token) = renewed.refresh_token {
                    state.refresh_token = Some(token);
                }
                if let Some(token) = renewed.user.map(|user| user.id_token) {
                    state.until = crate::identity::expiry(&token);
                    state.id_token = token;
                }
                let good = now() < state.until;
                good.then(|| state.id_token.clone()).ok_or_else(over)
            }
            // Only an error that asks for a new sign-in means that the provider no longer accepts the user. The
            // provider's other refusals concern the gateway's client registration.
            Err(ProviderFailed::Refused(word)) if felix_auth::oidc::needs_sign_in(&word) => {
                tracing::info!("a sign-in ended: the provider refused to renew it");
                self.end();
                Err(over())
            }
            Err(failed) => {
                tracing::warn!(%failed, "could not renew a sign-in");
                let message = "the sign-in cannot be renewed at the moment";
                let away = || Refused::Unavailable(message.into());
                is_valid.then_some(held).ok_or_else(away)
            }
        }
    }

    /// Renews the ID token if that is due, which detects a user who was disabled at the provider.
    ///
    /// # Errors
    /// [`Refused::SignedOut`] when the sign-in has ended. A temporary failure to renew is not an error.
    pub(crate) async fn confirm(&self) -> Result<(), Refused> {
        match self.id_token().await {
            Err(refused) if *self.over.borrow() => Err(refused),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Identifies this sign-in without revealing its cookie.
    pub(crate) const fn digest(&self) -> [u8; 32] {
        self.digest
    }

    /// The expiry of the current ID token.
    pub(crate) fn until(&self) -> TimeMs {
        self.state().until
    }

    /// Waits until the sign-in is signed out, evicted or expired.
    pub(crate) async fn over(&self) {
        let mut over = self.over.subscribe();
        let left = Duration::from_millis(self.ends_at.0.saturating_sub(now().0));
        tokio::select! {
            _ = over.wait_for(|over| *over) => {}
            () = tokio::time::sleep(left) => self.end(),
        }
    }

    pub(crate) fn subject(&self) -> &str {
        &self.subject
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub(super) const fn ends_at(&self) -> TimeMs {
        self.ends_at
    }

    pub(super) fn end(&self) {
        self.over.send_replace(true);
    }

    /// Returns the current token, or `None` if it is due for renewal.
    fn good_token(&self) -> Result<Option<Secret>, Refused> {
        if *self.over.borrow() {
            return Err(Refused::SignedOut("signed out".into()));
        }
        let at = now();
        let mut state = self.state();
        state.used_at = at;
        let good = at.0.saturating_add(SPARE_MS) < state.until.0;
        Ok(good.then(|| state.id_token.clone()))
    }

    /// Whether the sign-in is still valid. A sign-in is invalid once it has ended, has been idle too long, or has
    /// an expired ID token and no refresh token. It is never idle while it has an open socket.
    fn is_valid(self: &Arc<Self>, at: TimeMs) -> bool {
        let idle_ms = u64::try_from(IDLE.as_millis()).unwrap_or(u64::MAX);
        let mut state = self.state();
        if Arc::strong_count(self) > 1 {
            state.used_at = at;
        }
        let used_at = state.used_at;
        let renewable = at < state.until || state.refresh_token.is_some();
        renewable
            && !*self.over.borrow()
            && at < self.ends_at
            && at.0 < used_at.0.saturating_add(idle_ms)
    }

    fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock()
    }
}

/// Every sign-in of this gateway.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<[u8; 32], Arc<Session>>>);

impl Sessions {
    /// Opens a sign-in and returns its new cookie value.
    ///
    /// # Errors
    /// When the system has no random bytes.
    pub(super) fn open(
        &self,
        user: User,
        refresh_token: Option<Secret>,
        provider: Arc<Provider>,
    ) -> Result<Secret, getrandom::Error> {
        let text = cookie::random()?;
        let at = now();
        let life_ms = u64::try_from(LIFE.as_millis()).unwrap_or(u64::MAX);
        let until = crate::identity::expiry(&user.id_token);
        let session = Session {
            digest: text.digest(),
            subject: user.subject,
            name: user.name,
            ends_at: TimeMs(at.0.saturating_add(life_ms)),
            provider,
            state: Mutex::new(StoreState {
                until,
                id_token: user.id_token,
                refresh_token,
                used_at: at,
            }),
            turn: tokio::sync::Mutex::new(()),
            over: watch::Sender::new(false),
        };
        self.insert(session, at);
        Ok(text)
    }

    /// The sign-in that a cookie names, if it is still valid.
    pub(crate) fn find(&self, id: &SessionId) -> Option<Arc<Session>> {
        let digest = id.0.digest();
        let mut sessions = self.lock();
        let found = sessions.get(&digest)?;
        if found.is_valid(now()) {
            return Some(Arc::clone(found));
        }
        if let Some(over) = sessions.remove(&digest) {
            over.end();
        }
        None
    }

    /// Ends a sign-in and every socket that it opened. Returns the ID token, which the provider needs for its
    /// own sign-out.
    pub(crate) fn end(&self, id: &SessionId) -> Option<Secret> {
        let session = self.lock().remove(&id.0.digest())?;
        session.end();
        let hint = session.state().id_token.clone();
        Some(hint)
    }

    fn insert(&self, session: Session, at: TimeMs) {
        let mut sessions = self.lock();
        let own = sessions
            .values()
            .filter(|one| one.subject == session.subject)
            .count();
        if own >= SESSIONS_PER_PERSON_MAX || sessions.len() >= SESSIONS_MAX {
            sessions.retain(|_, one| {
                let is_valid = one.is_valid(at);
                if !is_valid {
                    one.end();
                }
                is_valid
            });
        }
        let of_person = |one: &&Arc<Session>| one.subject == session.subject;
        let own = sessions.values().filter(of_person).count();
        let least = if own >= SESSIONS_PER_PERSON_MAX {
            least_used(sessions.values().filter(of_person))
        } else if sessions.len() >= SESSIONS_MAX {
            least_used(sessions.values())
        } else {
            None
        };
        if let Some(least) = least.and_then(|digest| sessions.remove(&digest)) {
            least.end();
        }
        sessions.insert(session.digest, Arc::new(session));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Arc<Session>>> {
        self.0.lock()
    }
}

fn least_used<'a>(sessions: impl Iterator<Item = &'a Arc<Session>>) -> Option<[u8; 32]> {
    let least = sessions.min_by_key(|one| one.state().used_at);
    least.map(|one| one.digest)
}
