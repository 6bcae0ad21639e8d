//! Generates Kafka requests from the input and then corrupts them; see `kafka-listener/tests/entry/made.rs`.
#![no_main]

#[path = "../../../../kafka-listener/tests/entry/made.rs"]
mod made;

libfuzzer_sys::fuzz_target!(|data: &[u8]| made::run(data));
