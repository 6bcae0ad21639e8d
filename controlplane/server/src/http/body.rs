//! Parses request bodies, and the names in request paths, after the caller is authenticated.

use std::str::FromStr;

use axum::Json;
use axum::body::{Bytes, to_bytes};
use axum::extract::{FromRequest, Request};
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use felix_model::BadName;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bootstrap::{BOOTSTRAP_PATHS, has_bootstrap_token};
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::limits::{BODY_BYTES_MAX, BODY_TIME, STRANGERS_BODY_BYTES_MAX};

/// A body's raw bytes. [`Raw::read`] parses them later, so that an unauthenticated caller gets 401 and not 400.
pub(crate) struct Raw(Bytes);

impl FromRequest<App> for Raw {
    type Rejection = Refusal;

    async fn from_request(request: Request, app: &App) -> Result<Self, Refusal> {
        let (parts, body) = request.into_parts();
        let announced = parts.headers.get(CONTENT_LENGTH);
        let announced = announced.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        let limit = match announced {
            Some(length) if length <= STRANGERS_BODY_BYTES_MAX => STRANGERS_BODY_BYTES_MAX,
            _ if is_authenticated(app, &parts) => BODY_BYTES_MAX,
            _ => STRANGERS_BODY_BYTES_MAX,
        };
        // A broken connection also produces the "too large" error. That is harmless, because the client is gone.
        let too_large = || Refusal::too_large(format!("the body has more than {limit} bytes"));
        if announced.is_some_and(|length| length > limit) {
            return Err(too_large());
        }
        let read = tokio::time::timeout(BODY_TIME, to_bytes(body, limit)).await;
        let read = read.map_err(|_| Refusal::too_slow())?;
        let bytes = read.map_err(|_| too_large())?;
        // A file that was saved on Windows and sent with `curl -d @FILE` may begin with a byte-order mark.
        if let [0xef | 0xfe | 0xff, ..] = *bytes
            && let Ok(text) = felix_process::text::decode(&bytes)
        {
            return Ok(Self(text.into()));
        }
        Ok(Self(bytes))
    }
}

/// Whether the caller is authenticated and so may send a large body. Called only if the body's length is large or
/// unknown. The bootstrap token counts only on bootstrap paths, so that the main API cannot be used to guess it.
fn is_authenticated(app: &App, parts: &Parts) -> bool {
    match parts.uri.path().starts_with(BOOTSTRAP_PATHS) {
        true => has_bootstrap_token(app, &parts.headers),
        false => app.accepts_token(&Credentials::of(parts)),
    }
}

impl Raw {
    /// Reads the body as JSON.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        self.must_be_no_array()?;
        serde_json::from_slice(&self.0).map_err(|error| Refusal::invalid(error.to_string()))
    }

    /// As [`Raw::read`], for a body that holds a secret. The error gives the position but never quotes the body.
    pub(crate) fn read_secret<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        self.must_be_no_array()?;
        serde_json::from_slice(&self.0).map_err(|error| {
            let line = error.line();
            let column = error.column();
            let message = format!(
                "the body cannot be read, or a field is missing or unknown: line {line}, column {column}"
            );
            Refusal::invalid(message)
        })
    }

    /// Refuses a JSON array, whose items serde would otherwise accept as the struct's fields in order.
    fn must_be_no_array(&self) -> Result<(), Refusal> {
        let first = self.0.iter().find(|byte| !byte.is_ascii_whitespace());
        if first == Some(&b'[') {
            return Err(Refusal::invalid("the body must be a JSON object"));
        }
        Ok(())
    }

    /// As [`Raw::read_secret`], for an optional body.
    pub(crate) fn read_or_default<T: DeserializeOwned + Default>(&self) -> Result<T, Refusal> {
        if self.0.is_empty() {
            return Ok(T::default());
        }
        self.read_secret()
    }
}

/// A JSON response that holds a secret, sent with `Cache-Control: no-store`.
#[derive(Debug)]
pub(crate) struct NoStore<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for NoStore<T> {
    fn into_response(self) -> Response {
        ([(CACHE_CONTROL, "no-store")], Json(self.0)).into_response()
    }
}

/// Parses a name from the path.
pub(crate) fn name<T: FromStr<Err = BadName>>(field: &str, text: &str) -> Result<T, Refusal> {
    text.parse()
        .map_err(|error| Refusal::invalid(format!("`{field}`: {error}")))
}
