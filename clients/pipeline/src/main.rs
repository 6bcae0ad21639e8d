//! Starts `felix-pipeline`.

/// The allocator for both Rust and librdkafka. Most of a record's memory is allocated on one thread and freed on
/// another, which is slow with glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    felix_pipeline::commands::main();
}
