//! Sends one request to a Felix HTTP listener and classifies its failure.

use reqwest::{ClientBuilder, RequestBuilder, Response, StatusCode};
use rustls::ClientConfig;
use serde::Deserialize;

use crate::Addresses;
use crate::limits::{ERROR_BYTES_MAX, IDLE_TIME};

/// Why a request gave no successful answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpFailed {
    /// The request could not be built. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No connection could be made. Nothing was sent.
    #[error("{0}")]
    Unreachable(String),
    /// The server refused the client's certificate, or the lack of one, before it read the request.
    #[error("{detail}")]
    Certificate {
        /// `certificate_required` or `certificate_refused`.
        code: &'static str,
        /// The server's alert.
        detail: String,
    },
    /// The request may have arrived, but no complete answer came.
    #[error("{0}")]
    NoAnswer(String),
    #[error("the answer is too large")]
    TooLarge,
    /// The server answered with an error status. The body is `None` unless it is a Felix error body.
    #[error("{} ({})", .1.as_ref().map_or("the answer is not from Felix", |body| body.message.as_str()), .0)]
    Refused(StatusCode, Option<ErrorBody>),
}

/// What a client reads of a server's refusal.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ErrorBody {
    pub code: String,
    /// A more specific cause than the code, such as `no_permissions`.
    pub reason: Option<String>,
    pub message: String,
    /// If a token was refused for lack of permissions: the principal that needs a role.
    pub principal_id: Option<String>,
}

/// A builder for a client that follows no redirects.
pub fn client(tls: ClientConfig) -> ClientBuilder {
    reqwest::Client::builder()
        .pool_idle_timeout(IDLE_TIME)
        .redirect(reqwest::redirect::Policy::none())
        .tls_backend_preconfigured(tls)
}

/// Like [`client`], for a comma-separated list of URLs. It uses the environment's proxy, unless one of them is on this
/// machine.
pub fn client_for(urls: &str, tls: ClientConfig) -> ClientBuilder {
    match Addresses::split(urls).any(Addresses::is_loopback) {
        true => client(tls).no_proxy(),
        false => client(tls),
    }
}

/// Sends a request, and returns a successful answer of at most `limit` bytes.
///
/// # Errors
/// [`HttpFailed`] says whether the request may have arrived.
pub async fn send(
    request: RequestBuilder,
    limit: usize,
) -> Result<(StatusCode, Vec<u8>), HttpFailed> {
    let response = request.send().await.map_err(|error| classify(&error))?;
    let status = response.status();
    if status.is_success() {
        let body = read(response, limit).await?;
        return Ok((status, body.ok_or(HttpFailed::TooLarge)?));
    }
    let body = read(response, ERROR_BYTES_MAX).await?;
    let body = body.and_then(|body| serde_json::from_slice(&body).ok());
    Err(HttpFailed::Refused(status, body))
}

/// Reads a body, and gives up with `None` as soon as it is over the limit.
async fn read(mut response: Response, limit: usize) -> Result<Option<Vec<u8>>, HttpFailed> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| classify(&error))? {
        if body.len() + chunk.len() > limit {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}

fn classify(error: &reqwest::Error) -> HttpFailed {
    let detail = match error.is_timeout() {
        true => "it took too long".to_owned(),
        false => cause(error),
    };
    match certificate_code(&detail) {
        Some(code) => HttpFailed::Certificate { code, detail },
        None if error.is_connect() => HttpFailed::Unreachable(detail),
        None if error.is_builder() => HttpFailed::Invalid(detail),
        None => HttpFailed::NoAnswer(detail),
    }
}

/// The innermost error of a chain. The outer ones only repeat the URL.
pub fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

/// Percent-encodes one part of a path, or one value of a query.
#[must_use]
pub fn quote(text: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

/// Recognises TLS alerts about the client's certificate from rustls's error text.
fn certificate_code(detail: &str) -> Option<&'static str> {
    let (_, alert) = detail.split_once("received fatal alert: ")?;
    let alert: String = alert.chars().filter(char::is_ascii_alphabetic).collect();
    match alert.to_ascii_lowercase().as_str() {
        "certificaterequired" => Some("certificate_required"),
        "badcertificate"
        | "unsupportedcertificate"
        | "certificaterevoked"
        | "certificateexpired"
        | "certificateunknown"
        | "unknownca"
        | "accessdenied" => Some("certificate_refused"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rustls::AlertDescription as Alert;

    use super::*;

    #[test]
    fn only_certificate_alerts_get_a_certificate_code() {
        for (alert, code) in [
            (Alert::CertificateRequired, Some("certificate_required")),
            (Alert::BadCertificate, Some("certificate_refused")),
            (Alert::CertificateExpired, Some("certificate_refused")),
            (Alert::UnknownCA, Some("certificate_refused")),
            (Alert::AccessDenied, Some("certificate_refused")),
            (Alert::InternalError, None),
        ] {
            let detail = rustls::Error::AlertReceived(alert).to_string();
            assert_eq!(certificate_code(&detail), code, "{alert:?}");
        }
    }
}
