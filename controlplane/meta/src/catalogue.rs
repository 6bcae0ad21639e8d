//! The catalogue's state, and how events change it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use felix_model::{CacheName, Incarnation, Namespace, StreamName, TenantId, TimeMs};
use serde::{Deserialize, Serialize};

use crate::audit::{ChainHead, Retention};
use crate::certificates::Certificates;
use crate::change::{Changed, changes};
use crate::cluster::{Cluster, Position};
use crate::event::{ENTRY_VERSION, Entry, Event, VERSION_WITHOUT_BROKERS};
use crate::history::History;
use crate::identity::{
    IssuerRecord, PrincipalRecord, QuotaLimits, QuotaScope, Quotas, Revocations, ServiceAccounts,
    Sessions,
};
use crate::lookup::{Kind, Missing};
use crate::recent::Recent;
use crate::record::{CacheRecord, Grouping, Policy, StreamRecord, VerifyingKey};
use crate::rule_migration::RULES_MIGRATED;
use crate::shared::{SharedMap, SharedSet};
use crate::shelf::Shelf;
use crate::template::{TemplateEntry, Templates};

/// The number of events applied to a catalogue. The empty catalogue has revision 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision after the next event.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// All tenants, their resources and the cluster's brokers, at one revision.
///
/// Clones share their data, and a change copies only the shared nodes on its path. A snapshot is the whole catalogue,
/// serialised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalogue {
    pub(crate) revision: Revision,
    pub(crate) sequences: Sequences,
    pub(crate) tenants: SharedMap<TenantId, Arc<TenantEntry>>,
    /// The head of the cluster's audit chain.
    #[serde(default, skip_serializing_if = "ChainHead::is_empty")]
    pub(crate) chain: ChainHead,
    #[serde(default, skip_serializing_if = "crate::cluster::is_default")]
    pub(crate) cluster: Cluster,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certificates: Option<Arc<Certificates>>,
    #[serde(default, skip_serializing_if = "crate::cluster::is_default")]
    pub(crate) remote: History,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retention_held_until: Option<TimeMs>,
    #[serde(default, skip_serializing_if = "crate::cluster::is_default")]
    pub(crate) audit_retention: Retention,
    #[serde(skip)]
    pub(crate) recent: Recent,
}

/// The number of changes in each change feed of the published API. Each count is also the sequence number of that
/// feed's next change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequences {
    /// Changes to tenants.
    pub tenants: u64,
    /// Changes to namespaces.
    pub namespaces: u64,
    /// Changes to streams.
    pub streams: u64,
    /// Changes to caches.
    pub caches: u64,
}

impl Sequences {
    /// The counter of the feed that a change belongs to.
    pub fn of(&mut self, changed: &Changed) -> &mut u64 {
        match changed {
            Changed::Tenant(..) => &mut self.tenants,
            Changed::Namespace(..) => &mut self.namespaces,
            Changed::Stream(..) => &mut self.streams,
            Changed::Cache(..) => &mut self.caches,
        }
    }
}

/// One tenant and all it owns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantEntry {
    pub display_name: String,
    /// The revision at which the tenant was created. It distinguishes the tenant from an earlier one of the same name.
    /// It is 0 if the catalogue was read from an older release's snapshot.
    #[serde(default)]
    pub created: Revision,
    /// Whether it was initialised, which happens once.
    pub initialized: bool,
    /// The id of the key that signs new tokens; empty before the tenant is initialised.
    pub current_key: String,
    /// All keys that can verify the tenant's tokens, oldest first.
    pub keys: Vec<VerifyingKey>,
    /// Its rules. Shared, so that a change elsewhere in the tenant does not copy them.
    pub policies: Arc<SharedSet<Policy>>,
    /// Whether `stream.subscribe` has stopped implying `group.consume` in its rules. Not sent to nodes.
    #[serde(default, skip_serializing_if = "crate::cluster::is_default")]
    pub(crate) rules_migrated: bool,
    /// Its role assignments, shared like the rules.
    pub groupings: Arc<SharedSet<Grouping>>,
    pub namespaces: SharedMap<Namespace, Arc<NamespaceEntry>>,
    /// The identity providers it trusts, by their `iss`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub issuers: BTreeMap<String, IssuerRecord>,
    /// The principals that have signed in, by id. Not sent to nodes.
    #[serde(default, skip_serializing_if = "Shelf::is_empty")]
    pub principals: Shelf<PrincipalRecord>,
    /// Its service accounts, by name. Not sent to nodes.
    #[serde(default, skip_serializing_if = "ServiceAccounts::is_empty")]
    pub service_accounts: ServiceAccounts,
    /// The names of its disabled service accounts. Only nodes have these, in place of the accounts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) disabled_accounts: BTreeSet<String>,
    /// Its sessions. Not sent to nodes.
    #[serde(default, skip_serializing_if = "Sessions::is_empty")]
    pub sessions: Sessions,
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    pub revocations: Revocations,
    #[serde(default, skip_serializing_if = "Quotas::is_empty")]
    pub quotas: Quotas,
    /// The head of its audit chain. Not sent to nodes.
    #[serde(default, skip_serializing_if = "ChainHead::is_empty")]
    pub(crate) chain: ChainHead,
}

/// One namespace and all that is in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceEntry {
    pub display_name: String,
    pub streams: SharedMap<StreamName, Arc<StreamRecord>>,
    /// Its caches. A cache and a stream may have the same name.
    pub caches: SharedMap<CacheName, Arc<CacheRecord>>,
    /// Its room templates.
    #[serde(default, skip_serializing_if = "Templates::is_empty")]
    pub templates: Templates,
}

impl Catalogue {
    /// The number of events applied so far.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision together with its epoch.
    #[must_use]
    pub const fn position(&self) -> Position {
        Position {
            epoch: self.cluster.epoch(),
            revision: self.revision,
        }
    }

    /// The incarnation for resources that the next event creates. It is the next revision plus the epoch. A restore
    /// sets the revision back but raises the epoch, so an incarnation is never reused.
    #[must_use]
    pub const fn next_incarnation(&self) -> Incarnation {
        Incarnation(self.revision.next().0 + self.cluster.epoch())
    }

    /// How many changes each published feed has carried.
    #[must_use]
    pub const fn sequences(&self) -> Sequences {
        self.sequences
    }

    /// The brokers and their shards.
    #[must_use]
    pub const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The format version of a snapshot of this state; see [`ENTRY_VERSION`].
    #[must_use]
    pub fn version(&self) -> u16 {
        if self.cluster.is_empty() && self.cluster.epoch() == 0 {
            VERSION_WITHOUT_BROKERS
        } else {
            ENTRY_VERSION
        }
    }

    /// All tenants, by name.
    pub fn tenants(&self) -> impl Iterator<Item = (&TenantId, &Arc<TenantEntry>)> {
        self.tenants.iter()
    }

    /// One tenant.
    #[must_use]
    pub fn tenant(&self, tenant: &str) -> Option<&Arc<TenantEntry>> {
        self.tenants.get(tenant)
    }

    /// One namespace.
    #[must_use]
    pub fn namespace(&self, tenant: &str, namespace: &str) -> Option<&Arc<NamespaceEntry>> {
        self.tenants.get(tenant)?.namespaces.get(namespace)
    }

    /// One stream. Costs three map look-ups and allocates nothing.
    #[must_use]
    pub fn stream(
        &self,
        tenant: &str,
        namespace: &str,
        stream: &str,
    ) -> Option<&Arc<StreamRecord>> {
        self.namespace(tenant, namespace)?.streams.get(stream)
    }

    /// One cache. Costs three map look-ups and allocates nothing.
    #[must_use]
    pub fn cache(&self, tenant: &str, namespace: &str, cache: &str) -> Option<&Arc<CacheRecord>> {
        self.namespace(tenant, namespace)?.caches.get(cache)
    }

    /// Every stream of every tenant.
    pub fn streams(&self) -> impl Iterator<Item = &Arc<StreamRecord>> {
        self.namespaces()
            .flat_map(|(_, _, space)| space.streams.values())
    }

    /// Every cache of every tenant.
    pub fn caches(&self) -> impl Iterator<Item = &Arc<CacheRecord>> {
        self.namespaces()
            .flat_map(|(_, _, space)| space.caches.values())
    }

    /// Every namespace of every tenant.
    pub fn namespaces(
        &self,
    ) -> impl Iterator<Item = (&TenantId, &Namespace, &Arc<NamespaceEntry>)> {
        self.tenants
            .iter()
            .flat_map(|(tenant, entry)| entry.namespaces.iter().map(move |(n, e)| (tenant, n, e)))
    }

    /// The limits for a principal in a namespace; see [`Quotas::effective`]. An unknown tenant has no limits.
    #[must_use]
    pub fn effective(
        &self,
        tenant: &str,
        namespace: Option<&str>,
        principal: Option<&str>,
    ) -> QuotaLimits {
        self.tenant(tenant)
            .map_or_else(QuotaLimits::default, |entry| {
                entry.quotas.effective(namespace, principal)
            })
    }

    /// Returns the catalogue that is sent to nodes. It has no sessions, principals, service accounts or audit chains.
    #[must_use]
    pub fn for_nodes(&self) -> Self {
        let tenants = self.tenants.iter().map(|(tenant, entry)| {
            let disabled = entry.service_accounts.iter().filter(|(_, it)| it.disabled);
            let mut disabled_accounts = entry.disabled_accounts.clone();
            disabled_accounts.extend(disabled.map(|(name, _)| name.to_owned()));
            let stripped = TenantEntry {
                disabled_accounts,
                principals: Shelf::default(),
                service_accounts: ServiceAccounts::default(),
                sessions: Sessions::default(),
                chain: ChainHead::default(),
                rules_migrated: false,
                ..TenantEntry::clone(entry)
            };
            (tenant.clone(), Arc::new(stripped))
        });
        Self {
            revision: self.revision,
            sequences: self.sequences,
            tenants: tenants.collect(),
            cluster: self.cluster.clone(),
            certificates: None,
            remote: self.remote.clone(),
            retention_held_until: self.retention_held_until,
            audit_retention: Retention::default(),
            recent: Recent::default(),
            chain: ChainHead::default(),
        }
    }

    pub(crate) fn find_tenant(&self, tenant: &str) -> Result<&Arc<TenantEntry>, Missing> {
        self.tenants
            .get(tenant)
            .ok_or_else(|| Missing::new(Kind::Tenant, tenant))
    }

    pub(crate) fn find_namespace(
        &self,
        tenant: &str,
        namespace: &str,
    ) -> Result<&Arc<NamespaceEntry>, Missing> {
        self.find_tenant(tenant)?
            .namespaces
            .get(namespace)
            .ok_or_else(|| Missing::new(Kind::Namespace, namespace))
    }

    /// Applies an entry's event and advances the audit chains.
    pub fn apply_entry(&mut self, entry: &Entry) {
        if entry.audit_retention_seconds.is_some() {
            self.audit_retention.seconds = entry.audit_retention_seconds;
        }
        self.apply(&entry.event);
        let Some(audit) = &entry.audit else { return };
        self.chain = audit.cluster.head();
        if let (Some(tenant), Some(link)) = (entry.event.tenant_id(), &audit.tenant) {
            self.change_tenant(tenant, |held| held.chain = link.head());
        }
    }

    /// Applies an event that was decided on this state. It cannot fail.
    ///
    /// The event alone determines the change. The tenant and namespace that it names exist, because it was decided on
    /// this state. If they are missing anyway, only the revision advances, so two replays of one ledger still agree.
    pub fn apply(&mut self, event: &Event) {
        let tenant = event.tenant_id().map(TenantId::as_str);
        let before = match tenant {
            Some(crate::installation::TENANT) => self.installation().cloned(),
            _ => None,
        };
        self.apply_event(event);
        if let Some(before) = before {
            self.revoke_operators(&before.revocations);
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`apply_identity` handles the other events"
    )]
    fn apply_event(&mut self, event: &Event) {
        self.recent.note_event(event);
        for change in changes(self, event) {
            self.recent.note_record(&change.changed);
            self.note_deleted_history(&change.changed);
            *self.sequences.of(&change.changed) += 1;
            if let Some((resource, incarnation)) = self.deletion(change.changed) {
                self.cluster.delete(resource, incarnation);
            }
        }
        self.revision = self.revision.next();
        self.cluster.apply(event, self.revision);
        self.remote.apply(event);
        match event {
            Event::RetentionHeld { until_ms } => self.retention_held_until = *until_ms,
            Event::AuditRetentionSet { seconds } => self.audit_retention.seconds = *seconds,
            Event::AuditExpired { through } => self.audit_retention.expired_through = *through,
            Event::TenantCreated { tenant } => {
                self.ensure_tenant(&tenant.tenant_id);
                self.change_tenant(&tenant.tenant_id, |entry| {
                    entry.display_name.clone_from(&tenant.display_name)
                });
            }
            Event::TenantDeleted { tenant_id } => {
                self.tenants.remove(tenant_id);
            }
            Event::TenantInitialized {
                tenant,
                key,
                policies,
                groupings,
                issuers,
            } => {
                self.ensure_tenant(&tenant.tenant_id);
                self.change_tenant(&tenant.tenant_id, |entry| {
                    entry.display_name.clone_from(&tenant.display_name);
                    entry.initialized = true;
                    entry.current_key.clone_from(&key.kid);
                    entry.keys = vec![key.clone()];
                    entry.policies = Arc::new(policies.iter().cloned().collect());
                    entry.groupings = Arc::new(groupings.iter().cloned().collect());
                    let named = |issuer: &IssuerRecord| (issuer.issuer.clone(), issuer.clone());
                    entry.issuers = issuers.iter().map(named).collect();
                });
            }
            Event::NamespaceCreated { namespace } => {
                self.change_tenant(&namespace.tenant_id, |tenant| {
                    tenant.namespaces.ensure(&namespace.namespace)
                });
                self.change_namespace(&namespace.tenant_id, &namespace.namespace, |space| {
                    space.display_name.clone_from(&namespace.display_name)
                });
            }
            Event::NamespaceDeleted {
                tenant_id,
                namespace,
            } => {
                self.change_tenant(tenant_id, |tenant| {
                    tenant.namespaces.remove(namespace);
                    tenant
                        .quotas
                        .remove(&QuotaScope::Namespace(namespace.clone()));
                });
            }
            Event::ResourcesCreated {
                streams, caches, ..
            } => {
                streams.iter().for_each(|stream| self.put_stream(stream));
                caches.iter().for_each(|cache| self.put_cache(cache));
            }
            Event::TemplateSet { .. }
            | Event::TemplateRemoved { .. }
            | Event::RoomOpened { .. } => self.apply_template(event),
            Event::StreamUpdated { stream, .. } => self.put_stream(stream),
            Event::CacheUpdated { cache, .. } => self.put_cache(cache),
            Event::StreamDeleted {
                tenant_id,
                namespace,
                stream,
                ..
            } => {
                self.change_namespace(tenant_id, namespace, |space| {
                    space.streams.remove(stream);
                    space.forget_if_empty(stream.as_str());
                });
            }
            Event::CacheDeleted {
                tenant_id,
                namespace,
                cache,
                ..
            } => {
                self.change_namespace(tenant_id, namespace, |space| {
                    space.caches.remove(cache);
                    space.forget_if_empty(cache.as_str());
                });
            }
            Event::KeyStaged { tenant_id, key } => {
                self.change_tenant(tenant_id, |tenant| tenant.keys.push(key.clone()));
            }
            Event::KeyActivated { tenant_id, kid } => {
                self.change_tenant(tenant_id, |tenant| tenant.current_key.clone_from(kid));
            }
            Event::KeyReplaced { tenant_id, key } => {
                self.change_tenant(tenant_id, |tenant| {
                    tenant.current_key.clone_from(&key.kid);
                    tenant.keys = vec![key.clone()];
                });
            }
            Event::KeyRetired { tenant_id, kid } => {
                self.change_tenant(tenant_id, |tenant| {
                    tenant.keys.retain(|key| key.kid != *kid)
                });
            }
            Event::PolicyAdded { tenant_id, policy } => {
                self.change_policies(tenant_id, |all| all.insert(policy.clone()));
            }
            Event::PolicyRemoved {
                tenant_id,
                policy,
                revocations,
            } => {
                self.change_policies(tenant_id, |all| all.remove(policy));
                self.change_tenant(tenant_id, |tenant| tenant.add_revocations(revocations));
            }
            Event::GroupingAdded {
                tenant_id,
                grouping,
            } => {
                self.change_groupings(tenant_id, |all| all.insert(grouping.clone()));
            }
            Event::GroupingRemoved {
                tenant_id,
                grouping,
                revocations,
            } => {
                self.change_groupings(tenant_id, |all| all.remove(grouping));
                self.change_tenant(tenant_id, |tenant| tenant.add_revocations(revocations));
            }
            Event::Audited {
                tenant_id: Some(tenant_id),
                records,
            } if records.iter().any(|record| record.what == RULES_MIGRATED) => {
                self.change_tenant(tenant_id, |tenant| tenant.rules_migrated = true);
            }
            Event::CertificatesChanged { certificates } => {
                self.certificates = Some(Arc::new(certificates.clone()));
            }
            other => {
                if let Some(tenant) = other.tenant_id() {
                    self.change_tenant(tenant, |entry| entry.apply_identity(other));
                }
            }
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the caller passes only template events"
    )]
    fn apply_template(&mut self, event: &Event) {
        match event {
            Event::TemplateSet { template } => {
                self.change_namespace(&template.tenant_id, &template.namespace, |space| {
                    let held = space.templates.get(&template.template);
                    let rooms = held.map_or_else(SharedSet::default, |held| held.rooms.clone());
                    let record = template.clone();
                    let entry = Arc::new(TemplateEntry { record, rooms });
                    space.templates.insert(template.template.clone(), entry);
                });
            }
            Event::TemplateRemoved {
                tenant_id,
                namespace,
                template,
            } => self.change_namespace(tenant_id, namespace, |space| {
                space.templates.remove(template);
            }),
            Event::RoomOpened {
                tenant_id,
                namespace,
                template,
                scope,
                streams,
                caches,
                ..
            } => {
                streams.iter().for_each(|stream| self.put_stream(stream));
                caches.iter().for_each(|cache| self.put_cache(cache));
                self.change_namespace(tenant_id, namespace, |space| {
                    if let Some(entry) = space.templates.get_mut(template) {
                        Arc::make_mut(entry).rooms.insert(scope.clone());
                    }
                });
            }
            _ => {}
        }
    }

    fn change_policies(&mut self, tenant: &TenantId, change: impl FnOnce(&mut SharedSet<Policy>)) {
        self.change_tenant(tenant, |entry| {
            change(Arc::make_mut(&mut entry.policies));
        });
    }

    fn change_groupings(
        &mut self,
        tenant: &TenantId,
        change: impl FnOnce(&mut SharedSet<Grouping>),
    ) {
        self.change_tenant(tenant, |entry| {
            change(Arc::make_mut(&mut entry.groupings));
        });
    }

    fn put_stream(&mut self, stream: &Arc<StreamRecord>) {
        self.change_namespace(&stream.tenant_id, &stream.namespace, |space| {
            space
                .streams
                .insert(stream.stream.clone(), Arc::clone(stream));
        });
    }

    fn put_cache(&mut self, cache: &Arc<CacheRecord>) {
        self.change_namespace(&cache.tenant_id, &cache.namespace, |space| {
            space.caches.insert(cache.cache.clone(), Arc::clone(cache));
        });
    }

    fn ensure_tenant(&mut self, tenant: &TenantId) {
        if self.tenants.get(tenant.as_str()).is_none() {
            let revision = self.revision;
            self.tenants.ensure(tenant);
            self.change_tenant(tenant, |entry| entry.created = revision);
        }
    }

    pub(crate) fn change_tenant(
        &mut self,
        tenant: &TenantId,
        change: impl FnOnce(&mut TenantEntry),
    ) {
        if let Some(entry) = self.tenants.get_mut(tenant) {
            change(Arc::make_mut(entry));
        }
    }

    fn change_namespace(
        &mut self,
        tenant: &TenantId,
        namespace: &Namespace,
        change: impl FnOnce(&mut NamespaceEntry),
    ) {
        self.change_tenant(tenant, |entry| {
            if let Some(space) = entry.namespaces.get_mut(namespace) {
                change(Arc::make_mut(space));
            }
        });
    }
}
