//! Holds the private signing keys in memory. The ledger stores each key in the same record as its event. Events, the
//! catalogue and responses never contain a private key.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_auth::SigningKey;
use felix_meta::{Catalogue, Event};
use felix_model::TenantId;
use serde::{Deserialize, Serialize};

/// A private key in its stored form.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredKey {
    tenant_id: TenantId,
    kid: String,
    secret: String,
}

impl StoredKey {
    pub(crate) fn new(tenant_id: &TenantId, key: &SigningKey) -> Self {
        Self {
            tenant_id: tenant_id.clone(),
            kid: key.kid().to_owned(),
            secret: key.to_secret(),
        }
    }
}

impl std::fmt::Debug for StoredKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("StoredKey")
            .field("kid", &self.kid)
            .finish_non_exhaustive()
    }
}

/// All private keys of all tenants.
#[derive(Clone, Debug, Default)]
pub(crate) struct Vault {
    keys: BTreeMap<(TenantId, String), Arc<SigningKey>>,
}

impl Vault {
    /// Adds the keys stored with an event, and drops those that the event removes.
    pub(crate) fn apply(&mut self, event: &Event, secrets: &[StoredKey]) {
        if let Event::TenantDeleted { tenant_id } = event {
            self.keys.retain(|(tenant, _), _| tenant != tenant_id);
        }
        if let Event::KeyRetired { tenant_id, kid } = event {
            self.keys.remove(&(tenant_id.clone(), kid.clone()));
        }
        if let Event::KeyReplaced { tenant_id, .. } = event {
            self.keys.retain(|(tenant, _), _| tenant != tenant_id);
        }
        self.keep(secrets);
    }

    /// Adds keys from their stored form.
    pub(crate) fn keep(&mut self, secrets: &[StoredKey]) {
        for secret in secrets {
            match SigningKey::from_secret(&secret.secret) {
                Ok(key) => {
                    let place = (secret.tenant_id.clone(), secret.kid.clone());
                    self.keys.insert(place, Arc::new(key));
                }
                Err(error) => {
                    tracing::error!(kid = %secret.kid, %error, "a signing key cannot be read");
                }
            }
        }
    }

    /// The key that signs new tokens of a tenant.
    pub(crate) fn current(
        &self,
        catalogue: &Catalogue,
        tenant: &TenantId,
    ) -> Option<Arc<SigningKey>> {
        let entry = catalogue.tenant(tenant.as_ref())?;
        self.keys
            .get(&(tenant.clone(), entry.current_key.clone()))
            .map(Arc::clone)
    }

    /// Returns all keys in their stored form.
    pub(crate) fn secrets(&self) -> Vec<StoredKey> {
        self.keys
            .iter()
            .map(|((tenant, _), key)| StoredKey::new(tenant, key))
            .collect()
    }
}
