//! Exchanges a service account's key for tokens, using the first control plane instance that answers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use felix_model::is_loopback;
use parking_lot::Mutex;
use reqwest::{Client, RequestBuilder, Url};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::credentials_file::WatchedFile;
use crate::identity::ClientIdentity;
use crate::trust::Trust;
use crate::{text, tls};

/// How long to wait for an answer from one address before also trying the next.
const STAGGER: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Pauses between attempts while the control plane is unavailable. Their sum is longer than a leader election takes.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The file that holds a service account's key. It is read again for every token request.
#[derive(Clone, Debug)]
pub(crate) enum Key {
    File(PathBuf),
    Credentials(Arc<WatchedFile>),
}

/// A service account, and the control plane that issues its tokens.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) key: Key,
    pub(crate) tenant: String,
    /// The control plane's URLs. If this list is empty, the URLs are read from the credentials file.
    pub(crate) urls: Vec<String>,
    pub(crate) trust: Trust,
    pub(crate) identity: Option<Arc<ClientIdentity>>,
    pub(crate) known: Mutex<ControlPlaneState>,
}

/// The control plane's addresses, and this client's session.
#[derive(Debug, Default)]
pub(crate) struct ControlPlaneState {
    last_good: Option<String>,
    learned: Vec<String>,
    session: Option<Session>,
}

/// A session, and the key that opened it.
struct Session {
    key: String,
    refresh_token: String,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Session").finish_non_exhaustive()
    }
}

/// Why the request to one address failed.
#[derive(Debug)]
enum Failed {
    /// The request was rejected. Every other member would reject it too.
    Refused(String),
    Unavailable(String),
    Unreachable(String),
}

impl Account {
    /// Gets a new token for brokers.
    pub(crate) async fn exchange(&self) -> Result<String, String> {
        let key = match &self.key {
            Key::File(path) => text::read(path)?.trim().to_owned(),
            Key::Credentials(file) => file.current().key,
        };
        if let Some(answer) = self.refresh(&key).await {
            return self.accept(&key, &answer);
        }
        let path = format!("/v1/tenants/{}/token/exchange", self.tenant);
        let build = |client: &Client, url: &str| {
            let request = client.post(format!("{url}{path}")).bearer_auth(&key);
            request.json(&json!({ "audience": "felix-broker" }))
        };
        let mut pauses = PAUSES.into_iter();
        loop {
            match (self.ask(&build).await, pauses.next()) {
                (Ok(answer), _) => return self.accept(&key, &answer),
                (Err(Failed::Unavailable(_)), Some(pause)) => sleep(pause).await,
                (Err(Failed::Refused(why)), _) => {
                    return Err(format!(
                        "the control plane refused the service account's key: {why}; check that the account \
                         is enabled, has a role and still has this key"
                    ));
                }
                (Err(Failed::Unavailable(why) | Failed::Unreachable(why)), _) => {
                    return Err(format!("no control plane issued a token ({why})"));
                }
            }
        }
    }

    /// Tries to refresh the session, because each new one stays in the audit log for ever. A refresh token that
    /// arrives twice ends its session, so there is only one attempt.
    async fn refresh(&self, key: &str) -> Option<Value> {
        let session = self
            .known
            .lock()
            .session
            .take()
            .filter(|it| it.key == key)?;
        let urls = self.urls_in_order();
        let url = format!("{}/v1/tenants/{}/token/refresh", urls.first()?, self.tenant);
        let request = self.client(&urls).ok()?.post(url).bearer_auth(key);
        let body = json!({ "refresh_token": session.refresh_token });
        send(request.json(&body).timeout(STAGGER)).await.ok()
    }

    /// Keeps an answer's session, and returns its token.
    fn accept(&self, key: &str, answer: &Value) -> Result<String, String> {
        let field = |name: &str| Some(answer.get(name)?.as_str()?.to_owned());
        self.known.lock().session = field("refresh_token").map(|refresh_token| Session {
            key: key.to_owned(),
            refresh_token,
        });
        field("felix_token").ok_or_else(|| "the control plane's answer contains no token".into())
    }

    /// Fetches the addresses of all control plane members. Older control planes refuse this request, which is not
    /// treated as an error.
    pub(crate) async fn learn(&self, token: &str) -> Result<(), String> {
        let build = |client: &Client, url: &str| {
            client.get(format!("{url}/v1/addresses")).bearer_auth(token)
        };
        let answer = match self.ask(&build).await {
            Ok(answer) => answer,
            Err(Failed::Refused(_)) => return Ok(()),
            Err(Failed::Unavailable(why) | Failed::Unreachable(why)) => return Err(why),
        };
        let uses_tls = self.given().iter().any(|url| url.starts_with("https://"));
        let urls = answer.get("controlplane").and_then(Value::as_array);
        let urls = urls.into_iter().flatten().filter_map(Value::as_str);
        // Members behind a TLS-terminating proxy advertise `http` addresses, which must not replace `https` ones.
        let urls = urls.filter(|url| url.starts_with("https://") || !uses_tls);
        self.known.lock().learned = urls.map(str::to_owned).collect();
        Ok(())
    }

    fn given(&self) -> Vec<String> {
        match &self.key {
            Key::Credentials(file) if self.urls.is_empty() => file.current().controlplane,
            Key::Credentials(_) | Key::File(_) => self.urls.clone(),
        }
    }

    fn urls_in_order(&self) -> Vec<String> {
        let given = self.given();
        let known = self.known.lock();
        let mut urls: Vec<String> = Vec::new();
        for url in given.iter().chain(&known.learned) {
            let url = url.trim_end_matches('/').to_owned();
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        // A configured address that the cluster no longer lists is probably a lost host, so it goes last.
        urls.sort_by_key(|url| {
            (
                known.last_good.as_ref() != Some(url),
                !known.learned.contains(url),
            )
        });
        urls
    }

    /// Tries the control plane's addresses in order and returns the first answer. If an address has not answered within
    /// `STAGGER`, the next one is tried in parallel.
    async fn ask(
        &self,
        build: &(dyn Fn(&Client, &str) -> RequestBuilder + Sync),
    ) -> Result<Value, Failed> {
        let urls = self.urls_in_order();
        let client = self.client(&urls).map_err(Failed::Unreachable)?;
        let mut waiting = urls.into_iter();
        let mut requests = JoinSet::new();
        let mut failures = Vec::new();
        let mut worst: fn(String) -> Failed = Failed::Unreachable;
        loop {
            if let Some(url) = waiting.next() {
                let sent = send(build(&client, &url));
                requests.spawn(async move { (url, sent.await) });
            }
            let ended = tokio::select! {
                ended = requests.join_next() => ended,
                () = sleep(STAGGER), if waiting.len() > 0 => continue,
            };
            match ended {
                Some(Ok((url, Ok(answer)))) => {
                    self.known.lock().last_good = Some(url);
                    return Ok(answer);
                }
                Some(Ok((_, Err(refused @ Failed::Refused(_))))) => return Err(refused),
                Some(Ok((url, Err(Failed::Unavailable(why))))) => {
                    worst = Failed::Unavailable;
                    failures.push(format!("{url}: {why}"));
                }
                Some(Ok((url, Err(Failed::Unreachable(why))))) => {
                    failures.push(format!("{url}: {why}"));
                }
                Some(Err(error)) => failures.push(error.to_string()),
                None => return Err(worst(failures.join("; "))),
            }
        }
    }

    /// Builds a new HTTP client for each request, so that it trusts the certificates that are on disk now.
    fn client(&self, urls: &[String]) -> Result<Client, String> {
        let roots = match urls.iter().any(|url| url.starts_with("https://")) {
            true => self.trust.roots().map_err(|error| error.to_string())?,
            false => rustls::RootCertStore::empty(),
        };
        let tls = tls::https_config(roots, self.identity.clone());
        let mut parsed = urls.iter().filter_map(|url| Url::parse(url).ok());
        let builder = match parsed.any(|url| url.host_str().is_some_and(is_loopback)) {
            true => Client::builder().no_proxy(),
            false => Client::builder(),
        };
        builder
            .tls_backend_preconfigured(tls.map_err(|error| error.to_string())?)
            .redirect(reqwest::redirect::Policy::none())
            .timeout(REQUEST_TIMEOUT)
            .build()
            .map_err(|error| cause(&error))
    }
}

async fn send(request: RequestBuilder) -> Result<Value, Failed> {
    let unreachable = |error: reqwest::Error| Failed::Unreachable(cause(&error));
    let mut response = request.send().await.map_err(unreachable)?;
    let mut body = Vec::new();
    while body.len() <= ANSWER_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(unreachable)?
    {
        body.extend_from_slice(&chunk);
    }
    let answer = serde_json::from_slice::<Value>(&body).unwrap_or_default();
    let message = answer.get("message").and_then(Value::as_str);
    match (response.status().as_u16(), message) {
        (200, _) if answer.is_object() => Ok(answer),
        (400..=404, Some(message)) => Err(Failed::Refused(message.to_owned())),
        (_, Some(message)) => Err(Failed::Unavailable(message.to_owned())),
        (status, None) => Err(Failed::Unreachable(format!(
            "status {status}, but the answer is not from a control plane"
        ))),
    }
}

/// The innermost error of a chain. The outer ones only repeat the URL.
fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}
