//! Saves a broker's progress counter and committed marks while its logs change, and sends the counter to its peers.

use std::sync::Arc;

use crate::limits::PROGRESS_EVERY;
use crate::peers::Peers;
use crate::promises::Promises;

/// Saves the first change after an idle period at once, and batches the changes that follow. An idle broker writes
/// nothing.
pub(crate) async fn keep_saving(promises: Arc<Promises>, peers: Arc<Peers>) {
    loop {
        promises.noted().await;
        promises.save_notes().await;
        peers.send_announcements();
        tokio::time::sleep(PROGRESS_EVERY).await;
    }
}
