//! Finds the shard assignments and the tenant that an event affects.

use felix_model::TenantId;

use super::Event;
use crate::cluster::Assigned;

impl Event {
    /// The assignments that it changes.
    #[must_use]
    pub const fn assigned(&self) -> &[Assigned] {
        if let Self::ResourcesCreated { assigned, .. }
        | Self::RoomOpened { assigned, .. }
        | Self::StreamUpdated { assigned, .. }
        | Self::CacheUpdated { assigned, .. }
        | Self::BrokerRegistered { assigned, .. }
        | Self::BrokerDown { assigned, .. }
        | Self::PromotedWithLoss { assigned, .. }
        | Self::ShardsAssigned { assigned } = self
        {
            return assigned.as_slice();
        }
        &[]
    }

    /// The affected tenant, or `None` for a cluster-wide event.
    #[must_use]
    pub fn tenant_id(&self) -> Option<&TenantId> {
        match self {
            Self::TenantCreated { tenant } | Self::TenantInitialized { tenant, .. } => {
                Some(&tenant.tenant_id)
            }
            Self::NamespaceCreated { namespace } => Some(&namespace.tenant_id),
            Self::ResourcesCreated {
                streams, caches, ..
            } => streams
                .first()
                .map(|stream| &stream.tenant_id)
                .or_else(|| caches.first().map(|cache| &cache.tenant_id)),
            Self::BrokerRegistered { .. }
            | Self::BrokerDown { .. }
            | Self::PromotedWithLoss { .. }
            | Self::BrokerChanged { .. }
            | Self::PlacementChanged { .. }
            | Self::FeaturesEnabled { .. }
            | Self::LedgerRestored { .. }
            | Self::ClusterRestored
            | Self::SharesAwaited { .. }
            | Self::CertificatesChanged { .. }
            | Self::HistoryStoreSet { .. }
            | Self::HistoryEmptied { .. }
            | Self::RetentionHeld { .. }
            | Self::AuditRetentionSet { .. }
            | Self::AuditExpired { .. }
            | Self::ShardsAssigned { .. } => None,
            Self::TemplateSet { template } => Some(&template.tenant_id),
            Self::StreamUpdated { stream, .. } => Some(&stream.tenant_id),
            Self::CacheUpdated { cache, .. } => Some(&cache.tenant_id),
            Self::Audited { tenant_id, .. } | Self::Withheld { tenant_id, .. } => {
                tenant_id.as_ref()
            }
            Self::TenantDeleted { tenant_id }
            | Self::NamespaceDeleted { tenant_id, .. }
            | Self::StreamDeleted { tenant_id, .. }
            | Self::CacheDeleted { tenant_id, .. }
            | Self::TemplateRemoved { tenant_id, .. }
            | Self::RoomOpened { tenant_id, .. }
            | Self::KeyStaged { tenant_id, .. }
            | Self::KeyActivated { tenant_id, .. }
            | Self::KeyRetired { tenant_id, .. }
            | Self::KeyReplaced { tenant_id, .. }
            | Self::PolicyAdded { tenant_id, .. }
            | Self::PolicyRemoved { tenant_id, .. }
            | Self::GroupingAdded { tenant_id, .. }
            | Self::GroupingRemoved { tenant_id, .. }
            | Self::IssuerSet { tenant_id, .. }
            | Self::IssuerRemoved { tenant_id, .. }
            | Self::PrincipalRecorded { tenant_id, .. }
            | Self::ServiceAccountCreated { tenant_id, .. }
            | Self::ServiceAccountDeleted { tenant_id, .. }
            | Self::ServiceAccountDisabled { tenant_id, .. }
            | Self::ServiceKeyAdded { tenant_id, .. }
            | Self::ServiceKeyRemoved { tenant_id, .. }
            | Self::ScramChanged { tenant_id, .. }
            | Self::ScramLoggedIn { tenant_id, .. }
            | Self::SessionOpened { tenant_id, .. }
            | Self::SessionRefreshed { tenant_id, .. }
            | Self::SessionEnded { tenant_id, .. }
            | Self::SessionsExpired { tenant_id, .. }
            | Self::Revoked { tenant_id, .. }
            | Self::QuotaSet { tenant_id, .. }
            | Self::QuotaRemoved { tenant_id, .. } => Some(tenant_id),
        }
    }
}
