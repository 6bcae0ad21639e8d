//! Runs the Rust client for the Python and Node.js packages.
