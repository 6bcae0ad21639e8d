//! A bucket of S3, Google Cloud Storage or Azure as a store.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use felix_model::Provider;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, ObjectStore, ObjectStoreExt as _, PutOptions, RetryConfig,
};

use super::connector::Connector;
use super::failure::{Bucket, may_be_about_checksum};
use super::settings::{Settings, uses_tls};
use super::signing::PacedCrypto;
use super::uploads::UploadThreads;
use super::{Backend, Body, ListedObject, Listing, Page, Purpose};
use crate::error::{ErrorKind, Result, StoreError};
use crate::pace::Pace;
use crate::progress::Progress;

struct Cloud<S> {
    objects: S,
    /// Each pool has one client for each way to check an upload, the preferred one first.
    upload_threads: UploadThreads<Vec<S>>,
    /// The index of the way that the store last accepted.
    accepted: Arc<AtomicUsize>,
    bucket: Bucket,
}

pub(super) fn open(
    provider: Provider,
    name: &str,
    pace: &Pace,
    purpose: Purpose,
) -> Result<Arc<dyn Backend>> {
    let settings = Settings::read(provider, purpose)?;
    let bucket = Bucket {
        name: name.into(),
        settings_prefix: settings.prefix,
    };
    // `Store` retries, and signs each attempt anew.
    let once = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let connector = Connector::new(pace);
    match provider {
        Provider::S3 => {
            // Not every store has the call that deletes many objects, and we delete one at a time.
            let builder = settings.s3()?.with_disable_bulk_delete(true);
            let builder = builder.with_bucket_name(name).with_retry(once);
            let builder = builder.with_http_connector(connector.clone());
            let builder = builder.with_crypto_provider(Arc::new(PacedCrypto(pace.clone())));
            let ways = match settings.choose_checksum() {
                true => vec![builder],
                false => ways_to_check(builder, purpose, pace),
            };
            wrap(bucket, pace, &connector, &ways, AmazonS3Builder::build)
        }
        Provider::Google => {
            let builder = settings.google().with_bucket_name(name).with_retry(once);
            let ways = [builder.with_http_connector(connector.clone())];
            wrap(bucket, pace, &connector, &ways, |it| it.build())
        }
        Provider::Azure => {
            let builder = settings.azure().with_container_name(name).with_retry(once);
            let ways = [builder.with_http_connector(connector.clone())];
            wrap(bucket, pace, &connector, &ways, |it| it.build())
        }
    }
}

/// Some stores refuse a checksum's header, and a bucket with Object Lock refuses an upload without one.
fn ways_to_check(signed: AmazonS3Builder, purpose: Purpose, pace: &Pace) -> Vec<AmazonS3Builder> {
    let mut ways = Vec::new();
    // A CRC64 detects damage but not tampering, so it needs TLS.
    if purpose == Purpose::History && uses_tls(&signed) {
        let unsigned = signed.clone().with_unsigned_payload(true);
        ways.push(unsigned.with_checksum_algorithm(Checksum::CRC64NVME));
        pace.omit_hashing();
    }
    ways.push(signed.clone());
    ways.push(signed.with_checksum_algorithm(Checksum::SHA256));
    ways
}

fn wrap<B: Clone, S: ObjectStore + PaginatedListStore>(
    bucket: Bucket,
    pace: &Pace,
    connector: &Connector,
    ways: &[B],
    build: fn(B) -> object_store::Result<S>,
) -> Result<Arc<dyn Backend>> {
    let clients = || {
        connector.begin_pool();
        let built: object_store::Result<Vec<S>> = ways.iter().cloned().map(build).collect();
        built.map_err(|error| StoreError::invalid(format!("cannot open the store: {error}")))
    };
    Ok(Arc::new(Cloud {
        objects: clients()?.swap_remove(0),
        upload_threads: UploadThreads::new(pace, clients)?,
        accepted: Arc::default(),
        bucket,
    }))
}

#[async_trait::async_trait]
impl<S: ObjectStore + PaginatedListStore> Backend for Cloud<S> {
    async fn put(&self, key: &str, bytes: Bytes, progress: &Progress) -> Result<()> {
        let path = path(key)?;
        let mut options = PutOptions::default();
        options.extensions.insert(progress.clone());
        let upload = |clients: Arc<Vec<S>>| {
            let accepted = Arc::clone(&self.accepted);
            let bucket = self.bucket.clone();
            let path = path.clone();
            let bytes = bytes.clone();
            let options = options.clone();
            async move {
                let stored = put_in_any_way(&clients, &accepted, &path, bytes, options).await;
                stored.map_err(|error| bucket.explain(path.as_ref(), &error))
            }
        };
        self.upload_threads.run(bytes.len(), upload).await
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Body> {
        let options = GetOptions {
            range: range.map(GetRange::Bounded),
            ..GetOptions::default()
        };
        let found = self.objects.get_opts(&path(key)?, options).await;
        let bucket = self.bucket.clone();
        let key = key.to_owned();
        let found = found.map_err(|error| bucket.explain(&key, &error))?;
        let object_bytes = found.meta.size;
        let chunks = found.into_stream();
        let chunks = chunks.map_err(move |error| bucket.explain(&key, &error));
        Ok(Body {
            object_bytes,
            chunks: chunks.boxed(),
        })
    }

    async fn delete(&self, key: &str) -> Result<()> {
        let Err(error) = self.objects.delete(&path(key)?).await else {
            return Ok(());
        };
        let error = self.bucket.explain(key, &error);
        match error.kind() == ErrorKind::Missing {
            true => Ok(()),
            false => Err(error),
        }
    }

    async fn list(&self, prefix: &str, listing: Listing, token: Option<String>) -> Result<Page> {
        let options = PaginatedListOptions {
            delimiter: (listing == Listing::Folders).then(|| "/".into()),
            page_token: token,
            ..PaginatedListOptions::default()
        };
        let below = Some(prefix).filter(|prefix| !prefix.is_empty());
        let found = self.objects.list_paginated(below, options).await;
        let found = found.map_err(|error| self.bucket.explain(prefix, &error))?;
        let objects = found.result.objects.iter().map(|object| ListedObject {
            name: object.location.to_string(),
            bytes: object.size,
            is_unfinished: false,
        });
        let folders = found.result.common_prefixes.iter();
        let folders = folders.filter_map(|folder| folder.filename());
        Ok(Page {
            objects: objects.collect(),
            folders: folders.map(str::to_owned).collect(),
            next: found.page_token.filter(|token| !token.is_empty()),
        })
    }
}

/// Uploads with the client that last succeeded. If the store refuses its checksum, tries the other clients.
async fn put_in_any_way<S: ObjectStore>(
    clients: &[S],
    accepted: &AtomicUsize,
    path: &Path,
    bytes: Bytes,
    options: PutOptions,
) -> object_store::Result<()> {
    let ways = clients.iter().enumerate().cycle();
    let mut outcome = Ok(());
    for (way, client) in ways
        .skip(accepted.load(Ordering::Relaxed))
        .take(clients.len())
    {
        let stored = client.put_opts(path, bytes.clone().into(), options.clone());
        outcome = stored.await.map(|_| accepted.store(way, Ordering::Relaxed));
        if !outcome.as_ref().is_err_and(may_be_about_checksum) {
            break;
        }
    }
    outcome
}

fn path(key: &str) -> Result<Path> {
    Path::parse(key).map_err(|error| StoreError::invalid(error.to_string()))
}
