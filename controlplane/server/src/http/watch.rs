//! Middleware that gives each request an id, counts it, and logs and audits refusals.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use felix_model::TenantId;

use super::error::{Code, Refusal};
use crate::app::App;
use crate::audit::Note;
use crate::clock::now;
use crate::limits::LOG_REFUSALS_PER_SECOND;
use crate::request::{self, Current};

/// The path prefixes that are followed by a tenant's name.
const TENANT_PATHS: [&str; 2] = ["/v1/tenants/", "/internal/bootstrap/tenants/"];

pub(super) async fn api(State(app): State<App>, request: Request, next: Next) -> Response {
    around(&app, "api", request, next).await
}

pub(super) async fn bootstrap(State(app): State<App>, request: Request, next: Next) -> Response {
    around(&app, "bootstrap", request, next).await
}

async fn around(app: &App, listener: &'static str, request: Request, next: Next) -> Response {
    let under_way = app.stats.begin();
    let current = Current::of(&request);
    let asked = RequestLine {
        listener,
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
    };
    let answering = async {
        let response = with_error_body(next.run(request).await);
        note(app, &asked, &response);
        response
    };
    let mut response = request::scope(Arc::clone(&current), answering).await;
    drop(under_way);
    app.stats.answered(listener, response.status().as_u16());
    log_refusal(&asked, &current, &response);
    if let Ok(id) = HeaderValue::from_str(current.id()) {
        let name = HeaderName::from_static(request::HEADER);
        response.headers_mut().insert(name, id);
    }
    response
}

/// Gives the standard error body to requests that were refused before they reached a handler.
fn with_error_body(response: Response) -> Response {
    let status = response.status();
    let refused = status.is_client_error() || status.is_server_error();
    if !refused || response.extensions().get::<Code>().is_some() {
        return response;
    }
    Refusal::unread(status).into_response()
}

/// The parts of a request that are logged. The query string is left out, because it does not help to identify the
/// caller.
struct RequestLine {
    listener: &'static str,
    method: Method,
    path: String,
}

/// Audits a 401 or 403 response.
fn note(app: &App, asked: &RequestLine, response: &Response) {
    let status = response.status();
    if status != StatusCode::UNAUTHORIZED && status != StatusCode::FORBIDDEN {
        return;
    }
    let tenant = tenant_of(app, &asked.path);
    app.audit(Note {
        tenant: tenant.as_ref(),
        what: "refused",
        reason: code(response),
    });
}

/// Returns the tenant that a path names, if it exists.
fn tenant_of(app: &App, path: &str) -> Option<TenantId> {
    let rest = TENANT_PATHS
        .iter()
        .find_map(|start| path.strip_prefix(start))?;
    let name = rest.split('/').next()?;
    app.authority.catalogue().tenant(name)?;
    name.parse().ok()
}

fn code(response: &Response) -> &'static str {
    response
        .extensions()
        .get::<Code>()
        .map_or("unnamed", |Code(code)| code)
}

/// Logs a refused or failed request.
fn log_refusal(asked: &RequestLine, current: &Current, response: &Response) {
    let status = response.status();
    let ours = status.is_server_error();
    if !ours && (!status.is_client_error() || !may_log()) {
        return;
    }
    let principal = current.principal();
    macro_rules! line {
        ($level:ident) => {
            tracing::$level!(
                request_id = current.id(),
                listener = asked.listener,
                method = %asked.method,
                path = asked.path,
                status = status.as_u16(),
                code = code(response),
                principal,
                from = current.from(),
                "refused"
            )
        };
    }
    if ours { line!(warn) } else { line!(info) }
}

/// Whether another refusal may be logged in this second. The limit stops a refused client from filling the disk.
fn may_log() -> bool {
    static SECOND: AtomicU64 = AtomicU64::new(0);
    static LINES: AtomicU64 = AtomicU64::new(0);
    let second = now().0 / 1000;
    if SECOND.swap(second, Ordering::Relaxed) != second {
        LINES.store(0, Ordering::Relaxed);
    }
    LINES.fetch_add(1, Ordering::Relaxed) < LOG_REFUSALS_PER_SECOND
}
