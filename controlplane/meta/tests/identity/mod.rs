//! Tests identity, revocations, quotas and audit through the public API.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod common;
mod forms;
mod random;
mod reach;
mod room;
mod rules;
mod scram;
