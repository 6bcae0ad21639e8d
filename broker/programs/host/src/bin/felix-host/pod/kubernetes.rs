//! Calls the Kubernetes API server with the pod's service account.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use felix_model::NodeId;
use reqwest::{Method, StatusCode, header};
use serde_json::{Value, json};

use super::Options;
use crate::client::{self, call};
use crate::failure::Failure;

const REQUEST_TIME: Duration = Duration::from_secs(10);
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

#[derive(Debug)]
pub(super) struct Kubernetes {
    http: reqwest::Client,
    url: String,
    token_file: PathBuf,
    /// The common prefix of the API paths of this Helm release's Secrets.
    secrets: String,
    stateful_set: String,
}

/// One version of a Secret. It has no `Debug`, because it holds secrets.
pub(super) struct Secret {
    path: String,
    version: Value,
    pub(super) data: BTreeMap<String, String>,
}

impl Kubernetes {
    pub(super) fn new(options: &Options) -> Result<Self, Failure> {
        let directory = &options.account_dir;
        let host = &options.api_host;
        let port = options.api_port;
        let namespace = read(&directory.join("namespace"))?;
        let release = &options.release;
        Ok(Self {
            http: client::trusting_file(&directory.join("ca.crt"))?,
            url: match host.parse() {
                Ok(ip) => format!("https://{}", SocketAddr::new(ip, port)),
                Err(_) => format!("https://{host}:{port}"),
            },
            token_file: directory.join("token"),
            secrets: format!("api/v1/namespaces/{namespace}/secrets/{release}-"),
            stateful_set: format!("apis/apps/v1/namespaces/{namespace}/statefulsets/{release}"),
        })
    }

    /// Reads the Secret `RELEASE-{suffix}`.
    pub(super) async fn secret(&self, suffix: &str) -> Result<Secret, Failure> {
        let path = format!("{}{suffix}", self.secrets);
        let found = self.call(Method::GET, &path, None).await?;
        let entries = found.get("data").and_then(Value::as_object);
        let data = entries.into_iter().flatten().map(|(key, value)| {
            let bytes = BASE64_STANDARD.decode(value.as_str().unwrap_or_default());
            let text = String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned();
            (key.clone(), text)
        });
        let version = found.pointer("/metadata/resourceVersion").cloned();
        Ok(Secret {
            path,
            version: version.unwrap_or_default(),
            data: data.collect(),
        })
    }

    /// Sets each key in `changes`, or removes it if its value is `None`. Returns `false` if the Secret has changed
    /// since it was read.
    pub(super) async fn change(
        &self,
        secret: &Secret,
        changes: &[(&str, Option<&str>)],
    ) -> Result<bool, Failure> {
        let data: BTreeMap<_, _> = changes
            .iter()
            .map(|(key, value)| (*key, value.map(|text| BASE64_STANDARD.encode(text))))
            .collect();
        let patch = json!({ "metadata": { "resourceVersion": secret.version }, "data": data });
        match self.call(Method::PATCH, &secret.path, Some(patch)).await {
            Err(failure) if failure.status == StatusCode::CONFLICT => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    pub(super) async fn stateful_set(&self) -> Result<Value, Failure> {
        self.call(Method::GET, &self.stateful_set, None).await
    }

    pub(super) async fn zone_of(&self, node: &str) -> Result<NodeId, Failure> {
        let path = format!("api/v1/nodes/{node}");
        let found = self.call(Method::GET, &path, None).await?;
        let labels = found.pointer("/metadata/labels");
        let zone = labels.and_then(|labels| labels.get(ZONE_LABEL)?.as_str()?.parse().ok());
        zone.ok_or_else(|| {
            Failure::invalid(format!(
                "the node {node} has no usable label {ZONE_LABEL}; set it, or turn off `zones`"
            ))
        })
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        patch: Option<Value>,
    ) -> Result<Value, Failure> {
        let request = self.http.request(method, format!("{}/{path}", self.url));
        // Read the token for every request, because the kubelet replaces it before it expires.
        let mut request = request.bearer_auth(read(&self.token_file)?);
        if let Some(patch) = patch {
            let kind = "application/merge-patch+json";
            request = request.header(header::CONTENT_TYPE, kind).json(&patch);
        }
        let answer = call(request.timeout(REQUEST_TIME)).await;
        answer.map_err(|failure| match failure.status {
            StatusCode::CONFLICT => failure,
            status @ (StatusCode::NOT_FOUND | StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED) => Failure::failed(format!(
                "Kubernetes answers {status} for {path}; `helm upgrade` restores the chart's Secrets and roles"
            )),
            _ => Failure::unavailable(format!("the Kubernetes API request for {path} failed: {failure}")),
        })
    }
}

fn read(file: &Path) -> Result<String, Failure> {
    let text = felix_process::text::read(file, 64 * 1024).map_err(|error| {
        Failure::failed(format!(
            "{}: {error}; the pod needs its service account's token mounted",
            file.display()
        ))
    })?;
    Ok(text.trim().to_owned())
}
