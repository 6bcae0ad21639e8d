//! Restores one stream or cache into a running cluster.
//!
//! The target is created with one copy and the mark `restoring`, so brokers treat it as missing. It cannot change or
//! move while its shards are uploaded to their leaders. One event then clears the mark and asks for the other copies.

use std::sync::Arc;

use felix_model::{Generation, Incarnation, StreamId, TimeMs};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::catalogue::Catalogue;
use crate::check::{self, Invalid};
use crate::cluster::{ClusterConflict, ResourceId};
use crate::decide::{Decision, Refused};
use crate::event::Event;
use crate::limits::SHARDS_MAX;
use crate::record::{CacheRecord, CacheSpec, StreamRecord, StreamSpec};
use crate::retention_hold::HOLD_AFTER_RESTORE_MS;

/// A step of a restore, or a change to what a restore left on a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreCommand {
    /// Create the target, with the name and settings of this record.
    Begin(ResourceRecord),
    /// Let clients use the target, whose shards are all uploaded.
    Finish {
        resource: ResourceId,
        incarnation: Incarnation,
        /// The copies that each shard should get. A cluster with fewer brokers makes fewer.
        copies: u32,
        /// The current time, at which the hold on retention starts.
        now: TimeMs,
    },
    /// Delete this incarnation, unless its restore has finished.
    Abandon(ResourceId, Incarnation),
    /// Hold one stream's retention by age until a time, or end its hold.
    HoldRetention(StreamId, Option<TimeMs>),
    /// Append none of a stream's scheduled records. It takes effect only on shards that open later.
    PauseSchedules(StreamId),
    /// Undo [`Self::PauseSchedules`].
    ResumeSchedules(StreamId),
}

/// The record of a stream or of a cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ResourceRecord {
    /// A stream.
    #[schema(value_type = StreamRecord)]
    Stream(Arc<StreamRecord>),
    /// A cache.
    #[schema(value_type = CacheRecord)]
    Cache(Arc<CacheRecord>),
}

impl ResourceRecord {
    /// The full name.
    #[must_use]
    pub fn id(&self) -> ResourceId {
        match self {
            Self::Stream(stream) => ResourceId::Stream(stream.id()),
            Self::Cache(cache) => ResourceId::Cache(cache.id()),
        }
    }

    /// Distinguishes it from earlier ones of the same name.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        match self {
            Self::Stream(stream) => stream.incarnation,
            Self::Cache(cache) => cache.incarnation,
        }
    }

    /// The copies that each shard should have.
    #[must_use]
    pub fn copies(&self) -> u32 {
        match self {
            Self::Stream(stream) => stream.replication_factor,
            Self::Cache(cache) => cache.replication_factor,
        }
    }

    /// Whether a restore is still filling it.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        match self {
            Self::Stream(stream) => stream.restoring,
            Self::Cache(cache) => cache.restoring,
        }
    }

    /// Checks that these settings are valid, and that a backup can bring back the data that goes with them.
    fn check(&self) -> Result<(), Invalid> {
        let (shards, is_durable) = match self {
            Self::Stream(stream) => {
                check::stream(&StreamSpec {
                    retention: stream.retention,
                    local_retention: Some(stream.local_retention),
                    region: stream.region.clone(),
                    max_record_bytes: Some(stream.max_record_bytes),
                    kafka_configs: stream.kafka_configs.clone(),
                    ..StreamSpec::new(stream.stream.clone())
                })?;
                (stream.shards, stream.durable)
            }
            Self::Cache(cache) => {
                check::cache(&CacheSpec {
                    display_name: Some(cache.display_name.clone()),
                    max_record_bytes: Some(cache.max_record_bytes),
                    ..CacheSpec::new(cache.cache.clone())
                })?;
                (cache.shards, cache.durable)
            }
        };
        if !is_durable {
            return Err(Invalid::Contradiction(
                "backups hold no data of in-memory streams and caches; create it again instead",
            ));
        }
        check::range("shards", shards.into(), 1, SHARDS_MAX.into())
    }
}

impl Catalogue {
    /// The record of a stream or cache.
    #[must_use]
    pub fn record(&self, resource: &ResourceId) -> Option<ResourceRecord> {
        let [_, tenant, namespace, name] = resource.parts();
        match resource {
            ResourceId::Stream(_) => {
                let stream = self.stream(tenant, namespace, name);
                stream.cloned().map(ResourceRecord::Stream)
            }
            ResourceId::Cache(_) => {
                let cache = self.cache(tenant, namespace, name);
                cache.cloned().map(ResourceRecord::Cache)
            }
        }
    }

    /// Whether a stream or cache exists, and a restore is still filling it.
    #[must_use]
    pub fn is_restoring(&self, resource: &ResourceId) -> bool {
        self.record(resource).is_some_and(|it| it.is_restoring())
    }

    /// Checks that a restore of `wanted` can begin, once any unfinished restore of that name is abandoned.
    ///
    /// # Errors
    /// [`Refused`], as for [`RestoreCommand::Begin`].
    pub fn check_restore(&self, wanted: &ResourceRecord) -> Result<(), Refused> {
        wanted.check()?;
        let resource = wanted.id();
        let [_, tenant, namespace, _] = resource.parts();
        self.find_namespace(tenant, namespace)?;
        if !self.cluster.is_formed() {
            return Err(Invalid::Contradiction(
                "no broker has joined yet; start one, and then restore",
            )
            .into());
        }
        if let ResourceRecord::Stream(stream) = wanted {
            self.check_history(stream)?;
            self.check_queue(stream)?;
            if stream.history && !stream.may_have_history {
                return Err(Invalid::Contradiction(
                    "a stream with `history` needs `may_have_history`",
                )
                .into());
            }
            if stream.may_have_history && self.history_store().is_none() {
                return Err(Invalid::NoHistoryStore.into());
            }
        }
        match self.record(&resource) {
            Some(held) if !held.is_restoring() => {
                Err(ClusterConflict::TargetExists(resource).into())
            }
            Some(_) => Ok(()),
            None => match wanted {
                ResourceRecord::Stream(it) => {
                    self.check_room_for_shards(&it.tenant_id, &it.namespace, it.shards.into())
                }
                ResourceRecord::Cache(it) => {
                    self.check_room_for_shards(&it.tenant_id, &it.namespace, it.shards.into())
                }
            },
        }
    }

    pub(crate) fn check_not_restoring(&self, resource: &ResourceId) -> Result<(), Refused> {
        match self.is_restoring(resource) {
            true => Err(ClusterConflict::Restoring(resource.clone()).into()),
            false => Ok(()),
        }
    }

    pub(crate) fn decide_restore(&self, command: &RestoreCommand) -> Result<Decision, Refused> {
        match command {
            RestoreCommand::Begin(wanted) => self.begin_restore(wanted).map(Decision::Change),
            RestoreCommand::Finish {
                resource,
                incarnation,
                copies,
                now,
            } => self.finish_restore(resource, *incarnation, *copies, *now),
            RestoreCommand::Abandon(resource, incarnation) => {
                let held = self.record(resource);
                let held = held.filter(|it| it.is_restoring() && it.incarnation() == *incarnation);
                Ok(held.map_or(Decision::Unchanged, |it| Decision::Change(deletion(&it))))
            }
            RestoreCommand::HoldRetention(id, until) => {
                self.check_not_restoring(&ResourceId::Stream(id.clone()))?;
                self.change_stream(id, |stream| stream.retention_held_until_ms = *until)
            }
            RestoreCommand::PauseSchedules(id) => {
                self.change_stream(id, |stream| stream.schedules_paused = true)
            }
            RestoreCommand::ResumeSchedules(id) => {
                self.change_stream(id, |stream| stream.schedules_paused = false)
            }
        }
    }

    fn begin_restore(&self, wanted: &ResourceRecord) -> Result<Event, Refused> {
        self.check_restore(wanted)?;
        self.check_not_restoring(&wanted.id())?;
        let incarnation = self.next_incarnation();
        let mut streams = Vec::new();
        let mut caches = Vec::new();
        match wanted {
            ResourceRecord::Stream(stream) => streams.push(Arc::new(StreamRecord {
                replication_factor: 1,
                restoring: true,
                retention_held_until_ms: None,
                incarnation,
                ..StreamRecord::clone(stream)
            })),
            ResourceRecord::Cache(cache) => caches.push(Arc::new(CacheRecord {
                replication_factor: 1,
                restoring: true,
                incarnation,
                ..CacheRecord::clone(cache)
            })),
        }
        Ok(Event::ResourcesCreated {
            streams,
            caches,
            assigned: Vec::new(),
        })
    }

    fn finish_restore(
        &self,
        resource: &ResourceId,
        incarnation: Incarnation,
        copies: u32,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        check::replication(copies)?;
        let overtaken = || ClusterConflict::RestoreOvertaken(resource.clone());
        let held = self.record(resource);
        let held = held.filter(|it| it.incarnation() == incarnation);
        let held = held.ok_or_else(overtaken)?;
        if !held.is_restoring() {
            return Ok(Decision::Unchanged);
        }
        // A shard that has changed its broker no longer has the uploaded records.
        let placement = self.cluster.placement(resource).ok_or_else(overtaken)?;
        if placement
            .shards
            .iter()
            .any(|it| it.generation != Generation(1))
        {
            return Err(overtaken().into());
        }
        let replication_factor = copies.min(self.cluster.replication_factor_max()).max(1);
        let assigned = Vec::new();
        Ok(Decision::Change(match held {
            ResourceRecord::Stream(held) => {
                let stream = Arc::new(StreamRecord {
                    replication_factor,
                    restoring: false,
                    retention_held_until_ms: Some(now.plus(HOLD_AFTER_RESTORE_MS)),
                    ..StreamRecord::clone(&held)
                });
                Event::StreamUpdated { stream, assigned }
            }
            ResourceRecord::Cache(held) => {
                let cache = Arc::new(CacheRecord {
                    replication_factor,
                    restoring: false,
                    ..CacheRecord::clone(&held)
                });
                Event::CacheUpdated { cache, assigned }
            }
        }))
    }

    fn change_stream(
        &self,
        id: &StreamId,
        change: impl FnOnce(&mut StreamRecord),
    ) -> Result<Decision, Refused> {
        let held = self.find_stream(
            id.tenant.as_str(),
            id.namespace.as_str(),
            id.stream.as_str(),
        )?;
        let mut stream = StreamRecord::clone(held);
        change(&mut stream);
        if stream == **held {
            return Ok(Decision::Unchanged);
        }
        Ok(Decision::Change(Event::StreamUpdated {
            stream: Arc::new(stream),
            assigned: Vec::new(),
        }))
    }
}

fn deletion(record: &ResourceRecord) -> Event {
    match record {
        ResourceRecord::Stream(it) => Event::StreamDeleted {
            tenant_id: it.tenant_id.clone(),
            namespace: it.namespace.clone(),
            stream: it.stream.clone(),
            incarnation: it.incarnation,
        },
        ResourceRecord::Cache(it) => Event::CacheDeleted {
            tenant_id: it.tenant_id.clone(),
            namespace: it.namespace.clone(),
            cache: it.cache.clone(),
            incarnation: it.incarnation,
        },
    }
}
