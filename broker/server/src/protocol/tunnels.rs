//! Opens tunnels that forward one client stream's requests to other brokers, using the client's
//! token. Tunnels for a broker's own calls use no token.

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
    /// Connects and sends `auth`, if there is one. The cancellation token fires when the tunnel has closed.
    fn dial(
        &self,
        broker: BrokerId,
        auth: Option<Bytes>,
    ) -> Opening<'_, (Tunnel, CancellationToken)>;
}

pub(crate) struct ClientTunnels {
    dialer: Arc<dyn Dialer>,
    /// `None` for the broker's own calls.
    login: Option<Arc<Login>>,
    /// The tunnel to each broker. Each has its own lock, so that dialling one broker does not delay requests to the
    /// others.
    tunnels: Mutex<HashMap<BrokerId, Arc<tokio::sync::Mutex<Option<Open>>>>>,
}

struct Open {
    tunnel: Tunnel,
    closed: CancellationToken,
    /// The login's change counter (`serial`) when the tunnel was opened.
    serial: u64,
}

impl ClientTunnels {
    pub(crate) fn new(dialer: &Arc<dyn Dialer>, login: Option<&Arc<Login>>) -> Self {
        Self {
            dialer: Arc::clone(dialer),
            login: login.cloned(),
            tunnels: Mutex::default(),
        }
    }

    fn usable(&self, open: &Open) -> Option<Tunnel> {
        (open.serial == self.serial() && !open.tunnel.is_closed()).then(|| open.tunnel.clone())
    }

    fn serial(&self) -> u64 {
        self.login.as_ref().map_or(0, |login| login.serial())
    }

    fn auth(&self) -> Option<Bytes> {
        let holder = self.login.as_ref()?.holder();
        let offer = Offer {
            flags: Some(Flags::ALL),
            features: Features::ALL,
            reads_second_word: true,
            extensions: extensions(),
        };
        let token = holder.token.0.as_deref().unwrap_or_default();
        Some(Message::from(offer.auth(holder.principal.tenant.as_str(), token)).encode())
    }
}

impl Debug for ClientTunnels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientTunnels").finish_non_exhaustive()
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
            let serial = self.serial();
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
