//! Makes one HTTP call to the provider, with a limit on the answer's size.

use std::net::IpAddr;

use futures_util::future::BoxFuture;
use openidconnect::url::Url;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};

use crate::ProviderFailed;

const ANSWER_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub(crate) struct Http {
    pub(crate) client: reqwest::Client,
    /// Whether every address must pass [`is_secure`].
    pub(crate) secure_only: bool,
}

impl Http {
    pub(crate) fn check(&self, url: &Url) -> Result<(), ProviderFailed> {
        if self.secure_only && !is_secure(url) {
            let why = "every endpoint must be https, without a password or a fragment";
            return Err(ProviderFailed::invalid(why));
        }
        Ok(())
    }

    pub(crate) async fn send(
        &self,
        request: reqwest::Result<reqwest::Request>,
    ) -> Result<HttpResponse, ProviderFailed> {
        let request = request.map_err(unreachable)?;
        self.check(request.url())?;
        let mut answer = self.client.execute(request).await.map_err(unreachable)?;
        let status = answer.status();
        // Server errors and rate limits say nothing about the user, so they must not end a session.
        if status.is_server_error() || status.as_u16() == 429 {
            return Err(ProviderFailed::Unreachable(format!("it answered {status}")));
        }
        let mut response = HttpResponse::new(Vec::new());
        *response.status_mut() = status;
        std::mem::swap(response.headers_mut(), answer.headers_mut());
        while let Some(chunk) = answer.chunk().await.map_err(unreachable)? {
            if response.body().len() + chunk.len() > ANSWER_BYTES_MAX {
                return Err(ProviderFailed::Malformed("it is over 256KiB"));
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = ProviderFailed;
    type Future = BoxFuture<'c, Result<HttpResponse, ProviderFailed>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request.try_into()))
    }
}

/// Converts an HTTP error, keeping only its innermost cause. The outer errors repeat the URL, which may hold a secret.
fn unreachable(error: reqwest::Error) -> ProviderFailed {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    ProviderFailed::Unreachable(cause.to_string())
}

/// Whether a URL is https, or http on this machine, and has neither credentials nor a fragment.
#[must_use]
pub fn is_secure(url: &Url) -> bool {
    let local = url.scheme() == "http" && url.host_str().is_some_and(is_loopback);
    let bare = url.username().is_empty() && url.password().is_none() && url.fragment().is_none();
    bare && (local || url.scheme() == "https")
}

/// Whether the host of a URL is this machine.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_and_this_machine_are_secure() {
        for (url, secure) in [
            ("https://login.example.com/realms/x", true),
            ("http://127.0.0.1:9000", true),
            ("http://[::1]:9000/", true),
            ("http://localhost/", true),
            ("http://login.example.com", false),
            ("http://127.0.0.1.example.com/", false),
            ("ftp://127.0.0.1/", false),
            ("https://user:sesame@example.com", false),
            ("https://example.com/#x", false),
        ] {
            assert_eq!(is_secure(&url.parse().unwrap()), secure, "{url}");
        }
    }
}
