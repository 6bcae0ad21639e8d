//! Creates, describes, lists and deletes streams and caches. The broker passes changes on to the control plane, so the
//! client needs no other address or token.

mod settings;

use std::time::Duration;

use felix_model::{CacheName, StreamName};
use felix_wire::extension::raw::{
    CATALOGUE_CONFLICT, CatalogueChange, CatalogueCreate, CatalogueDelete, CatalogueGet,
    CatalogueList,
};
use felix_wire::extension::requests::Asks;
use felix_wire::message::ObjectKind;
use felix_wire::publish::Names;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use self::settings::Settings;
pub use self::settings::{
    CacheDescription, CacheSettings, QueueDescription, StreamDescription, StreamSettings, SyncMode,
};
use crate::calls::{CallOptions, Repeat, ask_owners};
use crate::client::Client;
use crate::error::{CallFailed, Refused};

/// How long a broker may hold a listing that waits for a change.
const LISTING_WAIT: Duration = Duration::from_secs(10);

/// The pause between two checks for the leaders of new shards.
const LEADER_PAUSE: Duration = Duration::from_millis(50);

/// Streams or caches, and the revision of the catalogue that they were first read from.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) revision: u64,
    pub(crate) records: Vec<Value>,
}

impl Client {
    /// Creates a stream, and waits until its shards have leaders. Returns `false` if it exists already and has the
    /// given settings, which needs no permission to manage it.
    ///
    /// # Errors
    /// The code is `already_exists` if the stream differs in a given setting, and `forbidden` without `stream.manage`.
    pub async fn create_stream(
        &self,
        name: &str,
        settings: &StreamSettings,
    ) -> Result<bool, CallFailed> {
        StreamName::new(name).map_err(invalid_name)?;
        self.create(ObjectKind::Stream, name, &settings.0).await
    }

    /// Creates a cache, as [`create_stream`](Self::create_stream) does a stream. Needs `cache.manage`.
    pub async fn create_cache(
        &self,
        name: &str,
        settings: &CacheSettings,
    ) -> Result<bool, CallFailed> {
        CacheName::new(name).map_err(invalid_name)?;
        self.create(ObjectKind::Cache, name, &settings.0).await
    }

    /// Deletes a stream with its records and groups. Returns `false` if it did not exist.
    pub async fn delete_stream(&self, name: &str) -> Result<bool, CallFailed> {
        self.delete(ObjectKind::Stream, name).await
    }

    /// Deletes a cache with its values and counters. Returns `false` if it did not exist.
    pub async fn delete_cache(&self, name: &str) -> Result<bool, CallFailed> {
        self.delete(ObjectKind::Cache, name).await
    }

    /// The namespace's streams on which this client has any permission, in the order of their names.
    pub async fn list_streams(&self) -> Result<Vec<StreamDescription>, CallFailed> {
        let listing = self.listing(everything(ObjectKind::Stream)).await?;
        listing.records.iter().map(StreamDescription::of).collect()
    }

    /// The namespace's caches on which this client has any permission, in the order of their names.
    pub async fn list_caches(&self) -> Result<Vec<CacheDescription>, CallFailed> {
        let listing = self.listing(everything(ObjectKind::Cache)).await?;
        listing.records.iter().map(CacheDescription::of).collect()
    }

    /// A cache's settings, as far as the broker knows them. It asks the control plane only about an unknown name.
    pub(crate) async fn known_cache(
        &self,
        name: &str,
    ) -> Result<Option<CacheDescription>, CallFailed> {
        let request = CatalogueGet {
            is_cache: true,
            refresh: false,
        };
        let record = self.record(&self.named(name)?, request).await?;
        record.as_ref().map(CacheDescription::of).transpose()
    }

    /// Like [`Self::known_cache`], for a stream.
    pub(crate) async fn known_stream(
        &self,
        name: &str,
    ) -> Result<Option<StreamDescription>, CallFailed> {
        let request = CatalogueGet {
            is_cache: false,
            refresh: false,
        };
        let record = self.record(&self.named(name)?, request).await?;
        record.as_ref().map(StreamDescription::of).transpose()
    }

    /// Like [`Self::known_stream`], but asks the control plane.
    pub(crate) async fn newest_stream(
        &self,
        name: &str,
    ) -> Result<Option<StreamDescription>, CallFailed> {
        let names = self.named(name)?;
        let record = self.newest_record(ObjectKind::Stream, &names).await?;
        record.as_ref().map(StreamDescription::of).transpose()
    }

    /// Changes a stream's settings. `patch` is an object, as the control plane's API takes it.
    pub(crate) async fn change_stream(&self, name: &str, patch: &Value) -> Result<(), CallFailed> {
        let patch = patch.to_string().into();
        let (names, how) = (self.named(name)?, CallOptions::new(Repeat::Always));
        let changed = self.ask_catalogue(&names, CatalogueChange { patch }, how);
        changed.await.map(drop)
    }

    /// Reads all pages of a listing.
    pub(crate) async fn listing(&self, mut request: CatalogueList) -> Result<Listing, CallFailed> {
        let tenant = self.inner.brokers.config.tenant.as_str();
        let names = Names::new(tenant, self.namespace.as_str(), "").map_err(invalid_name)?;
        let name_field = if request.is_cache { "cache" } else { "stream" };
        let mut how = CallOptions::new(Repeat::Always);
        if request.newer_than.is_some() {
            how.patience = LISTING_WAIT;
        }
        let mut records = Vec::new();
        let mut first_revision = None;
        loop {
            let page = self.ask_catalogue(&names, request.clone(), how).await?;
            let revision = *first_revision.get_or_insert(page.revision);
            let listed: Vec<Value> = serde_json::from_slice(&page.records).map_err(unreadable)?;
            let last = listed.last().and_then(|it| it.get(name_field)?.as_str());
            let next = last.filter(|last| page.more && *last > request.after.as_str());
            let next = next.map(Into::into);
            records.extend(listed);
            let Some(next) = next else {
                return Ok(Listing { revision, records });
            };
            request.after = next;
            request.newer_than = Some(revision.saturating_sub(1));
        }
    }

    async fn create(
        &self,
        kind: ObjectKind,
        name: &str,
        settings: &Settings,
    ) -> Result<bool, CallFailed> {
        settings.check()?;
        let names = self.named(name)?;
        let is_new = match self.newest_record(kind, &names).await? {
            Some(record) => settings.compare(name, &record).map(|()| false)?,
            None => self.create_missing(kind, &names, settings).await?,
        };
        let patience = self.inner.brokers.config.request_timeout;
        let led = timeout(patience, self.await_leaders(kind, &names)).await;
        led.unwrap_or_else(|_| {
            let message = format!("{name} exists, but a shard has no leader yet; try again");
            let failure = felix_wire::Failure::new(felix_wire::Code::ShardUnavailable, message);
            Err(CallFailed::Refused(failure.into()))
        })?;
        Ok(is_new)
    }

    async fn create_missing(
        &self,
        kind: ObjectKind,
        names: &Names,
        settings: &Settings,
    ) -> Result<bool, CallFailed> {
        let request = CatalogueCreate {
            settings: settings.to_json(),
            is_cache: kind == ObjectKind::Cache,
        };
        let how = CallOptions::new(Repeat::Always);
        match self.ask_catalogue(names, request, how).await {
            Ok(created) => Ok(created.is_new),
            // Another client may have created it meanwhile.
            Err(CallFailed::Refused(refused))
                if refused.reason.as_deref() == Some(CATALOGUE_CONFLICT) =>
            {
                let record = self.newest_record(kind, names).await?.ok_or(refused)?;
                settings.compare(names.stream(), &record).map(|()| false)
            }
            Err(failed) => Err(failed),
        }
    }

    async fn await_leaders(&self, kind: ObjectKind, names: &Names) -> Result<(), CallFailed> {
        loop {
            let owners = ask_owners(&self.inner.brokers, names, kind).await?;
            if owners.iter().all(|owner| owner.unavailable.is_none()) {
                return Ok(());
            }
            sleep(LEADER_PAUSE).await;
        }
    }

    async fn delete(&self, kind: ObjectKind, name: &str) -> Result<bool, CallFailed> {
        let names = self.named(name)?;
        let Some(record) = self.newest_record(kind, &names).await? else {
            return Ok(false);
        };
        let request = CatalogueDelete {
            incarnation: settings::number(&record, "/incarnation")?,
            is_cache: kind == ObjectKind::Cache,
        };
        let how = CallOptions::new(Repeat::Always);
        self.ask_catalogue(&names, request, how).await?;
        Ok(true)
    }

    async fn newest_record(
        &self,
        kind: ObjectKind,
        names: &Names,
    ) -> Result<Option<Value>, CallFailed> {
        let request = CatalogueGet {
            is_cache: kind == ObjectKind::Cache,
            refresh: true,
        };
        self.record(names, request).await
    }

    async fn record(
        &self,
        names: &Names,
        request: CatalogueGet,
    ) -> Result<Option<Value>, CallFailed> {
        let how = CallOptions::new(Repeat::Always);
        let got = self.ask_catalogue(names, request, how).await?;
        let record = got.record.map(|json| serde_json::from_slice(&json));
        record.transpose().map_err(unreadable)
    }

    async fn ask_catalogue<A: Asks>(
        &self,
        names: &Names,
        request: A,
        how: CallOptions,
    ) -> Result<A::Reply, CallFailed> {
        Box::pin(self.inner.ask(names, request, how)).await
    }
}

/// A request for all streams or all caches.
pub(crate) fn everything(kind: ObjectKind) -> CatalogueList {
    CatalogueList {
        prefix: "".into(),
        after: "".into(),
        is_cache: kind == ObjectKind::Cache,
        only_readable: false,
        newer_than: None,
    }
}

fn invalid_name(why: impl std::fmt::Display) -> CallFailed {
    Refused::invalid_argument(format!("name is invalid: {why}")).into()
}

fn unreadable(why: impl std::fmt::Display) -> CallFailed {
    CallFailed::Protocol {
        what: format!("a record of the catalogue cannot be read: {why}"),
    }
}
