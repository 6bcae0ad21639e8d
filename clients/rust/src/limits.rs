//! Fixed limits, each with the reason for its value.

use std::time::Duration;

/// A connection is closed after this long without incoming traffic. That is three keep-alive intervals.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_millis(6_000);

/// How often a client that writes without numbers asks whether the cluster takes them, as it does after an upgrade.
pub(crate) const SERIES_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// A ping goes out after this much silence.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_millis(2_000);

/// The datagram size that every network path supports. MTU discovery starts here unless the broker is on this machine.
pub(crate) const DATAGRAM_BYTES_MIN: u16 = 1_200;

/// Largest datagram sent or accepted. Ten datagrams of this size fit in one segmentation offload (GSO) send of 65,535
/// bytes. Two fit in `quinn`'s first congestion window of 12,000 bytes; a single one would be acknowledged 25 ms late.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 5_900;

/// How long datagrams stay small after QUIC suspects an MTU black hole. It is short because the cause is usually
/// ordinary loss, and small datagrams slow down bulk transfers.
pub(crate) const BLACK_HOLE_COOLDOWN: Duration = Duration::from_secs(2);

/// The requested kernel buffer size. The kernel caps it at `net.core.{r,w}mem_max`.
pub(crate) const UDP_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The most streams that the broker may open. Each subscription needs one.
pub(crate) const BROKER_STREAMS_MAX: u32 = 4_096;

/// The most bytes per connection that the transport has not acknowledged yet.
pub(crate) const SEND_WINDOW_BYTES: u64 = 16 * 1024 * 1024;

/// The most unread bytes that a subscription may buffer in this process before the broker has to wait. This is enough
/// for 40 MB/s over a round trip of 100 ms.
pub(crate) const SUBSCRIPTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The most payload bytes per connection that are published but not yet answered.
pub(crate) const INFLIGHT_BYTES: u32 = 4 * 1024 * 1024;

/// The most unanswered publishes per stream, if the broker does not set a window itself.
pub(crate) const PUBLISH_WINDOW: u32 = 1_024;

/// The most unanswered batches per shard for an idempotent producer. A broker remembers this many to detect duplicates.
pub(crate) const PRODUCER_WINDOW: u32 = 64;

/// The longest that a commit or a publish is repeated, whatever the request timeout. A shard recognises a repeat for ten
/// minutes.
pub(crate) const REPEAT_TIME_MAX: Duration = Duration::from_secs(9 * 60);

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

/// The most event streams to hold that are not yet matched to a subscription. An event stream can arrive before the
/// answer to its subscribe request.
pub(crate) const UNCLAIMED_STREAMS_MAX: usize = BROKER_STREAMS_MAX as usize;

/// The least time that must remain for a retry, unless the request timeout is very short. A later retry would time out,
/// and turn the broker's refusal into an unknown outcome.
pub(crate) const RETRY_TIME_MIN: Duration = Duration::from_millis(500);

/// The most redirects to follow for one request.
pub(crate) const HOPS_MAX: usize = 3;

/// How long a caller waits for the token provider before it fails. A token that arrives later is still kept for the
/// next caller.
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

/// The most unanswered calls per connection. It is below the broker's limit, so that further calls wait in the client
/// and never hit that limit.
pub(crate) const CALLS_UNANSWERED: usize = 4_000;

/// The most calls per client that wait for a job's end. The rest of [`CALLS_UNANSWERED`] stays free for other calls.
pub(crate) const JOB_WAITS_MAX: usize = 3_000;

/// The read task delivers at least this many answers before it yields to their callers. If it yielded sooner, the
/// callers' next calls would go out in many small writes.
pub(crate) const ANSWERS_PER_TURN_MIN: usize = 16;

/// The most bytes of unanswered calls per connection.
pub(crate) const CALL_BYTES: usize = 16 * 1024 * 1024;

/// A call stream frees its buffer after a larger write, so that one large value does not cost memory for good.
pub(crate) const OUTBOX_KEPT_BYTES: usize = 128 * 1024;

/// The most changes that one watch buffers. At the limit, the broker pauses delivery.
pub(crate) const CHANGES_WAITING: usize = 1_024;
