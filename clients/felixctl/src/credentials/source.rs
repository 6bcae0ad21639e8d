//! Supplies a valid token. The saved token is reused until it is due for renewal.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use felix_auth::Audience;
use felix_controlplane_client::limits::LEARN_INTERVAL;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{Credentials, Exchange, Issued, ServiceKey, Store, now_seconds};
use crate::exit::{Exit, Failure};
use crate::secret::Secret;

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
    CredentialsFile(PathBuf),
}

/// Supplies the tokens for one audience.
#[derive(Debug)]
pub struct Source {
    holder: Holder,
    audience: Audience,
    exchange: Exchange,
    /// Saves tokens between commands. `None` when there is no home directory, as in some containers.
    store: Option<Store>,
    /// The token that was last returned. Without a store, it is reused until it is due for renewal. `next_token` tries
    /// to return a different token.
    last: Mutex<Option<Issued>>,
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
        }
    }

    /// Returns a valid token, and renews it first if it is due.
    ///
    /// # Errors
    /// When the user is not signed in, the session has ended, or the control plane is unreachable and the saved
    /// token has expired.
    pub async fn token(&self) -> Result<Secret, Failure> {
        let mut last = self.last.lock().await;
        let issued = self.fresh(last.as_ref(), None).await?;
        Ok(last.insert(issued).token.clone())
    }

    /// Like [`Self::token`], but tries to return a different token than last time. Call this when the last token was
    /// refused or is due for renewal.
    pub async fn next_token(&self) -> Result<Secret, Failure> {
        let mut last = self.last.lock().await;
        let refused = last.as_ref().map(|issued| issued.token.clone());
        let issued = self.fresh(last.as_ref(), refused.as_ref()).await?;
        Ok(last.insert(issued).token.clone())
    }

    /// Marks the saved token as due for renewal, so that the next command gets a new one. Returns whether there was a
    /// saved token.
    pub(crate) async fn expire(&self) -> Result<bool, Failure> {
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
    pub(crate) async fn follow_members(source: Weak<Self>) {
        sleep(LEARN_DELAY).await;
        while let Some(this) = source.upgrade() {
            let token = this.last.lock().await.as_ref().map(|it| it.token.clone());
            if let Ok(api) = this.exchange.api(token) {
                api.learn_addresses();
            }
            drop(this);
            sleep(LEARN_INTERVAL).await;
        }
    }

    async fn fresh(
        &self,
        last: Option<&Issued>,
        refused: Option<&Secret>,
    ) -> Result<Issued, Failure> {
        let good = |issued: &Issued| {
            issued.is_fresh(now_seconds()) && refused.is_none_or(|refused| *refused != issued.token)
        };
        let Some(store) = &self.store else {
            return match last.filter(|issued| good(issued)) {
                Some(issued) => Ok(issued.clone()),
                None => self.renew(last).await,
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
        match self.renew(held.as_ref()).await {
            Ok(issued) => {
                kept.keep(self.audience, issued.clone());
                store.save(&kept)?;
                Ok(issued)
            }
            Err(failure) => self.fall_back(store, kept, held, refused, failure),
        }
    }

    /// Loads the saved credentials for this tenant. A service account can start without any, because it has its key.
    fn kept(&self, store: &Store) -> Result<Credentials, Failure> {
        let url = &self.exchange.controlplane_url;
        let tenant = &self.exchange.tenant;
        match (store.load()?, &self.holder) {
            (Some(kept), _) if kept.are_for(url, tenant) => Ok(kept),
            (_, Holder::ServiceAccount(_) | Holder::CredentialsFile(_)) => {
                Ok(Credentials::new(url, tenant))
            }
            (Some(kept), Holder::Person) => Err(Failure::new(
                Exit::Refused,
                format!(
                    "you are signed in to tenant {} at {}, and not to tenant {tenant} at {url}",
                    kept.tenant, kept.controlplane_url
                ),
            )
            .with_hint(SIGN_IN)),
            (None, Holder::Person) => {
                Err(Failure::new(Exit::Refused, "you are not signed in").with_hint(SIGN_IN))
            }
        }
    }

    async fn renew(&self, held: Option<&Issued>) -> Result<Issued, Failure> {
        let refresh_token = held.and_then(|issued| issued.refresh_token.as_ref());
        let refreshed = match refresh_token {
            Some(token) => Some(self.exchange.refresh(token, self.audience).await),
            None => None,
        };
        let key = match (refreshed, &self.holder) {
            (Some(Ok(issued)), _) => return Ok(issued),
            (Some(Err(failure)), Holder::Person) => return Err(failure),
            (None, Holder::Person) => return Err(self.no_session(held)),
            // Return the failure, unless the refresh was refused or got no answer. In those two cases the refresh token
            // may be used up, so the arms below open a new session with the key.
            (Some(Err(failure)), _)
                if ![Exit::Refused, Exit::OutcomeUnknown].contains(&failure.exit) =>
            {
                return Err(failure);
            }
            (_, Holder::ServiceAccount(file)) => ServiceKey::read(file)?,
            (_, Holder::CredentialsFile(file)) => ServiceKey::from_credentials(file)?,
        };
        // Try the key even if it belongs to another tenant. It may be an operator's key, which works in every tenant,
        // and only the control plane can tell.
        let issued = self.exchange.exchange(&key.text, self.audience).await;
        let tenant = &self.exchange.tenant;
        issued.map_err(|failure| {
            let is_foreign =
                key.tenant != *tenant && key.tenant != felix_meta::installation::TENANT;
            match failure.exit == Exit::Refused && is_foreign {
                true => Failure::usage(format!(
                    "there is no tenant {tenant}, or this key of tenant {} does not work in it",
                    key.tenant
                ))
                .with_hint(match self.holder {
                    Holder::CredentialsFile(_) => "leave out --tenant and FELIX_AUTH_TENANT, or use a credentials file of that tenant",
                    Holder::Person | Holder::ServiceAccount(_) => "check the tenant's name with `felixctl tenant ls`; if it is right, an operator can save a current key with `felixctl cluster connect` on a member",
                }),
                false if failure.exit == Exit::Refused && failure.hint.is_none() => failure.with_hint(
                    "check that the account is enabled and has a role, and that its key has neither expired nor been removed",
                ),
                false => failure,
            }
        })
    }

    fn no_session(&self, held: Option<&Issued>) -> Failure {
        if held.is_some() {
            return Failure::new(Exit::Refused, "your session has ended").with_hint(SIGN_IN);
        }
        Failure::new(
            Exit::Refused,
            format!(
                "you had no permissions on {} when you signed in",
                match self.audience {
                    Audience::Broker => "brokers",
                    Audience::ControlPlane => "the control plane",
                }
            ),
        )
        .with_hint("`felixctl whoami` shows your rights; sign in again after you get a role")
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
        failure: Failure,
    ) -> Result<Issued, Failure> {
        let Some(mut held) = held else {
            return Err(failure);
        };
        let ended = failure.exit == Exit::Refused && held.refresh_token.is_some();
        if ended {
            held.refresh_token = None;
            kept.keep(self.audience, held.clone());
            store.save(&kept)?;
        }
        let must_report = refused == Some(&held.token) && failure.exit != Exit::Refused;
        if held.is_good(now_seconds()) && !must_report {
            tracing::warn!(why = %failure.message, "the token could not be renewed");
            return Ok(held);
        }
        Err(match (&self.holder, ended) {
            (Holder::Person, true) => Failure {
                message: format!("your session has ended: {}", failure.message),
                ..failure
            }
            .with_hint(SIGN_IN),
            _ => failure,
        })
    }
}

const SIGN_IN: &str = "`felixctl login` signs you in";

#[cfg(test)]
mod tests;
