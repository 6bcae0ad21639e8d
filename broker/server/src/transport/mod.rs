//! Accepts clients and moves their frames: QUIC, TLS, connections and streams.

mod alpn;
mod connection;
mod framed_stream;
mod frames;
pub(crate) mod in_process;
pub(crate) mod listen;
mod quic;
mod stream;
pub(crate) mod tls;
pub(crate) mod tunnel;
