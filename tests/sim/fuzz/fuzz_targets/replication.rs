//! See `broker/core/replication/tests/entry.rs`.
#![no_main]

#[path = "../../../../broker/core/replication/tests/entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::replication(data));
