//! Tracks the current request: its id, its source address and its authenticated caller.
//!
//! The state is task-local, so that no handler can forget to attribute a change to its caller.
//! [`crate::Authority::submit`] reads the caller from it, and every refusal reads its `request_id` from it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::{ConnectInfo, Request};
use axum::http::HeaderMap;
use felix_auth::Principal;
use felix_meta::By;
use felix_model::TenantId;
use felix_process::http::Connection;
use parking_lot::Mutex;

/// The request id header. A caller may set it, and every response has it.
pub(crate) const HEADER: &str = "x-request-id";

/// The W3C trace context header. Its second field is the trace id.
const TRACEPARENT: &str = "traceparent";

/// The longest request id that a caller may supply. It is limited because the id is written to the ledger and the log.
const ID_CHARS_MAX: usize = 64;

tokio::task_local! {
    static CURRENT: Arc<Current>;
}

/// One request.
#[derive(Debug)]
pub(crate) struct Current {
    id: String,
    from: Option<IpAddr>,
    connection: Option<Arc<Connection>>,
    who: Mutex<Option<AuthenticatedCaller>>,
    is_routine: AtomicBool,
}

/// A request's authenticated caller.
#[derive(Clone, Debug)]
struct AuthenticatedCaller {
    principal: String,
    tenant: String,
    session: Option<String>,
    actor: Option<String>,
}

impl Current {
    /// Reads a request's id and address. An id that is unsafe to log is replaced.
    pub(crate) fn of(request: &Request) -> Arc<Self> {
        let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
        Arc::new(Self {
            id: supplied_id(request.headers()).unwrap_or_else(fresh),
            from: peer.map(|ConnectInfo(peer)| peer.ip().to_canonical()),
            connection: request.extensions().get().cloned(),
            who: Mutex::new(None),
            is_routine: AtomicBool::new(false),
        })
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Returns the source address as text, or an empty string for an in-process call.
    pub(crate) fn from(&self) -> String {
        self.from.map(|ip| ip.to_string()).unwrap_or_default()
    }

    /// Returns the source address, or [`None`] for an in-process call.
    pub(crate) const fn ip(&self) -> Option<IpAddr> {
        self.from
    }

    /// Returns the caller's principal, once it is authenticated.
    pub(crate) fn principal(&self) -> Option<String> {
        self.who().map(|who| who.principal)
    }

    fn who(&self) -> Option<AuthenticatedCaller> {
        self.who.lock().clone()
    }

    fn by(&self) -> Option<By> {
        let who = self.who()?;
        Some(By {
            principal: who.principal,
            tenant: who.tenant,
            from: self.from(),
            session: who.session,
            actor: who.actor,
            request: self.id.clone(),
        })
    }
}

/// Runs `answer` with `current` as the task's request.
pub(crate) async fn scope<F: Future>(current: Arc<Current>, answer: F) -> F::Output {
    CURRENT.scope(current, answer).await
}

/// Returns this task's request, if it has one.
pub(crate) fn current() -> Option<Arc<Current>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Returns the id of this task's request.
pub(crate) fn id() -> Option<String> {
    current().map(|current| current.id.clone())
}

/// Returns the author of this task's changes, or `None` for the control plane itself.
pub(crate) fn by() -> Option<By> {
    current()?.by()
}

/// Records the principal of a verified Felix token as the caller.
pub(crate) fn identify(principal: &Principal) {
    set_caller(AuthenticatedCaller {
        principal: principal.subject.to_string(),
        tenant: principal.tenant.to_string(),
        session: principal.session.as_deref().map(str::to_owned),
        actor: principal.actor.as_deref().map(str::to_owned),
    });
}

/// Records a caller that has no Felix token: a user of an identity provider, a service account, or the holder of the
/// bootstrap token.
pub(crate) fn identify_as(principal: &str, tenant: &TenantId, session: Option<&str>) {
    set_caller(AuthenticatedCaller {
        principal: principal.to_owned(),
        tenant: tenant.to_string(),
        session: session.map(str::to_owned),
        actor: None,
    });
}

/// Marks the request as a routine login: it has a valid key or password, and opens no session. The audit log counts the
/// repeats of such a login for a whole day, whether or not it yields a token.
pub(crate) fn mark_routine() {
    if let Some(current) = current() {
        current.is_routine.store(true, Ordering::Relaxed);
    }
}

/// Whether [`mark_routine`] was called for this task's request.
pub(crate) fn is_routine() -> bool {
    current().is_some_and(|current| current.is_routine.load(Ordering::Relaxed))
}

fn set_caller(who: AuthenticatedCaller) {
    if let Some(current) = current() {
        *current.who.lock() = Some(who);
        current.connection.iter().for_each(|it| it.note_login());
    }
}

/// Returns the request id that the caller supplied, or else its trace id.
fn supplied_id(headers: &HeaderMap) -> Option<String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let trace = || {
        let id = text(TRACEPARENT)?.split('-').nth(1)?;
        (id.len() == 32).then_some(id)
    };
    let fits = |id: &&str| {
        (1..=ID_CHARS_MAX).contains(&id.len())
            && id
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
    };
    text(HEADER)
        .filter(fits)
        .or_else(|| trace().filter(fits))
        .map(str::to_owned)
}

/// Generates a random request id.
fn fresh() -> String {
    let mut bytes = [0; 8];
    match getrandom::fill(&mut bytes) {
        Ok(()) => format!("{:016x}", u64::from_be_bytes(bytes)),
        // The id is only for logs, so serve the request even if no random id can be generated.
        Err(_) => "unnamed".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_that_is_unsafe_to_log_is_replaced() {
        let id = |name: &'static str, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            supplied_id(&headers)
        };
        assert_eq!(id(HEADER, "abc-1"), Some("abc-1".into()));
        assert_eq!(id(HEADER, "a b"), None);
        assert_eq!(id(HEADER, ""), None);
        assert_eq!(id(HEADER, &"a".repeat(65)), None);
        let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let expected = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(id(TRACEPARENT, trace), Some(expected.into()));
        assert_eq!(id(TRACEPARENT, "00-4b-00-01"), None);
        assert_ne!(fresh(), fresh());
    }

    #[tokio::test]
    async fn a_change_is_attributed_to_the_current_request() {
        assert_eq!(by(), None);
        let request = Request::new(axum::body::Body::empty());
        let current = Current::of(&request);
        let made = scope(Arc::clone(&current), async {
            assert_eq!(by(), None, "the caller is not authenticated yet");
            identify_as("p:a", &"t".parse().unwrap(), None);
            by()
        });
        let made = made.await.unwrap();
        assert_eq!(
            (made.principal.as_str(), made.request.as_str()),
            ("p:a", current.id())
        );
        assert_eq!(current.principal().as_deref(), Some("p:a"));
    }
}
