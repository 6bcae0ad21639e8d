//! Tracks which token each connection uses, and ends its work when the token expires or is revoked.
//!
//! All streams and subscriptions that one connection opens with one token share a login. When the
//! token expires or is revoked, the login ends and they all stop. A new token for the same
//! principal renews the login. The counter `serial` increases when the login is renewed or ends.
//! Each task checks the counter on every pass of its loop, and is woken when the counter changes.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use felix_auth::{LEEWAY_SECONDS, Principal};
use felix_model::{TenantId, TimeMs};
use felix_wire::error::{Code, Failure};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::connection::ClientConnection;
use crate::limits::{EXPIRY_WARNING_MS_MAX, EXPIRY_WARNING_PAUSE_MS};
use crate::operations::catalogue::{Holder, Revoked};

/// The state of one token on one connection.
#[derive(Debug)]
pub(crate) struct Login {
    /// Unique on this broker, and never 0.
    pub(crate) id: u64,
    connection: Weak<ClientConnection>,
    registry: Arc<Logins>,
    /// Increases with every renewal, and when the login ends.
    serial: AtomicU64,
    changed: Notify,
    state: Mutex<LoginsState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DueKey {
    /// The time of the next check.
    at_ms: u64,
    login: u64,
}

#[derive(Debug)]
struct LoginsState {
    holder: Holder,
    over: Option<LoginEnded>,
    /// Whether the client was warned that the token is about to expire.
    warned: bool,
    /// The login's key in `Inner::due`.
    due: Option<DueKey>,
}

/// Why a login ended. An ended login never becomes valid again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginEnded {
    /// The token expired.
    Expired,
    /// The token was revoked, directly or through its tenant, key or principal.
    Revoked(Revoked),
}

/// A snapshot of a login.
#[derive(Clone, Debug)]
pub(crate) enum LoginState {
    /// Valid for this principal.
    For(Arc<Principal>),
    Ended(LoginEnded),
}

impl LoginEnded {
    /// The error to send to the client.
    pub(crate) fn failure(self) -> Failure {
        match self {
            Self::Expired => Failure::new(
                Code::Unauthenticated,
                "the token has expired; get a new token",
            )
            .with_reason("token_expired"),
            Self::Revoked(what) => {
                Failure::new(Code::Revoked, "the token was revoked; get a new token")
                    .with_reason(what.word())
            }
        }
    }
}

impl Login {
    /// A number that increases when the login is renewed or ends.
    pub(crate) fn serial(&self) -> u64 {
        self.serial.load(Ordering::Acquire)
    }

    /// Resolves at the first change after this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Resolves once the login has ended. Cancel-safe.
    pub(crate) async fn is_over(&self) -> LoginEnded {
        loop {
            let changed = self.changed();
            if let Some(over) = self.over() {
                return over;
            }
            changed.await;
        }
    }

    /// Why the login ended, if it has.
    pub(crate) fn over(&self) -> Option<LoginEnded> {
        self.lock().over
    }

    /// Returns the login's current state.
    pub(crate) fn now(&self) -> LoginState {
        let state = self.lock();
        match state.over {
            Some(over) => LoginState::Ended(over),
            None => LoginState::For(Arc::clone(&state.holder.principal)),
        }
    }

    /// The principal and signing key of the login's latest token.
    pub(crate) fn holder(&self) -> Holder {
        self.lock().holder.clone()
    }

    /// Whether the client was warned of the expiry and has not yet renewed the token.
    pub(crate) fn is_expiring(&self) -> bool {
        let state = self.lock();
        state.warned && state.over.is_none()
    }

    /// Milliseconds until the login expires.
    pub(crate) fn left_ms(&self, now: TimeMs) -> u64 {
        ends_at(&self.lock().holder.principal).saturating_sub(now.0)
    }

    fn end(&self, over: LoginEnded) -> bool {
        let mut state = self.lock();
        if state.over.is_some() {
            return false;
        }
        state.over = Some(over);
        drop(state);
        self.notify();
        if let (LoginEnded::Revoked(_), Some(connection)) = (over, self.connection.upgrade()) {
            connection.revocations.notify_one();
        }
        true
    }

    fn notify(&self) {
        self.serial.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, LoginsState> {
        self.state.lock()
    }
}

/// The token's expiry time plus the leeway that every verifier allows.
fn ends_at(principal: &Principal) -> u64 {
    let leeway = LEEWAY_SECONDS.saturating_mul(1000);
    principal.expires_at_ms.0.saturating_add(leeway)
}

/// The time at which to warn the client that its token will expire. This is two thirds of the way from `now` to the
/// expiry, but at most `EXPIRY_WARNING_MS_MAX` before the expiry.
fn warns_at(principal: &Principal, now: TimeMs) -> u64 {
    let left = principal.expires_at_ms.0.saturating_sub(now.0);
    let ahead = (left / 3).min(EXPIRY_WARNING_MS_MAX);
    let at = principal.expires_at_ms.0.saturating_sub(ahead);
    // A client that keeps renewing with an almost expired token must not be warned on every tick.
    at.max(now.0.saturating_add(EXPIRY_WARNING_PAUSE_MS))
}

/// Every login of a broker.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    next: AtomicU64,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    by_tenant: HashMap<TenantId, BTreeMap<u64, Weak<Login>>>,
    /// Logins by the time of their next check, in Unix milliseconds, and their id.
    due: BTreeMap<DueKey, Weak<Login>>,
}

impl Logins {
    /// Registers a login for a verified token.
    pub(crate) fn begin(
        self: &Arc<Self>,
        connection: Weak<ClientConnection>,
        holder: Holder,
        now: TimeMs,
    ) -> Arc<Login> {
        let id = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let tenant = holder.principal.tenant.clone();
        let at = DueKey {
            at_ms: warns_at(&holder.principal, now),
            login: id,
        };
        let login = Arc::new(Login {
            id,
            connection,
            registry: Arc::clone(self),
            serial: AtomicU64::new(0),
            changed: Notify::new(),
            state: Mutex::new(LoginsState {
                holder,
                over: None,
                warned: false,
                due: Some(at),
            }),
        });
        let mut inner = self.lock();
        inner.due.insert(at, Arc::downgrade(&login));
        let of_tenant = inner.by_tenant.entry(tenant).or_default();
        of_tenant.insert(id, Arc::downgrade(&login));
        login
    }

    /// Replaces the login's token with a new one for the same principal.
    ///
    /// # Errors
    /// Fails if the login has ended. An ended login cannot be renewed.
    pub(crate) fn renew(
        &self,
        login: &Arc<Login>,
        holder: Holder,
        now: TimeMs,
    ) -> Result<(), LoginEnded> {
        let at = DueKey {
            at_ms: warns_at(&holder.principal, now),
            login: login.id,
        };
        let mut inner = self.lock();
        let mut state = login.lock();
        if let Some(over) = state.over {
            return Err(over);
        }
        state.holder = holder;
        state.warned = false;
        if let Some(before) = state.due.replace(at) {
            inner.due.remove(&before);
        }
        inner.due.insert(at, Arc::downgrade(login));
        drop(state);
        drop(inner);
        login.notify();
        Ok(())
    }

    /// Ends a login. Returns `false` if it had already ended.
    pub(crate) fn end(&self, login: &Login, over: LoginEnded) -> bool {
        self.forget(login);
        login.end(over)
    }

    /// Every login of a tenant.
    pub(crate) fn of(&self, tenant: &TenantId) -> Vec<Arc<Login>> {
        let inner = self.lock();
        let of_tenant = inner.by_tenant.get(tenant);
        of_tenant.map_or(Vec::new(), |logins| {
            logins.values().filter_map(Weak::upgrade).collect()
        })
    }

    /// The tenants that have a login on this broker.
    pub(crate) fn tenants(&self) -> Vec<TenantId> {
        self.lock().by_tenant.keys().cloned().collect()
    }

    /// Warns clients whose tokens are about to expire, and ends expired logins. Cheap when nothing is due.
    pub(crate) fn tick(&self, now: TimeMs) {
        for login in self.take_due(now) {
            let (ends, warned) = {
                let state = login.lock();
                (ends_at(&state.holder.principal), state.warned)
            };
            if now.0 >= ends {
                // Count the expiry only if the login is still in use. Clients are not asked to
                // renew unused tokens.
                let user = login
                    .connection
                    .upgrade()
                    .filter(|connection| connection.is_in_use(&login));
                if self.end(&login, LoginEnded::Expired)
                    && let Some(connection) = user
                {
                    connection.shared.metrics.standings_expired.increment(1);
                }
                continue;
            }
            self.schedule_check(&login, ends);
            if !warned {
                login.lock().warned = true;
                if let Some(connection) = login.connection.upgrade() {
                    connection.warn_expiring(&login, now);
                }
            }
        }
    }

    fn take_due(&self, now: TimeMs) -> Vec<Arc<Login>> {
        let mut inner = self.lock();
        let mut due = Vec::new();
        while let Some(first) = inner.due.first_entry() {
            if first.key().at_ms > now.0 {
                break;
            }
            due.extend(first.remove().upgrade());
        }
        due
    }

    fn schedule_check(&self, login: &Arc<Login>, at_ms: u64) {
        let at = DueKey {
            at_ms,
            login: login.id,
        };
        let mut inner = self.lock();
        let mut state = login.lock();
        // If the login was renewed meanwhile, its next check is already scheduled.
        if state.over.is_none() && state.due.is_none_or(|due| !inner.due.contains_key(&due)) {
            state.due = Some(at);
            inner.due.insert(at, Arc::downgrade(login));
        }
    }

    fn forget(&self, login: &Login) {
        let mut inner = self.lock();
        let state = login.lock();
        if let Some(due) = state.due {
            inner.due.remove(&due);
        }
        let tenant = &state.holder.principal.tenant;
        if let Some(of_tenant) = inner.by_tenant.get_mut(tenant) {
            of_tenant.remove(&login.id);
            if of_tenant.is_empty() {
                inner.by_tenant.remove(tenant);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        self.registry.forget(self);
    }
}

/// Whether two tokens have the same principal and the same actor.
pub(crate) fn is_same(one: &Principal, other: &Principal) -> bool {
    one.tenant == other.tenant && one.subject == other.subject && one.actor == other.actor
}

#[cfg(test)]
mod tests {
    use felix_auth::Permissions;

    use super::*;

    fn holder(issued_at_ms: u64, expires_at_ms: u64) -> Holder {
        let times = (TimeMs(issued_at_ms), TimeMs(expires_at_ms));
        let permissions = Arc::new(Permissions::compile("t", []));
        Holder {
            principal: Arc::new(Principal::new(
                "t".parse().unwrap(),
                "p",
                times,
                permissions,
            )),
            key: "k".into(),
            token: crate::operations::catalogue::Token::default(),
        }
    }

    fn begun(logins: &Arc<Logins>, now: u64, expires_at_ms: u64) -> Arc<Login> {
        logins.begin(Weak::new(), holder(now, expires_at_ms), TimeMs(now))
    }

    #[test]
    fn a_login_is_warned_with_a_third_of_its_life_left_and_ends_after_the_leeway() {
        let logins = Arc::new(Logins::default());
        let login = begun(&logins, 0, 90_000);
        logins.tick(TimeMs(59_999));
        assert!(!login.is_expiring());
        logins.tick(TimeMs(60_000));
        assert!(login.is_expiring());
        let serial = login.serial();
        logins.tick(TimeMs(94_999));
        assert_eq!((login.over(), login.serial()), (None, serial));
        logins.tick(TimeMs(95_000));
        assert_eq!(login.over(), Some(LoginEnded::Expired));
        assert_ne!(login.serial(), serial);
        assert!(logins.tenants().is_empty());
    }

    #[test]
    fn the_warning_comes_at_most_a_minute_before_expiry() {
        let logins = Arc::new(Logins::default());
        let login = begun(&logins, 0, 3_600_000);
        logins.tick(TimeMs(3_539_999));
        assert!(!login.is_expiring());
        logins.tick(TimeMs(3_540_000));
        assert!(login.is_expiring());
    }

    #[test]
    fn renewal_extends_a_login_and_changes_its_serial() {
        let logins = Arc::new(Logins::default());
        let login = begun(&logins, 0, 90_000);
        logins.tick(TimeMs(60_000));
        let serial = login.serial();
        logins
            .renew(&login, holder(61_000, 161_000), TimeMs(61_000))
            .unwrap();
        assert_ne!(login.serial(), serial);
        assert!(!login.is_expiring());
        logins.tick(TimeMs(95_000));
        assert_eq!(login.over(), None);
        assert_eq!(login.left_ms(TimeMs(95_000)), 71_000);
        logins.tick(TimeMs(166_000));
        assert_eq!(login.over(), Some(LoginEnded::Expired));
    }

    #[test]
    fn an_ended_login_cannot_be_renewed_or_ended_again() {
        let logins = Arc::new(Logins::default());
        let login = begun(&logins, 0, 90_000);
        let revoked = LoginEnded::Revoked(Revoked::Key);
        assert!(logins.end(&login, revoked));
        assert!(!logins.end(&login, LoginEnded::Expired));
        let renewed = logins.renew(&login, holder(0, 900_000), TimeMs(1));
        assert_eq!(renewed, Err(revoked));
        logins.tick(TimeMs(95_000));
        assert_eq!(login.over(), Some(revoked));
        assert_eq!(revoked.failure().code(), Some(Code::Revoked));
    }

    #[test]
    fn a_dropped_login_leaves_the_registry() {
        let logins = Arc::new(Logins::default());
        let login = begun(&logins, 0, 90_000);
        let tenant: TenantId = "t".parse().unwrap();
        assert_eq!(logins.of(&tenant).len(), 1);
        drop(login);
        assert!(logins.tenants().is_empty());
        assert!(logins.lock().due.is_empty());
    }

    #[tokio::test]
    async fn ending_a_login_wakes_a_waiting_task() {
        let logins = Arc::new(Logins::default());
        let login = begun(&logins, 0, 90_000);
        let waiting = tokio::spawn({
            let login = Arc::clone(&login);
            async move { login.is_over().await }
        });
        tokio::task::yield_now().await;
        logins.end(&login, LoginEnded::Revoked(Revoked::Tenant));
        assert_eq!(waiting.await.unwrap(), LoginEnded::Revoked(Revoked::Tenant));
    }
}
