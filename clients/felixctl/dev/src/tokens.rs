//! Renews this process's own tokens for as long as it runs.

use felix_controlplane::DevTokens;
use felix_controlplane_client::Held;
use tokio::task::JoinHandle;

use super::seed;

/// The node's own tokens. A task replaces them before they expire, and when their signing key is retired. The control
/// plane runs in this process, so the task mints tokens directly and needs no refresh token.
#[derive(Debug)]
pub(super) struct Kept {
    /// The token that clients present to the broker.
    pub client: Held,
    /// The token for calling the control plane.
    pub controlplane: Held,
    /// The token with which the servers follow changes to the catalogue.
    pub node: Held,
    keeping: JoinHandle<()>,
}

/// Mints new tokens, and returns whether that succeeded.
fn renew(mint: &DevTokens, (client, controlplane, node): &(Held, Held, Held)) -> bool {
    match seed::tokens(mint) {
        Ok(next) => {
            // Replace the client token last. Other tasks treat its change as the signal that all three tokens are new.
            node.replace(&next.node);
            controlplane.replace(&next.controlplane);
            client.replace(&next.client);
            tracing::info!("the node's own tokens were renewed");
            true
        }
        Err(error) => {
            tracing::warn!(%error, "the node's own tokens were not renewed; trying again");
            false
        }
    }
}

impl Kept {
    /// Starts renewing these tokens.
    pub(super) fn new(first: &seed::Tokens, mint: DevTokens) -> Self {
        let client = Held::new(&first.client);
        let controlplane = Held::new(&first.controlplane);
        let node = Held::new(&first.node);
        let held = (client.clone(), controlplane.clone(), node.clone());
        let keeping = tokio::spawn(async move {
            // Watching the node token is enough. All three tokens expire together, and when a signing key is retired,
            // the node token is the first to be refused.
            let renew = || std::future::ready(renew(&mint, &held));
            held.2.keep_fresh(renew).await;
        });
        Self {
            client,
            controlplane,
            node,
            keeping,
        }
    }

    /// The tokens for clients, for the control plane and for nodes.
    pub(super) fn all(&self) -> [Held; 3] {
        [&self.client, &self.controlplane, &self.node].map(Held::clone)
    }

    /// Stops renewing. The control plane can shut down once this returns.
    pub(super) async fn end(mut self) {
        self.keeping.abort();
        // Ignore the join error, which only says that the task was cancelled.
        let _ = (&mut self.keeping).await;
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.keeping.abort();
    }
}
