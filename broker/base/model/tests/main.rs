//! The crate's integration tests, linked as one program.

#[cfg(test)]
mod common;
mod forms;
mod fuzz_replay;
mod hostile;
mod hostile_native;
mod properties;
mod vectors;
