//! The limits and timeouts of connecting, each with its reason.

use std::time::Duration;

/// How long an address may leave an attempt unanswered before the next address is tried in parallel.
pub const STAGGER: Duration = Duration::from_millis(250);

/// The timeout of a readiness probe, which chooses among several addresses of a control plane.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest time between two requests for the members' addresses. That is often enough, because replacing a host
/// takes longer.
pub const LEARN_INTERVAL: Duration = Duration::from_secs(5);

/// The most bytes read from an error body. A real one holds only a message, but another kind of server may send much
/// more.
pub const ERROR_BYTES_MAX: usize = 64 * 1024;

/// The most bytes read from an answer with tokens or addresses, which is far more than a real one has.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;

/// How long an idle connection is kept. A proxy may close it after 30 s, so the client closes it sooner. Otherwise it
/// could send a request just as the connection closes.
pub const IDLE_TIME: Duration = Duration::from_secs(20);

/// The waits between retries after `busy`. A retry is safe, because the server did nothing.
pub const BUSY_WAITS: [Duration; 3] = [
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
];

/// How long a service account waits for a refresh. It can open a new session instead, at another address.
pub const ACCOUNT_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest token that a server accepts.
pub const TOKEN_BYTES_MAX: u64 = 16 * 1024;
