//! See `extension` in `broker/wire/tests/wire/entry.rs`.
#![no_main]

#[path = "../../../../broker/wire/tests/wire/entry.rs"]
#[allow(dead_code, reason = "each target uses one function of it")]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::extension(data));
