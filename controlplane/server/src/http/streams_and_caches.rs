//! Lists, creates, reads, updates and deletes the streams and caches of a namespace.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequestParts, Path};
use axum::http::StatusCode;
use axum::http::request::Parts;
use felix_auth::{Action, NamePattern, Object, RELAY_HEADER, Resource};
use felix_meta::http::Page;
use felix_meta::{
    CacheRecord, CacheSpec, Command, Event, Missing, StreamPatch, StreamRecord, StreamSpec,
};
use serde::{Deserialize, Serialize};

use super::body::{Raw, name};
use super::caller::{Caller, Credentials};
use super::error::Refusal;
use super::page::Paging;
use super::settings;
use crate::app::App;
use crate::authority::WriteFailed;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Stream,
    Cache,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Record {
    Stream(Arc<StreamRecord>),
    Cache(Arc<CacheRecord>),
}

/// A request about the streams or caches of a namespace, not yet authorised.
pub(crate) struct Call {
    app: App,
    credentials: Credentials,
    /// The credentials of the broker that relayed the request, if one did.
    relay: Option<Credentials>,
    path: Names,
}

#[derive(Deserialize)]
struct Names {
    tenant_id: String,
    namespace: String,
    /// The name of the stream or cache. It is empty in list and create requests.
    #[serde(default, alias = "stream", alias = "cache")]
    name: String,
}

impl FromRequestParts<App> for Call {
    type Rejection = PathRejection;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, PathRejection> {
        let credentials = Credentials::of(parts);
        let relay = parts.headers.get(RELAY_HEADER);
        let relay = relay.map(|token| credentials.with(token.to_str().unwrap_or_default()));
        Ok(Self {
            path: Path::<Names>::from_request_parts(parts, app).await?.0,
            credentials,
            relay,
            app: app.clone(),
        })
    }
}

impl Call {
    pub(super) fn list(&self, kind: Kind, paging: &Paging) -> Result<Json<Page<Record>>, Refusal> {
        let tenant = self.path.tenant_id.as_str();
        let namespace = self.path.namespace.as_str();
        let caller = self.app.caller_of(&self.credentials, tenant)?;
        if !kind.is_visible(&caller, tenant, namespace, NamePattern::Any) {
            return Err(kind.refusal());
        }
        let window = paging.read()?;
        let catalogue = self.app.authority.catalogue();
        let Some(space) = catalogue.namespace(tenant, namespace) else {
            let close = catalogue.close_namespaces(tenant, namespace, |namespace| {
                caller.may(
                    Action::NamespaceManage,
                    &Resource::Namespace { tenant, namespace },
                )
            });
            let missing = Refusal::not_found(format!("no namespace `{namespace}`"));
            return Err(missing.did_you_mean(&close));
        };
        let visible = |(name, _): &(String, Record)| self.may_see(kind, &caller, name);
        let streams = space
            .streams
            .iter()
            .map(|(name, record)| (name.to_string(), Record::Stream(Arc::clone(record))));
        let caches = space
            .caches
            .iter()
            .map(|(name, record)| (name.to_string(), Record::Cache(Arc::clone(record))));
        Ok(Json(match kind {
            Kind::Stream => window.cut(streams.filter(visible)),
            Kind::Cache => window.cut(caches.filter(visible)),
        }))
    }

    pub(super) async fn create(
        mut self,
        kind: Kind,
        body: &Raw,
    ) -> Result<(StatusCode, Json<Record>), Refusal> {
        let caller = self.caller_or_relayed()?;
        let (streams, caches);
        (self.path.name, streams, caches) = match kind {
            Kind::Stream => {
                let spec: StreamSpec = body.read()?;
                (spec.stream.to_string(), vec![spec], vec![])
            }
            Kind::Cache => {
                let spec: CacheSpec = body.read()?;
                (spec.cache.to_string(), vec![], vec![spec])
            }
        };
        let tenant = Resource::Tenant(&self.path.tenant_id);
        if !(matches!(kind, Kind::Stream) && caller.may(Action::KafkaCreate, &tenant)) {
            self.must_manage(&caller, kind, Some(Action::KafkaCreate))?;
        }
        settings::check_new(&self.app, &streams, &caches)?;
        let command = Command::CreateResources {
            tenant_id: name("tenant_id", &self.path.tenant_id)?,
            namespace: name("namespace", &self.path.namespace)?,
            streams,
            caches,
        };
        match self.app.create(command).await?.and_then(written) {
            Some(record) => Ok((StatusCode::CREATED, Json(record))),
            None => Ok((StatusCode::OK, Json(self.unchanged(kind)?))),
        }
    }

    pub(super) fn get(&self, kind: Kind) -> Result<Json<Record>, Refusal> {
        let caller = self
            .app
            .caller_of(&self.credentials, &self.path.tenant_id)?;
        if !self.may_see(kind, &caller, &self.path.name) {
            return Err(kind.refusal());
        }
        let found = self.find(kind);
        found.map(Json).map_err(|missing| {
            Refusal::not_found(missing.to_string()).did_you_mean(&self.close(kind, &caller))
        })
    }

    pub(super) async fn update(self, kind: Kind, body: &Raw) -> Result<Json<Record>, Refusal> {
        let caller = self.caller_or_relayed()?;
        self.must_manage(
            &caller,
            kind,
            body.read().ok().as_ref().and_then(kafka_operation),
        )?;
        let tenant = name("tenant_id", &self.path.tenant_id)?;
        let namespace = name("namespace", &self.path.namespace)?;
        let own = &self.path.name;
        match self.find(kind) {
            Ok(Record::Stream(held)) => settings::check_stream_change(&held, &body.read()?)?,
            Ok(Record::Cache(held)) => settings::check_cache_change(&held, &body.read()?)?,
            // The command reports that it is missing.
            Err(_) => {}
        }
        let command = match kind {
            Kind::Stream => {
                Command::UpdateStream(tenant, namespace, name("stream", own)?, body.read()?)
            }
            Kind::Cache => {
                Command::UpdateCache(tenant, namespace, name("cache", own)?, body.read()?)
            }
        };
        let outcome = self
            .app
            .authority
            .submit_observing(command, self.app.observed());
        let event = outcome
            .await
            .map_err(|failed| with_close(failed, &self.close(kind, &caller)))?;
        let record = event.and_then(written);
        record.map_or_else(|| self.unchanged(kind), Ok).map(Json)
    }

    pub(super) async fn delete(self, kind: Kind) -> Result<StatusCode, Refusal> {
        let caller = self.caller_or_relayed()?;
        self.must_manage(&caller, kind, Some(Action::KafkaDelete))?;
        let tenant = name("tenant_id", &self.path.tenant_id)?;
        let namespace = name("namespace", &self.path.namespace)?;
        let own = &self.path.name;
        let command = match kind {
            Kind::Stream => Command::DeleteStream(tenant, namespace, name("stream", own)?),
            Kind::Cache => Command::DeleteCache(tenant, namespace, name("cache", own)?),
        };
        match self.app.authority.submit(command).await {
            Ok(_) => Ok(StatusCode::NO_CONTENT),
            Err(failed) => Err(with_close(failed, &self.close(kind, &caller))),
        }
    }

    /// The caller of a request that a broker may have relayed for its client.
    fn caller_or_relayed(&self) -> Result<Caller, Refusal> {
        let tenant = &self.path.tenant_id;
        match &self.relay {
            Some(relay) => self.app.relayed_caller(relay, &self.credentials, tenant),
            None => self.app.caller_of(&self.credentials, tenant),
        }
    }

    /// Refuses a caller who does not manage the stream or cache. For a stream, the Kafka `operation` is enough.
    fn must_manage(
        &self,
        caller: &Caller,
        kind: Kind,
        operation: Option<Action>,
    ) -> Result<(), Refusal> {
        let resource = self.resource(kind, &self.path.name);
        let operation = operation.filter(|_| matches!(kind, Kind::Stream));
        if operation.is_some_and(|operation| caller.may(operation, &resource)) {
            return Ok(());
        }
        caller.must(kind.action(), &resource)
    }

    fn may_see(&self, kind: Kind, caller: &Caller, name: &str) -> bool {
        let tenant = self.path.tenant_id.as_str();
        let namespace = self.path.namespace.as_str();
        kind.is_visible(caller, tenant, namespace, NamePattern::Exact(name.into()))
    }

    fn resource<'a>(&'a self, kind: Kind, name: &'a str) -> Resource<'a> {
        let tenant = self.path.tenant_id.as_str();
        let namespace = self.path.namespace.as_str();
        match kind {
            Kind::Stream => Resource::Stream {
                tenant,
                namespace,
                stream: name,
            },
            Kind::Cache => Resource::Cache {
                tenant,
                namespace,
                cache: name,
            },
        }
    }

    fn find(&self, kind: Kind) -> Result<Record, Missing> {
        let catalogue = self.app.authority.catalogue();
        let tenant = &self.path.tenant_id;
        let namespace = &self.path.namespace;
        let name = &self.path.name;
        Ok(match kind {
            Kind::Stream => {
                Record::Stream(Arc::clone(catalogue.find_stream(tenant, namespace, name)?))
            }
            Kind::Cache => {
                Record::Cache(Arc::clone(catalogue.find_cache(tenant, namespace, name)?))
            }
        })
    }

    /// Looks up the current stream or cache, for the response to a write that changed nothing.
    fn unchanged(&self, kind: Kind) -> Result<Record, Refusal> {
        let found = self.find(kind);
        found.map_err(|missing| {
            Refusal::not_found(format!(
                "the {} was deleted during this request",
                missing.kind
            ))
        })
    }

    /// Suggests names similar to the one in the path, among those that the caller may see.
    fn close(&self, kind: Kind, caller: &Caller) -> Vec<String> {
        let tenant = &self.path.tenant_id;
        let namespace = &self.path.namespace;
        let name = &self.path.name;
        let catalogue = self.app.authority.catalogue();
        let visible = |name: &str| self.may_see(kind, caller, name);
        match kind {
            Kind::Stream => catalogue.close_streams(tenant, namespace, name, visible),
            Kind::Cache => catalogue.close_caches(tenant, namespace, name, visible),
        }
    }
}

impl Kind {
    /// Whether the caller has any permission on a stream or cache that matches `name`, or on one of its groups or keys.
    pub(super) fn is_visible(
        self,
        caller: &Caller,
        tenant: &str,
        namespace: &str,
        name: NamePattern,
    ) -> bool {
        let tenant = tenant.into();
        let namespace = NamePattern::Exact(namespace.into());
        caller.principal().may_see(&match self {
            Self::Stream => Object::Stream {
                tenant,
                namespace,
                stream: name,
            },
            Self::Cache => Object::Cache {
                tenant,
                namespace,
                cache: name,
            },
        })
    }

    fn refusal(self) -> Refusal {
        let read = match self {
            Self::Stream => Action::StreamSubscribe,
            Self::Cache => Action::CacheRead,
        };
        Refusal::forbidden(format!(
            "this needs a permission such as `{read}` or `{}`",
            self.action()
        ))
    }

    const fn action(self) -> Action {
        match self {
            Self::Stream => Action::StreamManage,
            Self::Cache => Action::CacheManage,
        }
    }
}

/// The Kafka operation that allows a whole patch, if there is one.
fn kafka_operation(patch: &StreamPatch) -> Option<Action> {
    let growth = StreamPatch {
        grow_shards_to: patch.grow_shards_to,
        ..StreamPatch::default()
    };
    if patch.grow_shards_to.is_some() {
        return (*patch == growth).then_some(Action::KafkaAlter);
    }
    let other_settings = StreamPatch {
        retention: None,
        cleanup: None,
        timestamps: None,
        max_record_bytes: None,
        history: None,
        local_retention: None,
        kafka_configs: std::collections::BTreeMap::new(),
        ..patch.clone()
    };
    (other_settings == StreamPatch::default()).then_some(Action::KafkaAlterConfigs)
}

/// The record that an event created or updated.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "these routes cause no other event"
)]
fn written(event: Event) -> Option<Record> {
    match event {
        Event::ResourcesCreated {
            mut streams,
            mut caches,
            ..
        } => {
            let stream = streams.pop().map(Record::Stream);
            stream.or_else(|| caches.pop().map(Record::Cache))
        }
        Event::StreamUpdated { stream, .. } => Some(Record::Stream(stream)),
        Event::CacheUpdated { cache, .. } => Some(Record::Cache(cache)),
        _ => None,
    }
}

/// Turns a failed write into a refusal, and suggests similar names if it is a 404.
pub(super) fn with_close(failed: WriteFailed, close: &[String]) -> Refusal {
    let refusal = Refusal::from(failed);
    if refusal.status == StatusCode::NOT_FOUND {
        refusal.did_you_mean(close)
    } else {
        refusal
    }
}
