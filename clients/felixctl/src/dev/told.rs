//! What others were told of the node, kept true while it runs.

use std::path::PathBuf;

use felix_controlplane_client::Held;

use super::cluster::{POLL, read_json};
use super::ready::Ready;

/// Where the node's tokens were written down for others.
#[derive(Debug)]
pub(super) struct Told {
    /// The file of contexts, when the node wrote one.
    pub context: Option<PathBuf>,
    /// The ready file, when one was asked for.
    pub ready_file: Option<PathBuf>,
}

impl Told {
    /// Writes the tokens down anew whenever the node has others, as after the key that signed them was retired: the
    /// context first, the ready file last, each whole or not at all. The same happens when a broker is restarted.
    pub(super) async fn keep(self, mut ready: Ready, (client, controlplane): (Held, Held)) {
        loop {
            tokio::select! {
                () = client.other_than(&ready.token) => {}
                () = tokio::time::sleep(POLL), if ready.nodes.len() > 1 => {}
            }
            let mut next = Ready {
                token: client.token().to_string(),
                controlplane_token: controlplane.token().to_string(),
                ..ready.clone()
            };
            for node in &mut next.nodes {
                node.pid = node
                    .pid_file
                    .as_deref()
                    .and_then(|file| read_json(file).ok())
                    .unwrap_or(node.pid);
            }
            if next.token != ready.token || next.nodes != ready.nodes {
                self.write(&next, &ready);
                ready = next;
            }
        }
    }

    fn write(&self, next: &Ready, before: &Ready) {
        if let Some(file) = &self.context
            && let Err(error) = next.renew_context(file, before)
        {
            tracing::warn!(%error, "the context still holds tokens that are refused");
        }
        if let Some(file) = &self.ready_file
            && let Err(error) = next.write(file)
        {
            tracing::warn!(
                error = error.message,
                "the ready file still holds tokens that are refused"
            );
        }
    }
}
