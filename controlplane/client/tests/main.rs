//! The crate's integration tests, linked as one program.

mod bounds;
mod failover;
mod https;
