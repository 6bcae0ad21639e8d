//! Supplies a valid token. The saved token is reused until it is due for renewal.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use felix_model::Audience;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{
    BadServiceKey, Credentials, Exchange, Issued, NoToken, ServiceKey, Store, now_seconds,
};
use crate::limits::LEARN_INTERVAL;
use crate::{Secret, WatchedFile};

/// The delay before discovering the control plane's other addresses. Most commands finish sooner and never need them.
const LEARN_DELAY: Duration = Duration::from_secs(1);

/// The owner of the tokens.
#[derive(Clone, Debug)]
pub enum Holder {
    /// A user who signed in. Only the user can start a new session.
    Person,
    /// A service account. Its key can start a new session at any time.
    ServiceAccount(PathBuf),
    /// A service account whose key is in a credentials file.
    CredentialsFile(Arc<WatchedFile>),
}

impl Holder {
    /// Reads a service account's key again, so that a replaced file needs no restart.
    fn key(&self) -> Result<Option<ServiceKey>, BadServiceKey> {
        match self {
            Self::Person => Ok(None),
            Self::ServiceAccount(file) => ServiceKey::read(file).map(Some),
            Self::CredentialsFile(file) => {
                file.current();
                ServiceKey::from_credentials(file).map(Some)
            }
        }
    }
}

/// Supplies the tokens for one audience.
#[derive(Debug)]
pub struct Source {
    holder: Holder,
    audience: Audience,
    exchange: Exchange,
    /// Shares the tokens with other processes. A sign-in needs one.
    store: Option<Store>,
    /// The token that was last returned. Without a store, it is reused until it is due for renewal. `next_token` tries
    /// to return a different token.
    last: Mutex<Option<Issued>>,
    /// The key with which this source last opened a session.
    opened_with: parking_lot::Mutex<Option<Secret>>,
}

impl Source {
    /// Creates a source of tokens for an audience. This does no I/O.
    #[must_use]
    pub fn new(
        holder: Holder,
        audience: Audience,
        exchange: Exchange,
        store: Option<Store>,
    ) -> Self {
        Self {
            holder,
            audience,
            exchange,
            store,
            last: Mutex::new(None),
            opened_with: parking_lot::Mutex::new(None),
        }
    }

    /// Returns a valid token, and renews it first if it is due.
    ///
    /// # Errors
    /// When the user is not signed in, the session has ended, or the control plane is unreachable and the saved
    /// token has expired.
    pub async fn token(&self) -> Result<Secret, NoToken> {
        let mut last = self.last.lock().await;
        let issued = self.fresh(last.as_mut(), None).await?;
        Ok(last.insert(issued).token.clone())
    }

    /// Like [`Self::token`], but tries to return a different token than last time. Call this when the last token was
    /// refused or is due for renewal.
    pub async fn next_token(&self) -> Result<Secret, NoToken> {
        let mut last = self.last.lock().await;
        let refused = last.as_ref().map(|issued| issued.token.clone());
        let issued = self.fresh(last.as_mut(), refused.as_ref()).await?;
        Ok(last.insert(issued).token.clone())
    }

    /// Marks the saved token as due for renewal, so that the next command gets a new one. Returns whether there was a
    /// saved token.
    pub async fn expire(&self) -> Result<bool, NoToken> {
        let Some(store) = &self.store else {
            return Ok(false);
        };
        let _locked = store.lock().await?;
        let mut kept = self.kept(store)?;
        let Some(issued) = kept.tokens.get_mut(self.audience.name()) else {
            return Ok(false);
        };
        issued.issued_at = issued.expires_at;
        store.save(&kept)?;
        Ok(true)
    }

    /// Periodically refreshes the addresses of the control plane's members, for as long as the source is in use.
    pub async fn follow_members(source: Weak<Self>) {
        sleep(LEARN_DELAY).await;
        while let Some(this) = source.upgrade() {
            let token = this.last.lock().await.as_ref().map(|it| it.token.clone());
            if let (Some(token), Ok(client)) = (token, this.exchange.client()) {
                this.exchange.addresses.learn(&client, token.reveal());
            }
            drop(this);
            sleep(LEARN_INTERVAL).await;
        }
    }

    async fn fresh(
        &self,
        last: Option<&mut Issued>,
        refused: Option<&Secret>,
    ) -> Result<Issued, NoToken> {
        let good = |issued: &Issued| {
            issued.is_fresh(now_seconds()) && refused.is_none_or(|refused| *refused != issued.token)
        };
        let Some(store) = &self.store else {
            return match last {
                Some(issued) if good(issued) => Ok(issued.clone()),
                // The refresh token is not kept for another attempt, because this one may use it up.
                Some(issued) => self.renew(issued.refresh_token.take().as_ref()).await,
                None => self.renew(None).await,
            };
        };
        if let Some(issued) = self.kept(store)?.issued(self.audience)
            && good(issued)
        {
            return Ok(issued.clone());
        }
        // Another process may have renewed the token while this one waited for the lock.
        let _locked = store.lock().await?;
        let mut kept = self.kept(store)?;
        let held = kept.issued(self.audience).cloned();
        if let Some(issued) = held.as_ref().filter(|issued| good(issued)) {
            return Ok(issued.clone());
        }
        if held.is_none() && matches!(self.holder, Holder::Person) {
            return Err(NoToken::NoPermissions(self.audience));
        }
        let refresh_token = held.as_ref().and_then(|it| it.refresh_token.as_ref());
        match self.renew(refresh_token).await {
            Ok(issued) => {
                kept.keep(self.audience, issued.clone());
                store.save(&kept)?;
                Ok(issued)
            }
            Err(failure) => self.fall_back(store, kept, held, refused, failure),
        }
    }

    /// Loads the saved credentials for this tenant. A service account can start without any, because it has its key.
    fn kept(&self, store: &Store) -> Result<Credentials, NoToken> {
        let url = &self.exchange.addresses.given();
        let tenant = &self.exchange.tenant;
        match (store.load()?, &self.holder) {
            (Some(kept), _) if kept.are_for(url, tenant) => Ok(kept),
            (_, Holder::ServiceAccount(_) | Holder::CredentialsFile(_)) => {
                Ok(Credentials::new(url, tenant))
            }
            (Some(kept), Holder::Person) => Err(NoToken::SignedInElsewhere {
                saved_tenant: kept.tenant,
                saved_url: kept.controlplane_url,
                tenant: tenant.clone(),
                url: url.clone(),
            }),
            (None, Holder::Person) => Err(NoToken::NotSignedIn),
        }
    }

    async fn renew(&self, refresh_token: Option<&Secret>) -> Result<Issued, NoToken> {
        let Some(key) = self.holder.key()? else {
            let token = refresh_token.ok_or(NoToken::SessionEnded(None))?;
            let refreshed = self.exchange.refresh(token, None, self.audience).await;
            return refreshed.map_err(|failed| match failed.is_refusal() {
                true => NoToken::SessionEnded(Some(failed)),
                false => failed.into(),
            });
        };
        // A refresh comes first, because each new session stays in the audit log. A new key gets a session of its own.
        let is_same_key = self
            .opened_with
            .lock()
            .as_ref()
            .is_none_or(|it| *it == key.text);
        if let Some(token) = refresh_token.filter(|_| is_same_key) {
            match self
                .exchange
                .refresh(token, Some(&key.text), self.audience)
                .await
            {
                Ok(issued) => return Ok(issued),
                Err(failed) if failed.is_unreachable() => return Err(failed.into()),
                Err(failed) => {
                    tracing::debug!(%failed, "the refresh failed; opening a new session")
                }
            }
        }
        self.open_session(key).await
    }

    /// Tries the key even if it belongs to another tenant. It may be an operator's key, which works in every tenant, and
    /// only the control plane can tell.
    async fn open_session(&self, key: ServiceKey) -> Result<Issued, NoToken> {
        match self.exchange.exchange(&key.text, self.audience).await {
            Ok(issued) => {
                *self.opened_with.lock() = Some(key.text);
                Ok(issued)
            }
            Err(refusal) if refusal.is_refusal() => Err(NoToken::KeyRefused {
                refusal,
                key_tenant: key.tenant,
                tenant: self.exchange.tenant.clone(),
                is_in_credentials_file: matches!(self.holder, Holder::CredentialsFile(_)),
            }),
            Err(failed) => Err(failed.into()),
        }
    }

    /// Handles a failed renewal by returning the old token while it is valid. Returns the failure instead if the caller
    /// already tried that token and the control plane is unreachable.
    ///
    /// If the control plane refused the renewal, the session has ended. The refresh token is then deleted, because the
    /// control plane would treat a second use as theft.
    fn fall_back(
        &self,
        store: &Store,
        mut kept: Credentials,
        held: Option<Issued>,
        refused: Option<&Secret>,
        failure: NoToken,
    ) -> Result<Issued, NoToken> {
        let Some(mut held) = held else {
            return Err(failure);
        };
        let is_refusal = matches!(
            failure,
            NoToken::SessionEnded(_) | NoToken::KeyRefused { .. }
        );
        if is_refusal && held.refresh_token.take().is_some() {
            kept.keep(self.audience, held.clone());
            store.save(&kept)?;
        }
        let must_report = refused == Some(&held.token) && !is_refusal;
        if held.is_good(now_seconds()) && !must_report {
            tracing::warn!(why = %failure, "the token could not be renewed");
            return Ok(held);
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests;
