//! Tracks one tenant's usage in total, by namespace and by principal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use felix_meta::{QuotaLimits, QuotaScope, StorageReport};
use felix_model::TenantId;
use parking_lot::{Mutex, MutexGuard};

use super::scope::Scope;
use super::{Exceeded, ListedTenant, Purpose};
use crate::limits::{AHEAD_MS_MAX, PRINCIPALS_LISTED_MAX, WRITE_SETTLES};
use crate::logs::cache::upkeep::CacheUsage;
use crate::operations::fair_queue::RateLimit;

/// What a tenant may write beside its publish quotas, to finish or free work.
const RESERVE_BYTES_PER_SECOND: u64 = 1024 * 1024;
const RESERVE_RECORDS_PER_SECOND: u64 = 1_000;

/// One tenant's usage of this broker.
#[derive(Debug)]
pub(crate) struct TenantUse {
    tenant: TenantId,
    started: Instant,
    /// Whether any scope has a rate limit. If none does, writes skip the lock.
    rated: AtomicBool,
    /// Whether any scope has a `cache_bytes` quota.
    caches_bounded: AtomicBool,
    /// Whether any scope has a `counters` quota.
    counters_bounded: AtomicBool,
    /// Whether any scope has a `storage_bytes` quota.
    storage_bounded: AtomicBool,
    refused: AtomicU64,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// The rate limit from this broker's configuration.
    configured: Option<RateLimit>,
    /// The rate that only finishing and freeing work may use, before it counts against the rate limits.
    reserve: RateLimit,
    quotas: felix_meta::Quotas,
    all: Scope,
    namespaces: BTreeMap<String, Scope>,
    principals: BTreeMap<Arc<str>, Scope>,
}

/// The namespace and principal that a request is charged to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct User<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) principal: &'a Arc<str>,
}

/// The amounts that one or more writes count against quotas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) bytes: u64,
    pub(crate) records: u64,
    pub(crate) cache_bytes: u64,
}

/// Costs by namespace. Costs that belong to no namespace are stored under the empty name.
pub(crate) type Costs<'a> = BTreeMap<&'a str, Cost>;

impl std::ops::AddAssign for Cost {
    fn add_assign(&mut self, more: Self) {
        self.bytes += more.bytes;
        self.records += more.records;
        self.cache_bytes += more.cache_bytes;
    }
}

impl TenantUse {
    /// `bytes` and `messages` are the configured rates per second. 0 means no limit.
    pub(super) fn new(tenant: TenantId, bytes: u64, messages: u64, started: Instant) -> Self {
        let now = started.elapsed();
        let configured = (bytes > 0 || messages > 0).then(|| RateLimit::new(bytes, messages, now));
        Self {
            tenant,
            started,
            rated: AtomicBool::new(configured.is_some()),
            caches_bounded: AtomicBool::new(false),
            counters_bounded: AtomicBool::new(false),
            storage_bounded: AtomicBool::new(false),
            refused: AtomicU64::new(0),
            inner: Mutex::new(Inner {
                configured,
                reserve: RateLimit::new(RESERVE_BYTES_PER_SECOND, RESERVE_RECORDS_PER_SECOND, now),
                quotas: felix_meta::Quotas::default(),
                all: Scope::new(QuotaLimits::default(), now),
                namespaces: BTreeMap::new(),
                principals: BTreeMap::new(),
            }),
        }
    }

    /// Applies new quotas.
    pub(super) fn set(&self, quotas: &felix_meta::Quotas) {
        let now = self.now();
        let mut inner = self.lock();
        if inner.quotas == *quotas {
            return;
        }
        inner.quotas = quotas.clone();
        let of_tenant = quotas.get(&QuotaScope::Tenant).unwrap_or_default();
        inner.all.set(of_tenant, now);
        for (name, scope) in &mut inner.namespaces {
            let limits = quotas.namespaces().find(|(held, _)| held == name);
            scope.set(
                limits.map_or_else(QuotaLimits::default, |(_, limits)| limits),
                now,
            );
        }
        for (name, limits) in quotas.namespaces() {
            let scope = inner.namespaces.entry(name.to_owned());
            scope.or_insert_with(|| Scope::new(limits, now));
        }
        for (id, scope) in &mut inner.principals {
            let limits = quotas.get(&QuotaScope::Principal(id.to_string()));
            scope.set(limits.unwrap_or_default(), now);
        }
        for (id, limits) in quotas.principals() {
            let scope = inner.principals.entry(id.into());
            scope.or_insert_with(|| Scope::new(limits, now));
        }
        inner.principals.retain(|_, scope| !scope.is_idle());
        let rated = inner.configured.is_some() || inner.scopes().any(Scope::is_rated);
        let bounded = inner
            .scopes()
            .any(|scope| scope.limits().cache_bytes.is_some());
        let counted = inner.scopes().any(|it| it.limits().counters.is_some());
        self.counters_bounded.store(counted, Ordering::Relaxed);
        let stored = inner.scopes().any(|it| it.limits().storage_bytes.is_some());
        self.storage_bounded.store(stored, Ordering::Relaxed);
        self.rated.store(rated, Ordering::Relaxed);
        self.caches_bounded.store(bounded, Ordering::Relaxed);
    }

    /// Whether any quota applies to the size of a write.
    pub(crate) fn limits_writes(&self) -> bool {
        let flags = [&self.rated, &self.caches_bounded, &self.storage_bounded];
        flags.iter().any(|flag| flag.load(Ordering::Relaxed))
    }

    /// Charges a write to the reserve of the rate limits, if `purpose` allows that and there is room. If this returns
    /// `false`, the caller charges the rate limits.
    pub(crate) fn write_from_reserve(&self, bytes: u64, records: u64, purpose: Purpose) -> bool {
        purpose != Purpose::Start
            && self.rated.load(Ordering::Relaxed)
            && self.lock().spend_reserve(bytes, records, self.now())
    }

    /// Charges a write to every rate limit that applies to it.
    pub(crate) fn write(&self, by: User<'_>, bytes: u64, records: u64) -> Result<(), Exceeded> {
        if !self.rated.load(Ordering::Relaxed) {
            return Ok(());
        }
        let now = self.now();
        self.judge(|inner| {
            inner.waits(by, now).map_or(Ok(()), Err)?;
            inner.spend(by, bytes, records);
            Ok(())
        })
    }

    /// Charges a write for a client that throttles itself afterwards. Such a client may run up to [`AHEAD_MS_MAX`]
    /// ahead of its rate. Returns how many milliseconds it must pause.
    pub(crate) fn write_ahead(
        &self,
        by: User<'_>,
        bytes: u64,
        records: u64,
    ) -> Result<u64, Exceeded> {
        if !self.rated.load(Ordering::Relaxed) {
            return Ok(0);
        }
        let now = self.now();
        let mut owed_ms = 0;
        self.judge(|inner| {
            let wait = inner.waits(by, now);
            wait.filter(|wait| !wait.is_over_within(AHEAD_MS_MAX))
                .map_or(Ok(()), Err)?;
            inner.spend(by, bytes, records);
            owed_ms = inner.waits(by, now).map_or(0, |wait| wait.wait_ms());
            Ok(())
        })?;
        Ok(owed_ms)
    }

    /// Like [`Self::write_ahead`], for writes to several namespaces. Either all are charged or none is. An exceeded
    /// rate limit refuses the writes only if `may_refuse` returns true for it.
    pub(crate) fn write_together<'a>(
        &self,
        principal: &Arc<str>,
        costs: impl FnOnce() -> Costs<'a>,
        purpose: Purpose,
        may_refuse: impl Fn(&Exceeded) -> bool,
    ) -> Result<u64, Exceeded> {
        if !self.rated.load(Ordering::Relaxed) && !self.caches_bounded.load(Ordering::Relaxed) {
            return Ok(0);
        }
        let costs = costs();
        let now = self.now();
        let mut owed_ms = 0;
        let parts = costs.iter().map(|(&namespace, cost)| {
            (
                User {
                    namespace,
                    principal,
                },
                cost,
            )
        });
        let mut total = Cost::default();
        costs.values().for_each(|cost| total += *cost);
        let cached = parts.clone().filter(|(_, cost)| cost.cache_bytes > 0);
        self.judge(|inner| {
            for (by, cost) in cached.clone() {
                let all = &inner.all;
                all.room_in_caches(&QuotaScope::Tenant, total.cache_bytes, purpose)?;
                inner.room_in_caches(by, cost.cache_bytes, purpose)?;
            }
            if purpose == Purpose::Start || !inner.spend_reserve(total.bytes, total.records, now) {
                for (by, _) in parts.clone() {
                    let wait = inner.waits(by, now).filter(&may_refuse);
                    wait.filter(|wait| !wait.is_over_within(AHEAD_MS_MAX))
                        .map_or(Ok(()), Err)?;
                }
                for (by, cost) in parts {
                    inner.spend(by, cost.bytes, cost.records);
                    owed_ms = owed_ms.max(inner.waits(by, now).map_or(0, |wait| wait.wait_ms()));
                }
            }
            cached.for_each(|(by, cost)| inner.grow_caches(by, cost.cache_bytes, now));
            Ok(())
        })?;
        Ok(owed_ms)
    }

    /// Charges a cache write to every rate limit, and charges `adds` bytes to the `cache_bytes` quotas.
    pub(crate) fn write_to_cache(
        &self,
        by: User<'_>,
        bytes: u64,
        adds: u64,
    ) -> Result<(), Exceeded> {
        if adds > 0 && self.caches_bounded.load(Ordering::Relaxed) {
            self.judge(|inner| inner.room_in_caches(by, adds, Purpose::Start))?;
        }
        self.write(by, bytes, 1)?;
        if adds > 0 && self.caches_bounded.load(Ordering::Relaxed) {
            self.lock().grow_caches(by, adds, self.now());
        }
        Ok(())
    }

    /// Counts a write towards the `storage_bytes` quotas, unless one of them is used up. `bytes` gives the size of all its
    /// copies, and is called only if there is such a quota.
    #[inline]
    pub(crate) fn store(
        &self,
        namespace: &str,
        purpose: Purpose,
        bytes: impl FnOnce() -> u64,
    ) -> Result<(), Exceeded> {
        if !self.storage_bounded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let bytes = bytes();
        let now = self.now();
        self.judge(|inner| {
            inner.room_in_storage(namespace, purpose)?;
            let scopes = inner.storage_scopes(namespace);
            scopes.for_each(|scope| scope.store(bytes, purpose, now));
            Ok(())
        })
    }

    /// Whether [`Self::store`] would accept a write that finishes work.
    pub(crate) fn has_room_to_finish(&self, namespace: &str) -> bool {
        let room = || self.lock().room_in_storage(namespace, Purpose::Finish);
        !self.storage_bounded.load(Ordering::Relaxed) || room().is_ok()
    }

    /// Counts a write that cannot be refused against the reserve of each storage quota that is used up.
    pub(crate) fn store_in_reserve(&self, namespace: &str, bytes: u64) {
        if self.storage_bounded.load(Ordering::Relaxed) {
            self.lock()
                .storage_scopes(namespace)
                .filter(|scope| scope.is_storage_full())
                .for_each(|scope| scope.store(bytes, Purpose::Finish, self.now()));
        }
    }

    /// How many percent are used of the fullest storage quota that applies to a namespace.
    pub(crate) fn storage_percent(&self, namespace: &str) -> u64 {
        if !self.storage_bounded.load(Ordering::Relaxed) {
            return 0;
        }
        let inner = self.lock();
        let of_namespace = inner
            .namespaces
            .get(namespace)
            .and_then(Scope::storage_percent);
        inner.all.storage_percent().max(of_namespace).unwrap_or(0)
    }

    pub(super) fn measured_storage(&self, report: &StorageReport) {
        let now = self.now();
        let age = Duration::from_millis(report.age_ms) + WRITE_SETTLES;
        let bytes = |namespace| report.usage(self.tenant.as_str(), namespace).total();
        let Inner {
            all, namespaces, ..
        } = &mut *self.lock();
        all.measured_storage(bytes(None), age, now);
        for (name, scope) in namespaces {
            scope.measured_storage(bytes(Some(name)), age, now);
        }
    }

    /// Whether any scope has a `counters` quota.
    pub(crate) fn limits_counters(&self) -> bool {
        self.counters_bounded.load(Ordering::Relaxed)
    }

    /// Counts new counters against the `counters` quotas.
    pub(crate) fn create_counters(&self, namespace: &str, count: u64) -> Result<(), Exceeded> {
        let now = self.now();
        self.judge(|inner| {
            inner.all.room_for_counters(&QuotaScope::Tenant, count)?;
            let scope = inner.namespace(namespace, now);
            scope.room_for_counters(&scope_of_namespace(namespace), count)?;
            scope.counters += count;
            inner.all.counters += count;
            Ok(())
        })
    }

    /// Counts a subscription or a watch against the quotas.
    pub(crate) fn open_reader(self: &Arc<Self>, by: User<'_>) -> Result<OpenReader, Exceeded> {
        let now = self.now();
        self.judge(|inner| {
            inner.all.room_for_subscription(&QuotaScope::Tenant)?;
            let scope = scope_of_namespace(by.namespace);
            let namespace = inner.namespace(by.namespace, now);
            namespace.room_for_subscription(&scope)?;
            let scope = scope_of_principal(by.principal);
            let principal = inner.principal(by.principal, now);
            let judged = principal.room_for_subscription(&scope);
            if judged.is_ok() {
                inner.count_reader(by, now, |count| *count += 1);
            } else {
                inner.forget_if_idle(by.principal);
            }
            judged
        })?;
        Ok(OpenReader {
            used: Arc::clone(self),
            namespace: by.namespace.to_owned(),
            principal: Arc::clone(by.principal),
        })
    }

    /// Counts a connection of the tenant.
    pub(crate) fn enter(self: &Arc<Self>) -> Result<Present, Exceeded> {
        self.judge(|inner| {
            inner.all.room_for_connection(&QuotaScope::Tenant)?;
            inner.all.connections += 1;
            Ok(())
        })?;
        Ok(Present {
            used: Arc::clone(self),
            principals: Vec::new(),
        })
    }

    /// Stores the measured cache bytes and counters of the tenant's namespaces.
    pub(super) fn measured(&self, held: impl Iterator<Item = (String, CacheUsage)>) {
        let now = self.now();
        let mut inner = self.lock();
        inner.all.cache_bytes = 0;
        inner.all.counters = 0;
        for scope in inner.namespaces.values_mut() {
            scope.cache_bytes = 0;
            scope.counters = 0;
        }
        for (namespace, CacheUsage { bytes, counters }) in held {
            inner.all.cache_bytes = inner.all.cache_bytes.saturating_add(bytes);
            inner.all.counters += counters;
            let scope = inner.namespace(&namespace, now);
            scope.cache_bytes = bytes;
            scope.counters = counters;
        }
    }

    pub(super) fn listing(&self) -> ListedTenant {
        let inner = self.lock();
        let mut all = inner.all.listing(None);
        all.connections = Some(inner.all.connections);
        all.cache_bytes = Some(inner.all.cache_bytes);
        all.counters = Some(inner.all.counters);
        let namespaces = inner.namespaces.iter().map(|(name, scope)| {
            let mut listed = scope.listing(Some(name));
            listed.cache_bytes = Some(scope.cache_bytes);
            listed.counters = Some(scope.counters);
            listed
        });
        let principals = inner.principals.iter().map(|(id, scope)| {
            let mut listed = scope.listing(Some(id));
            listed.connections = Some(scope.connections);
            listed
        });
        ListedTenant {
            tenant: self.tenant.to_string(),
            refused: self.refused.load(Ordering::Relaxed),
            all,
            namespaces: namespaces.collect(),
            principals: principals.take(PRINCIPALS_LISTED_MAX).collect(),
            truncated: inner.principals.len() > PRINCIPALS_LISTED_MAX,
        }
    }

    fn judge(
        &self,
        judge: impl FnOnce(&mut Inner) -> Result<(), Exceeded>,
    ) -> Result<(), Exceeded> {
        let judged = judge(&mut self.lock());
        if judged.is_err() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        judged
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn scopes(&self) -> impl Iterator<Item = &Scope> {
        let rest = self.namespaces.values().chain(self.principals.values());
        std::iter::once(&self.all).chain(rest)
    }

    fn namespace(&mut self, name: &str, now: Duration) -> &mut Scope {
        let Self {
            namespaces, quotas, ..
        } = self;
        if !namespaces.contains_key(name) {
            let limits = quotas.namespaces().find(|(held, _)| *held == name);
            let limits = limits.map_or_else(QuotaLimits::default, |(_, limits)| limits);
            namespaces.insert(name.to_owned(), Scope::new(limits, now));
        }
        namespaces
            .entry(name.to_owned())
            .or_insert_with(|| Scope::new(QuotaLimits::default(), now))
    }

    fn principal(&mut self, id: &Arc<str>, now: Duration) -> &mut Scope {
        let Self {
            principals, quotas, ..
        } = self;
        principals.entry(Arc::clone(id)).or_insert_with(|| {
            let limits = quotas.get(&QuotaScope::Principal(id.to_string()));
            Scope::new(limits.unwrap_or_default(), now)
        })
    }

    /// The rate limit that blocks a write now. If several do, returns the one with the longest wait.
    fn waits(&mut self, by: User<'_>, now: Duration) -> Option<Exceeded> {
        let configured = self.configured.as_mut().and_then(|rate| {
            let waits = rate.waits(now);
            let wait_ms = waits.bytes_ms.max(waits.messages_ms);
            (wait_ms > 0).then_some(Exceeded::Configured { wait_ms })
        });
        let of_tenant = self.all.wait(&QuotaScope::Tenant, now).err();
        let namespace = self.namespaces.get_mut(by.namespace);
        let of_namespace = namespace
            .filter(|scope| scope.is_rated())
            .and_then(|scope| scope.wait(&scope_of_namespace(by.namespace), now).err());
        let principal = self.principals.get_mut(by.principal);
        let of_principal = principal
            .filter(|scope| scope.is_rated())
            .and_then(|scope| scope.wait(&scope_of_principal(by.principal), now).err());
        let waits = [of_principal, of_namespace, of_tenant, configured];
        waits.into_iter().flatten().max_by_key(Exceeded::wait_ms)
    }

    fn spend(&mut self, by: User<'_>, bytes: u64, records: u64) {
        if let Some(rate) = &mut self.configured {
            rate.spend(bytes, records);
        }
        self.all.spend(bytes, records);
        let namespace = self.namespaces.get_mut(by.namespace);
        let principal = self.principals.get_mut(by.principal);
        for scope in namespace.into_iter().chain(principal) {
            scope.spend(bytes, records);
        }
    }

    fn spend_reserve(&mut self, bytes: u64, records: u64, now: Duration) -> bool {
        let waits = self.reserve.waits(now);
        let has_room = waits.bytes_ms == 0 && waits.messages_ms == 0;
        if has_room {
            self.reserve.spend(bytes, records);
        }
        has_room
    }

    fn storage_scopes(&mut self, namespace: &str) -> impl Iterator<Item = &mut Scope> {
        let namespace = self.namespaces.get_mut(namespace);
        namespace.into_iter().chain([&mut self.all])
    }

    fn room_in_storage(&self, namespace: &str, purpose: Purpose) -> Result<(), Exceeded> {
        self.all.room_in_storage(|| QuotaScope::Tenant, purpose)?;
        self.namespaces.get(namespace).map_or(Ok(()), |scope| {
            scope.room_in_storage(|| scope_of_namespace(namespace), purpose)
        })
    }

    fn room_in_caches(&self, by: User<'_>, adds: u64, purpose: Purpose) -> Result<(), Exceeded> {
        self.all
            .room_in_caches(&QuotaScope::Tenant, adds, purpose)?;
        let namespace = self.namespaces.get(by.namespace);
        namespace.map_or(Ok(()), |scope| {
            scope.room_in_caches(&scope_of_namespace(by.namespace), adds, purpose)
        })
    }

    fn grow_caches(&mut self, by: User<'_>, adds: u64, now: Duration) {
        self.all.cache_bytes = self.all.cache_bytes.saturating_add(adds);
        let namespace = self.namespace(by.namespace, now);
        namespace.cache_bytes = namespace.cache_bytes.saturating_add(adds);
    }

    fn count_reader(&mut self, by: User<'_>, now: Duration, change: impl Fn(&mut u64)) {
        change(&mut self.all.subscriptions);
        change(&mut self.namespace(by.namespace, now).subscriptions);
        change(&mut self.principal(by.principal, now).subscriptions);
        self.forget_if_idle(by.principal);
    }

    fn forget_if_idle(&mut self, id: &Arc<str>) {
        if self.principals.get(id).is_some_and(Scope::is_idle) {
            self.principals.remove(id);
        }
    }
}

fn scope_of_namespace(name: &str) -> QuotaScope {
    // The fallback is never used, because invalid names are refused earlier.
    name.parse()
        .map_or(QuotaScope::Tenant, QuotaScope::Namespace)
}

fn scope_of_principal(id: &str) -> QuotaScope {
    QuotaScope::Principal(id.to_owned())
}

/// Counts a subscription or watch until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenReader {
    used: Arc<TenantUse>,
    namespace: String,
    principal: Arc<str>,
}

impl Drop for OpenReader {
    fn drop(&mut self) {
        let by = User {
            namespace: &self.namespace,
            principal: &self.principal,
        };
        let mut inner = self.used.lock();
        inner.count_reader(by, self.used.now(), |count| {
            *count = count.saturating_sub(1);
        });
    }
}

/// Counts a connection against a tenant's quotas until it is dropped.
#[derive(Debug)]
pub(crate) struct Present {
    used: Arc<TenantUse>,
    principals: Vec<Arc<str>>,
}

impl Present {
    /// The tenant that the connection counts against.
    pub(crate) fn tenant(&self) -> &TenantId {
        &self.used.tenant
    }

    /// The tenant's total usage.
    pub(crate) fn used(&self) -> &Arc<TenantUse> {
        &self.used
    }

    /// Also counts the connection against a principal's quota, once for each principal.
    pub(crate) fn speaks_for(&mut self, principal: &Arc<str>) -> Result<(), Exceeded> {
        if self.principals.contains(principal) {
            return Ok(());
        }
        let now = self.used.now();
        self.used.judge(|inner| {
            let scope = inner.principal(principal, now);
            let judged = scope.room_for_connection(&scope_of_principal(principal));
            if judged.is_ok() {
                scope.connections += 1;
            }
            inner.forget_if_idle(principal);
            judged
        })?;
        self.principals.push(Arc::clone(principal));
        Ok(())
    }
}

impl Drop for Present {
    fn drop(&mut self) {
        let now = self.used.now();
        let mut inner = self.used.lock();
        inner.all.connections = inner.all.connections.saturating_sub(1);
        for id in &self.principals {
            let scope = inner.principal(id, now);
            scope.connections = scope.connections.saturating_sub(1);
            inner.forget_if_idle(id);
        }
    }
}
