//! The console's limits, each with the reason for its value.

use std::time::Duration;

/// The most concurrent requests per user. A page sends three at once, so this allows several tabs.
pub(super) const CALLS: usize = 16;
/// Concurrent live views (server-sent event streams) per user. Each tab has one.
pub(super) const LIVES: usize = 8;
/// The most concurrent write requests per user. Each may carry a body of up to [`BODY_BYTES`].
pub(super) const CHANGES: usize = 4;
/// The most bytes of request bodies in memory, across all users. Decoding a body takes up to three times its size.
pub(super) const BODIES_BYTES: usize = 256 * 1024 * 1024;
/// The most tokens that are cached for a user who pastes tokens into the console instead of signing in. Beyond
/// that, the user's least recently used token is evicted.
pub(super) const TOKENS: usize = 8;
/// The most users whose connections are kept open. The least recently active user is evicted first.
pub(super) const USERS: usize = 256;
/// The most unverified tokens that brokers may be checking at once, for all client addresses together. Each check
/// opens a broker connection, so this limit bounds the cost of invalid tokens.
pub(super) const NEW_TOKENS: usize = 64;
/// The most unverified tokens that brokers may be checking at once for one client address. The value allows several
/// tabs to open together.
pub(super) const NEW_TOKENS_PER_ADDRESS: usize = 8;
/// A user who is idle for this long is forgotten, and the user's connections are closed.
pub(super) const IDLE: Duration = Duration::from_secs(300);
/// The timeout of a call to a broker or the control plane.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for connecting to a broker.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest request body. It fits the largest record that a stream can allow, as base64.
pub(super) const BODY_BYTES: usize = 23 * 1024 * 1024;
/// The most bytes of a value that a listing shows. The page fetches the whole value separately.
pub(super) const PREVIEW_BYTES: usize = 4 * 1024;
/// The most bytes of a key or a header value that a listing shows.
pub(super) const KEY_BYTES: usize = 1024;
/// The most headers that a listing shows for one record.
pub(super) const HEADERS: usize = 64;
/// The most records on one page.
pub(super) const ROWS: u64 = 200;
/// Items on one page of a listing.
pub(super) const ITEMS: u32 = 200;
/// The most bytes in one fetch. A page may take several fetches.
pub(super) const FETCH_BYTES: u32 = 1024 * 1024;
/// The most fetches for one page of records. A compacted log can have long ranges of offsets without a record.
pub(super) const FETCHES: u32 = 64;
/// The most records that one search call scans.
pub(super) const SEARCH_RECORDS: u64 = 10_000;
/// The time limit of one search call. The reply then says how far the search got.
pub(super) const SEARCH_TIME: Duration = Duration::from_secs(2);
/// The most matches that one search call returns.
pub(super) const MATCHES: usize = 100;
/// The longest search text, in bytes.
pub(super) const NEEDLE_BYTES: usize = 512;
/// The most shards that one live view follows.
pub(super) const TAIL_SHARDS: usize = 64;
/// The most records that are queued for a browser that cannot keep up. Further records are dropped and counted.
pub(super) const TAIL_WAITING: usize = 512;
/// The most records in one event of a live view.
pub(super) const TAIL_BATCH: usize = 128;
/// How often an idle live view sends a heartbeat.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(10);
/// The most streams whose groups one listing covers.
pub(super) const GROUP_STREAMS: usize = 50;
/// Dead letters on one page.
pub(super) const LETTERS: usize = 100;

/// The most running or retrying jobs on a page.
pub(super) const JOBS: usize = 100;
/// How many of a key's newest versions its history shows.
pub(super) const VERSIONS: usize = 200;
/// How long to wait for another change while reading a key's history. Only a deleted or missing key needs this
/// timeout, because it has no current version at which to stop.
pub(super) const HISTORY_QUIET: Duration = Duration::from_millis(700);
/// The most shards per leader whose replica lag the cluster page measures. Each shard costs one request.
pub(super) const LAG_SHARDS: usize = 200;
/// Concurrent lag requests per leader.
pub(super) const LAG_CALLS: usize = 8;
/// How long the cluster page waits for a leader to report replica lag.
pub(super) const LAG_TIME: Duration = Duration::from_secs(3);
