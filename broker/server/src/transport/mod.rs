//! Accepts clients and moves their frames: QUIC, TCP, TLS, connections and streams.

mod alpn;
mod broker_calls;
mod connection;
mod endpoints;
mod framed_stream;
mod frames;
mod idle_sender;
pub(crate) mod in_process;
mod inline;
pub(crate) mod listen;
mod quic;
mod relay;
mod stream;
pub(crate) mod tcp;
pub(crate) mod tls;
pub(crate) mod tunnel;
