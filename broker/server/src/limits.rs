//! Defines the broker's fixed limits, each with the reason for its value.

use std::time::Duration;

/// The upper bound on any stream's record size limit: 15.75 MiB. The reply that delivers a record and its key to a
/// group's worker must fit in one frame.
pub const STREAM_RECORD_BYTES_MAX: u32 = (16 << 20) - (256 << 10);

/// The size limit of a ClientHello, which the broker buffers before it chooses a TLS configuration.
/// An ordinary one takes under 2 KiB, even with post-quantum key shares.
pub(crate) const CLIENT_HELLO_BYTES_MAX: usize = 64 * 1024;

/// The most unauthenticated streams of one connection that the broker reads at once.
pub(crate) const UNAUTHENTICATED_STREAMS_MAX: usize = 16;

/// The same before the connection's first login. Each may buffer a frame of 64 KiB.
pub(crate) const STREAMS_READ_BEFORE_LOGIN: usize = 4;

/// The most unread bytes of a connection before its first login. It fits a token of 16 KiB on each of the first streams.
pub(crate) const WINDOW_BYTES_BEFORE_LOGIN: u32 = 256 * 1024;

/// The most HTTP/2 frames that are read from a TCP connection before its first login. Each can open a stream.
pub(crate) const FRAMES_BEFORE_LOGIN: usize = 128;

/// A connection on which no stream authenticated is closed after this long. So is one whose tokens were all revoked.
pub(crate) const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The most streams of each kind (bidirectional, unidirectional) that a client may have open. The published Felix
/// client opens 41 at start and one per outstanding request after that.
pub(crate) const CLIENT_STREAMS_MAX: u32 = 1024;

/// Bidirectional streams that a new connection may open. The transport reserves memory for every
/// allowed stream, so the limit starts low. It grows, up to [`CLIENT_STREAMS_MAX`], when a quarter
/// of it is in use. The two initial limits are chosen so that together they fill the transport's
/// smallest stream table.
pub(crate) const CLIENT_STREAMS_FIRST: u32 = 12;

/// Unidirectional streams that a new connection may open. A client needs one at most.
pub(crate) const CLIENT_UNI_STREAMS_FIRST: u32 = 2;

/// The size of the receive windows. It fits at least one frame of the largest size.
pub(crate) const RECEIVE_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// A connection is closed when nothing arrives for this long.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_millis(6_000);

/// A ping goes out after this much silence.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_millis(2_000);

/// The most publishes on one stream that may await their acknowledgement. It is enough to keep the replicas busy while
/// each publish waits for a majority.
pub(crate) const PUBLISH_WINDOW: u32 = 1024;

/// The most unanswered calls on one stream. This is enough for a client with many threads. At the
/// limit the broker stops reading the stream, so that replies cannot pile up for a client that does
/// not read them.
pub(crate) const CALLS_UNANSWERED_MAX: usize = 4096;

/// Bytes of one client stream's requests that may wait for their shards. At the limit the broker stops reading the
/// stream.
pub(crate) const HELD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The memory overhead counted for each request that waits for its shard, in addition to its payload.
pub(crate) const HELD_REQUEST_BYTES: usize = 1024;

/// The most subscriptions that one connection may have.
pub(crate) const SUBSCRIPTIONS_PER_CONNECTION_MAX: usize = 4096;

/// Bytes that a subscription reads from its shard at a time. This is enough for several bursts of datagrams, and small
/// enough that ten thousand subscriptions fit in memory.
pub(crate) const PULL_BYTES: u32 = 256 * 1024;

/// Frames below this size are copied into one buffer before they go to the transport. Many small
/// chunks are slow, because the transport walks its list of chunks for every datagram.
pub(crate) const SMALL_FRAME_BYTES: usize = 2 * 1024;

/// The most bytes of payloads and keys in a batch that is built by joining small publishes. The limit is low because
/// readers receive whole batches.
pub(crate) const JOINED_BYTES_MAX: usize = 32 * 1024;

/// The most shards for which one client stream gathers publishes at a time. The limit is low
/// because each publish scans the list of shards.
pub(crate) const JOINED_SHARDS_MAX: usize = 64;

/// The most records in one `stream_read` answer. The caller may ask for fewer.
pub(crate) const READ_RECORDS_MAX: usize = 10_000;

/// The most bytes in one `stream_read` answer. The caller may ask for fewer.
pub(crate) const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The pause before a failed compaction is retried. A full disk or damage is unlikely to be fixed sooner.
pub(crate) const COMPACTION_RETRY: Duration = Duration::from_secs(60);

/// On a full disk, group logs and compacted streams are compacted as soon as they exceed this size.
pub(crate) const COMPACT_WHEN_FULL_BYTES: u64 = 64 * 1024;

/// The default for how many publishes of one tenant may wait in the publish queue.
pub(crate) const PUBLISH_QUEUE_DEPTH: usize = 512;

/// Bytes that each waiting tenant gets per round of the publish queue's deficit round robin.
pub(crate) const FAIR_QUANTUM_BYTES: u64 = 64 * 1024;

/// The default limit on open client connections. This many fit within typical limits on files and memory.
pub(crate) const CONNECTIONS_MAX: usize = 8192;

/// The default limit on connections from one remote address. A gateway opens one for each browser, so one address may
/// take half of [`CONNECTIONS_MAX`].
pub(crate) const CONNECTIONS_PER_IP_MAX: usize = 4096;

/// How long a draining broker waits for accepted writes to be answered.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

/// The most verified tokens that a connection caches, so that streams with the same token share one signature check.
pub(crate) const TOKENS_REMEMBERED_MAX: usize = 64;

/// The size of the principal cache that all connections share. It has room for one token per connection.
pub(crate) const PRINCIPALS_SHARED_MAX: usize = CONNECTIONS_MAX;

/// The most stream name lookups that a publishing QUIC stream caches.
pub(crate) const ROUTES_REMEMBERED_MAX: usize = 64;

/// The most stream name lookups that a fetching QUIC stream caches. It is high because a consumer may read many
/// streams.
pub(crate) const FETCHED_REMEMBERED_MAX: usize = 1_024;

/// Bytes of batches in one fetch reply, unless the first batch alone is larger. This leaves room in the frame for the
/// per-shard fields of many thousands of shards.
pub(crate) const FETCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most shards in one fetch. The reply must fit a result for each shard into one frame.
pub(crate) const FETCH_SHARDS_MAX: usize = 20_000;

/// The most bytes of fetched batches that a client may leave unread. Above this, its fetches return
/// no batches.
pub(crate) const FETCHED_UNREAD_BYTES: usize = 32 * 1024 * 1024;

/// The longest that a fetch may wait.
pub(crate) const FETCH_WAIT_MAX: Duration = Duration::from_secs(60);

/// A client is warned at most this long before its token expires. This leaves time for a slow renewal.
pub(crate) const EXPIRY_WARNING_MS_MAX: u64 = 60_000;

/// The shortest time between a client presenting a token and being warned of its expiry.
pub(crate) const EXPIRY_WARNING_PAUSE_MS: u64 = 500;

/// How many milliseconds a throttled client, such as a Kafka producer, may run ahead of its rate.
/// This allows for the requests that the client already has in flight when it is told to pause. A
/// client that runs further ahead is refused.
pub(crate) const AHEAD_MS_MAX: u64 = 10_000;

/// The longest wait for a rate, in milliseconds, that a throttled client is left to retry through. By default librdkafka
/// gives up after five minutes and reports only a timeout, so a longer wait is reported as an exceeded quota.
pub(crate) const THROTTLED_WAIT_MS_MAX: u64 = 240_000;

/// The size that quotas count for each record that brokers write for a transaction, such as a marker.
pub(crate) const TRANSACTION_RECORD_BYTES: u64 = 128;

/// The retry delay, in milliseconds, for a quota that does not refill with time, such as connections.
pub(crate) const QUOTA_RETRY_MS: u64 = 1_000;

/// How long an accepted write may take to reach the files of all its copies.
pub(crate) const WRITE_SETTLES: Duration = Duration::from_millis(500);

/// The bytes that the storage quota counts for each record besides its payload, until the files are measured.
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 16;

/// The most principals that the usage listing shows for one tenant.
pub(crate) const PRINCIPALS_LISTED_MAX: usize = 1_000;

/// The grace period after a stream's token is revoked. The broker has this long to answer the
/// accepted requests, and the client has this long to read the replies. Then the broker closes the
/// stream.
pub(crate) const ENDING_WAIT: Duration = Duration::from_secs(2);

/// How often the broker checks for expiring tokens.
pub(crate) const EXPIRY_LOOK_INTERVAL: Duration = Duration::from_millis(250);
