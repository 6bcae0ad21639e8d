//! The crate's integration tests, linked as one program.
#![cfg(test)]

mod access;
mod catch_up;
mod cluster;
mod codec;
mod compare;
mod disks;
mod entry;
mod failover;
mod peers;
mod restore;
