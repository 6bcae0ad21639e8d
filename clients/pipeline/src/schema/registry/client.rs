//! Calls the HTTP API of Confluent's schema registry, which other registries offer too.

use std::collections::HashSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use reqwest::{Certificate, Identity, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::{UNAVAILABLE, UNKNOWN};
use crate::config::file;
use crate::connect::read_secret;
use crate::failure::{Class, Failure, Outcome};
use crate::http;
use crate::limits::{LOGIN_TIMEOUT, MESSAGE_BYTES_MAX, SCHEMA_BYTES_MAX, SCHEMA_REFERENCES_MAX};
use crate::schema::{Language, Reference, Schema, invalid_schema};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// The registry's error codes for a missing subject, version or schema. A 404 without such a code means a wrong URL.
const NOT_FOUND: std::ops::RangeInclusive<u32> = 40401..=40499;

pub(crate) struct Client {
    url: Url,
    settings: file::Registry,
    /// The directory against which relative paths in `settings` are resolved.
    directory: PathBuf,
    /// The HTTP client. It is built on first use, so that `check` needs no certificates.
    http: OnceLock<reqwest::Client>,
}

/// A schema that was read from a file.
pub(crate) struct SchemaFile {
    pub(crate) language: Language,
    pub(crate) text: String,
    pub(crate) schema: Arc<Schema>,
}

#[derive(Deserialize)]
struct Stored {
    schema: String,
    #[serde(rename = "schemaType")]
    language: Option<Language>,
    references: Option<Vec<Link>>,
}

#[derive(Deserialize)]
struct Link {
    name: String,
    subject: String,
    version: i64,
}

#[derive(Deserialize)]
struct Id {
    id: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Refusal {
    error_code: u32,
    message: String,
}

/// The schemas that one schema refers to, directly or not.
#[derive(Default)]
struct Linked {
    names: HashSet<String>,
    references: Vec<Reference>,
}

impl Client {
    pub(crate) fn new(url: Url, settings: file::Registry, directory: PathBuf) -> Self {
        Self {
            url,
            settings,
            directory,
            http: OnceLock::new(),
        }
    }

    pub(super) async fn probe(&self) -> Outcome {
        let path = ["schemas", "ids", &i32::MAX.to_string()];
        match self.get::<IgnoredAny>(&path).await {
            Err(failure) if failure.code != UNKNOWN => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(super) async fn schema(&self, id: u32) -> Outcome<Schema> {
        let stored: Stored = self.get(&["schemas", "ids", &id.to_string()]).await?;
        let mut linked = Linked::default();
        self.follow(stored.references, &mut linked).await?;
        let language = stored.language.unwrap_or_default();
        Schema::parse(language, &stored.schema, &linked.references)
    }

    /// The schema id of this version of a subject, or of the newest version if `version` is `None`.
    pub(crate) async fn id_of_version(&self, subject: &str, version: Option<u32>) -> Outcome<u32> {
        let version = version.map_or_else(|| "latest".to_owned(), |number| number.to_string());
        let Id { id } = self
            .get(&["subjects", subject, "versions", &version])
            .await?;
        Ok(id)
    }

    /// The id that this schema has in a subject. With `register`, adds the schema to the subject if it is new.
    pub(crate) async fn id_of_file(
        &self,
        subject: &str,
        file: &SchemaFile,
        register: bool,
    ) -> Outcome<u32> {
        let path: &[&str] = if register {
            &["subjects", subject, "versions"]
        } else {
            &["subjects", subject]
        };
        let body = serde_json::json!({ "schema": file.text, "schemaType": file.language });
        let request = self.http()?.post(self.url(path));
        let request = request.header("content-type", MEDIA_TYPE);
        let Id { id } = self.send(request.body(body.to_string())).await?;
        Ok(id)
    }

    async fn follow(&self, links: Option<Vec<Link>>, linked: &mut Linked) -> Outcome {
        for link in links.into_iter().flatten() {
            if !linked.names.insert(link.name.clone()) {
                continue;
            }
            if linked.names.len() > SCHEMA_REFERENCES_MAX {
                return Err(invalid_schema(format_args!(
                    "it refers to more than {SCHEMA_REFERENCES_MAX} others"
                )));
            }
            // Include deleted versions, because an old record may use a schema whose references have since been
            // deleted.
            let path = [
                "subjects",
                &link.subject,
                "versions",
                &link.version.to_string(),
            ];
            let request = self
                .http()?
                .get(format!("{}?deleted=true", self.url(&path)));
            let stored: Stored = self.send(request).await.map_err(|failure| {
                failure.during(format_args!(
                    "its reference to subject {} version {}",
                    link.subject, link.version
                ))
            })?;
            Box::pin(self.follow(stored.references, linked)).await?;
            linked.references.push((link.name, stored.schema));
        }
        Ok(())
    }

    async fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Outcome<T> {
        self.send(self.http()?.get(self.url(path))).await
    }

    fn url(&self, path: &[&str]) -> Url {
        let mut url = self.url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        url
    }

    async fn send<T: DeserializeOwned>(&self, request: RequestBuilder) -> Outcome<T> {
        let request = match (&self.settings.username, &self.settings.token_file) {
            (Some(username), _) => {
                let password = self.settings.password_file.as_ref();
                request.basic_auth(username, password.map(|file| self.read(file)).transpose()?)
            }
            (None, Some(file)) => request.bearer_auth(self.read(file)?.trim()),
            (None, None) => request,
        };
        let mut answer = request.send().await.map_err(unreachable)?;
        let body = http::body(&mut answer, SCHEMA_BYTES_MAX).await;
        let body = body.map_err(unreachable)?;
        if body.len() as u64 > SCHEMA_BYTES_MAX {
            return Err(invalid_schema(format_args!(
                "it has more than {SCHEMA_BYTES_MAX} bytes"
            )));
        }
        if !answer.status().is_success() {
            let refusal = serde_json::from_slice(&body).unwrap_or_default();
            return Err(explain(answer.status(), &refusal));
        }
        serde_json::from_slice(&body)
            .map_err(|_| unavailable("the answer is not that of a schema registry; check `url`"))
    }

    fn http(&self) -> Outcome<&reqwest::Client> {
        if let Some(client) = self.http.get() {
            return Ok(client);
        }
        let mut client = http::client()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(LOGIN_TIMEOUT);
        let not_pem = |key: &str| unavailable(format_args!("`tls.{key}` does not hold valid PEM"));
        let tls = self.settings.tls.as_ref();
        if let Some(file) = tls.and_then(|tls| tls.ca_file.as_ref()) {
            let roots = Certificate::from_pem_bundle(self.read(file)?.as_bytes()).ok();
            let roots = roots.filter(|roots| !roots.is_empty());
            client = client.tls_certs_only(roots.ok_or_else(|| not_pem("ca_file"))?);
        }
        if let Some((cert, key)) =
            tls.and_then(|tls| tls.cert_file.as_ref().zip(tls.key_file.as_ref()))
        {
            let pem = format!("{}\n{}\n", self.read(cert)?, self.read(key)?);
            let identity = Identity::from_pem(pem.as_bytes());
            client = client.identity(identity.map_err(|_| not_pem("cert_file` or `tls.key_file"))?);
        }
        let client = client.build().map_err(unreachable)?;
        Ok(self.http.get_or_init(|| client))
    }

    /// Reads a secret or a certificate. An unreadable file counts as an outage of the registry, not as the record's
    /// fault.
    fn read(&self, file: &Path) -> Outcome<String> {
        read_secret(&self.directory.join(file)).map_err(|failure| unavailable(failure.message))
    }
}

fn explain(status: StatusCode, refusal: &Refusal) -> Failure {
    match status {
        StatusCode::NOT_FOUND if NOT_FOUND.contains(&refusal.error_code) => {
            Failure::new(Class::Transient, UNKNOWN, "the registry does not have it")
        }
        StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => {
            let why: String = refusal.message.chars().take(MESSAGE_BYTES_MAX).collect();
            invalid_schema(format_args!("the registry refuses it: {why}"))
        }
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => unavailable(format_args!(
            "the registry answered {status}; check its login"
        )),
        _ if status.is_server_error() => {
            unavailable(format_args!("the registry answered {status}"))
        }
        _ => unavailable(format_args!("the registry answered {status}; check `url`")),
    }
}

fn unreachable(error: reqwest::Error) -> Failure {
    unavailable(format_args!(
        "the registry does not answer: {}",
        http::root_cause(&error.without_url())
    ))
}

fn unavailable(why: impl Display) -> Failure {
    Failure::unavailable(UNAVAILABLE, why)
}
