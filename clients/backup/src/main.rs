//! Backs up a running cluster, and restores it.

fn main() {}
