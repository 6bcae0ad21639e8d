//! The type of tokens, keys and passwords. They are written only to files that only their owner may read.

pub use felix_login::Secret;
