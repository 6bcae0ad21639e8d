//! The gateway's fixed limits, each with the reason for its value. Configurable limits are in the scope file.

use std::time::Duration;

/// The time that a browser has to send its first message.
pub(crate) const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for a join, including calls to other servers. After it, the browser is told to retry later.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a browser has to read the reply to its join. This timeout plus [`GOODBYE_TIMEOUT`] is less than
/// [`DRAIN_TIMEOUT`].
pub(crate) const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The most characters of browser input that an error message quotes. Every valid name fits.
pub(crate) const QUOTED_CHARS_MAX: usize = 64;

/// The most characters in an error message. The limit is needed because parse errors quote their input, which the
/// browser controls.
pub(crate) const FAULT_CHARS_MAX: usize = 256;

/// The most headers in a request. Browsers and proxies add many.
pub(crate) const HEADERS_MAX: usize = 100;

/// How long a stopping gateway waits for its sessions to end.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The most open connections, WebSockets included. Further ones are closed at once. An idle connection takes
/// under 40 KB, so this limit mainly protects file descriptors.
pub(crate) const CONNECTIONS_MAX: usize = 20_000;

/// How many connections a client address may open for each session that it is allowed. A browser needs several
/// connections to load a page. This limit does not apply behind a proxy.
pub(crate) const CONNECTIONS_PER_SESSION: usize = 8;

/// A response must start within this time, so that a client cannot hold a connection by sending its request
/// slowly.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The most beacons in progress. A beacon is the request that a browser sends when it closes a tab.
pub(crate) const BEACONS_MAX: usize = 1_024;

/// The most beacons (requests from closing tabs) in progress for one address.
pub(crate) const BEACONS_PER_ADDRESS: usize = 16;

/// The retry delay given to a beacon (a request from a closing tab) that exceeds a limit.
pub(crate) const BEACON_WAIT: Duration = Duration::from_secs(1);

/// The most subscriptions and watches that a session may start in one burst. A page that reconnects restarts all of
/// its subscriptions and watches at once, so bursts are normal but a high sustained rate is not.
pub(crate) const BEGINS_BURST: u64 = 256;

/// How many subscriptions and watches a session may start per second, once it has used up [`BEGINS_BURST`].
pub(crate) const BEGINS_PER_SECOND: u64 = 16;

/// How often the histograms and the gauge of shared subscriptions are updated.
pub(crate) const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How often the gateway forgets users whose write rate limit has fully recovered.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The most unanswered writes per session. At the limit, the gateway stops reading the socket.
pub(crate) const WRITES_WAITING_MAX: usize = 256;

/// The most unanswered writes to one resource when the session uses the `independent_writes` feature. Further
/// writes are refused, so that the gateway can keep reading the socket.
pub(crate) const RESOURCE_WRITES_MAX: usize = WRITES_WAITING_MAX / 2;

/// The most unanswered queries per session. At the limit, the gateway stops reading the socket.
pub(crate) const ASKS_WAITING_MAX: usize = 64;

/// The most pending page reads and time look-ups per session.
pub(crate) const READS_WAITING_MAX: usize = 4;

/// The most subscriptions per session. If the scope has more streams than this, the limit is the number of streams.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 256;

/// How often the gateway asks whether a stream that browsers follow has gained shards.
pub(crate) const SHARD_COUNT_INTERVAL: Duration = Duration::from_secs(2);

/// The most users on one shared connection. A broker allows 1,024 QUIC streams per connection, and a user needs
/// up to five.
pub(crate) const USERS_PER_CONNECTION: usize = 200;

/// The most events that a feed (a subscription shared by browsers) keeps for slow browsers.
pub(crate) const EVENTS_HELD_MAX: usize = 1_024;

/// The most bytes of events that a feed (a shared subscription) keeps, however many browsers read it. With large
/// records, a feed reaches this limit before [`EVENTS_HELD_MAX`].
pub(crate) const EVENTS_HELD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The most bytes of keys and values in a watched cache. A browser receives the cache's whole contents in one
/// message.
pub(crate) const WATCHED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The most events that are written before the socket is flushed.
pub(crate) const EVENTS_PER_FLUSH: usize = 128;

/// A socket's read buffer. It is small because most browsers are idle, and it grows when needed.
pub(crate) const SOCKET_READ_BYTES: usize = 2 * 1024;

/// A socket's write buffer. It is flushed when it is full, or when there is nothing more to send.
pub(crate) const SOCKET_WRITE_BYTES: usize = 16 * 1024;

/// The most bytes in the body of a beacon (a request from a closing tab). The body holds an ID token and a few
/// names.
pub(crate) const BEACON_BYTES_MAX: usize = 64 * 1024;

/// How long the closing handshake may take before the socket is dropped.
pub(crate) const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a disconnected browser's pending writes may take.
pub(crate) const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(30);

/// The shortest reconnect delay that a stopping gateway gives a browser.
pub(crate) const RECONNECT_AFTER: Duration = Duration::from_millis(500);

/// The period over which a stopping gateway spreads its browsers' reconnects.
pub(crate) const RECONNECT_SPREAD: Duration = Duration::from_millis(2_500);

/// The retry delay given to a browser that is refused for having too many sessions.
pub(crate) const SESSIONS_WAIT: Duration = Duration::from_secs(5);

/// How often a session checks that its permissions still cover its subscriptions and watches.
pub(crate) const RIGHTS_INTERVAL: Duration = Duration::from_secs(2);

/// How often a session checks whether a ping is due or the browser has timed out.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a browser's pending writes may take during a drain.
pub(crate) const DRAIN_WRITES_TIMEOUT: Duration = Duration::from_secs(5);

/// The most rooms (a scope's streams and caches) that the gateway remembers as existing. A join to a remembered
/// room skips the existence check.
pub(crate) const ROOMS_KNOWN_MAX: usize = 100_000;
