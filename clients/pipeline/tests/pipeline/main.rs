//! Tests of pipelines that need no broker. Those that need one are in `tests/adapters/pipeline` at the repository's root.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test's helpers may panic"
)]

mod cutover;
mod evaluation_limits;
mod exact_results;
mod files;
mod fuzz;
mod json_editor;
mod migration;
mod parsers;
mod schema_files;
mod schemas;
mod simulator;
mod splitting;
mod topics;
mod tracker;
mod webhooks;
