//! See `broker/programs/backup/src/tests/entry.rs`.
#![no_main]

#[path = "../../../../broker/programs/backup/src/tests/entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::backup(data));
