//! Connects a shard's groups with the layer that can reach other shards.

use std::fmt;
use std::sync::{Arc, OnceLock};

use felix_engine::groups::{Groups, ShareMessage};

use crate::logs::stream::StreamSpec;

type Sender = Box<dyn Fn(Arc<StreamSpec>, ShareMessage) + Send + Sync>;

/// Sends the messages with which a group's shards divide its limits.
#[derive(Clone, Default)]
pub(crate) struct SharePost(Arc<OnceLock<Sender>>);

impl SharePost {
    /// Sets the function that sends a message. It must not block. Only the first call has an effect.
    pub(crate) fn open(
        &self,
        send: impl Fn(Arc<StreamSpec>, ShareMessage) + Send + Sync + 'static,
    ) {
        self.0.get_or_init(|| Box::new(send));
    }

    /// Sends the messages of a shard's groups. Does nothing while the post is closed.
    pub(super) fn collect(&self, groups: &mut Groups, stream: &Arc<StreamSpec>) {
        let Some(send) = self.0.get() else { return };
        for message in groups.take_share_messages() {
            send(Arc::clone(stream), message);
        }
    }
}

impl fmt::Debug for SharePost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharePost").finish_non_exhaustive()
    }
}
