//! The body of the fuzz target `kafka`. `tests/fuzz_replay.rs` runs it on the committed inputs.

/// Decodes the bytes as a request, as a connection does.
pub(crate) fn run(data: &[u8]) {
    let _ = felix_kafka::readable(data);
}
