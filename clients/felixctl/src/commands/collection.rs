//! Looks up streams, caches and templates in the control plane, and suggests close names when one is missing.

use felix_controlplane_client::routes::{self, NamespaceRoutes};
use felix_model::close_matches;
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
    /// Opens the collection of one `kind`: `stream`, `cache` or `template`. `kind` selects the route, and is also the
    /// JSON field that holds an item's name.
    pub(crate) async fn open(
        app: &App,
        settings: &Settings,
        kind: &'static str,
    ) -> Result<Self, Failure> {
        let api = app.controlplane(settings).await?;
        let routes = routes::tenant(settings.tenant()?).namespace(settings.namespace());
        Ok(Self { api, routes, kind })
    }

    pub(super) async fn get(&self, name: &str) -> Result<Value, Failure> {
        self.api.call(self.routes.get(self.kind, name)).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<Value, Failure> {
        self.api.call(self.routes.delete(self.kind, name)).await
    }

    pub(super) async fn list(&self) -> Result<Vec<Value>, Failure> {
        self.api.all(self.routes.list(self.kind)).await
    }

    /// Reads one item. If the item does not exist, the error suggests similar names.
    pub(super) async fn find(&self, name: &str) -> Result<Value, Failure> {
        match self.get(name).await {
            Err(failure) if failure.exit == Exit::NotFound => {
                Err(failure.with_matches(self.close_to(name).await))
            }
            found => found,
        }
    }

    async fn close_to(&self, name: &str) -> Vec<String> {
        let all = self.list().await.unwrap_or_default();
        close_matches(name, names(&all, self.kind))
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
pub(super) fn pick(items: &[Value], field: &str, name: &str, what: &str) -> Result<Value, Failure> {
    let is_wanted = |item: &&Value| item.get(field).and_then(Value::as_str) == Some(name);
    items.iter().find(is_wanted).cloned().ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("there is no {what} {name}"))
            .with_matches(close_matches(name, names(items, field)))
    })
}

/// The text of `field` in each item.
pub(super) fn names<'a>(items: &'a [Value], field: &'a str) -> impl Iterator<Item = &'a str> {
    items
        .iter()
        .filter_map(move |item| item.get(field)?.as_str())
}
