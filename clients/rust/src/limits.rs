//! Fixed limits, each with the reason for its value.

use std::time::Duration;

/// A connection is closed after this long without incoming traffic. That is three keep-alive intervals.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_millis(6_000);

/// A ping goes out after this much silence.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_millis(2_000);

/// The datagram size that every network path supports. MTU discovery starts here unless the broker is on this machine.
pub(crate) const DATAGRAM_BYTES_MIN: u16 = 1_200;

/// Largest datagram sent or accepted. Ten of them fit one segmentation-offload send (65,535 bytes), and larger
/// ones were measured to be no faster.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 4_096;

/// How long datagrams stay small after QUIC suspects an MTU black hole. It is short because the cause is usually
/// ordinary loss, and small datagrams slow down bulk transfers.
pub(crate) const BLACK_HOLE_COOLDOWN: Duration = Duration::from_secs(2);

/// The requested kernel buffer size. The kernel caps it at `net.core.{r,w}mem_max`.
pub(crate) const UDP_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The most streams that the broker may open. Each subscription needs one.
pub(crate) const BROKER_STREAMS_MAX: u32 = 4_096;

/// The most bytes per connection that the transport has not acknowledged yet.
pub(crate) const SEND_WINDOW_BYTES: u64 = 16 * 1024 * 1024;

/// Unread bytes a subscription may have in this process before the broker has to wait. Covers a path of
/// 100 ms at 40 MB/s.
pub(crate) const SUBSCRIPTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The most payload bytes per connection that are published but not yet answered.
pub(crate) const INFLIGHT_BYTES: u32 = 4 * 1024 * 1024;

/// Publishes that may be unanswered on one stream when the broker grants no window of its own.
pub(crate) const PUBLISH_WINDOW: u32 = 1_024;

/// The most unanswered batches per shard for an idempotent producer. A broker remembers this many to detect duplicates.
pub(crate) const PRODUCER_WINDOW: u32 = 64;

/// Buffered frames on a busy stream are written once they reach this size.
pub(crate) const COALESCE_BYTES: usize = 64 * 1024;

/// Payloads below this size are copied next to their frame header. The transport iterates over its chunks for every
/// datagram, so a short copy is cheaper than another chunk.
pub(crate) const COPY_BYTES_MAX: usize = 2 * 1024;

/// The size of the buffer that collects frame headers and short payloads.
pub(crate) const SCRATCH_BYTES: usize = 16 * 1024;

/// The most chunks to read from the transport at once, under one lock.
pub(crate) const CHUNKS_PER_READ: usize = 32;

/// The first allocation for a frame that arrives in pieces. The buffer grows as data arrives, so a large length field
/// alone cannot use up memory.
pub(crate) const FRAME_FIRST_BYTES: usize = 64 * 1024;

/// A broker-opened stream that has not said which subscription it belongs to is dropped after this long.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// The most event streams to hold while waiting for the answer to their subscribe request, which can arrive later.
pub(crate) const UNCLAIMED_STREAMS_MAX: usize = BROKER_STREAMS_MAX as usize;

/// The most redirects to follow for one request.
pub(crate) const HOPS_MAX: usize = 3;

/// Callers fail if the token provider takes longer than this. Its late answer is still used.
pub(crate) const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);

/// After a failed token fetch, the cached token is used for this long before the provider is asked again.
pub(crate) const TOKEN_RETRY_MS: u64 = 5_000;

/// How long [`close`](crate::Client::close) waits for publishes that are still unanswered.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long `close` waits for the broker to learn that the connection is closed.
pub(crate) const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stream's shard count and leaders are cached, and how long to wait before redialling an unreachable
/// leader.
pub(crate) const METADATA_TTL: Duration = Duration::from_secs(5);

/// The most unanswered calls per connection. It is below the broker's limit, so that the client waits first.
pub(crate) const CALLS_UNANSWERED: usize = 2_048;

/// The read task delivers at least this many answers before it yields to their callers. Yielding sooner would cost an
/// extra write for too few calls.
pub(crate) const ANSWERS_PER_TURN_MIN: usize = 16;

/// Bytes of calls that may be unanswered on one connection.
pub(crate) const CALL_BYTES: u32 = 16 * 1024 * 1024;

/// The most changes that one watch buffers. At the limit, the broker pauses delivery.
pub(crate) const CHANGES_WAITING: usize = 1_024;
