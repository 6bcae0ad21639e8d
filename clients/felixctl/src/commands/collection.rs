//! Looks up streams, caches and templates in the control plane, and suggests close names when one is missing.

use felix_controlplane_client::routes::{self, NamespaceRoutes};
use felix_meta::{CacheRecord, StreamRecord, TemplateRecord};
use felix_model::close_matches;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::App;
use crate::api::Api;
use crate::exit::{Exit, Failure};
use crate::settings::Settings;

/// The streams, caches or templates of the selected namespace.
#[derive(Debug)]
pub(crate) struct Collection {
    pub(crate) api: Api,
    pub(crate) routes: NamespaceRoutes,
    kind: &'static str,
}

impl Collection {
    /// Opens the collection of one `kind`: `stream`, `cache` or `template`. The kind `queue` only lists names.
    pub(crate) async fn open(
        app: &App,
        settings: &Settings,
        kind: &'static str,
    ) -> Result<Self, Failure> {
        let api = app.controlplane(settings).await?;
        let routes = routes::tenant(settings.tenant()?).namespace(settings.namespace());
        Ok(Self { api, routes, kind })
    }

    /// Reads one item. `T` has some or all of the fields of this kind's record.
    pub(super) async fn get<T: DeserializeOwned>(&self, name: &str) -> Result<T, Failure> {
        self.api
            .parse(self.api.call(self.routes.get(self.kind, name)).await?)
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<Value, Failure> {
        self.api.call(self.routes.delete(self.kind, name)).await
    }

    pub(super) async fn streams(&self) -> Result<Vec<StreamRecord>, Failure> {
        self.api.fetch_all(self.routes.streams()).await
    }

    pub(super) async fn caches(&self) -> Result<Vec<CacheRecord>, Failure> {
        self.api.fetch_all(self.routes.caches()).await
    }

    pub(super) async fn templates(&self) -> Result<Vec<TemplateRecord>, Failure> {
        self.api.fetch_all(self.routes.templates()).await
    }

    /// The names of the items.
    pub(super) async fn names(&self) -> Result<Vec<String>, Failure> {
        Ok(match self.kind {
            "stream" => self
                .streams()
                .await?
                .iter()
                .map(|it| it.stream.to_string())
                .collect(),
            "queue" => self
                .streams()
                .await?
                .iter()
                .filter(|it| it.queue.is_some())
                .map(|it| it.stream.to_string())
                .collect(),
            "cache" => self
                .caches()
                .await?
                .iter()
                .map(|it| it.cache.to_string())
                .collect(),
            _ => self
                .templates()
                .await?
                .iter()
                .map(|it| it.template.to_string())
                .collect(),
        })
    }

    /// Reads one item. If the item does not exist, the error suggests similar names.
    pub(super) async fn find<T: DeserializeOwned>(&self, name: &str) -> Result<T, Failure> {
        match self.get(name).await {
            Err(failure) if failure.exit == Exit::NotFound => {
                Err(failure.suggesting(self.kind, name, self.close_to(name).await))
            }
            found => found,
        }
    }

    async fn close_to(&self, name: &str) -> Vec<String> {
        let all = self.names().await.unwrap_or_default();
        close_matches(name, all.iter().map(String::as_str))
    }
}

/// Suggests names similar to one that a broker did not find. If the lookup fails, returns no names, because the caller
/// already has an error to show.
pub(super) async fn matches(
    app: &App,
    settings: &Settings,
    kind: &'static str,
    name: &str,
) -> Vec<String> {
    match Collection::open(app, settings, kind).await {
        Ok(collection) => collection.close_to(name).await,
        Err(_) => Vec::new(),
    }
}

/// Finds an item in a listing, for kinds that have no route for a single item. `what` names the kind in the error.
pub(super) fn pick<T: Clone>(
    items: &[T],
    name_of: fn(&T) -> &str,
    name: &str,
    what: &str,
) -> Result<T, Failure> {
    items
        .iter()
        .find(|item| name_of(item) == name)
        .cloned()
        .ok_or_else(|| {
            Failure::new(Exit::NotFound, format!("there is no {what} {name}"))
                .with_matches(close_matches(name, items.iter().map(name_of)))
        })
}
