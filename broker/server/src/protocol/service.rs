//! Holds the protocol state that all connections share.

use std::sync::Arc;

use felix_meta::{Catalogue, TenantEntry};
use felix_wire::extension::Extension;
use felix_wire::flags::Flags;
use felix_wire::negotiate::{Features, Grant, Offer, Served};

use super::login::{Login, LoginEnded, Logins};
use super::principals::Principals;
use super::tunnels::Dialer;
use crate::limits::PUBLISH_WINDOW;
use crate::operations::catalogue::Revoked;
use crate::operations::shared::BrokerContext;

/// The broker as its connections see it.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) shared: Arc<BrokerContext>,
    served: Served,
    pub(crate) dialer: Arc<dyn Dialer>,
    pub(super) principals: Principals,
    pub(crate) logins: Arc<Logins>,
}

impl Service {
    pub(crate) fn new(shared: Arc<BrokerContext>, dialer: Arc<dyn Dialer>) -> Arc<Self> {
        Arc::new(Self {
            shared,
            dialer,
            served: served(),
            principals: Principals::default(),
            logins: Arc::default(),
        })
    }

    pub(crate) fn grant(&self, offer: &Offer) -> Grant {
        self.served.grant(offer)
    }

    /// Revokes a login, which ends its streams, subscriptions and group memberships.
    pub(crate) fn revoke(&self, login: &Login, revoked: Revoked) {
        if !self.logins.end(login, LoginEnded::Revoked(revoked)) {
            return;
        }
        self.shared.metrics.standings_revoked.increment(1);
        self.shared.coordinators.expel(login.id);
        let holder = login.holder().principal;
        tracing::info!(
            tenant = %holder.tenant,
            principal = %holder.subject,
            what = revoked.word(),
            "a token was revoked; closing its streams and subscriptions"
        );
    }

    /// Revokes the logins whose tokens a catalogue change has made invalid.
    pub(crate) fn enforce(&self, before: &Catalogue, after: &Catalogue) {
        for tenant in self.logins.tenants() {
            let was = before.tenant(tenant.as_str());
            let current = after.tenant(tenant.as_str());
            let same = was.zip(current).is_some_and(|(was, current)| {
                Arc::ptr_eq(was, current) || keeps_tokens_valid(was, current)
            });
            if same {
                continue;
            }
            for login in self.logins.of(&tenant) {
                if let Some(revoked) = self.shared.names.revoked(&login.holder()) {
                    self.revoke(&login, revoked);
                }
            }
        }
    }
}

/// Whether the tenant's keys and revocations are unchanged, so that its tokens stay valid.
fn keeps_tokens_valid(previous: &TenantEntry, current: &TenantEntry) -> bool {
    previous.keys == current.keys && previous.revocations == current.revocations
}

/// The flags, features and extensions that this build supports and advertises.
fn served() -> Served {
    Served {
        flags: Flags::ALL.without(Flags::EVENT_PUBLISHER),
        features: Features::TOPOLOGY
            | Features::REDIRECT
            | Features::STREAM_SHARDS
            | Features::CACHE_DELETE
            | Features::CACHE_WATCH
            | Features::CACHE_WATCH_RETAINED
            | Features::CACHE_CONDITIONAL
            | Features::COUNTERS
            | Features::CACHE_SHARDS
            | Features::IDEMPOTENT_PRODUCER
            | Features::ERROR_CODES
            | Features::SHARD_MOVED
            | Features::UNSUPPORTED
            | Features::SEQUENCE_REUSED
            | Features::PUBLISH_PIPELINE
            | Features::STREAM_PUBLISH_WINDOW
            | Features::SHARD_OWNERS
            | Features::ACK_ON_COMMIT
            | Features::SUBSCRIPTION_LAGGED
            | Features::RECORD_TIMESTAMPS
            | Features::PUBLISH_CONDITIONAL
            | Features::ATOMIC_COMMIT
            | Features::STREAM_READ
            | Features::SUBSCRIBE_QUEUE
            | Features::HEAD_TRIM
            | Features::INSPECT
            | Features::STREAM_DELETED
            | Features::PUBLISH_WIDTH
            | Features::EXPLICIT_SHARD
            | Features::CONSUMER_GROUP
            | Features::GROUP_DEAD_LETTERS
            | Features::GROUP_CONSUMER
            | Features::GROUP_SKIPPED
            | Features::GROUP_ADMIN
            | Features::GROUP_CLAIM_CONTROL,
        publish_window: PUBLISH_WINDOW,
        listener_ports: Vec::new(),
        extensions: Extension::ALL.into_iter().collect(),
    }
}
