//! Connects to the brokers with a user's token.

use std::path::PathBuf;

use felix_client::{Builder, Client, ConnectFailed, TokenSource};
use felix_process::tls;

use crate::config::Config;
use crate::identity::{Attached, Identity, Slots};

/// The brokers' addresses, the trusted roots, and any shared connections.
#[derive(Debug)]
pub(crate) struct Reach {
    brokers: Vec<String>,
    server_name: Option<String>,
    roots: Option<Vec<u8>>,
    /// The file of trusted roots. If set, clients use it instead of `roots` and reload it themselves.
    roots_file: Option<PathBuf>,
    tenant: String,
    /// The shared connections, or `None` if every session has its own.
    slots: Option<Slots>,
}

/// The file of trusted roots cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("broker_ca: {}: {source}", path.display())]
pub struct RootsRefused {
    path: PathBuf,
    source: std::io::Error,
}

impl Reach {
    /// Reads the roots that the configuration names.
    pub(crate) fn read(config: &Config, identity: &Identity) -> Result<Self, RootsRefused> {
        let roots = config.broker_ca.as_ref().map(|path| {
            tls::read_pem(path).map_err(|source| RootsRefused {
                path: path.clone(),
                source,
            })
        });
        let mut reach = Self {
            brokers: config.brokers.clone(),
            server_name: config.broker_name.clone(),
            roots: roots.transpose()?,
            roots_file: config
                .broker_ca
                .clone()
                .filter(|file| tls::is_plain_pem(file)),
            tenant: config.tenant.clone(),
            slots: None,
        };
        if let (Some(tokens), Some(chain), Some(key)) = (
            identity.connection_tokens(),
            &config.client_cert,
            &config.client_key,
        ) {
            let builder = match tls::converted_identity(chain, key) {
                Some((chain, key)) => reach.builder().client_identity_pem(chain, key),
                None => reach.builder().client_identity_files(chain, key),
            };
            let builder = builder.token_source(tokens);
            reach.slots = Some(Slots::new(config.shared_connections, move || {
                Box::pin(builder.clone().connect())
            }));
        }
        Ok(reach)
    }

    /// Connects as the user of these tokens.
    ///
    /// # Errors
    /// When no broker answers or accepts the token.
    pub(crate) async fn connect(
        &self,
        namespace: &str,
        tokens: TokenSource,
    ) -> Result<Attached, ConnectFailed> {
        if let Some(slots) = &self.slots {
            let attached = slots.attach(tokens).await?;
            return Ok(attached.in_namespace(namespace)?);
        }
        let builder = self.builder().namespace(namespace).token_source(tokens);
        builder.connect().await.map(Attached::alone)
    }

    fn builder(&self) -> Builder {
        let mut builder = Client::builder()
            .brokers(self.brokers.iter().cloned())
            .tenant(self.tenant.as_str());
        if let Some(name) = &self.server_name {
            builder = builder.server_name(name);
        }
        match (&self.roots_file, &self.roots) {
            (Some(file), _) => builder.ca_file(file),
            (None, Some(roots)) => builder.ca_pem(roots.clone()),
            (None, None) => builder,
        }
    }
}
