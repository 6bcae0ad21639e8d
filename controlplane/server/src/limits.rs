//! The control plane's limits and timeouts, each with its reason.

use std::time::Duration;

use felix_process::http::Limits;
pub use felix_process::http::{
    ACCEPT_RETRY, FIRST_REQUEST_TIME, HANDSHAKE_TIME, HEAD_BYTES_MAX, IDLE_TIME,
};
pub use felix_process::tls::RELOAD_INTERVAL as CERTIFICATES_PAUSE;

/// The most commands queued for the ledger. Further commands are refused with `busy`, because they would cost memory
/// and their callers would time out anyway.
pub const COMMANDS_WAITING_MAX: usize = 1024;

/// The most commands in one flush. A higher limit would gain little, because each command's share of the flush is
/// already negligible.
pub const COMMANDS_PER_FLUSH: usize = 256;

/// The most bytes of records in one flush, which bounds the size of a ledger batch.
pub const FLUSH_BYTES: usize = 4 * 1024 * 1024;

/// How many times commands are retried after another instance wrote first. One of the competing instances always
/// succeeds, so this limit is reached only if many of them write continuously.
pub const RACES_MAX: usize = 32;

/// The pause before retrying after a failure to read other instances' records.
pub const FOLLOW_RETRY: Duration = Duration::from_secs(1);

/// The most queries queued for the ledger. All queued requests for the newest revision are answered by one query, so
/// the queue drains quickly.
pub const READS_WAITING_MAX: usize = 4096;

/// How long a read waits for the newest state. It is longer than a Raft election, but shorter than a client's timeout.
pub const CONFIRM_TIME: Duration = Duration::from_secs(8);

/// Bytes of records read from the ledger at a time, at startup and when applying other instances' records.
pub const REPLAY_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of records that are compressed together. Reading one archived record unpacks them all.
pub const ARCHIVE_CHUNK_BYTES: usize = 1024 * 1024;

/// How many records a trim leaves in PostgreSQL's main table. Lagging instances need them, and so does the retry of an
/// append whose reply was lost.
pub const POSTGRES_RECORDS_KEPT: u64 = 2_000;

/// Entries between snapshots. The ledger is trimmed after each snapshot, so startup replays at most this many.
pub const SNAPSHOT_ENTRIES: u64 = 10_000;

/// Entries kept in memory for clients of the change feed. A client that is further behind fetches a snapshot.
pub const HISTORY_ENTRIES: usize = 10_000;

/// Bytes of entries kept in memory for clients of the change feed. This bounds the history when entries are large.
pub const HISTORY_BYTES: usize = 64 * 1024 * 1024;

/// Rows kept for each of the tenant, namespace, stream and cache feeds, as in the original Felix control plane.
pub const FEED_ROWS: usize = 10_000;

/// The most rows or entries in one response of a feed.
pub const CHANGES_PER_ANSWER: usize = 1000;

/// The most bytes of entries in one response of the catalogue's feed.
pub const CHANGES_BYTES_PER_ANSWER: usize = 4 * 1024 * 1024;

/// The longest wait of a long poll for changes. Proxies close idle requests at 30 s.
pub const CHANGES_WAIT_MAX: Duration = Duration::from_secs(25);

/// The largest request body, in bytes. It fits a batch of 256 streams with long names.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;

/// The largest body from a caller without a valid Felix token, in bytes. It leaves room for an identity provider's
/// token, which has up to 16 KiB.
pub const STRANGERS_BODY_BYTES_MAX: usize = 64 * 1024;

/// The items in a page if the request gives no limit.
pub const PAGE_ITEMS_DEFAULT: usize = 1000;
/// The most items in a page.
pub const PAGE_ITEMS_MAX: usize = 10_000;

/// The default lifetime of a token, in seconds.
pub const TOKEN_SECONDS: u64 = 900;

/// The bytes of a token that Kafka's ACLs must leave free, for the claims that depend on the login, such as its session.
pub const TOKEN_SPARE_BYTES: usize = 512;

/// The longest lifetime of a development token, in seconds.
pub const DEV_TOKEN_SECONDS_MAX: u64 = 30 * 24 * 3600;

/// Development tokens with a longer lifetime than this work only on connections from the same machine.
pub const DEV_TOKEN_SECONDS_ANYWHERE: u64 = 3600;

/// How long a shutdown waits for requests in progress.
pub const DRAIN_TIME: Duration = Duration::from_secs(25);

/// The most hosts in a PostgreSQL URL.
pub const POSTGRES_HOSTS_MAX: usize = 8;

/// How long startup waits for a database that is still starting.
pub const POSTGRES_START_TIME: Duration = Duration::from_secs(30);

/// The connection timeout for each host.
pub const POSTGRES_CONNECT_TIME: Duration = Duration::from_secs(3);

/// PostgreSQL's `statement_timeout`, in ms. It is shorter than our own timeouts, so that the server usually gives up
/// first and reports a definite error.
pub const POSTGRES_STATEMENT_MS: &str = "4000";

/// How long to wait for an append's reply before treating it as lost.
pub const POSTGRES_WRITE_TIME: Duration = Duration::from_secs(6);

/// How long to wait for a query's reply.
pub const POSTGRES_READ_TIME: Duration = Duration::from_secs(5);

/// How long to retry an append whose reply was lost. It is longer than a typical failover, but shorter than the 30 s
/// that a caller waits.
pub const POSTGRES_SETTLE_TIME: Duration = Duration::from_secs(15);

/// The first pause before retrying a server.
pub const POSTGRES_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest such pause.
pub const POSTGRES_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often to poll for new records when no notification arrives.
pub const POSTGRES_POLL: Duration = Duration::from_secs(2);

/// The most bytes of records in one append. PostgreSQL limits a message to 1 GiB.
pub const POSTGRES_APPEND_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Records read from a database at a time.
pub const POSTGRES_PAGE_RECORDS: i64 = 10_000;

/// The most distinct audit events per tenant in one flush interval. Further events are merged.
pub const AUDIT_NOTES_PER_TENANT_MAX: usize = 64;

/// The most distinct audit events in one flush interval across all tenants. If an event repeats, it costs two records
/// of about 200 bytes: one for the first occurrence and one for the count.
pub const AUDIT_NOTES_MAX: usize = 512;

/// How long a new audit event is buffered, so that several share one ledger flush. A crash can lose the logins and
/// refusals of this period.
pub const AUDIT_NEW_PAUSE: Duration = Duration::from_millis(200);

/// The audit flush interval, after which the counts of repeated events are written.
pub const AUDIT_PAUSE: Duration = Duration::from_secs(10);

/// The audit flush interval after the buffer has overflowed.
pub const AUDIT_PAUSE_CROWDED: Duration = Duration::from_secs(60);

/// The flush interval for logins with a key or a password that open no session. Programs repeat those every few minutes.
pub const AUDIT_LOGINS_PAUSE: Duration = Duration::from_secs(24 * 3600);

/// The most distinct such logins per tenant in one flush interval. Each combination of account and address is one.
pub const AUDIT_LOGINS_PER_TENANT_MAX: usize = 8192;

/// The most distinct such logins across all tenants. Each takes a few hundred bytes of memory.
pub const AUDIT_LOGINS_MAX: usize = 32_768;

/// How long an audit row may outlive its retention, so that rows expire together, about once a day.
pub const AUDIT_OVERDUE_MS_MAX: u64 = 24 * 3600 * 1000;

/// The most audit lines that one request examines, including those that its filter drops.
pub const AUDIT_LINES_LOOKED_AT: usize = 10_000;

/// Roughly the most ledger entries that one audit request reads. Each entry must be decoded, and other ledger queries
/// wait in the meantime.
pub const AUDIT_ENTRIES_READ: usize = 20_000;

/// Audit lines up to this many revisions apart are fetched in one ledger read. Others are read one by one.
pub const AUDIT_GAP_READ: u64 = 64;

/// The audit lines in a page if the request gives no limit.
pub const AUDIT_ITEMS_DEFAULT: usize = 100;
/// The most audit lines in a page.
pub const AUDIT_ITEMS_MAX: usize = 1000;

/// Bytes of the ledger read at a time for an audit.
pub const AUDIT_READ_BYTES: usize = 256 * 1024;

/// The most refused requests logged per second. Further ones are only counted.
pub const LOG_REFUSALS_PER_SECOND: u64 = 50;

/// The most concurrent connections per listener.
pub const CONNECTIONS_MAX: usize = Limits::API.connections;

/// The most concurrent connections per listener from one remote address.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = Limits::API.per_address;

/// How long a request's body may take to arrive.
pub const BODY_TIME: Duration = Duration::from_secs(30);

/// The most headers in a request.
pub const HEADERS_MAX: usize = Limits::API.headers;

/// The most refreshes of sessions in one write, which is about 200 kB.
pub const REFRESHES_PER_CHANGE: usize = 1000;

/// The most threads that read or write refreshes at once. A stalled ledger must not take all of the process's.
pub const REFRESH_THREADS_MAX: usize = 32;

/// How often expired sessions and audit rows are deleted.
pub const EXPIRY_PAUSE: Duration = Duration::from_secs(3600);

/// The default lifetime of a session, in seconds: 30 days.
pub const SESSION_SECONDS: u64 = 30 * 24 * 3600;

/// The default maximum age of a sign-in through an identity provider, in seconds: a working day.
pub const SIGN_IN_SECONDS: u64 = 12 * 3600;

/// How many failed authentications one source address may have before it is throttled. The number is high, because many
/// clients behind one address may reconnect with stale credentials at once.
pub const AUTH_FAILURES_AT_ONCE: f64 = 200.0;

/// How long a SCRAM challenge can be answered. A Kafka listener gives a whole login ten seconds.
pub const SCRAM_NONCE_LIFE_MS: u64 = 30_000;

/// Failures per second that a throttled source is allowed.
pub const AUTH_FAILURES_PER_SECOND: f64 = 10.0;

/// The most requests that the throttle delays per source address. Further requests are refused, because each delayed
/// request holds a connection.
pub const AUTH_WAITING_MAX: u32 = 32;

/// The most source addresses that the throttle tracks separately. All others share one failure budget.
pub const AUTH_PLACES_MAX: usize = 10_000;

/// How long the reply to a heartbeat is delayed. The broker sends the next heartbeat as soon as it gets the reply.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);

/// How often instances share heartbeats and check for silent brokers.
pub const LIVENESS_ROUND: Duration = Duration::from_millis(100);

/// How often instances share the brokers' disk space.
pub const DISK_ROUND: Duration = Duration::from_secs(2);

/// How often instances share the brokers' reports.
pub const REPORT_ROUND: Duration = Duration::from_millis(250);

/// The age at which a broker's report is discarded. Brokers send a report at least every few seconds.
pub const REPORT_AGE_MAX: Duration = Duration::from_secs(15);

/// How long a request that lists shards with `settle` waits for newly assigned leaders to take over.
pub const SETTLING_WAIT: Duration = Duration::from_secs(3);

/// How long a `can-stop` request waits for new reports from the brokers.
pub const FRESH_REPORTS_WAIT: Duration = Duration::from_secs(7);

/// The default and the least `failure_timeout_ms`: five heartbeat intervals.
pub const FAILURE_TIMEOUT_MS: u64 = 1_500;

/// The largest `failure_timeout_ms`.
pub const FAILURE_TIMEOUT_MS_MAX: u64 = 60_000;

/// How long an instance waits for a quorum to confirm its view, before it marks a broker down.
pub const QUORUM_WAIT: Duration = Duration::from_millis(1500);

/// If no broker sends a heartbeat for this long, the control plane itself is probably at fault. When heartbeats resume,
/// every broker's timeout starts again.
pub const SILENCE_OF_ALL: Duration = Duration::from_millis(700);

/// If no broker sends a heartbeat for this long, all are marked down, even though the control plane may be at fault. A
/// long wait costs nothing, because no live broker is left to fail over to.
pub const SILENCE_OF_ALL_MAX: Duration = Duration::from_secs(30);

/// The pause between checks of all shard assignments while the catalogue keeps changing.
pub const REPAIR_PAUSE: Duration = Duration::from_secs(3);

/// The shortest pause between checks of all assignments, used while shards move.
pub const MOVE_PAUSE: Duration = Duration::from_millis(50);

/// How long brokers have to report their assignments after the ledger is restored from a backup. They poll the control
/// plane at least every two seconds.
pub const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// How long the set of brokers must stay unchanged, with no manual shard move, before an automatic rebalance starts.
pub const REBALANCE_AFTER: Duration = Duration::from_secs(300);

/// How many ledger entries the audit index reads at a time when it looks for older lines. That is enough for a page of
/// the default size.
pub const AUDIT_INDEX_STEP: u64 = 256;
