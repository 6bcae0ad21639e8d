//! Lets several clients share connections. Each client opens its own streams with its own token.

use std::sync::Arc;

use felix_wire::extension::Extension;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Brokers, BrokersState, DialFailed, attempt};
use crate::address::Address;
use crate::candidates::Candidate;
use crate::config::Config;
use crate::error::{Attempt, ConnectFailed};
use crate::keeper;
use crate::link::{BrokerConnection, Carrier, Link};
use crate::session::AuthenticatedStream;
use crate::token::{TokenSource, TokenUsed};
use crate::transport::{Connection, Dialer};

/// How a client gets its connections.
#[derive(Debug)]
pub(super) enum ConnectionSource {
    Dial(Box<Dialer>),
    /// Borrows another client's connections, and opens streams on them with its own token.
    Over(Arc<Brokers>),
}

/// A connection on which the token was accepted.
pub(super) struct Connected {
    pub(super) connection: Connection,
    /// If the connection is borrowed, the link of the client that owns it.
    pub(super) carrier: Option<Arc<Link>>,
    pub(super) opened: AuthenticatedStream,
    pub(super) key: TokenUsed,
}

impl Brokers {
    /// Shares the connections of `other` with a client that has a different token.
    pub(crate) fn over(other: &Arc<Self>, token: TokenSource) -> Arc<Self> {
        let carrier = match &other.way {
            ConnectionSource::Dial(_) => other,
            ConnectionSource::Over(carrier) => carrier,
        };
        let candidates = carrier.lock().candidates.clone();
        Arc::new(Self {
            config: Config {
                token,
                // Send everything to one broker, which forwards it. Otherwise each borrowing client would need its own
                // routing table and its own streams to every broker.
                forward: true,
                ..carrier.config.clone()
            },
            way: ConnectionSource::Over(Arc::clone(carrier)),
            state: Mutex::new(BrokersState {
                candidates,
                ..BrokersState::default()
            }),
            is_direct: false.into(),
            advertised: watch::Sender::default(),
        })
    }

    /// Opens a stream with this client's token on a borrowed connection.
    pub(super) async fn attach(
        &self,
        carrier: &Arc<Self>,
        candidate: &Candidate,
        slot: usize,
    ) -> Result<Connected, DialFailed> {
        let address = &candidate.address;
        let made = carrier.to_candidate(candidate.clone(), slot).await;
        let link = made.map_err(|failed| match failed {
            ConnectFailed::Certificate { broker, why } => DialFailed::Attempt(Attempt {
                broker,
                why: why.to_string(),
                certificate: Some(why),
                is_silent: false,
                reason: None,
            }),
            failed @ (ConnectFailed::Config(_)
            | ConnectFailed::NoBroker { .. }
            | ConnectFailed::Refused(_)
            | ConnectFailed::Token(_)
            | ConnectFailed::Closed) => attempt(address, failed.to_string()),
        })?;
        let (opened, key) = self.authenticate(address, &link.connection).await?;
        Ok(Connected {
            connection: link.connection.clone(),
            carrier: Some(link),
            opened,
            key,
        })
    }

    pub(super) fn link(&self, broker: Address, connected: Connected) -> Link {
        let Connected {
            connection,
            carrier,
            opened,
            key,
        } = connected;
        let keeper = opened
            .granted
            .extensions
            .contains(Extension::Reauth)
            .then(|| {
                let tenant = self.config.tenant.to_string();
                keeper::start(connection.clone(), tenant, self.config.token.clone())
            })
            .flatten();
        let carrier = carrier.map(|link| Carrier { link, keeper });
        Link::new(
            BrokerConnection {
                connection,
                broker,
                carrier,
            },
            opened,
            key,
            self.limits(),
        )
    }
}
