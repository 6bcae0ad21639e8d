//! Reaches a node's HTTP listeners, for its metrics, its list of shards, and tokens.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::{Home, Node};

/// How long [`eventually`] keeps trying.
const PATIENCE: Duration = Duration::from_secs(60);

/// The pause between tries.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Calls `ask` until it returns a value. Returns `None` on a timeout.
pub async fn eventually<T, F: Future<Output = Option<T>>>(mut ask: impl FnMut() -> F) -> Option<T> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        if let Some(answer) = ask().await {
            return Some(answer);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    None
}

impl Node {
    /// The current sum of a metric's series, or 0 if it has none.
    ///
    /// # Errors
    /// When the admin listener does not answer.
    pub async fn metric(&self, name: &str) -> reqwest::Result<f64> {
        let text = self.admin("metrics").await?.text().await?;
        Ok(sum(&text, name))
    }

    /// The shards the broker has, as `GET /shards` lists them.
    ///
    /// # Errors
    /// When the admin listener does not answer.
    pub async fn shards(&self) -> reqwest::Result<Vec<Value>> {
        let listed: Value = self.admin("shards").await?.json().await?;
        let shards = listed.get("shards").and_then(Value::as_array);
        Ok(shards.cloned().unwrap_or_default())
    }

    /// Gets a path from the admin listener.
    pub async fn admin(&self, path: &str) -> reqwest::Result<reqwest::Response> {
        let url = format!("{}/{path}", self.ready().broker_admin_url);
        http().get(url).send().await
    }

    /// Takes a backup's hold, under which no record leaves the disk.
    ///
    /// # Errors
    /// When the admin listener does not answer, or refuses.
    pub async fn hold_for_backup(&self) -> reqwest::Result<()> {
        let admin = &self.ready().broker_admin_url;
        let step = serde_json::json!({ "backup": 1, "step": "hold" });
        let request = http().post(format!("{admin}/v1/backup/step")).json(&step);
        let request = request.bearer_auth(&self.ready().controlplane_token);
        request.send().await?.error_for_status().map(drop)
    }

    /// Calls the control plane with this token. Returns null if the answer has no body.
    ///
    /// # Errors
    /// When it does not answer, or refuses.
    pub async fn controlplane(
        &self,
        token: &str,
        method: reqwest::Method,
        path: &str,
        body: Option<&Value>,
    ) -> reqwest::Result<Value> {
        let url = format!("{}{path}", self.ready().controlplane_url);
        let mut request = http().request(method, url).bearer_auth(token);
        if let Some(body) = body {
            request = request.json(body);
        }
        let text = request.send().await?.error_for_status()?.text().await?;
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    /// Posts to the bootstrap listener with the secret of `home`.
    ///
    /// # Errors
    /// When it does not answer, or refuses.
    pub async fn bootstrap(&self, home: &Home, path: &str, body: &Value) -> reqwest::Result<Value> {
        let secret = std::fs::read_to_string(home.data().join("bootstrap.secret"));
        let url = format!("{}/internal/bootstrap/{path}", self.ready().bootstrap_url);
        let answer = http()
            .post(url)
            .header("x-felix-bootstrap-token", secret.unwrap_or_default().trim())
            .json(body)
            .send()
            .await?;
        answer.error_for_status()?.json().await
    }

    /// Mints a token for tenant `dev` from `spec`. The principal defaults to `p:dev`.
    pub async fn token(&self, home: &Home, mut spec: Value) -> reqwest::Result<String> {
        if let Some(fields) = spec.as_object_mut() {
            fields
                .entry("principal")
                .or_insert_with(|| Value::from("p:dev"));
        }
        let minted = self.bootstrap(home, "tenants/dev/dev-token", &spec).await?;
        let token = minted.get("felix_token").and_then(Value::as_str);
        Ok(token.unwrap_or_default().to_owned())
    }
}

/// The sum of a metric's series in the text of `/metrics`.
pub(crate) fn sum(text: &str, name: &str) -> f64 {
    let values = text.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let found = series.split('{').next()?;
        (found == name).then(|| value.parse::<f64>().ok())?
    });
    values.sum()
}

/// Creates an HTTP client. reqwest needs a TLS provider even for plain HTTP.
pub(crate) fn http() -> reqwest::Client {
    // This fails only if a provider is already installed, which is fine.
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::new()
}
