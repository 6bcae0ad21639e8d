//! Exposes `felix-bridge` to Node.js.
