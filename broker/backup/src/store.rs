//! Opens a backup location: a directory, or a prefix in an S3-compatible store.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use object_store::aws::AmazonS3Builder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ClientOptions, GetResult, ObjectStore, ObjectStoreExt as _};

use crate::Failure;

/// One of these variables must be set. Otherwise `object_store` would wait minutes for credentials from the cloud's
/// instance metadata service.
const CREDENTIALS: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
];

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) objects: Arc<dyn ObjectStore>,
}

impl Store {
    /// Opens an empty location. A new directory is private, because a backup holds every tenant's keys.
    pub(crate) async fn create(location: &str) -> Result<Self, Failure> {
        if !location.contains("://") {
            let created = DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(location);
            created.map_err(|error| Failure::Invalid(format!("{location}: {error}")))?;
            rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        }
        let store = Self::open(location)?;
        match store.objects.list(None).next().await.transpose()? {
            Some(_) => Err(Failure::NotEmpty(format!(
                "{location} is not empty; give each backup a new location"
            ))),
            None => Ok(store),
        }
    }

    pub(crate) fn open(location: &str) -> Result<Self, Failure> {
        let objects: Arc<dyn ObjectStore> = match location.split_once("://") {
            None => Arc::new(LocalFileSystem::new_with_prefix(location)?.with_fsync(true)),
            Some(("s3", path)) => {
                if !CREDENTIALS
                    .iter()
                    .any(|name| std::env::var_os(name).is_some())
                {
                    return Err(Failure::Invalid(
                        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into(),
                    ));
                }
                let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
                let s3 = AmazonS3Builder::from_env()
                    .with_bucket_name(bucket)
                    .with_http_connector(Connector);
                Arc::new(PrefixStore::new(s3.build()?, prefix))
            }
            Some(_) => {
                return Err(Failure::Invalid(format!(
                    "{location} is neither a directory nor s3://BUCKET/PREFIX"
                )));
            }
        };
        Ok(Self { objects })
    }

    /// Reads an object, and reports the backup as incomplete if the object is missing.
    pub(crate) async fn get(&self, name: &str) -> Result<GetResult, Failure> {
        match self.objects.get(&name.into()).await {
            Err(object_store::Error::NotFound { .. }) => Err(Failure::Damaged(format!(
                "{name} is missing, so this is not a complete backup of a cluster"
            ))),
            found => Ok(found?),
        }
    }
}

/// Makes `object_store` use our HTTP client. Its default client would add a second cryptography library to the build.
#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let client = reqwest::Client::builder()
            .https_only(allow_http.as_deref() != Some("true"))
            .connect_timeout(Duration::from_secs(10))
            .read_timeout(Duration::from_secs(300))
            .build()
            .map_err(|error| object_store::Error::Generic {
                store: "S3",
                source: error.into(),
            })?;
        Ok(HttpClient::new(Service(client)))
    }
}

#[derive(Debug)]
struct Service(reqwest::Client);

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request
            .map(reqwest::Body::wrap)
            .try_into()
            .map_err(classify)?;
        let response =
            http::Response::<reqwest::Body>::from(self.0.execute(request).await.map_err(classify)?);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(classify))))
    }
}

/// Maps an error to an `HttpErrorKind`, which `object_store` uses to decide whether to retry.
fn classify(error: reqwest::Error) -> HttpError {
    if error.is_builder() {
        let advice = format!("{error}; an http endpoint needs AWS_ALLOW_HTTP=true");
        return HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(advice));
    }
    let kind = if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new(kind, error)
}
