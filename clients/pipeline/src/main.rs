//! Starts `felix-pipeline`.

fn main() {
    felix_pipeline::commands::main();
}
