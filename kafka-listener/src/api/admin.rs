//! Creates, changes and deletes topics at the control plane, with the client's token.

use std::collections::BTreeMap;

use felix_controlplane_client::{Api as ControlPlane, CallFailed};
use felix_meta::{
    Cleanup, Consistency, Retention, StreamPatch, StreamRecord, StreamSpec, Timestamps,
};
use felix_model::{Namespace, Remedy, Routing};

use super::RequestContext;
use crate::topics::NewStream;
use crate::wire::codes::{
    CLUSTER_AUTHORIZATION_FAILED, INVALID_CONFIG, INVALID_REQUEST, POLICY_VIOLATION,
    REQUEST_TIMED_OUT, RESOURCE_NOT_FOUND, THROTTLING_QUOTA_EXCEEDED, TOPIC_ALREADY_EXISTS,
    TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION,
};

/// Why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) code: i16,
    pub(super) message: String,
}

impl Refused {
    pub(super) fn new(code: i16, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    pub(super) fn parts(&self) -> (i16, &str) {
        (self.code, &self.message)
    }
}

impl From<i16> for Refused {
    fn from(code: i16) -> Self {
        Self::new(code, crate::wire::codes::name(code))
    }
}

/// The options of a new topic. `None` means the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NewTopic {
    pub(super) partitions: Option<u32>,
    pub(super) replicas: Option<u32>,
    pub(super) settings: Settings,
}

/// Changes to a topic's settings. A field that is `None` leaves its setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) cleanup: Option<Cleanup>,
    pub(super) timestamps: Option<Timestamps>,
    /// The retention in seconds. `Some(None)` means no limit.
    pub(super) max_age: Option<Option<u64>>,
    /// The retention in bytes. `Some(None)` means no limit.
    pub(super) max_size: Option<Option<u64>>,
    pub(super) max_record_bytes: Option<u32>,
    pub(super) history: Option<bool>,
    /// The local retention in seconds. `Some(None)` means the default.
    pub(super) local_max_age: Option<Option<u64>>,
    /// The local retention in bytes. `Some(None)` means no limit.
    pub(super) local_max_size: Option<Option<u64>>,
    /// The text that the client gave for each setting. A value of `None` resets the setting to its default.
    pub(super) written: BTreeMap<String, Option<String>>,
}

impl Settings {
    /// The retention that results from applying these changes to `before`. Resetting `retention.ms` restores the age
    /// limit from `default`.
    fn retention(&self, before: Retention, default: Retention) -> Retention {
        let max_age = match self.written.get("retention.ms") {
            Some(None) => Some(default.max_age_seconds),
            _ => self.max_age,
        };
        Retention {
            max_age_seconds: max_age.unwrap_or(before.max_age_seconds),
            max_size_bytes: self.max_size.unwrap_or(before.max_size_bytes),
        }
    }

    /// The new local retention, if these changes differ from `before`.  
    fn local_retention(&self, before: Retention) -> Option<Retention> {
        let after = Retention {
            max_age_seconds: self.local_max_age.unwrap_or(before.max_age_seconds),
            max_size_bytes: self.local_max_size.unwrap_or(before.max_size_bytes),
        };
        (after != before).then_some(after)
    }

    /// Refuses `remote.storage.enable` without a store or for a compacted topic, and a local retention above the whole
    /// retention. `before` is `None` for a new topic. The control plane is not asked when a client only validates.
    pub(super) fn check_history(
        &self,
        context: &RequestContext,
        before: Option<&StreamRecord>,
    ) -> Result<(), Refused> {
        let has_history = self.history.or_else(|| before.map(|it| it.history)) == Some(true);
        let cleanup = self.cleanup.or_else(|| before.map(|it| it.cleanup));
        let why = if let Some(unit) = self.excess_local_retention(before).filter(|_| has_history) {
            format!("local.retention.{unit} must not be more than retention.{unit}")
        } else if self.history != Some(true) {
            return Ok(());
        } else if cleanup.unwrap_or_default() != Cleanup::Delete {
            "remote.storage.enable is not supported for compacted topics".to_owned()
        } else if context.shared.names.catalogue().history_store().is_none() {
            format!("remote.storage.enable needs a store; {}", Remedy::NameStore)
        } else {
            return Ok(());
        };
        Err(Refused::new(INVALID_CONFIG, why))
    }

    /// Refuses a `min.insync.replicas` that promises more copies of a write than the topic waits for. As in Kafka, it
    /// counts as at most `replicas`.
    pub(super) fn check_in_sync(&self, replicas: u32) -> Result<(), Refused> {
        let majority = super::settings::majority(replicas);
        let written = self
            .written
            .get("min.insync.replicas")
            .and_then(Option::as_ref);
        match written.and_then(|it| it.parse::<u32>().ok()) {
            Some(wanted) if wanted.min(replicas) > majority => {
                let message = format!(
                    "min.insync.replicas cannot be {wanted}: Felix acknowledges a write once {majority} of the \
                     {replicas} replicas have it; use at most {majority}, or more replicas"
                );
                Err(Refused::new(INVALID_CONFIG, message))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses changes that leave the least compaction lag above the greatest. `before` is `None` for a new topic.
    pub(super) fn check_compaction_lags(
        &self,
        before: Option<&StreamRecord>,
    ) -> Result<(), Refused> {
        let names = ["min.compaction.lag.ms", "max.compaction.lag.ms"];
        let is_changed = names.iter().any(|name| self.written.contains_key(*name));
        let [least, greatest] = names.map(|name| {
            let text = match self.written.get(name) {
                Some(written) => written.as_ref(),
                None => before?.kafka_configs.get(name),
            };
            text?.parse::<u64>().ok()
        });
        match least.zip(greatest) {
            Some((least, greatest)) if is_changed && least > greatest => Err(Refused::new(
                INVALID_CONFIG,
                "min.compaction.lag.ms must not be more than max.compaction.lag.ms",
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// The unit in which these changes make the local retention larger than the whole.
    fn excess_local_retention(&self, before: Option<&StreamRecord>) -> Option<&'static str> {
        let (whole, local) =
            before.map_or_else(Default::default, |it| (it.retention, it.local_retention));
        let limits = [
            (
                "ms",
                self.local_max_age,
                local.max_age_seconds,
                self.max_age,
                whole.max_age_seconds,
            ),
            (
                "bytes",
                self.local_max_size,
                local.max_size_bytes,
                self.max_size,
                whole.max_size_bytes,
            ),
        ];
        limits
            .into_iter()
            .find_map(|(unit, new_local, local, new_whole, whole)| {
                let is_changed = new_local.or(new_whole).is_some();
                (is_changed && new_local.unwrap_or(local)? > new_whole.unwrap_or(whole)?)
                    .then_some(unit)
            })
    }
}

/// Predicts whether the control plane would refuse `added` more partitions for their quota.
pub(super) fn check_shard_quota(
    context: &RequestContext,
    namespace: &Namespace,
    added: u32,
) -> Result<(), Refused> {
    let catalogue = context.shared.names.catalogue();
    match catalogue.check_room_for_shards(context.login.tenant(), namespace, added.into()) {
        Err(felix_meta::Refused::Conflict(quota)) => {
            Err(Refused::new(POLICY_VIOLATION, quota.to_string()))
        }
        // A missing namespace has no quota.
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn retention_default(context: &RequestContext, namespace: &Namespace) -> Retention {
    let catalogue = context.shared.names.catalogue();
    let quota = catalogue.effective(
        context.login.tenant().as_str(),
        Some(namespace.as_str()),
        None,
    );
    Retention {
        max_age_seconds: quota.topic_retention_seconds,
        max_size_bytes: None,
    }
}

/// Creates a topic. Its stream routes keys with murmur2, so native and Kafka clients choose the same partition.
///
/// # Errors
/// [`Refused`] with the control plane's message and the matching Kafka error code.
pub(super) async fn create(
    context: &RequestContext,
    place: &NewStream,
    topic: &NewTopic,
) -> Result<StreamRecord, Refused> {
    let mut spec = StreamSpec::new(place.stream.clone());
    spec.shards = topic
        .partitions
        .unwrap_or(context.shared.config.num_partitions);
    let stated = context.shared.names.catalogue().cluster().copies_to_state();
    spec.replication_factor = topic.replicas.or(stated);
    if topic.replicas.unwrap_or_else(|| replicas_default(context)) > 1 {
        // Use quorum consistency, because producers expect a write with `acks=all` to survive the loss of a broker.
        spec.consistency = Consistency::Quorum;
    }
    spec.routing = Some(Routing::Murmur2);
    let default = retention_default(context, &place.namespace);
    spec.retention = topic.settings.retention(default, default);
    let written = topic.settings.written.clone().into_iter();
    spec.kafka_configs = written
        .filter_map(|(name, value)| Some((name, value?)))
        .collect();
    spec.sync = super::settings::sync_mode(&topic.settings);
    spec.cleanup = topic.settings.cleanup;
    spec.timestamps = topic.settings.timestamps;
    spec.max_record_bytes = topic.settings.max_record_bytes;
    spec.history = topic.settings.history.filter(|is_on| *is_on);
    spec.local_retention = topic.settings.local_retention(Retention::default());
    let made = control(context)?
        .create_stream(context.login.tenant(), &place.namespace, &spec)
        .await
        .map_err(|failed| refusal(&failed))?;
    context.shared.names.lookups.refresh().await;
    if made.created {
        Ok(made.item)
    } else {
        // The stream already existed with the same settings.
        Err(Refused::new(TOPIC_ALREADY_EXISTS, "the topic exists"))
    }
}

/// The replication factor for a new topic when the client gives none.
pub(super) fn replicas_default(context: &RequestContext) -> u32 {
    context
        .shared
        .names
        .catalogue()
        .cluster()
        .replication_factor_default()
}

/// Deletes a topic and its records.
///
/// # Errors
/// [`Refused`] with the control plane's message and the matching Kafka error code.
pub(super) async fn delete(context: &RequestContext, stream: &StreamRecord) -> Result<(), Refused> {
    control(context)?
        .delete_stream(context.login.tenant(), &stream.namespace, &stream.stream)
        .await
        .map_err(|failed| refusal(&failed))?;
    context.shared.names.lookups.refresh().await;
    Ok(())
}

/// Changes settings of a topic.
///
/// # Errors
/// [`Refused`] with the control plane's message and the matching Kafka error code.
pub(super) async fn change(
    context: &RequestContext,
    stream: &StreamRecord,
    settings: &Settings,
) -> Result<(), Refused> {
    let patch = StreamPatch {
        retention: Some(settings.retention(
            stream.retention,
            retention_default(context, &stream.namespace),
        )),
        kafka_configs: settings.written.clone(),
        sync: super::settings::sync_mode(settings),
        cleanup: settings.cleanup,
        timestamps: settings.timestamps,
        max_record_bytes: settings.max_record_bytes,
        history: settings.history.filter(|is_on| *is_on != stream.history),
        local_retention: settings.local_retention(stream.local_retention),
        ..StreamPatch::default()
    };
    update(context, stream, &patch).await
}

pub(super) async fn update(
    context: &RequestContext,
    stream: &StreamRecord,
    patch: &StreamPatch,
) -> Result<(), Refused> {
    control(context)?
        .update_stream(
            context.login.tenant(),
            &stream.namespace,
            &stream.stream,
            patch,
        )
        .await
        .map_err(|failed| refusal(&failed))?;
    context.shared.names.lookups.refresh().await;
    Ok(())
}

/// Returns a control plane client that uses this login's token.
///
/// # Errors
/// [`Refused`] if the login's token is valid only for brokers.
pub(super) fn control(context: &RequestContext) -> Result<&ControlPlane, Refused> {
    context.login.control().ok_or_else(|| {
        Refused::new(
            CLUSTER_AUTHORIZATION_FAILED,
            "this login's token is valid for brokers only; log in with a service account's key or an identity \
             provider's token to manage topics, users and ACLs",
        )
    })
}

/// Like [`refusal`], for a call about users, ACLs or quotas.
pub(super) fn cluster_refusal(failed: &CallFailed) -> Refused {
    let mut refused = refusal(failed);
    refused.code = match refused.code {
        TOPIC_AUTHORIZATION_FAILED => CLUSTER_AUTHORIZATION_FAILED,
        UNKNOWN_TOPIC_OR_PARTITION => RESOURCE_NOT_FOUND,
        TOPIC_ALREADY_EXISTS => POLICY_VIOLATION,
        INVALID_CONFIG => INVALID_REQUEST,
        code => code,
    };
    refused
}

pub(super) fn refusal(failed: &CallFailed) -> Refused {
    let code = match failed {
        CallFailed::Refused { status, code, .. } => match (*status, code.as_str()) {
            (401, _) => CLUSTER_AUTHORIZATION_FAILED,
            (403, _) => TOPIC_AUTHORIZATION_FAILED,
            (404, _) => UNKNOWN_TOPIC_OR_PARTITION,
            (409, "quota_exceeded") => POLICY_VIOLATION,
            (409, _) => TOPIC_ALREADY_EXISTS,
            (429, _) => THROTTLING_QUOTA_EXCEEDED,
            (400 | 422, _) => INVALID_CONFIG,
            (500.., _) => REQUEST_TIMED_OUT,
            _ => POLICY_VIOLATION,
        },
        CallFailed::Unreachable { .. }
        | CallFailed::NoAnswer { .. }
        | CallFailed::Malformed { .. }
        | CallFailed::TokenFile { .. } => REQUEST_TIMED_OUT,
    };
    Refused::new(code, failed.to_string())
}
