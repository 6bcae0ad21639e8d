//! The bounds and intervals of replication.

use std::time::Duration;

const MIB: usize = 1024 * 1024;

/// The default [`crate::Options::commit_deadline`]. It is longer than a flush on a busy disk, and shorter than the
/// clients' timeout.
pub const COMMIT_DEADLINE: Duration = Duration::from_secs(5);

/// The maximum number of unacknowledged bytes per log and follower. It allows 400 MB/s at a round trip of 10 ms.
pub(crate) const WINDOW_BYTES: usize = 4 * MIB;
/// The size limit of one append message. It is small because other logs' messages wait behind it on the connection.
pub(crate) const APPEND_BYTES: usize = MIB / 2;
/// The size limit of a frame: the largest batch, plus room for the frame's own fields.
pub(crate) const FRAME_BYTES_MAX: usize = felix_model::limits::BATCH_BYTES_MAX + MIB;
/// Once this many bytes are queued for a peer, further messages are dropped. The replicas that sent them retry later.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * MIB;
/// With this much queued for a peer, catch-up reads pause, so that live writes go first.
pub(crate) const QUEUE_BYTES_BUSY: usize = MIB;
/// The maximum number of concurrent disk reads on behalf of one peer.
pub(crate) const READS_PER_PEER: usize = 4;
/// The maximum number of logs that are opened, closed or truncated at a time.
pub(crate) const DISK_JOBS: usize = 16;
/// The maximum number of commands that a log's task takes from its queue before it carries out their effects.
pub(crate) const COMMANDS_PER_TURN: usize = 256;
/// The maximum number of inbound connections that have not proved their identity yet.
pub(crate) const HANDSHAKES_MAX: usize = 128;
/// The promises file is rewritten once it has doubled in size since the last rewrite, and grown by this many bytes
/// more.
pub(crate) const PROMISES_SLACK_BYTES: u64 = 64 * 1024;

/// Each end of a connection sends something this often.
pub(crate) const PING: Duration = Duration::from_millis(500);
/// A peer that is silent for this long no longer counts as connected.
pub(crate) const SUSPECT: Duration = Duration::from_millis(1_500);
/// A connection that is silent for this long is replaced.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);
/// The wait before dialling a peer again, or retrying a failed disk operation.
pub(crate) const RETRY: Duration = Duration::from_millis(250);
/// The shortest time between two saves of a broker's progress counter.
pub(crate) const PROGRESS_EVERY: Duration = Duration::from_millis(250);
/// How long to wait for a peer to find an intact copy of a damaged batch. The peer may have to scan a whole segment.
pub(crate) const SALVAGE_WAIT: Duration = Duration::from_secs(10);
/// The first pause before a failed repair is retried.
pub(crate) const MEND_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest such pause.
pub(crate) const MEND_PAUSE_MAX: Duration = Duration::from_secs(8);
/// How often to check that the files of open logs still exist.
pub(crate) const WATCH_FILES: Duration = Duration::from_secs(10);

/// How often open logs are checked for retention and compaction.
pub(crate) const SWEEP: Duration = Duration::from_secs(1);
/// A log that is unchanged for this many sweeps counts as idle. To save work, an idle log is checked only once in this
/// many sweeps.
pub(crate) const IDLE_SWEEPS: u64 = 10;
/// How often a follower records its log's append times, which retention by age uses.
pub(crate) const DATING: Duration = Duration::from_secs(5);
/// The wait before a follower tries again to free disk space.
pub(crate) const CLEANUP_RETRY: Duration = Duration::from_secs(10);

/// The usual pause between two rounds of [`crate::Replicas::compare`].
pub const COMPARE_EVERY: Duration = Duration::from_secs(300);
/// The number of pages compared per [`COMPARE_EVERY`]. That is ten a second, or about 5 MiB/s.
pub(crate) const COMPARE_PAGES_PER_ROUND: u32 = 3_000;
/// Pages of one log that are compared before the other logs have their turn.
pub(crate) const COMPARE_PAGES_PER_LOG: usize = 128;
/// After this many [`COMPARE_EVERY`] intervals (one day), a log is compared again from its oldest record.
pub(crate) const COMPARE_AGAIN_ROUNDS: u32 = 288;

/// The most connections on which a broker sends to one peer, besides the first.
pub(crate) const FURTHER_LANES_MAX: usize = 7;
