//! Describes, lists, creates, changes and deletes streams and caches for clients.
//!
//! Reads come from this broker's copy of the catalogue. Changes go to the control plane with the client's own token,
//! so the control plane checks the permissions and audits the client.

use std::time::Duration;

use bytes::Bytes;
use felix_auth::{Action, NamePattern, Object};
use felix_controlplane_client::{CallFailed, Retry, routes};
use felix_meta::{Consistency, Revision, StreamSpec};
use felix_model::{Routing, StreamName};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{
    CATALOGUE_CONFLICT, CatalogueChange, CatalogueChanged, CatalogueCreate, CatalogueCreated,
    CatalogueDelete, CatalogueDeleted, CatalogueGet, CatalogueGot, CatalogueList, CatalogueListed,
};
use felix_wire::publish::Names;
use serde_json::{Map, Value, json};

use super::client::Client;
use super::groups::queues::NOT_FINALIZED;
use super::permissions::may;

/// The most records in one reply.
const PAGE_RECORDS: usize = 500;

/// How long a listing waits for the catalogue to change.
const CHANGE_WAIT: Duration = Duration::from_secs(10);

/// The streams or the caches of one namespace, as one client sees them.
struct Collection<'a> {
    client: &'a Client,
    names: &'a Names,
    is_cache: bool,
}

pub(crate) async fn get(
    client: &Client,
    names: &Names,
    request: &CatalogueGet,
) -> Result<CatalogueGot, Failure> {
    let all = Collection::new(client, names, request.is_cache)?;
    all.check_visible(NamePattern::Exact(names.stream().into()))?;
    if request.refresh || all.record().is_none() {
        client.shared.names.lookups.refresh_after_miss().await;
    }
    let record = all.record().map(|record| record.to_string().into());
    Ok(CatalogueGot { record })
}

pub(crate) async fn list(
    client: &Client,
    names: &Names,
    request: &CatalogueList,
) -> Result<CatalogueListed, Failure> {
    let all = Collection::new(client, names, request.is_cache)?;
    all.check_visible(NamePattern::Any)?;
    let lookups = &client.shared.names.lookups;
    match request.newer_than {
        Some(seen) => {
            let changed = lookups
                .follower()
                .wait_for(Revision(seen.saturating_add(1)));
            drop(tokio::time::timeout(CHANGE_WAIT, changed).await);
        }
        None => lookups.refresh_after_miss().await,
    }
    let catalogue = client.shared.names.catalogue();
    let namespace = names.namespace();
    let Some(space) = catalogue.namespace(names.tenant(), namespace) else {
        let message = format!("no namespace `{namespace}`");
        return Err(Failure::new(Code::NotFound, message));
    };
    let is_listed = |name: &str| {
        name > request.after.as_str()
            && name.starts_with(request.prefix.as_str())
            && all.is_visible(NamePattern::Exact(name.into()))
    };
    let mut records: Vec<Value> = if request.is_cache {
        let caches = space.caches.values().filter(|record| !record.restoring);
        let listed = caches.filter(|record| is_listed(record.cache.as_str()));
        listed
            .take(PAGE_RECORDS + 1)
            .map(|it| json!(**it))
            .collect()
    } else {
        let streams = space.streams.values().filter(|record| !record.restoring);
        let listed = streams.filter(|record| {
            is_listed(record.stream.as_str())
                && (!request.only_readable
                    || may(&client.principal, Action::StreamSubscribe, &record.id()))
        });
        listed
            .take(PAGE_RECORDS + 1)
            .map(|it| json!(**it))
            .collect()
    };
    let more = records.len() > PAGE_RECORDS;
    records.truncate(PAGE_RECORDS);
    Ok(CatalogueListed {
        revision: catalogue.revision().0,
        records: Value::Array(records).to_string().into(),
        more,
    })
}

pub(crate) async fn create(
    client: &Client,
    token: &str,
    names: &Names,
    request: &CatalogueCreate,
) -> Result<CatalogueCreated, Failure> {
    let all = Collection::new(client, names, request.is_cache)?;
    let route = all
        .routes()
        .create(all.kind(), &all.body(&request.settings)?);
    let lookups = &client.shared.names.lookups;
    let made = lookups.follower().relay_create(token, route).await;
    let is_new = made.map_err(|failed| all.refusal(&failed))?.created;
    lookups.refresh().await;
    Ok(CatalogueCreated { is_new })
}

pub(crate) async fn change(
    client: &Client,
    token: &str,
    names: &Names,
    request: &CatalogueChange,
) -> Result<CatalogueChanged, Failure> {
    let all = Collection::new(client, names, false)?;
    client.stream_id(names.tenant(), names.namespace(), names.stream())?;
    let patch = object(&request.patch)?;
    let route = all.routes().update_stream(names.stream(), &patch);
    let lookups = &client.shared.names.lookups;
    let changed = lookups.follower().relay(token, route).await;
    changed.map_err(|failed| all.refusal(&failed))?;
    lookups.refresh().await;
    Ok(CatalogueChanged {})
}

pub(crate) async fn delete(
    client: &Client,
    token: &str,
    names: &Names,
    request: &CatalogueDelete,
) -> Result<CatalogueDeleted, Failure> {
    let all = Collection::new(client, names, request.is_cache)?;
    all.check_visible(NamePattern::Exact(names.stream().into()))?;
    let lookups = &client.shared.names.lookups;
    if !lookups.refresh().await {
        return Err(control_plane_away("this broker cannot reach it"));
    }
    let incarnation = all.record().and_then(|it| it.get("incarnation")?.as_u64());
    if incarnation == Some(request.incarnation) {
        let route = all.routes().delete(all.kind(), names.stream());
        if let Err(failed) = lookups.follower().relay(token, route).await
            && !failed.is_not_found()
        {
            return Err(all.refusal(&failed));
        }
        lookups.refresh().await;
    }
    Ok(CatalogueDeleted {})
}

impl<'a> Collection<'a> {
    fn new(client: &'a Client, names: &'a Names, is_cache: bool) -> Result<Self, Failure> {
        client.check_tenant(names.tenant())?;
        // The names become parts of a URL.
        let name = Some(names.stream()).filter(|name| !name.is_empty());
        client.stream_id(names.tenant(), names.namespace(), name.unwrap_or("any"))?;
        Ok(Self {
            client,
            names,
            is_cache,
        })
    }

    const fn kind(&self) -> &'static str {
        if self.is_cache { "cache" } else { "stream" }
    }

    fn routes(&self) -> routes::NamespaceRoutes {
        routes::tenant(&self.client.principal.tenant).namespace(self.names.namespace())
    }

    fn is_visible(&self, name: NamePattern) -> bool {
        let tenant = self.names.tenant().into();
        let namespace = NamePattern::Exact(self.names.namespace().into());
        self.client.principal.may_see(&match self.is_cache {
            true => Object::Cache {
                tenant,
                namespace,
                cache: name,
            },
            false => Object::Stream {
                tenant,
                namespace,
                stream: name,
            },
        })
    }

    fn check_visible(&self, name: NamePattern) -> Result<(), Failure> {
        if self.is_visible(name) {
            return Ok(());
        }
        let message = format!("the token has no permission on {}", self.object());
        Err(Failure::new(Code::Forbidden, message))
    }

    /// The call's object, as a permission names it.
    fn object(&self) -> String {
        let name = Some(self.names.stream()).filter(|name| !name.is_empty());
        let tenant = self.names.tenant();
        let namespace = self.names.namespace();
        format!(
            "{}:{tenant}/{namespace}/{}",
            self.kind(),
            name.unwrap_or("*")
        )
    }

    /// The record of the call's object in this broker's catalogue.
    fn record(&self) -> Option<Value> {
        let catalogue = self.client.shared.names.catalogue();
        let tenant = self.names.tenant();
        let namespace = self.names.namespace();
        let name = self.names.stream();
        Some(match self.is_cache {
            true => json!(
                **catalogue
                    .cache(tenant, namespace, name)
                    .filter(|it| !it.restoring)?
            ),
            false => json!(
                **catalogue
                    .stream(tenant, namespace, name)
                    .filter(|it| !it.restoring)?
            ),
        })
    }

    /// Completes the client's settings with the defaults that `felixctl` uses.
    fn body(&self, settings: &Bytes) -> Result<Value, Failure> {
        let invalid = |why: String| Failure::new(Code::InvalidRequest, why);
        let mut body = object(settings)?;
        let name = self.names.stream();
        body.insert(self.kind().to_owned(), name.into());
        // These defaults change as brokers join, which must not make a repeated create conflict.
        let existing = self.record();
        for setting in ["replication_factor", "consistency"] {
            if let Some(value) = existing.as_ref().and_then(|record| record.get(setting)) {
                body.entry(setting).or_insert_with(|| value.clone());
            }
        }
        let catalogue = self.client.shared.names.catalogue();
        let cluster = catalogue.cluster();
        let is_durable = body.get("durable") != Some(&Value::Bool(false));
        if let Some(copies) = cluster.copies_to_state().filter(|_| is_durable) {
            body.entry("replication_factor")
                .or_insert_with(|| copies.into());
        }
        let is_replicated = match body.get("replication_factor").and_then(Value::as_u64) {
            Some(copies) => copies > 1,
            None => is_durable && cluster.replication_factor_default() > 1,
        };
        if is_replicated {
            body.entry("consistency")
                .or_insert_with(|| json!(Consistency::Quorum));
        }
        if !self.is_cache {
            let name = StreamName::new(name).map_err(|why| invalid(why.to_string()))?;
            // An existing stream keeps its routing.
            let defaults = json!(StreamSpec {
                routing: existing.is_none().then_some(Routing::Murmur2),
                ..StreamSpec::new(name)
            });
            for (setting, value) in defaults.as_object().into_iter().flatten() {
                body.entry(setting).or_insert_with(|| value.clone());
            }
        }
        Ok(Value::Object(body))
    }

    /// Translates the control plane's failure. It leaves out the control plane's address.
    fn refusal(&self, failed: &CallFailed) -> Failure {
        let CallFailed::Refused {
            status,
            code,
            message,
        } = failed
        else {
            tracing::warn!(%failed, "cannot relay a client's request to the control plane");
            return match failed.retry() {
                Retry::LookFirst => unconfirmed("it did not answer"),
                Retry::Safe | Retry::Useless => control_plane_away("this broker cannot reach it"),
            };
        };
        let about = format!("{}: {message}", self.object());
        match (status, failed.retry()) {
            (_, Retry::Safe) => control_plane_away(message),
            (_, Retry::LookFirst) => unconfirmed(message),
            (401, _) => Failure::new(
                Code::Unauthenticated,
                format!(
                    "the control plane refused the token ({message}); upgrade it if it is older than the brokers"
                ),
            ),
            (403, _) => Failure::new(Code::Forbidden, about),
            (404, _) => Failure::new(Code::NotFound, about),
            (409, _) if code == "quota_exceeded" => {
                Failure::new(Code::LimitExceeded, about).with_reason("quota_exceeded")
            }
            (409, _) if code == "feature_not_enabled" => {
                Failure::new(Code::InvalidRequest, about).with_reason(NOT_FINALIZED)
            }
            (409, _) => Failure::new(Code::InvalidRequest, about).with_reason(CATALOGUE_CONFLICT),
            _ => Failure::new(Code::InvalidRequest, about),
        }
    }
}

fn object(settings: &[u8]) -> Result<Map<String, Value>, Failure> {
    serde_json::from_slice(settings).map_err(|error| {
        let message = format!("the settings are not a JSON object: {error}");
        Failure::new(Code::InvalidRequest, message)
    })
}

fn control_plane_away(why: &str) -> Failure {
    let message = format!("the control plane is unavailable ({why}); try again");
    Failure::new(Code::Overloaded, message).with_reason("control_plane")
}

fn unconfirmed(why: &str) -> Failure {
    let message = format!("the control plane may have made the change ({why}); try again");
    Failure::new(Code::Unacknowledged, message).with_reason("control_plane")
}
