//! See `broker/core/store/src/tests/entry.rs`.
#![no_main]

#[path = "../../../../broker/core/store/src/tests/entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::store(data));
