//! Withholds the events that nodes must not see.

use super::Event;
use crate::identity::RevocationRecord;

impl Event {
    /// Returns the event that is sent to nodes, without sessions, hashes of secrets, principals and service accounts.
    /// Revocations are kept, so replaying these events gives the same state as [`crate::Catalogue::for_nodes`].
    #[must_use]
    pub fn for_nodes(&self) -> Self {
        match self {
            Self::SessionOpened { revocations, .. } | Self::ScramChanged { revocations, .. } => {
                self.withheld(revocations)
            }
            Self::PrincipalRecorded { .. }
            | Self::ServiceAccountCreated { .. }
            | Self::ServiceKeyAdded { .. }
            | Self::ScramLoggedIn { .. }
            | Self::SessionRefreshed { .. }
            | Self::SessionsExpired { .. }
            | Self::CertificatesChanged { .. }
            | Self::AuditRetentionSet { .. }
            | Self::AuditExpired { .. }
            | Self::Audited { .. } => self.withheld(&[]),
            Self::TenantCreated { .. }
            | Self::TenantDeleted { .. }
            | Self::TenantInitialized { .. }
            | Self::NamespaceCreated { .. }
            | Self::NamespaceDeleted { .. }
            | Self::ResourcesCreated { .. }
            | Self::StreamUpdated { .. }
            | Self::StreamDeleted { .. }
            | Self::CacheUpdated { .. }
            | Self::CacheDeleted { .. }
            | Self::TemplateSet { .. }
            | Self::TemplateRemoved { .. }
            | Self::RoomOpened { .. }
            | Self::KeyStaged { .. }
            | Self::KeyActivated { .. }
            | Self::KeyRetired { .. }
            | Self::PolicyAdded { .. }
            | Self::PolicyRemoved { .. }
            | Self::GroupingAdded { .. }
            | Self::GroupingRemoved { .. }
            | Self::KeyReplaced { .. }
            | Self::IssuerSet { .. }
            | Self::IssuerRemoved { .. }
            | Self::ServiceAccountDeleted { .. }
            | Self::ServiceAccountDisabled { .. }
            | Self::ServiceKeyRemoved { .. }
            | Self::SessionEnded { .. }
            | Self::Revoked { .. }
            | Self::QuotaSet { .. }
            | Self::QuotaRemoved { .. }
            | Self::BrokerRegistered { .. }
            | Self::BrokerDown { .. }
            | Self::PromotedWithLoss { .. }
            | Self::BrokerChanged { .. }
            | Self::PlacementChanged { .. }
            | Self::FeaturesEnabled { .. }
            | Self::LedgerRestored { .. }
            | Self::ClusterRestored
            | Self::SharesAwaited { .. }
            | Self::ShardsAssigned { .. }
            | Self::HistoryStoreSet { .. }
            | Self::HistoryEmptied { .. }
            | Self::RetentionHeld { .. }
            | Self::Withheld { .. } => self.clone(),
        }
    }

    fn withheld(&self, revocations: &[RevocationRecord]) -> Self {
        Self::Withheld {
            tenant_id: self.tenant_id().cloned(),
            revocations: revocations.to_vec(),
        }
    }
}
