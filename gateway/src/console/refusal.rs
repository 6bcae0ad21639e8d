//! Defines the console's error responses: one format, a stable code, and advice on retrying.

use std::fmt;

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use felix_client::{CacheFailed, CallFailed, ConnectFailed, PublishFailed, ReadFailed, Retry};
use felix_controlplane_client as controlplane;
use felix_model::for_people;
use serde::Serialize;
use utoipa::ToSchema;

use crate::identity::{Refused, SessionEnd};

/// The most bytes of an axum rejection message that are included in the response.
const REFUSAL_BYTES: usize = 4 * 1024;
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Tells the page whether a retry can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Again {
    /// Nothing was changed; try again.
    Later,
    /// The request may have taken effect; check before repeating it.
    LookFirst,
    /// A retry would fail in the same way.
    Never,
}

/// An error response of the console's API. [`finish`] adds the request id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    status: StatusCode,
    code: String,
    message: String,
    retry: Again,
    retry_after_ms: Option<u64>,
    number: Option<u64>,
}

/// The body of an error response.
#[derive(Serialize, ToSchema)]
#[schema(as = Refusal)]
pub(super) struct Body<'a> {
    code: &'a str,
    message: &'a str,
    retry: Again,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry_after_ms: Option<u64>,
    request_id: &'a str,
    /// The version that a key has, or the offset at which to continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    number: Option<u64>,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, code: &str, message: impl fmt::Display) -> Self {
        Self {
            status,
            code: code.to_owned(),
            message: message.to_string(),
            retry: Again::Never,
            retry_after_ms: None,
            number: None,
        }
    }

    /// The error for an invalid request.
    pub(super) fn invalid(message: impl fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    pub(super) fn not_found(message: impl fmt::Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    pub(super) fn signed_out(message: impl fmt::Display) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "signed_out", message)
    }

    pub(super) fn forbidden(code: &str, message: impl fmt::Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, code, message)
    }

    /// The error for a user who has no token. `ended` says why the session ended; `None` means that the failure
    /// is temporary.
    pub(super) fn no_token(ended: Option<SessionEnd>) -> Self {
        match ended {
            Some(ended @ SessionEnd::SignedOut) => Self::signed_out(ended),
            Some(ended @ SessionEnd::Removed) => Self::forbidden("forbidden", ended),
            Some(SessionEnd::Expired) | None => {
                Self::unavailable("unavailable", "the sign-in cannot be renewed at the moment")
            }
        }
    }

    /// The error for a request that cannot be served at the moment.
    pub(super) fn unavailable(code: &str, message: impl fmt::Display) -> Self {
        Self {
            retry: Again::Later,
            ..Self::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
        }
    }

    /// The error for reaching a limit that all users share.
    pub(super) fn full(message: impl fmt::Display) -> Self {
        Self::unavailable("full", message)
    }

    /// The error for reaching a per-user limit.
    pub(super) fn too_many(what: &str, most: usize) -> Self {
        let message =
            format!("you have reached the limit of {most} {what}; close some tabs or wait");
        Self {
            retry: Again::Later,
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, "too_many_requests", message)
        }
    }

    /// Attaches a number to the error, such as a key's current version or the oldest retained offset.
    pub(super) fn with_number(self, number: Option<u64>) -> Self {
        Self { number, ..self }
    }

    pub(super) fn code(&self) -> &str {
        &self.code
    }

    /// Whether nothing was changed, and a retry may succeed.
    pub(super) fn is_later(&self) -> bool {
        self.retry == Again::Later
    }

    pub(super) fn is_never(&self) -> bool {
        self.retry == Again::Never
    }

    /// The text that a live view shows to the user.
    pub(super) fn message(&self) -> &str {
        &self.message
    }

    fn of_client(code: &str, retry: Retry, message: String) -> Self {
        // Treat `no_token` as temporary. It cannot mean that the user has signed out, because such a request is
        // refused before any call to a broker.
        if code == "no_token" {
            return Self::no_token(None);
        }
        let (again, after) = match retry {
            Retry::Retry | Retry::Redirect => (Again::Later, None),
            Retry::RetryAfter(after) => (Again::Later, u64::try_from(after.as_millis()).ok()),
            Retry::OutcomeUnknown => (Again::LookFirst, None),
            Retry::Fatal | _ => (Again::Never, None),
        };
        let status = status_of(code, again);
        let code = if status == StatusCode::UNAUTHORIZED {
            "signed_out"
        } else {
            code
        };
        Self {
            retry: again,
            retry_after_ms: after,
            ..Self::new(status, code, message)
        }
    }
}

/// Maps a broker's error code to an HTTP status.
fn status_of(code: &str, again: Again) -> StatusCode {
    match code {
        "unauthenticated" | "unauthorized" | "token_expired" | "token_revoked" => {
            StatusCode::UNAUTHORIZED
        }
        "forbidden" => StatusCode::FORBIDDEN,
        "not_found" => StatusCode::NOT_FOUND,
        "version_mismatch" | "offset_mismatch" | "conflict" => StatusCode::CONFLICT,
        "too_large" => StatusCode::PAYLOAD_TOO_LARGE,
        "quota_exceeded" => StatusCode::TOO_MANY_REQUESTS,
        _ => match again {
            Again::Later => StatusCode::SERVICE_UNAVAILABLE,
            Again::LookFirst => StatusCode::GATEWAY_TIMEOUT,
            Again::Never => StatusCode::BAD_REQUEST,
        },
    }
}

impl From<CallFailed> for Refusal {
    fn from(failed: CallFailed) -> Self {
        if let CallFailed::Connect(ConnectFailed::Refused(refused)) = &failed {
            return Self::signed_out(&refused.message);
        }
        let (number, message) = if let CallFailed::Refused(refused) = &failed {
            (refused.number, refused.message.clone())
        } else {
            (None, failed.to_string())
        };
        Self::of_client(failed.code(), failed.retry(), message).with_number(number)
    }
}

impl From<ConnectFailed> for Refusal {
    fn from(failed: ConnectFailed) -> Self {
        CallFailed::Connect(failed).into()
    }
}

impl From<ReadFailed> for Refusal {
    fn from(failed: ReadFailed) -> Self {
        match failed {
            ReadFailed::TooOld { oldest, .. } => {
                Self::new(StatusCode::CONFLICT, "offset_too_old", failed).with_number(Some(oldest))
            }
            ReadFailed::InFuture { next, .. } => {
                Self::new(StatusCode::CONFLICT, "offset_in_future", failed).with_number(Some(next))
            }
            ReadFailed::Call(failed) => failed.into(),
            other @ (ReadFailed::Ended(_) | _) => {
                Self::of_client(other.code(), other.retry(), other.to_string())
            }
        }
    }
}

impl From<PublishFailed> for Refusal {
    fn from(failed: PublishFailed) -> Self {
        match failed {
            PublishFailed::Call(failed) => failed.into(),
            other @ (PublishFailed::TooLarge { .. }
            | PublishFailed::Malformed { .. }
            | PublishFailed::OffsetMismatch { .. }
            | PublishFailed::ProducerEnded { .. }
            | _) => Self::of_client(other.code(), other.retry(), other.to_string()),
        }
    }
}

impl From<CacheFailed> for Refusal {
    fn from(failed: CacheFailed) -> Self {
        match failed {
            CacheFailed::VersionMismatch { current_version } => {
                Self::new(StatusCode::CONFLICT, "version_mismatch", failed)
                    .with_number(current_version)
            }
            CacheFailed::Call(failed) => failed.into(),
            other => Self::of_client(other.code(), other.retry(), other.to_string()),
        }
    }
}

impl From<controlplane::CallFailed> for Refusal {
    fn from(failed: controlplane::CallFailed) -> Self {
        let retry = failed.retry();
        match failed {
            controlplane::CallFailed::Refused {
                status: 401,
                message,
                ..
            } => Self::signed_out(message),
            controlplane::CallFailed::Refused {
                status,
                code,
                message,
            } => {
                let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
                let retry = match retry {
                    controlplane::Retry::Safe => Again::Later,
                    controlplane::Retry::LookFirst => Again::LookFirst,
                    controlplane::Retry::Useless => Again::Never,
                };
                Self {
                    retry,
                    ..Self::new(status, &code, message)
                }
            }
            controlplane::CallFailed::Unreachable { .. }
            | controlplane::CallFailed::NoAnswer { .. }
            | controlplane::CallFailed::Malformed { .. }
            | controlplane::CallFailed::TokenFile { .. } => {
                Self::unavailable("unavailable", "the control plane does not answer")
            }
        }
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::SignedOut(message) => Self::signed_out(message),
            Refused::Forbidden(message) => Self::forbidden("forbidden", message),
            Refused::Unavailable(message) => Self::unavailable("unavailable", message),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Gives every request an id, and renders a refusal's body with that id.
pub(super) async fn finish(request: Request, next: Next) -> Response {
    let id = request_id();
    let response = wrap_rejection(next.run(request).await).await;
    let refusal = response.extensions().get::<Refusal>();
    let mut response = match refusal {
        None => response,
        Some(refusal) => {
            if refusal.status.is_server_error() {
                tracing::info!(request = %id, code = %refusal.code, "a console request failed");
            }
            let body = Body {
                code: &refusal.code,
                message: &for_people(refusal.message.clone()),
                retry: refusal.retry,
                retry_after_ms: refusal.retry_after_ms,
                request_id: &id,
                number: refusal.number,
            };
            (refusal.status, Json(body)).into_response()
        }
    };
    let headers = response.headers_mut();
    if let Ok(id) = HeaderValue::from_str(&id) {
        headers.insert(REQUEST_ID, id);
    }
    headers.insert(
        axum::http::header::CACHE_CONTROL,
        HeaderValue::from_static("no-store"),
    );
    response
}

/// Converts an axum rejection, such as an oversized body or an invalid query, into a [`Refusal`].
async fn wrap_rejection(response: Response) -> Response {
    let status = response.status();
    let plain = response.extensions().get::<Refusal>().is_none();
    if !(plain && (status.is_client_error() || status.is_server_error())) {
        return response;
    }
    let code = match status {
        StatusCode::PAYLOAD_TOO_LARGE => "too_large",
        StatusCode::METHOD_NOT_ALLOWED => "method_not_allowed",
        StatusCode::NOT_FOUND => "not_found",
        _ if status.is_server_error() => "unavailable",
        _ => "invalid",
    };
    let text = axum::body::to_bytes(response.into_body(), REFUSAL_BYTES).await;
    let text = text.unwrap_or_default();
    let message = String::from_utf8_lossy(&text);
    Refusal::new(status, code, message.trim()).into_response()
}

fn request_id() -> String {
    let mut bytes = [0; 8];
    // If the random source fails, still send the response. The request id is then just not unique.
    let _ = getrandom::fill(&mut bytes);
    format!("{:016x}", u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use felix_client::TokenFailed;

    use super::*;

    #[test]
    fn a_change_whose_answer_was_lost_must_be_checked_before_a_retry() {
        let lost = CallFailed::Unanswered {
            why: "lost".into(),
            changes: true,
        };
        assert_eq!(Refusal::from(lost).retry, Again::LookFirst);
    }

    #[test]
    fn a_temporary_token_failure_is_not_a_sign_out() {
        let away = TokenFailed::TimedOut;
        let away = Refusal::from(CallFailed::Connect(ConnectFailed::Token(away)));
        for (refusal, status, code) in [
            (away, 503, "unavailable"),
            (Refusal::no_token(None), 503, "unavailable"),
            (
                Refusal::no_token(Some(SessionEnd::Expired)),
                503,
                "unavailable",
            ),
            (
                Refusal::no_token(Some(SessionEnd::SignedOut)),
                401,
                "signed_out",
            ),
            (
                Refusal::no_token(Some(SessionEnd::Removed)),
                403,
                "forbidden",
            ),
        ] {
            assert_eq!((refusal.status.as_u16(), refusal.code()), (status, code));
        }
    }

    #[test]
    fn a_version_mismatch_is_a_conflict_with_the_current_version() {
        let refusal = Refusal::from(CacheFailed::VersionMismatch {
            current_version: Some(7),
        });
        assert_eq!(
            (refusal.status, refusal.number),
            (StatusCode::CONFLICT, Some(7))
        );
        assert_eq!(refusal.code(), "version_mismatch");
    }
}
