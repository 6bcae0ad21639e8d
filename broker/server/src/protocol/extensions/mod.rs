//! Serves this implementation's extensions to the published Felix protocol.

pub(super) mod caches;
pub(crate) mod calls;
pub(super) mod commits;
pub(crate) mod families;
pub(super) mod members;
pub(super) mod raw;
pub(crate) mod reauth;
