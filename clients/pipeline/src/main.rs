//! Starts `felix-pipeline`.

/// librdkafka uses this allocator too. Most of a record's allocations are freed by another thread, which is slow with
/// glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    felix_pipeline::commands::main();
}
