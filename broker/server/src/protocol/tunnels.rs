//! Opens tunnels that forward one client stream's requests to other brokers, using the client's token.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use felix_meta::BrokerId;
use felix_wire::flags::Flags;
use felix_wire::message::Message;
use felix_wire::negotiate::{Features, Offer};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::login::Login;
use crate::operations::forward::{Opening, Tunnel, Tunnels, extensions};

/// Connects to other brokers. The transport implements it.
pub(crate) trait Dialer: Debug + Send + Sync {
    /// Connects and sends `auth`. The cancellation token fires when the tunnel has closed.
    fn dial(&self, broker: BrokerId, auth: Bytes) -> Opening<'_, (Tunnel, CancellationToken)>;
}

pub(super) struct ClientTunnels {
    dialer: Arc<dyn Dialer>,
    login: Arc<Login>,
    /// A lock for each broker, so that dialling one does not delay requests to the others.
    tunnels: Mutex<HashMap<BrokerId, Arc<tokio::sync::Mutex<Option<Open>>>>>,
}

struct Open {
    tunnel: Tunnel,
    closed: CancellationToken,
    /// The login's change counter (`serial`) when the tunnel was opened.
    serial: u64,
}

impl ClientTunnels {
    pub(super) fn new(dialer: &Arc<dyn Dialer>, login: &Arc<Login>) -> Self {
        Self {
            dialer: Arc::clone(dialer),
            login: Arc::clone(login),
            tunnels: Mutex::default(),
        }
    }

    fn usable(&self, open: &Open) -> Option<Tunnel> {
        (open.serial == self.login.serial() && !open.tunnel.is_closed())
            .then(|| open.tunnel.clone())
    }

    fn auth(&self) -> Bytes {
        let holder = self.login.holder();
        let offer = Offer {
            flags: Some(Flags::ALL),
            features: Features::ALL,
            reads_second_word: true,
            extensions: extensions(),
        };
        let token = holder.token.0.as_deref().unwrap_or_default();
        Message::from(offer.auth(holder.principal.tenant.as_str(), token)).encode()
    }
}

impl Tunnels for ClientTunnels {
    fn get(&self, broker: BrokerId) -> Option<Tunnel> {
        self.usable(
            self.tunnels
                .lock()
                .get(&broker)?
                .try_lock()
                .ok()?
                .as_ref()?,
        )
    }

    fn open(&self, broker: BrokerId) -> Opening<'_, Tunnel> {
        let slot = Arc::clone(self.tunnels.lock().entry(broker).or_default());
        Box::pin(async move {
            let mut slot = slot.lock().await;
            if let Some(tunnel) = slot.as_ref().and_then(|open| self.usable(open)) {
                return Ok(tunnel);
            }
            // Requests under a renewed token must not overtake those under the old one.
            if let Some(closed) = slot.take().map(|open| open.closed) {
                closed.cancelled().await;
            }
            let serial = self.login.serial();
            let (tunnel, closed) = self.dialer.dial(broker, self.auth()).await?;
            *slot = Some(Open {
                tunnel: tunnel.clone(),
                closed,
                serial,
            });
            Ok(tunnel)
        })
    }
}
