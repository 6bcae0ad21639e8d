//! Keeps track of a stream shard's aborted and open transactions on disk.

pub(crate) mod aborts;
pub(crate) mod pinned;
