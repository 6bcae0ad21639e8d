//! Checks histories of client requests and answers against the rules for each kind of data. The checkers know
//! nothing about the engine.
//!
//! [`linear`] checks linearizability, with [`register`] as the model of a cache key and [`counter`] as that of a
//! counter. [`group`] checks consumer groups, [`commit`] checks commits, and [`team`] and [`holders`] check Kafka
//! groups. Each checker's own tests give it good and bad histories, and `tests/readings.rs` runs it against broken
//! twins.

pub mod commit;
pub mod counter;
pub mod group;
pub mod holders;
pub mod linear;
pub mod register;
pub mod team;
