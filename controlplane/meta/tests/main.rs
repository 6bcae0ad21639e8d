//! The crate's integration tests, linked as one program.

mod catalogue;
mod identity;
mod templates;
