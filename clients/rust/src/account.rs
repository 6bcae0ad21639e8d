//! Gets the tokens of a service account or a signed-in user from the control plane.

use std::sync::Arc;
use std::time::Duration;

use felix_connect::tokens::{Exchange, Holder, NoToken, Source, Store};
use felix_connect::{Addresses, WatchedFile};
use felix_model::{Audience, Remedy};
use rustls::RootCertStore;
use tokio::time::sleep;

use crate::identity::ClientIdentity;
use crate::tls;
use crate::trust::Trust;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Pauses between attempts while the control plane is unavailable. Their sum is longer than a leader election takes.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];

/// The control plane's addresses.
#[derive(Clone, Debug)]
pub(crate) enum Urls {
    /// Separated by commas.
    Fixed(String),
    Credentials(Arc<WatchedFile>),
}

/// A holder of tokens, and the control plane that issues them.
#[derive(Debug)]
pub(crate) struct Account {
    source: Source,
    exchange: Exchange,
    urls: Urls,
}

impl Account {
    pub(crate) fn new(
        holder: Holder,
        store: Option<Store>,
        tenant: String,
        urls: Urls,
        trust: Trust,
        identity: Option<Arc<ClientIdentity>>,
    ) -> Self {
        let tls = move |urls: &str| {
            let roots = match urls.contains("https://") {
                true => trust.roots()?,
                false => RootCertStore::empty(),
            };
            Ok(tls::https_config(roots, identity.clone())?)
        };
        let exchange = Exchange {
            addresses: Arc::new(Addresses::default()),
            tenant,
            timeout: REQUEST_TIMEOUT,
            tls: Arc::new(tls),
        };
        Self {
            source: Source::new(holder, Audience::Broker, exchange.clone(), store),
            exchange,
            urls,
        }
    }

    /// Gets a new token for brokers.
    pub(crate) async fn token(&self) -> Result<String, String> {
        self.exchange.addresses.set_given(&match &self.urls {
            Urls::Fixed(urls) => urls.clone(),
            Urls::Credentials(file) => file.current().controlplane.join(","),
        });
        let mut pauses = PAUSES.into_iter();
        loop {
            match (Box::pin(self.source.next_token()).await, pauses.next()) {
                (Ok(token), _) => return Ok(token.reveal().to_owned()),
                (Err(NoToken::Exchange(failed)), Some(pause)) if failed.is_unavailable() => {
                    sleep(pause).await;
                }
                (Err(why), _) if why.needs_sign_in() => {
                    return Err(format!("{why}; {}", Remedy::SignIn));
                }
                (Err(why), _) => return Err(why.to_string()),
            }
        }
    }

    /// Fetches the addresses of all control plane members, and returns whether that succeeded.
    pub(crate) async fn learn(&self, token: &str) -> bool {
        let Ok(client) = self.exchange.client() else {
            return false;
        };
        self.exchange.addresses.learn_now(&client, token).await
    }
}
