//! The crate's integration tests, linked as one program.

mod dev;
mod help;
mod process;
mod secrets;
