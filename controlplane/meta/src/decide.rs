//! Turns a command into an event, or refuses it.

use std::sync::Arc;

use felix_model::{
    CacheName, Namespace, NodeId, Remedy, RevokedKind, StreamName, TenantId, TimeMs,
};

use crate::QuotaScope;
use crate::catalogue::{Catalogue, TenantEntry};
use crate::check::{self, Invalid};
use crate::cluster::{ClusterCommand, ClusterConflict, ResourceId};
use crate::command::Command;
use crate::event::Event;
use crate::limits::{
    BATCH_ITEMS_MAX, KEYS_PER_TENANT_MAX, NAMESPACES_PER_TENANT_MAX, RULES_PER_TENANT_MAX,
    SHARDS_MAX,
};
use crate::lookup::{Kind, Missing};
use crate::record::{
    CachePatch, CacheRecord, CacheSpec, Cleanup, Grouping, NamespaceRecord, NamespaceSpec, Policy,
    StreamPatch, StreamRecord, StreamSpec, TenantRecord, VerifyingKey,
};

mod creation;
mod identity;
mod initialize;
mod queue;
mod service;
mod session;
mod shard_quota;
mod template;

use creation::Creation;

/// The outcome of an accepted command.
#[expect(
    clippy::large_enum_variant,
    reason = "few exist at once, and the large variant is the common one"
)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The event to apply.
    Change(Event),
    /// The catalogue is already in the requested state.
    Unchanged,
}

/// Why a command was refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The command is invalid in any state.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The command names something that does not exist.
    #[error(transparent)]
    Missing(#[from] Missing),
    /// The command conflicts with the current state.
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

/// How a command conflicts with the current state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Objects with these names exist with other settings.
    #[error("{} exists with other settings", names.join(", "))]
    Different {
        /// Their names, each with its kind.
        names: Vec<String>,
    },
    /// The tenant exists. Creating it again is refused even with the same settings.
    #[error("tenant `{tenant}` exists")]
    TenantExists {
        /// The name.
        tenant: TenantId,
    },
    /// The tenant has its first key already.
    #[error("tenant `{tenant}` was initialized before")]
    AlreadyInitialized {
        /// The name.
        tenant: TenantId,
    },
    /// The tenant has no key yet.
    #[error("tenant `{tenant}` is not initialized")]
    NotInitialized {
        /// The name.
        tenant: TenantId,
    },
    /// The key signs new tokens, so it cannot be retired.
    #[error("signing key `{kid}` is the current one; activate another first")]
    KeyIsCurrent {
        /// The id.
        kid: String,
    },
    /// A key of that id exists.
    #[error("signing key `{kid}` exists")]
    KeyExists {
        /// The id.
        kid: String,
    },
    /// A session or key of that id exists.
    #[error("{kind} `{id}` exists")]
    IdTaken {
        /// The kind of object.
        kind: Kind,
        id: String,
    },
    /// The service account is disabled.
    #[error("service account `{name}` is disabled")]
    AccountDisabled { name: String },
    /// The template's prefix cannot change, because rooms with that prefix exist.
    #[error("template `{template}` has {rooms} rooms, so its prefix cannot change")]
    RoomsExist {
        /// The name.
        template: String,
        /// The number of rooms.
        rooms: usize,
    },
    /// One template's prefix starts with another's, so their rooms' names could collide.
    #[error("prefix `{prefix}` overlaps the prefix of template `{template}`")]
    PrefixTaken {
        /// The requested prefix.
        prefix: String,
        /// The other template.
        template: String,
    },
    /// A limit on the number of objects is reached.
    #[error("there are {limit} {what}, which is the limit")]
    Full {
        /// The kind of object, in the plural.
        what: &'static str,
        /// How many are allowed.
        limit: usize,
    },
    /// New shards would pass a `shards` quota.
    #[error(
        "the {scope} would have {wanted} shards, but its quota `shards` allows {limit}; ask for fewer, delete a stream or cache, or raise the quota"
    )]
    ShardQuota {
        scope: QuotaScope,
        /// The shards that it has, together with the new ones.
        wanted: u64,
        limit: u64,
    },
    /// A live broker has the name, with another disk.
    #[error("broker `{node_id}` is running with another disk; stop it or choose another name")]
    BrokerNameInUse { node_id: NodeId },
    /// Another broker has the same disk id or certificate.
    #[error(
        "broker `{node_id}` has the same disk id or certificate; start a new broker with an empty data directory"
    )]
    BrokerCopied {
        /// The other broker.
        node_id: NodeId,
    },
    /// The shards from before the cluster was formed are already assigned to another broker.
    #[error("every shard already has a broker, so there is nothing to adopt")]
    AlreadyAssigned,
    /// The shard needs no promotion, because all its replicas are live.
    #[error(
        "every replica of the shard is on a live broker, so it needs no promotion; to give up copies that have lost records, stop their brokers first"
    )]
    NothingLost,
    /// No broker could lead.
    #[error("every broker is down; start one first")]
    NoLiveBroker,
    /// The command would delete or revoke the whole system tenant, which holds the hosts' accounts.
    #[error("this would stop every broker; remove or revoke single accounts instead")]
    Installation,
    /// The hosts' certificates cannot be changed in this way now.
    #[error("{0}")]
    Certificates(&'static str),
    #[error("the hosts' certificates cannot change yet; {}", Remedy::Finalize)]
    CertificatesNotFinalized,
    #[error("no store is named for history; {}", Remedy::NameStore)]
    NoHistoryStore,
    #[error(
        "streams have history in the current store, so no other can be named; {}",
        Remedy::KeepStore
    )]
    HistoryStoreInUse,
    /// A move, a drain or an upgrade is not possible now.
    #[error(transparent)]
    Cluster(#[from] ClusterConflict),
}

impl Catalogue {
    /// Returns the event that a command would cause, without changing the catalogue.
    ///
    /// The event is valid only for this state, so apply it before any other.
    ///
    /// # Errors
    /// [`Refused`]. Invalid input is reported first, then missing objects, then conflicts.
    pub fn decide(&self, command: &Command) -> Result<Decision, Refused> {
        let mut decision = self.decide_unassigned(command)?;
        if let Decision::Change(event) = &mut decision {
            self.check_shard_quotas(event)?;
            if let Command::Cluster(ClusterCommand::Observing(observed, _)) = command {
                self.observing(observed).assign(event)?;
            } else {
                self.assign(event)?;
            }
        }
        Ok(decision)
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`decide_identity` handles the other commands"
    )]
    fn decide_unassigned(&self, command: &Command) -> Result<Decision, Refused> {
        match command {
            Command::CreateTenant(tenant) => self.create_tenant(tenant),
            Command::DeleteTenant(tenant)
            | Command::Revoke {
                tenant_id: tenant,
                kind: RevokedKind::Tenant,
                ..
            } if self.is_installation(tenant.as_str()) => Err(Conflict::Installation.into()),
            Command::DeleteTenant(tenant) => {
                self.find_tenant(tenant.as_ref())?;
                Ok(Decision::Change(Event::TenantDeleted {
                    tenant_id: tenant.clone(),
                }))
            }
            Command::InitializeTenant { .. } => self.initialize_tenant(command),
            Command::CreateNamespace(tenant, spec) => self.create_namespace(tenant, spec),
            Command::DeleteNamespace(tenant_id, namespace) => {
                self.find_namespace(tenant_id.as_ref(), namespace.as_ref())?;
                let tenant_id = tenant_id.clone();
                let namespace = namespace.clone();
                Ok(Decision::Change(Event::NamespaceDeleted {
                    tenant_id,
                    namespace,
                }))
            }
            Command::CreateResources {
                tenant_id,
                namespace,
                streams,
                caches,
            } => self.create_resources(tenant_id, namespace, streams, caches),
            Command::UpdateStream(tenant, namespace, stream, patch) => {
                self.update_stream(tenant, namespace, stream, patch)
            }
            Command::DeleteStream(tenant, namespace, stream) => {
                let held =
                    self.find_stream(tenant.as_ref(), namespace.as_ref(), stream.as_ref())?;
                Ok(Decision::Change(Event::StreamDeleted {
                    tenant_id: tenant.clone(),
                    namespace: namespace.clone(),
                    stream: stream.clone(),
                    incarnation: held.incarnation,
                }))
            }
            Command::UpdateCache(tenant, namespace, cache, patch) => {
                self.update_cache(tenant, namespace, cache, patch)
            }
            Command::DeleteCache(tenant, namespace, cache) => {
                let held = self.find_cache(tenant.as_ref(), namespace.as_ref(), cache.as_ref())?;
                Ok(Decision::Change(Event::CacheDeleted {
                    tenant_id: tenant.clone(),
                    namespace: namespace.clone(),
                    cache: cache.clone(),
                    incarnation: held.incarnation,
                }))
            }
            Command::StageKey(tenant, key) => self.stage_key(tenant, key),
            Command::ActivateKey(tenant, kid) => self.activate_key(tenant, kid),
            Command::RetireKey(tenant, kid) => self.retire_key(tenant, kid),
            Command::AddPolicy(tenant, policy) => self.add_policy(tenant, policy),
            Command::RemovePolicy(tenant, policy, now) => self.remove_policy(tenant, policy, *now),
            Command::AddGrouping(tenant, grouping) => self.add_grouping(tenant, grouping),
            Command::RemoveGrouping(tenant, grouping, now) => {
                self.remove_grouping(tenant, grouping, *now)
            }
            Command::ReplaceKeys(tenant, key) => self.replace_keys(tenant, key),
            Command::SetTemplate(template) => self.set_template(template),
            Command::RemoveTemplate {
                tenant_id,
                namespace,
                template,
            } => self.remove_template(tenant_id, namespace, template),
            Command::OpenRoom {
                tenant_id,
                namespace,
                template,
                scope,
            } => self.open_room(tenant_id, namespace, template, scope),
            Command::Cluster(command) => self.decide_cluster(command),
            Command::Certificates(command) => Ok(match self.change_certificates(command)? {
                Some(certificates) => Decision::Change(Event::CertificatesChanged { certificates }),
                None => Decision::Unchanged,
            }),
            Command::History(command) => self.decide_history(command),
            Command::HoldRetention(until) => self.hold_retention(*until),
            Command::RetainAudit(command) => self.retain_audit(command),
            Command::MigrateRules(tenant, step) => self.migrate_rules(tenant, step),
            Command::Restore(command) => self.decide_restore(command),
            other => self.decide_identity(other),
        }
    }

    fn create_tenant(&self, tenant: &TenantRecord) -> Result<Decision, Refused> {
        check::display_name(&tenant.display_name)?;
        if self.tenant(tenant.tenant_id.as_ref()).is_some() {
            let tenant = tenant.tenant_id.clone();
            return Err(Conflict::TenantExists { tenant }.into());
        }
        self.check_tenant_case(&tenant.tenant_id)?;
        Ok(Decision::Change(Event::TenantCreated {
            tenant: tenant.clone(),
        }))
    }

    fn check_tenant_case(&self, new: &TenantId) -> Result<(), Invalid> {
        let others = self.tenants.spellings(new.as_str());
        check::distinct_in_case(new.as_str(), others.iter().map(String::as_str))
    }

    fn create_namespace(
        &self,
        tenant: &TenantId,
        spec: &NamespaceSpec,
    ) -> Result<Decision, Refused> {
        spec.display_name
            .as_deref()
            .map_or(Ok(()), check::display_name)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        let display_name = named(spec.display_name.as_ref(), spec.namespace.as_ref());
        if let Some(held) = entry.namespaces.get(spec.namespace.as_ref()) {
            let alike = spec
                .display_name
                .as_ref()
                .is_none_or(|name| *name == held.display_name);
            return same_or_conflict(alike, Kind::Namespace, spec.namespace.as_ref());
        }
        let others = entry.namespaces.spellings(spec.namespace.as_str());
        check::distinct_in_case(spec.namespace.as_str(), others.iter().map(String::as_str))?;
        check_limit(
            "namespaces",
            entry.namespaces.len(),
            NAMESPACES_PER_TENANT_MAX,
        )?;
        Ok(Decision::Change(Event::NamespaceCreated {
            namespace: NamespaceRecord {
                tenant_id: tenant.clone(),
                namespace: spec.namespace.clone(),
                display_name,
            },
        }))
    }

    fn create_resources(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        streams: &[StreamSpec],
        caches: &[CacheSpec],
    ) -> Result<Decision, Refused> {
        let items = (streams.len() + caches.len()) as u64;
        if items == 0 || items > BATCH_ITEMS_MAX as u64 {
            let from = 1;
            let to = BATCH_ITEMS_MAX as u64;
            return Err(Invalid::OutOfRange {
                field: "items",
                found: items,
                from,
                to,
            }
            .into());
        }
        streams.iter().try_for_each(check::stream)?;
        caches.iter().try_for_each(check::cache)?;
        check::created_together(streams.iter().map(|spec| spec.stream.as_ref()))?;
        check::created_together(caches.iter().map(|spec| spec.cache.as_ref()))?;
        let space = self.find_namespace(tenant.as_ref(), namespace.as_ref())?;
        let incarnation = self.next_incarnation();
        let creation = Creation {
            cluster: self.cluster(),
            tenant,
            namespace,
            incarnation,
        };
        let (new_streams, differing_streams) = creation.new_streams(space, streams);
        let (new_caches, differing_caches) = creation.new_caches(space, caches);
        let names: Vec<String> = differing_streams
            .into_iter()
            .chain(differing_caches)
            .collect();
        if !names.is_empty() {
            return Err(Conflict::Different { names }.into());
        }
        if new_streams.is_empty() && new_caches.is_empty() {
            return Ok(Decision::Unchanged);
        }
        for stream in &new_streams {
            self.check_history(stream)?;
            self.check_queue(stream)?;
        }
        let streams = new_streams;
        let caches = new_caches;
        Ok(Decision::Change(Event::ResourcesCreated {
            streams,
            caches,
            assigned: Vec::new(),
        }))
    }

    fn update_stream(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        stream: &StreamName,
        patch: &StreamPatch,
    ) -> Result<Decision, Refused> {
        check::patch(patch)?;
        let held = self.find_stream(tenant.as_ref(), namespace.as_ref(), stream.as_ref())?;
        self.check_not_restoring(&ResourceId::Stream(held.id()))?;
        let mut now = StreamRecord::clone(held);
        set(&mut now.replication_factor, patch.replication_factor);
        now.gains_copies &= patch.replication_factor.is_none();
        set(&mut now.retention, patch.retention);
        set(&mut now.consistency, patch.consistency);
        set(&mut now.delivery, patch.delivery);
        set(&mut now.durable, patch.durable);
        if !now.durable && self.cluster().is_replicated(held) {
            return Err(ClusterConflict::WouldDeleteCopies.into());
        }
        now.change_settings(patch);
        set(&mut now.history, patch.history);
        set(&mut now.local_retention, patch.local_retention);
        now.may_have_history |= now.history;
        self.check_history(&now)?;
        now.queue = patch.queue.clone().or(now.queue);
        self.check_queue(&now)?;
        set(
            &mut now.retention_covers_commits,
            patch.retention_covers_commits,
        );
        for (name, value) in &patch.kafka_configs {
            match value {
                Some(value) => now.kafka_configs.insert(name.clone(), value.clone()),
                None => now.kafka_configs.remove(name),
            };
        }
        check::kafka_configs(&now.kafka_configs)?;
        if let Some(shards) = patch.grow_shards_to {
            check::range(
                "grow_shards_to",
                shards.into(),
                held.shards.into(),
                SHARDS_MAX.into(),
            )?;
            if [held.cleanup, now.cleanup] != [Cleanup::Delete; 2] {
                let why = "a compacted stream cannot gain shards, because a key would have values in two shards";
                return Err(Invalid::Contradiction(why).into());
            }
            if shards > held.shards {
                now.first_added_shard.get_or_insert(held.shards);
            }
            now.shards = shards;
        }
        if now == **held {
            return Ok(Decision::Unchanged);
        }
        Ok(Decision::Change(Event::StreamUpdated {
            stream: Arc::new(now),
            assigned: Vec::new(),
        }))
    }

    fn update_cache(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        cache: &CacheName,
        patch: &CachePatch,
    ) -> Result<Decision, Refused> {
        patch
            .replication_factor
            .map_or(Ok(()), check::replication)?;
        patch
            .display_name
            .as_deref()
            .map_or(Ok(()), check::display_name)?;
        let held = self.find_cache(tenant.as_ref(), namespace.as_ref(), cache.as_ref())?;
        self.check_not_restoring(&ResourceId::Cache(held.id()))?;
        let mut now = CacheRecord::clone(held);
        set(&mut now.replication_factor, patch.replication_factor);
        now.gains_copies &= patch.replication_factor.is_none();
        set(&mut now.consistency, patch.consistency);
        set(&mut now.sync, patch.sync);
        set(&mut now.display_name, patch.display_name.clone());
        if now == **held {
            return Ok(Decision::Unchanged);
        }
        Ok(Decision::Change(Event::CacheUpdated {
            cache: Arc::new(now),
            assigned: Vec::new(),
        }))
    }

    fn initialized(&self, tenant: &TenantId) -> Result<&TenantEntry, Refused> {
        let entry = self.find_tenant(tenant.as_ref())?;
        if !entry.initialized {
            return Err(Conflict::NotInitialized {
                tenant: tenant.clone(),
            }
            .into());
        }
        Ok(entry)
    }

    fn stage_key(&self, tenant: &TenantId, key: &VerifyingKey) -> Result<Decision, Refused> {
        check::key_id(&key.kid)?;
        let entry = self.initialized(tenant)?;
        if entry.keys.iter().any(|held| held.kid == key.kid) {
            return Err(Conflict::KeyExists {
                kid: key.kid.clone(),
            }
            .into());
        }
        check_limit("verifying keys", entry.keys.len(), KEYS_PER_TENANT_MAX)?;
        let tenant_id = tenant.clone();
        let key = key.clone();
        Ok(Decision::Change(Event::KeyStaged { tenant_id, key }))
    }

    fn activate_key(&self, tenant: &TenantId, kid: &str) -> Result<Decision, Refused> {
        let entry = self.initialized(tenant)?;
        has_key(entry, kid)?;
        if entry.current_key == kid {
            return Ok(Decision::Unchanged);
        }
        let tenant_id = tenant.clone();
        let kid = kid.to_owned();
        Ok(Decision::Change(Event::KeyActivated { tenant_id, kid }))
    }

    fn retire_key(&self, tenant: &TenantId, kid: &str) -> Result<Decision, Refused> {
        let entry = self.initialized(tenant)?;
        has_key(entry, kid)?;
        let kid = kid.to_owned();
        if entry.current_key == kid {
            return Err(Conflict::KeyIsCurrent { kid }.into());
        }
        Ok(Decision::Change(Event::KeyRetired {
            tenant_id: tenant.clone(),
            kid,
        }))
    }

    fn add_policy(&self, tenant: &TenantId, policy: &Policy) -> Result<Decision, Refused> {
        check::policy(policy)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        if entry.policies.contains(policy) {
            return Ok(Decision::Unchanged);
        }
        check_limit("rules", entry.policies.len(), RULES_PER_TENANT_MAX)?;
        let tenant_id = tenant.clone();
        let policy = policy.clone();
        Ok(Decision::Change(Event::PolicyAdded { tenant_id, policy }))
    }

    fn remove_policy(
        &self,
        tenant: &TenantId,
        policy: &Policy,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        let entry = self.find_tenant(tenant.as_ref())?;
        if !entry.policies.contains(policy) {
            return Err(Missing::new(Kind::Policy, &policy.subject).into());
        }
        let revocations = match self.is_left_behind(tenant.as_str(), policy) {
            true => Vec::new(),
            false => identity::rule_revocations(
                entry,
                tenant,
                &policy.subject,
                "a rule was removed",
                now,
            ),
        };
        Ok(Decision::Change(Event::PolicyRemoved {
            tenant_id: tenant.clone(),
            policy: policy.clone(),
            revocations,
        }))
    }

    fn add_grouping(&self, tenant: &TenantId, grouping: &Grouping) -> Result<Decision, Refused> {
        check::grouping(grouping)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        if entry.groupings.contains(grouping) {
            return Ok(Decision::Unchanged);
        }
        check_limit(
            "role assignments",
            entry.groupings.len(),
            RULES_PER_TENANT_MAX,
        )?;
        let tenant_id = tenant.clone();
        let grouping = grouping.clone();
        Ok(Decision::Change(Event::GroupingAdded {
            tenant_id,
            grouping,
        }))
    }

    fn remove_grouping(
        &self,
        tenant: &TenantId,
        grouping: &Grouping,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        let entry = self.find_tenant(tenant.as_ref())?;
        if !entry.groupings.contains(grouping) {
            return Err(Missing::new(Kind::Grouping, &grouping.user).into());
        }
        Ok(Decision::Change(Event::GroupingRemoved {
            tenant_id: tenant.clone(),
            grouping: grouping.clone(),
            revocations: identity::grouping_revocations(entry, tenant, grouping, now),
        }))
    }

    fn replace_keys(&self, tenant: &TenantId, key: &VerifyingKey) -> Result<Decision, Refused> {
        check::key_id(&key.kid)?;
        let entry = self.initialized(tenant)?;
        if entry.keys.iter().any(|held| held.kid == key.kid) {
            let kid = key.kid.clone();
            return Err(Conflict::KeyExists { kid }.into());
        }
        let tenant_id = tenant.clone();
        let key = key.clone();
        Ok(Decision::Change(Event::KeyReplaced { tenant_id, key }))
    }
}

fn same_or_conflict(alike: bool, kind: Kind, name: &str) -> Result<Decision, Refused> {
    if alike {
        return Ok(Decision::Unchanged);
    }
    Err(Conflict::Different {
        names: vec![format!("{kind} `{name}`")],
    }
    .into())
}

fn named(display_name: Option<&String>, name: &str) -> String {
    display_name.map_or_else(|| name.to_owned(), Clone::clone)
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

fn has_key(entry: &TenantEntry, kid: &str) -> Result<(), Missing> {
    if entry.keys.iter().any(|key| key.kid == kid) {
        return Ok(());
    }
    Err(Missing::new(Kind::Key, kid))
}

/// Fails if the count `held` has reached `limit`.
pub(crate) fn check_limit(what: &'static str, held: usize, limit: usize) -> Result<(), Refused> {
    if held < limit {
        return Ok(());
    }
    Err(Conflict::Full { what, limit }.into())
}
