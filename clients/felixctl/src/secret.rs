//! The type of tokens, keys and passwords. They are written only to files that nobody but their owner may read.

pub use felix_login::Secret;
