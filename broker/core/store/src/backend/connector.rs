//! Makes `object_store` use our HTTP client. Its own client would add a second cryptography library to the build.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use parking_lot::Mutex;

use super::failure::{CODE_HEADER, Misconfigured, Refusal};
use super::listing::without_odd_names;
use crate::pace::{Pace, STEP_BYTES};
use crate::progress::{Attempt, Progress};

type Failure = Box<dyn Error + Send + Sync>;

/// The most bytes that are read of an answer that is not a success. Its code comes first.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// The size limit of an answer that is held in memory, such as a page of 5,000 blobs.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Makes the clients of one store. Those with equal settings share their connections, until [`Self::begin_pool`].
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pace: Pace,
    /// Each client by its settings. Making one reads the system's certificates, which is slow.
    clients: Arc<Mutex<BTreeMap<String, Arc<Clients>>>>,
}

/// The clients for one set of settings.
#[derive(Debug)]
struct Clients {
    options: ClientOptions,
    /// Uses the environment's proxy.
    remote: reqwest::Client,
    /// Uses only a proxy that the settings name. It is made at the first request to this machine.
    local: Mutex<Option<reqwest::Client>>,
}

impl Clients {
    fn new(options: &ClientOptions) -> Result<Arc<Self>, Failure> {
        Ok(Arc::new(Self {
            options: options.clone(),
            remote: client(reqwest::Client::builder(), options)?,
            local: Mutex::default(),
        }))
    }

    fn for_url(&self, url: &reqwest::Url) -> Result<reqwest::Client, Failure> {
        if !url.host_str().is_some_and(felix_model::is_loopback) {
            return Ok(self.remote.clone());
        }
        let mut local = self.local.lock();
        if let Some(made) = &*local {
            return Ok(made.clone());
        }
        let made = client(reqwest::Client::builder().no_proxy(), &self.options)?;
        Ok(local.insert(made).clone())
    }
}

impl Connector {
    pub(super) fn new(pace: &Pace) -> Self {
        Self {
            pace: pace.clone(),
            clients: Arc::default(),
        }
    }

    /// Gives later clients connections of their own.
    pub(super) fn begin_pool(&self) {
        self.clients.lock().clear();
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let store = "HTTP";
        let failed = |source| object_store::Error::Generic { store, source };
        let clients = match self.clients.lock().entry(format!("{options:?}")) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(Clients::new(options).map_err(failed)?).clone(),
        };
        let pace = self.pace.clone();
        Ok(HttpClient::new(Service { clients, pace }))
    }
}

/// Applies the settings that `object_store` documents for its own client, except those of HTTP/2 and DNS.
fn client(
    builder: reqwest::ClientBuilder,
    options: &ClientOptions,
) -> Result<reqwest::Client, Failure> {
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
    let mut builder = builder
        .user_agent(agent)
        .http1_only()
        .https_only(!flag(Key::AllowHttp)?)
        .tls_danger_accept_invalid_certs(flag(Key::AllowInvalidCertificates)?);
    // In the default of 30 s, a slow link cannot upload a piece. `Store` gives up on its own.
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
    clients: Arc<Clients>,
    pace: Pace,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let asks = |parameter: &str| query.split('&').any(|it| it == parameter);
        let is_listing = asks("list-type=2") || asks("comp=list");
        let is_batch = asks("comp=batch");
        let attempt = request.extensions().get().map(Progress::attempt);
        let request: reqwest::Request = request
            .map(|body| in_steps(body, self.pace.clone(), attempt))
            .try_into()
            .map_err(classify)?;
        let client = self.clients.for_url(request.url()).map_err(|error| {
            HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(error))
        })?;
        let mut response = client.execute(request).await.map_err(classify)?;
        let refused = |refusal| HttpError::new(HttpErrorKind::Unknown, refusal);
        if !response.status().is_success() {
            let body = read(&mut response, REFUSAL_BYTES_MAX).await?;
            let code = response.headers().get(CODE_HEADER);
            let code = code.and_then(|code| code.to_str().ok());
            return Err(refused(Refusal::new(
                response.status().as_u16(),
                code,
                &body,
            )));
        }
        if !is_listing && !is_batch {
            let response = http::Response::<reqwest::Body>::from(response);
            return Ok(response.map(|body| HttpResponseBody::new(body.map_err(classify))));
        }
        let mut body = read(&mut response, ANSWER_BYTES_MAX).await?;
        if is_listing {
            body = without_odd_names(&body);
        } else if let Some(refusal) = Refusal::in_batch(&body) {
            return Err(refused(refusal));
        }
        Ok(http::Response::<reqwest::Body>::from(response).map(|_| body.into()))
    }
}

/// Reads a body as text, and stops after about `bytes_max`.
async fn read(response: &mut reqwest::Response, bytes_max: usize) -> Result<String, HttpError> {
    let mut body = Vec::new();
    while body.len() < bytes_max
        && let Some(chunk) = response.chunk().await.map_err(classify)?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Sends a large body in steps, which are paced and counted. `object_store` has already put its length into the
/// request's headers.
fn in_steps(body: HttpRequestBody, pace: Pace, mut attempt: Option<Attempt>) -> reqwest::Body {
    if body.content_length() <= STEP_BYTES {
        return reqwest::Body::wrap(body);
    }
    let split = move |part: Bytes| {
        stream::unfold((part, pace.clone()), |(mut rest, pace)| async move {
            if rest.is_empty() {
                return None;
            }
            let step = rest.split_to(rest.len().min(STEP_BYTES));
            pace.wait(step.len()).await;
            Some((Ok::<_, HttpError>(step), (rest, pace)))
        })
    };
    let steps = body.into_data_stream().map_ok(split).try_flatten();
    let frames = steps.map_ok(move |step: Bytes| {
        if let Some(attempt) = &mut attempt {
            attempt.sent(step.len());
        }
        Frame::data(step)
    });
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
        let steps = in_steps(sent.clone().into(), pace, None).into_data_stream();
        let steps: Vec<Bytes> = steps.try_collect().await.unwrap();
        let sizes: Vec<_> = steps.iter().map(Bytes::len).collect();
        assert_eq!(sizes, [STEP_BYTES, STEP_BYTES, 7]);
        assert_eq!(steps.concat(), sent);
    }
}
