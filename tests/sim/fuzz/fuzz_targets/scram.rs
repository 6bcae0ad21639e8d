//! See `auth/tests/scram_entry.rs`.
#![no_main]

#[path = "../../../../auth/tests/scram_entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::scram(data));
