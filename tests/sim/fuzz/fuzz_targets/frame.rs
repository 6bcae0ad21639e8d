//! See `frame` in `broker/base/wire/tests/wire/entry.rs`.
#![no_main]

#[path = "../../../../broker/base/wire/tests/wire/entry.rs"]
#[allow(dead_code, reason = "each target uses one function of it")]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::frame(data));
