//! The type that holds tokens, keys and passwords. Secrets are written only to files that other users cannot read.

pub use felix_connect::Secret;
