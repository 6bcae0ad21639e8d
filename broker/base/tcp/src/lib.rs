//! Carries the streams of the native protocol over one TLS connection on TCP, for networks without UDP.
//!
//! The framing is HTTP/2. A stream that the client opens is a request, and a stream that the broker opens is a server
//! push. Each stream has its own flow control, so an unread stream does not block the others. Callers set up TLS
//! themselves. A `CONNECT` request tunnels a whole connection to another broker.
//!
//! Begin with [`Client`] and [`Server`].

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod client;
mod connection;
mod ration;
mod read_ahead;
mod relay;
mod server;
mod socket;
mod spare;
mod stream;

pub use self::client::Client;
pub use self::connection::{Connection, Driver, Liveness, Traffic};
pub use self::ration::Ration;
pub use self::read_ahead::ReadAhead;
pub use self::relay::Relay;
pub use self::server::{Accepted, Server, ServerLimits};
pub use self::stream::{RecvStream, SendStream, StreamLost, Written};

/// The URI of a connection's first request. HTTP/2 ties every push to an open request, so the broker leaves this
/// request unanswered and pushes its streams on it.
const PUSHES_URI: &str = "https://felix/pushes";
/// The URI of every other request and of every push.
const STREAM_URI: &str = "https://felix/stream";

/// The most bytes that one stream may buffer before they are written to the socket.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// The limit on header size. It is small, because headers carry only the method and the URI.
const HEADER_BYTES_MAX: u32 = 1024;

fn request(method: http::Method, uri: &'static str) -> http::Request<()> {
    let mut request = http::Request::new(());
    *request.method_mut() = method;
    *request.uri_mut() = http::Uri::from_static(uri);
    request
}
