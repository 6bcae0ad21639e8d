//! A connection's login: its principal, and its clients for the brokers and the control plane.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use felix_auth::{Action, Audience, Permission, Principal, Resource, verify};
use felix_client::raw::{Raw, RawStream};
use felix_client::{CallFailed, ConnectFailed};
use felix_controlplane_client::TenantAuth;
use felix_controlplane_client::{Api as ControlPlane, TokenSource};
use felix_meta::{Policy, SharedSet, StreamRecord};
use felix_model::{TenantId, TimeMs};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use crate::limits::{LOGINS_SHARED_MAX, STREAMS_KEPT_MAX};
use crate::names::Names;
use crate::topics::{Topic, TopicId};
use crate::upstream::Upstream;

/// A topic, and the address of the broker that its calls go to.
type StreamKey = (TopicId, Option<String>);

/// A tenant's rules at one revision of the catalogue.
pub(crate) type Rules = Arc<SharedSet<Policy>>;

/// A login. Connections with the same token share one.
pub(crate) struct SharedLogin {
    pub(crate) principal: Principal,
    /// Whether this is the identity of connections that have not logged in.
    pub(crate) anonymous: bool,
    token: Arc<str>,
    /// A control plane client, if the login has a token for the control plane.
    control: Option<ControlPlane>,
    control_token: Option<Arc<str>>,
    raw: OnceCell<Raw>,
    /// The tenant's keys and revocations at the time the token was last verified.
    judged: Mutex<Option<TenantAuth>>,
    /// For a SCRAM login: the latest rules of the tenant that are known to allow no more than its token does.
    rules: Option<Mutex<Rules>>,
    /// Cached stream handles.
    streams: Mutex<HashMap<StreamKey, Arc<RawStream>>>,
}

impl fmt::Debug for SharedLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Who")
            .field("tenant", &self.principal.tenant)
            .field("subject", &self.principal.subject)
            .finish_non_exhaustive()
    }
}

/// The tokens that a credential was exchanged for.
pub(crate) struct Tokens {
    /// The token for brokers.
    pub(crate) broker: Arc<str>,
    /// The token for the control plane, if the principal has one.
    pub(crate) control: Option<Arc<str>>,
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tokens(..)")
    }
}

impl SharedLogin {
    fn new(principal: Principal, tokens: Tokens, upstream: &Upstream) -> Self {
        let control = tokens
            .control
            .clone()
            .and_then(|token| upstream.control(TokenSource::Fixed(token)));
        Self {
            principal,
            anonymous: false,
            token: tokens.broker,
            control,
            control_token: tokens.control,
            raw: OnceCell::new(),
            judged: Mutex::default(),
            rules: None,
            streams: Mutex::default(),
        }
    }

    pub(crate) fn tenant(&self) -> &TenantId {
        &self.principal.tenant
    }

    /// Returns a client for the broker at `address`, or for a configured broker. Connects on first use.
    ///
    /// # Errors
    /// When no broker answers; the next call tries again.
    pub(crate) async fn raw(
        &self,
        upstream: &Upstream,
        address: Option<&str>,
    ) -> Result<Raw, CallFailed> {
        let connected = self.raw.get_or_try_init(|| async {
            let client = upstream.connect(self.tenant(), &self.token).await?;
            Ok::<_, ConnectFailed>(client.raw())
        });
        let raw = connected.await?;
        address.map_or_else(|| Ok(raw.clone()), |address| raw.at(address))
    }

    /// Returns a client for a topic's stream.
    pub(crate) async fn stream(
        &self,
        upstream: &Upstream,
        topic: &Topic,
        address: Option<String>,
    ) -> Result<Arc<RawStream>, CallFailed> {
        let key = (topic.id, address);
        if let Some(stream) = self.streams.lock().get(&key) {
            return Ok(Arc::clone(stream));
        }
        let namespace = &topic.stream.namespace;
        let stream = &topic.stream.stream;
        let (_, address) = &key;
        let raw = self.raw(upstream, address.as_deref()).await?;
        let stream = Arc::new(raw.stream(namespace.as_str(), stream.as_str())?);
        let mut streams = self.streams.lock();
        if streams.len() >= STREAMS_KEPT_MAX {
            streams.clear();
        }
        streams.insert(key, Arc::clone(&stream));
        Ok(stream)
    }

    /// The login's control plane client, or `None` if its credential is valid only for brokers.
    pub(crate) fn control(&self) -> Option<&ControlPlane> {
        self.control.as_ref()
    }

    /// Whether the control plane lets this login choose the brokers of a shard.
    pub(crate) fn may_move_shards(&self, names: &Names, now: TimeMs) -> bool {
        let keys = names.lookups.keys(self.tenant());
        self.control_token.as_deref().is_some_and(|token| {
            verify(token, self.tenant(), Audience::ControlPlane, &keys, now)
                .is_ok_and(|it| it.allows(Action::NodeManage, &Resource::Cluster))
        })
    }

    /// Whether the principal may perform `action` on a stream.
    pub(crate) fn may(&self, action: Action, stream: &StreamRecord) -> bool {
        self.principal.allows(
            action,
            &Resource::Stream {
                tenant: stream.tenant_id.as_str(),
                namespace: stream.namespace.as_str(),
                stream: stream.stream.as_str(),
            },
        )
    }

    /// Whether the principal may know that a stream exists.
    pub(crate) fn may_see(&self, stream: &StreamRecord) -> bool {
        [
            Action::StreamSubscribe,
            Action::StreamPublish,
            Action::StreamManage,
            Action::KafkaDescribe,
        ]
        .into_iter()
        .any(|action| self.may(action, stream))
    }

    /// Whether the principal may read the settings of a stream that it may see. Any native right allows that, but Kafka's
    /// Read and Write do not.
    pub(crate) fn may_see_settings(&self, stream: &StreamRecord) -> bool {
        let resource = Resource::Stream {
            tenant: stream.tenant_id.as_str(),
            namespace: stream.namespace.as_str(),
            stream: stream.stream.as_str(),
        };
        let mut grants = self.principal.permissions.grants().iter();
        grants.any(|grant| !grant.action.is_kafka() && grant.object.covers(&resource))
            || self
                .principal
                .allows(Action::KafkaDescribeConfigs, &resource)
    }

    /// Whether a SCRAM user has gained a rule that its token lacks. Kafka applies a new ACL to open connections, so
    /// such a client must log in again. The check runs only after the tenant's rules change.
    pub(crate) fn has_new_rules(&self, names: &Names) -> bool {
        let Some(checked) = &self.rules else {
            return false;
        };
        let catalogue = names.catalogue();
        let Some(tenant) = catalogue.tenant(self.tenant().as_str()) else {
            return false;
        };
        let mut checked = checked.lock();
        if Arc::ptr_eq(&checked, &tenant.policies) {
            return false;
        }
        let own = tenant
            .policies
            .iter()
            .filter(|rule| rule.subject == *self.principal.subject);
        let mut own =
            own.filter_map(|rule| format!("{}:{}", rule.action, rule.object).parse().ok());
        let is_new = own.any(|rule: Permission| {
            // Tokens for brokers never carry the right to delegate.
            rule.action != Action::TokenDelegate
                && rule.object.tenant() == Some(self.tenant().as_str())
                && !self.principal.permissions.grants().contains(&rule)
        });
        if !is_new {
            *checked = Arc::clone(&tenant.policies);
        }
        is_new
    }

    /// Whether over half of the token's lifetime is left.
    fn is_fresh(&self, now: TimeMs) -> bool {
        let from = self.principal.issued_at_ms.0;
        let to = self.principal.expires_at_ms.0;
        now.0 < from + to.saturating_sub(from) / 2
    }

    /// Whether the login has expired.
    pub(crate) fn is_expired(&self, now: TimeMs) -> bool {
        self.principal.is_expired(now)
    }

    /// Whether the token still verifies and is not revoked. The check runs again only after the tenant's keys or
    /// revocations change.
    pub(crate) fn is_valid(&self, names: &Names, now: TimeMs) -> bool {
        let Some(tenant_auth) = names.lookups.tenant_auth(self.tenant()) else {
            return false;
        };
        let mut judged = self.judged.lock();
        if judged
            .as_ref()
            .is_some_and(|judged| judged.is(&tenant_auth))
        {
            return true;
        }
        let verified = verify(
            &self.token,
            self.tenant(),
            Audience::Broker,
            &tenant_auth.keys,
            now,
        );
        let is_valid =
            verified.is_ok() && tenant_auth.revocations.covers(&self.principal).is_none();
        if is_valid {
            *judged = Some(tenant_auth);
        }
        is_valid
    }
}

/// The current logins, by a hash of their tokens.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    known: Mutex<HashMap<[u8; 32], Weak<SharedLogin>>>,
    /// Logins from exchanged credentials, by a hash of the credential.
    credentials: Mutex<HashMap<[u8; 32], Weak<SharedLogin>>>,
}

impl Logins {
    /// Returns the login that a credential was exchanged for, if a connection still uses it and its token has over half
    /// of its lifetime left.
    pub(crate) fn of_credential(
        &self,
        tenant: &TenantId,
        secret: &str,
        now: TimeMs,
    ) -> Option<Arc<SharedLogin>> {
        let digest = digest_of([tenant.as_str(), secret, ""]);
        let login = self
            .credentials
            .lock()
            .get(&digest)
            .and_then(Weak::upgrade)?;
        login.is_fresh(now).then_some(login)
    }

    /// Caches the login that a credential was exchanged for.
    pub(crate) fn remember_credential(
        &self,
        tenant: &TenantId,
        secret: &str,
        login: &Arc<SharedLogin>,
    ) {
        self.remember(digest_of([tenant.as_str(), secret, ""]), login);
    }

    /// Returns the login for a user whose SCRAM proof the control plane has accepted. It reuses the user's earlier
    /// login if that is still valid and has the same permissions, so that their clients share broker connections.
    pub(crate) fn of_scram(
        &self,
        principal: Principal,
        tokens: Tokens,
        rules: Rules,
        names: &Names,
        upstream: &Upstream,
        now: TimeMs,
    ) -> Arc<SharedLogin> {
        let digest = digest_of([principal.tenant.as_str(), &principal.subject, "scram"]);
        let earlier = self.credentials.lock().get(&digest).and_then(Weak::upgrade);
        let earlier = earlier.filter(|login| {
            login.is_fresh(now)
                && login.principal.permissions.grants() == principal.permissions.grants()
                && login.is_valid(names, now)
        });
        earlier.unwrap_or_else(|| {
            let login = Arc::new(SharedLogin {
                rules: Some(Mutex::new(rules)),
                ..SharedLogin::new(principal, tokens, upstream)
            });
            self.remember(digest, &login);
            login
        })
    }

    fn remember(&self, digest: [u8; 32], login: &Arc<SharedLogin>) {
        let mut known = self.credentials.lock();
        if known.len() >= LOGINS_SHARED_MAX {
            known.retain(|_, login| login.strong_count() > 0);
        }
        if known.len() < LOGINS_SHARED_MAX {
            known.insert(digest, Arc::downgrade(login));
        }
    }

    /// Creates the anonymous login. It is never shared with a client that logs in with the same token.
    pub(crate) fn anonymous(
        principal: Principal,
        tokens: Tokens,
        upstream: &Upstream,
    ) -> Arc<SharedLogin> {
        let mut login = SharedLogin::new(principal, tokens, upstream);
        login.anonymous = true;
        Arc::new(login)
    }

    /// Returns the shared login for these tokens, and creates it if needed. The caller must have verified the token.
    pub(crate) fn share(
        &self,
        principal: Principal,
        tokens: Tokens,
        upstream: &Upstream,
    ) -> Arc<SharedLogin> {
        let digest = digest(principal.tenant.as_str(), &tokens);
        let mut known = self.known.lock();
        if let Some(login) = known.get(&digest).and_then(Weak::upgrade) {
            return login;
        }
        let login = Arc::new(SharedLogin::new(principal, tokens, upstream));
        if known.len() >= LOGINS_SHARED_MAX {
            known.retain(|_, login| login.strong_count() > 0);
        }
        if known.len() < LOGINS_SHARED_MAX {
            known.insert(digest, Arc::downgrade(&login));
        }
        login
    }
}

fn digest(tenant: &str, tokens: &Tokens) -> [u8; 32] {
    let control = tokens.control.as_deref().unwrap_or_default();
    digest_of([tenant, &tokens.broker, control])
}

/// Hashes a secret, so that the cache does not store its text.
fn digest_of(parts: [&str; 3]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().into()
}
