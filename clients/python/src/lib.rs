//! Exposes `felix-bridge` to Python.
