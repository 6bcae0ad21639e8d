//! Represents the client that sends requests on one QUIC stream. Looks up names, checks permissions and charges quotas
//! on its behalf.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use felix_auth::{Action, Principal};
use felix_meta::ResourceId;
use felix_model::{CacheId, Record, Records, StreamId};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::RawError;
use felix_wire::publish::Names;
use parking_lot::Mutex;

use super::groups::polls::Polls;
use super::permissions::{check_stream, may};
use super::quotas::{Exceeded, Purpose, TenantUse, User};
use super::shared::BrokerContext;
use super::submit::Router;
use crate::limits::{
    FETCHED_REMEMBERED_MAX, RECORD_OVERHEAD_BYTES, ROUTES_REMEMBERED_MAX, THROTTLED_WAIT_MS_MAX,
};
use crate::logs::cache::CacheHandle;
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::operations::transactions::abandoned::OpenTransactions;

/// The client that sends requests on one QUIC stream, authenticated by one token.
pub(crate) struct Client {
    pub(crate) shared: Arc<BrokerContext>,
    pub(crate) principal: Arc<Principal>,
    /// The tenant's quota usage.
    pub(crate) used: Arc<TenantUse>,
    pub(crate) router: Arc<Router>,
    pub(crate) polls: Arc<Polls>,
    /// Shared by all streams of the connection.
    pub(crate) transactions: Arc<OpenTransactions>,
    pub(crate) allowed: Mutex<Allowed>,
    /// The digest of the principal that its numbered writes carry.
    pub(crate) series_owner: OnceLock<u64>,
}

/// Caches the streams, caches and groups that the principal was already allowed to use.
#[derive(Default)]
pub(crate) struct Allowed {
    /// The streams that the principal may publish to, keyed by the raw names from binary frames.
    published: HashMap<Bytes, Arc<StreamHandle>>,
    fetched: HashMap<Bytes, Arc<StreamHandle>>,
    /// The cache that was used last. Permissions are still checked for each run.
    cache: Option<(Names, Arc<CacheHandle>)>,
    pub(crate) kafka_groups: HashSet<(Action, String)>,
}

/// The stream that a publish names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StreamName<'a> {
    Binary(&'a Names),
    /// Tenant, namespace and stream.
    Text(&'a str, &'a str, &'a str),
}

impl Client {
    pub(crate) fn new(
        shared: &Arc<BrokerContext>,
        principal: Arc<Principal>,
        used: Arc<TenantUse>,
        router: Router,
        transactions: Arc<OpenTransactions>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(shared),
            principal,
            used,
            router: Arc::new(router),
            polls: Arc::default(),
            transactions,
            allowed: Mutex::default(),
            series_owner: OnceLock::new(),
        })
    }

    /// The same client under a new token, whose permissions are checked anew.
    pub(crate) fn renewed(&self, principal: Arc<Principal>) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(&self.shared),
            principal,
            used: Arc::clone(&self.used),
            router: Arc::clone(&self.router),
            polls: Arc::clone(&self.polls),
            transactions: Arc::clone(&self.transactions),
            allowed: Mutex::default(),
            series_owner: OnceLock::new(),
        })
    }

    /// The key under which quotas count this client in a namespace.
    pub(crate) fn user<'a>(&'a self, namespace: &'a str) -> User<'a> {
        User {
            namespace,
            principal: &self.principal.subject,
        }
    }

    /// Counts a write to a stream against the quotas, or refuses it with `tenant_quota` or `quota_exceeded`. `batch`
    /// is the write itself, if it is a record batch.
    pub(crate) fn charge(
        &self,
        stream: &StreamSpec,
        bytes: u64,
        records: u64,
        batch: Option<&Bytes>,
    ) -> Result<(), Failure> {
        let by = self.user(stream.id.namespace.as_str());
        let stored = bytes + records * RECORD_OVERHEAD_BYTES;
        let purpose = self.purpose(stream, batch);
        let charged = match self.used.write_from_reserve(bytes, records, purpose) {
            true => Ok(()),
            false => self.used.write(by, bytes, records),
        };
        let charged = charged.and_then(|()| self.store(stream, stored, purpose));
        charged.map_err(|exceeded| self.shared.exceeded(exceeded))
    }

    /// Like [`Self::charge`], for a client that throttles itself after the write. Returns how many milliseconds it must
    /// pause. If waiting will not help soon, the refusal's reason is `throttling_quota_exceeded`.
    pub(crate) fn charge_ahead(
        &self,
        stream: &StreamSpec,
        batch: &Bytes,
        records: u64,
    ) -> Result<u64, Failure> {
        let by = self.user(stream.id.namespace.as_str());
        let bytes = batch.len() as u64;
        let purpose = self.purpose(stream, Some(batch));
        let charged = match self.used.write_from_reserve(bytes, records, purpose) {
            true => Ok(0),
            false => self.used.write_ahead(by, bytes, records),
        };
        let charged =
            charged.and_then(|pause_ms| self.store(stream, bytes, purpose).map(|()| pause_ms));
        charged.map_err(|exceeded| {
            let wait_ms = exceeded.refills_in_ms().unwrap_or(u64::MAX);
            let is_lasting = purpose == Purpose::Start && wait_ms > THROTTLED_WAIT_MS_MAX;
            let failure = self.shared.exceeded(exceeded);
            match is_lasting {
                true => failure.with_reason(RawError::ThrottlingQuotaExceeded.word()),
                false => failure,
            }
        })
    }

    #[inline]
    fn purpose(&self, stream: &StreamSpec, batch: Option<&Bytes>) -> Purpose {
        let may_be_refused = stream.is_compacted() && self.used.limits_writes();
        match may_be_refused && batch.is_some_and(has_only_tombstones) {
            true => Purpose::Free,
            false => Purpose::Start,
        }
    }

    fn store(&self, stream: &StreamSpec, bytes: u64, purpose: Purpose) -> Result<(), Exceeded> {
        let namespace = stream.id.namespace.as_str();
        let all_copies = || bytes * self.shared.copies(&ResourceId::Stream(stream.id.clone()));
        self.used.store(namespace, purpose, all_copies)
    }

    /// Looks up the stream that a publish names, and checks that the principal may publish to it.
    pub(crate) async fn stream_to_publish(
        &self,
        name: StreamName<'_>,
    ) -> Result<Arc<StreamHandle>, Failure> {
        let names = match name {
            StreamName::Binary(names) => names,
            StreamName::Text(tenant, namespace, stream) => {
                let id = self.stream_id(tenant, namespace, stream)?;
                return Box::pin(self.stream(&id, Action::StreamPublish)).await;
            }
        };
        let known = self.allowed.lock().published.get(names.raw()).cloned();
        if let Some(handle) = known.filter(|handle| !handle.is_gone()) {
            return Ok(handle);
        }
        let id = self.stream_id(names.tenant(), names.namespace(), names.stream())?;
        let handle = Box::pin(self.stream(&id, Action::StreamPublish)).await?;
        let published = &mut self.allowed.lock().published;
        if published.len() >= ROUTES_REMEMBERED_MAX {
            published.clear();
        }
        // Copy the key, so that the map does not keep the whole frame in memory.
        published.insert(Bytes::copy_from_slice(names.raw()), Arc::clone(&handle));
        Ok(handle)
    }

    /// Looks up the stream that a fetch names, and checks that the principal may read it.
    pub(crate) async fn stream_to_fetch(
        &self,
        namespace: &str,
        stream: &str,
    ) -> Result<Arc<StreamHandle>, Failure> {
        // Names never contain a zero byte, so the key is unambiguous.
        let key = Bytes::from([namespace, stream].join("\0"));
        let known = self.allowed.lock().fetched.get(&key).cloned();
        if let Some(handle) = known.filter(|handle| !handle.is_gone()) {
            return Ok(handle);
        }
        let id = self.stream_id(self.principal.tenant.as_str(), namespace, stream)?;
        let handle = self.stream(&id, Action::StreamSubscribe).await?;
        let fetched = &mut self.allowed.lock().fetched;
        if fetched.len() >= FETCHED_REMEMBERED_MAX {
            fetched.clear();
        }
        fetched.insert(key, Arc::clone(&handle));
        Ok(handle)
    }

    /// Looks up the stream whose offsets a call asks for. The principal must be allowed to read or describe it.
    pub(crate) async fn stream_to_describe(
        &self,
        names: &Names,
    ) -> Result<Arc<StreamHandle>, Failure> {
        self.check_tenant(names.tenant())?;
        let id = self.stream_id(names.tenant(), names.namespace(), names.stream())?;
        if may(&self.principal, Action::KafkaDescribe, &id) {
            return self.shared.stream(&id, &self.principal).await;
        }
        self.stream_to_fetch(names.namespace(), names.stream())
            .await
    }

    async fn stream(&self, id: &StreamId, action: Action) -> Result<Arc<StreamHandle>, Failure> {
        check_stream(&self.principal, action, id)?;
        self.shared.stream(id, &self.principal).await
    }

    /// Refuses a request whose tenant differs from the token's.
    pub(super) fn check_tenant(&self, tenant: &str) -> Result<(), Failure> {
        if tenant == self.principal.tenant.as_str() {
            return Ok(());
        }
        let message = "the request's tenant differs from the token's";
        Err(Failure::new(Code::Forbidden, message))
    }

    /// Encodes the names of a stream or cache within this client's tenant.
    pub(crate) fn names(
        &self,
        tenant: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Names, Failure> {
        self.check_tenant(tenant)?;
        Names::new(tenant, namespace, name).map_err(|error| bad_name(&error))
    }

    /// Parses a stream name within this client's tenant.
    pub(crate) fn stream_id(
        &self,
        tenant: &str,
        namespace: &str,
        stream: &str,
    ) -> Result<StreamId, Failure> {
        self.check_tenant(tenant)?;
        StreamId::new(tenant, namespace, stream).map_err(|error| bad_name(&error))
    }

    /// Parses a cache name within this client's tenant.
    pub(crate) fn cache_id(
        &self,
        tenant: &str,
        namespace: &str,
        cache: &str,
    ) -> Result<CacheId, Failure> {
        if let Some((_, known)) = &self.allowed.lock().cache {
            let id = &known.spec().id;
            if id.cache == *cache && id.namespace == *namespace && id.tenant == *tenant {
                return Ok(id.clone());
            }
        }
        self.check_tenant(tenant)?;
        CacheId::new(tenant, namespace, cache).map_err(|error| bad_name(&error))
    }

    /// Looks up a cache. It checks no permission.
    pub(crate) async fn cache(&self, id: &CacheId) -> Result<Arc<CacheHandle>, Failure> {
        if let Some((_, known)) = &self.allowed.lock().cache
            && known.spec().id == *id
            && !known.is_gone()
        {
            return Ok(Arc::clone(known));
        }
        let found = Box::pin(self.shared.cache(id, &self.principal)).await?;
        let names = Names::new(id.tenant.as_str(), id.namespace.as_str(), id.cache.as_str());
        self.allowed.lock().cache = names.ok().map(|names| (names, Arc::clone(&found)));
        Ok(found)
    }

    /// Returns the cache that was used last, if it has these names. This avoids parsing them.
    pub(crate) fn last_cache(&self, names: &Names) -> Option<Arc<CacheHandle>> {
        let allowed = self.allowed.lock();
        let (known, handle) = allowed.cache.as_ref()?;
        (known.raw() == names.raw() && !handle.is_gone()).then(|| Arc::clone(handle))
    }
}

/// A malformed name is reported as `not_found`, because nothing can have that name.
pub(crate) fn bad_name(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::NotFound, error.to_string()).with_reason("bad_name")
}

fn has_only_tombstones(batch: &Bytes) -> bool {
    let is_tombstone = |record: Record| record.key.is_some() && record.value.is_none();
    Records::new(batch).is_ok_and(|mut records| records.all(|it| it.is_ok_and(is_tombstone)))
}
