//! Relays a client's connection to another broker, for clients that can reach only this one.
//!
//! The client runs TLS with the other broker and logs in there, so this broker cannot read or authorise its requests.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use felix_model::TenantId;
use felix_process::{Slot, Slots};
use felix_tcp::Relay;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::limits::AUTHENTICATION_TIMEOUT;
use crate::protocol::connection::ClientConnection;

/// How soon a relay ends after its connection's tokens were revoked.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The relays of a broker.
#[derive(Debug)]
pub(super) struct Relays {
    open: Arc<Slots<TenantId>>,
    limit: usize,
}

impl Relays {
    pub(super) fn new(limit: usize) -> Self {
        let open = Arc::default();
        Self { open, limit }
    }

    /// A tenant gets at most three quarters of what the others leave, so the next tenant finds room too.
    fn take(&self, tenant: TenantId) -> Option<Slot<TenantId>> {
        let free = self.limit.saturating_sub(self.open.taken());
        self.open.take(tenant, self.limit, 3 * free)
    }
}

/// Relays one connection while the client has a token that is not revoked. The target must be the client address of a
/// live broker.
pub(super) async fn serve(
    connection: Arc<ClientConnection>,
    address: String,
    mut client: Relay,
    relays: Arc<Relays>,
) {
    let is_broker = {
        let catalogue = connection.shared.names.catalogue();
        let mut brokers = catalogue.cluster().brokers();
        brokers.any(|broker| broker.is_live() && broker.spec.client_addr == address)
    };
    let Some(tenant) = connection.tenant().filter(|_| is_broker) else {
        return tracing::debug!(address, "a relay was refused");
    };
    let Some(_slot) = relays.take(tenant) else {
        return connection.shared.metrics.connections_refused.increment(1);
    };
    let relayed = async {
        let mut broker = timeout(AUTHENTICATION_TIMEOUT, TcpStream::connect(&address)).await??;
        // Some tokens are valid only over loopback, so a remote client must not appear to be local.
        if is_loopback(broker.local_addr()?) && !is_loopback(connection.remote) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        broker.set_nodelay(true)?;
        copy_bidirectional(&mut client, &mut broker).await
    };
    let revoked = async {
        while connection.tenant().is_some() {
            sleep(CHECK_EVERY).await;
        }
    };
    tokio::select! {
        () = revoked => {}
        outcome = relayed => tracing::debug!(address, ?outcome, "a relay ended"),
        // Also stop when the client's connection closes, because a frozen broker never closes its end.
        () = connection.closed() => {}
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_that_takes_all_it_can_leaves_relays_for_the_next() {
        let relays = Relays::new(64);
        let take_all = |tenant: &str| {
            let take = || relays.take(tenant.parse().unwrap());
            Vec::from_iter(std::iter::from_fn(take))
        };
        let taken = ["a", "b", "c"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [48, 12, 3]);
    }
}
