//! Makes `object_store` use our HTTP client. Its own client would add a second cryptography library to the build.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};

use crate::pace::{Pace, STEP_BYTES};

type Failure = Box<dyn Error + Send + Sync>;

/// Replaces the default of 30 s, in which a slow link cannot upload a piece. `Store` gives up on its own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// A request that cannot be sent with these settings.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the store's endpoint; check it, and set AWS_ALLOW_HTTP=true if it is http://")]
pub(super) struct Misconfigured;

#[derive(Debug)]
pub(super) struct Connector(pub(super) Pace);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let store = "HTTP";
        let client =
            client(options).map_err(|source| object_store::Error::Generic { store, source })?;
        Ok(HttpClient::new(Service {
            client,
            pace: self.0.clone(),
        }))
    }
}

/// Applies the settings that `object_store` documents for its own client, except those of HTTP/2 and DNS.
fn client(options: &ClientOptions) -> Result<reqwest::Client, Failure> {
    let text = |key: Key| options.get_config_value(&key);
    let flag = |key: Key| match text(key).unwrap_or_default().to_ascii_lowercase().as_str() {
        "1" | "true" | "on" | "yes" | "y" => Ok(true),
        "0" | "false" | "off" | "no" | "n" => Ok(false),
        other => Err(format!(
            "{} must be true or false, not {other:?}",
            key.as_ref()
        )),
    };
    let duration = |key: Key| {
        let parsed = text(key)
            .map(|it| humantime::parse_duration(&it))
            .transpose();
        parsed.map_err(|error| format!("{} must be a duration such as 30s: {error}", key.as_ref()))
    };
    if flag(Key::Http2Only)? {
        return Err("http2_only is not supported; unset it".into());
    }
    // A program that has already chosen a provider keeps it.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let agent = text(Key::UserAgent).unwrap_or_else(|| "felix".into());
    let mut builder = reqwest::Client::builder()
        .user_agent(agent)
        .http1_only()
        .https_only(!flag(Key::AllowHttp)?)
        .tls_danger_accept_invalid_certs(flag(Key::AllowInvalidCertificates)?)
        .timeout(REQUEST_TIMEOUT);
    if text(Key::Timeout) != ClientOptions::default().get_config_value(&Key::Timeout)
        && let Some(timeout) = duration(Key::Timeout)?
    {
        builder = builder.timeout(timeout);
    }
    if let Some(timeout) = duration(Key::ConnectTimeout)? {
        builder = builder.connect_timeout(timeout);
    }
    if let Some(timeout) = duration(Key::ReadTimeout)? {
        builder = builder.read_timeout(timeout);
    }
    if let Some(timeout) = duration(Key::PoolIdleTimeout)? {
        builder = builder.pool_idle_timeout(timeout);
    }
    if let Some(connections) = text(Key::PoolMaxIdlePerHost) {
        builder = builder.pool_max_idle_per_host(connections.parse()?);
    }
    let mut certificates = Vec::new();
    if let Some(url) = text(Key::ProxyUrl) {
        let excluded = text(Key::ProxyExcludes).and_then(|it| reqwest::NoProxy::from_string(&it));
        let proxy = reqwest::Proxy::all(url).map_err(reqwest::Error::without_url)?;
        builder = builder.proxy(proxy.no_proxy(excluded));
        if let Some(pem) = text(Key::ProxyCaCertificate) {
            certificates = reqwest::Certificate::from_pem_bundle(pem.as_bytes())?;
        }
    }
    builder = if flag(Key::NoSystemCertificates)? {
        builder.tls_certs_only(certificates)
    } else {
        builder.tls_certs_merge(certificates)
    };
    builder.build().map_err(|error| match error.source() {
        Some(cause) => format!("{cause}; check the system's certificates and SSL_CERT_FILE").into(),
        None => error.into(),
    })
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    pace: Pace,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request
            .map(|body| paced(body, self.pace.clone()))
            .try_into()
            .map_err(classify)?;
        let response = self.client.execute(request).await.map_err(classify)?;
        let response = http::Response::<reqwest::Body>::from(response);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(classify))))
    }
}

/// Sends a large body in steps. `object_store` has already put its length into the request's headers.
fn paced(body: HttpRequestBody, pace: Pace) -> reqwest::Body {
    if !pace.applies_to(body.content_length()) {
        return reqwest::Body::wrap(body);
    }
    let split = move |part: Bytes| {
        stream::unfold((part, pace.clone()), |(mut rest, pace)| async move {
            if rest.is_empty() {
                return None;
            }
            let step = rest.split_to(rest.len().min(STEP_BYTES));
            pace.wait(step.len()).await;
            Some((Ok::<_, HttpError>(Frame::data(step)), (rest, pace)))
        })
    };
    let frames = body.into_data_stream().map_ok(split).try_flatten();
    reqwest::Body::wrap(StreamBody::new(frames))
}

fn classify(error: reqwest::Error) -> HttpError {
    if error.is_builder() {
        return HttpError::new(HttpErrorKind::Unknown, Misconfigured);
    }
    HttpError::new(HttpErrorKind::Interrupted, error.without_url())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_paced_body_arrives_whole_in_short_steps() {
        let sent: Vec<u8> = (0..=250).cycle().take(2 * STEP_BYTES + 7).collect();
        let pace = Pace::default();
        pace.set(Some(1 << 20));
        let steps = paced(sent.clone().into(), pace).into_data_stream();
        let steps: Vec<Bytes> = steps.try_collect().await.unwrap();
        let sizes: Vec<_> = steps.iter().map(Bytes::len).collect();
        assert_eq!(sizes, [STEP_BYTES, STEP_BYTES, 7]);
        assert_eq!(steps.concat(), sent);
    }
}
