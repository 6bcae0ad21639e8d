//! Sends one request to a Felix HTTP listener and classifies its failure. The typed calls and `felixctl` both use it.

use felix_meta::http::ErrorBody;
use reqwest::{ClientBuilder, RequestBuilder, Response, StatusCode};
use rustls::ClientConfig;

use crate::Addresses;
use crate::limits::{ERROR_BYTES_MAX, IDLE_TIME};

/// Why a request gave no successful answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpFailed {
    /// The request could not be built. Nothing was sent.
    Invalid(String),
    /// No connection could be made. Nothing was sent.
    Unreachable(String),
    /// The server refused the client's certificate, or the lack of one, before it read the request.
    Certificate {
        /// `certificate_required` or `certificate_refused`.
        code: &'static str,
        /// The server's alert.
        detail: String,
    },
    /// The request may have arrived, but no complete answer came.
    NoAnswer(String),
    /// The answer is over the limit.
    TooLarge,
    /// The server answered with an error status. The body is `None` unless it is a Felix error body.
    Refused(StatusCode, Option<ErrorBody>),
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
pub(crate) fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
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
