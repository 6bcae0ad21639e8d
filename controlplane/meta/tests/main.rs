//! The crate's integration tests, linked as one program.

mod catalogue;
mod cluster;
mod identity;
mod problems;
mod rule_migration;
mod templates;
