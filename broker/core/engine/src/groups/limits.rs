//! The limits of consumer groups.

/// The longest name of a group, consumer or schedule, in bytes. The Felix wire protocol fixes this limit.
pub const NAME_BYTES_MAX: usize = 128;

/// The most records in one poll. The Felix wire protocol fixes this limit.
pub const POLL_RECORDS_MAX: usize = 1_000;

/// The approximate size limit of one poll. The first record is handed out even if it is larger.
pub const POLL_BYTES_MAX: usize = 4 << 20;

/// The most claims in one shard at a time. At the limit, polls get no records.
pub const CLAIMS_MAX: usize = 10_000;

/// The most unfinished records in one shard, claimed or not. Each takes memory. At the limit, groups get only
/// redeliveries.
pub const OPEN_MAX: usize = 100_000;

/// The most claims of one group. It is half the shard's limit, so that a group with stuck workers cannot starve the
/// others.
pub const GROUP_CLAIMS_MAX: usize = CLAIMS_MAX / 2;

/// The most unfinished records of one group. It is half the shard's limit, so that one group cannot starve the others.
pub const GROUP_OPEN_MAX: usize = OPEN_MAX / 2;

/// Longest wait of a poll, in milliseconds.
pub const WAIT_MS_MAX: u64 = 30_000;

/// How long a non-blocking poll may take to read records that already exist, in milliseconds.
pub const FETCH_MS_MAX: u64 = 2_000;

/// The default duration of a claim, in milliseconds.
pub const VISIBILITY_MS: u64 = 30_000;

/// Longest life of a claim, in milliseconds: twelve hours.
pub const VISIBILITY_MS_MAX: u64 = 12 * 3_600_000;

/// The longest delay before a redelivery, in milliseconds: twelve hours.
pub const DELAY_MS_MAX: u64 = 12 * 3_600_000;

/// How many times a record is handed out before it becomes a dead letter, unless its group has a retry policy.
pub const ATTEMPTS_MAX: u32 = 5;

/// The most groups in one shard.
pub const GROUPS_MAX: usize = 1_000;

/// The most waiting polls in one shard.
pub const POLLS_MAX: usize = 10_000;

/// The most dead letters of one group. At the limit, a record that has used up its attempts is not redelivered. It
/// waits until there is room for its dead letter.
pub const DEAD_LETTERS_MAX: usize = 20_000;

/// The pause before another attempt to store a dead letter, in milliseconds.
pub const BURY_AGAIN_MS: u64 = 30_000;

/// The longest reason for a failed attempt or a dead letter, in bytes. It has room for a stack trace.
pub const REASON_BYTES_MAX: usize = 4_096;

/// Once the reasons of a shard's dead letters take this many bytes, new ones are cut short. The same holds, separately,
/// for the last errors of its unfinished jobs. Both are held in memory and written to every checkpoint.
pub const LONG_REASONS_BYTES_MAX: usize = 4 << 20;

/// The longest reason of a dead letter beyond [`LONG_REASONS_BYTES_MAX`]. [`DEAD_LETTERS_MAX`] reasons must fit into one
/// frame and into one checkpoint.
pub const SHORT_REASON_BYTES_MAX: usize = 512;

/// The longest last error beyond [`LONG_REASONS_BYTES_MAX`]. [`OPEN_MAX`] errors must fit into one checkpoint.
pub const SHORT_ERROR_BYTES_MAX: usize = 64;

/// The most ranges of cancelled jobs, and the most receipts, that a group remembers. It forgets the lowest offsets first.
pub const NOTES_MAX: usize = 10_000;

/// The most ranges of acknowledged offsets that a group tracks among the records it has not handed out yet. Such ranges
/// arise when workers acknowledge records that they received before a restart, and when waiting jobs are cancelled.
pub const AHEAD_RANGES_MAX: usize = 10_000;

/// The most entries in one page of a listing.
pub const PAGE_MAX: u32 = 1_000;

/// The most offsets that one request may settle, redrive or discard.
pub const MOVED_MAX: usize = 10_000;

/// The most offsets in one group's deferred requests, which wait for a transaction to end.
pub const DEFERRED_MAX: usize = MOVED_MAX;

/// An unused group releases its cursor after this many milliseconds.
pub const IDLE_MS: u64 = 600_000;

/// The most bytes that a group takes from the stream in one pull.
pub const PULL_BYTES: u32 = 256 * 1024;

/// The overhead of a record in an answer: its offset, attempts, times and lengths.
pub const RECORD_BYTES: usize = 64;

/// The overhead of a header in an answer: its lengths.
pub const HEADER_BYTES: usize = 16;

/// The largest record in a listing. A larger one is listed without its content, because the page might not fit a frame.
pub const LISTED_BYTES_MAX: usize = 12 << 20;

/// The size limit of one read for redeliveries.
pub const READ_BYTES: usize = 4 << 20;

/// How far back a recurring schedule makes up for all its missed runs, in milliseconds: thirty days.
pub const CATCH_UP_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// How far ahead a record can be scheduled, in milliseconds: ten years.
pub const SHELVED_MS_MAX: u64 = 3_653 * 24 * 3_600_000;

/// The most scheduled records in one shard. Each takes about 32 bytes of memory.
pub const SHELVED_MAX: usize = 12_000_000;

/// The number of jobs on a new shelf. It fills a hash table of 8,192 slots exactly.
pub const SHELF_JOBS: usize = 7_168;

/// The most recurring schedules in one shard. They are never shelved.
pub const RECURRING_MAX: usize = 10_000;

/// A checkpoint is written after this many bytes of the group log, which bounds the time that recovery takes.
pub const CHECKPOINT_BYTES: usize = 16 << 20;

/// How long a schedule's id is remembered after its record was appended, in milliseconds. Within that time, a repeated
/// request with the same id has no effect.
pub const FIRED_MS: u64 = 3_600_000;

/// The most schedule ids that are remembered after their records were appended, apart from those on shelves.
pub const FIRED_MAX: usize = 10_000;

/// How many ids of appended records the shelves remember.
pub const SHELVED_FIRED_MAX: usize = 1_000_000;

/// The most scheduled records that are being appended at a time.
pub const FIRING_MAX: usize = 512;

/// No further scheduled record is appended while this many bytes of them are in flight.
pub const FIRING_BYTES_MAX: u64 = 4 << 20;

/// The pause before a refused append or a failed read of a scheduled record is retried, in milliseconds.
pub const FIRE_AGAIN_MS: u64 = 1_000;

/// The most open records in one group that wait for an earlier record with the same key. Further ones go to the group's
/// backlog.
pub const BLOCKED_MAX: usize = 10_000;

/// The size limit of a group's backlog, which must fit into a checkpoint. An offset takes between one bit and two bytes,
/// depending on how close the others are. At the limit, the group stops reading new records.
pub const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The most records in one read of a backlog.
pub const REFILL_RECORDS: usize = 1_000;

/// How many suspects a worker may hold after two of their attempts ended without an answer. Each further such attempt
/// halves the number.
pub const SUSPECTS_MAX: usize = 4;

/// While a suspect waits for an idle worker, another busy one is asked to drain itself this often, in milliseconds.
pub const DRAIN_PAUSE_MS: u64 = 5_000;

/// How long workers have to renew their claims after a restart, in milliseconds. Applies to shared groups and to groups
/// with a limit on running jobs. The time is long enough for a client's idle timeout plus one interval between
/// renewals.
pub const RESTORED_CLAIM_MS: u64 = 15_000;

/// The pause between a shard's reports to shard 0 about a group with limits, in milliseconds.
pub const SHARE_MS: u64 = 250;

/// The pause between an idle group's reports, in milliseconds. A group is idle after this long without a poll.
pub const SHARE_IDLE_MS: u64 = 2_000;

/// How long a shard asks for more of a group's limits after they held a poll back, in milliseconds.
pub const SHARE_SHORT_MS: u64 = 2_000;

/// How long a shard's turn lasts at least, if a group's limit is lower than the number of its busy shards, in
/// milliseconds.
pub const SHARE_TURN_MS: u64 = 5_000;

/// Shard 0 forgets what another shard asked for after this many milliseconds without a report.
pub const SHARE_SILENT_MS: u64 = 5_000;

/// The longest cron expression, in bytes. All recurring schedules of a shard must fit into one frame and into one
/// checkpoint.
pub const CRON_BYTES_MAX: usize = 256;

/// A scheduled run counts as missed once it is this many milliseconds late. A failover takes less time, so it causes no
/// missed runs.
pub const RUN_LATE_MS: u64 = 60_000;

/// The shortest pause between two runs of a recurring schedule, in milliseconds. Clients can change a schedule only
/// between runs, so without a pause they could not change one that is catching up on missed runs.
pub const RUN_PAUSE_MS: u64 = 50;

/// The length of a period whose finished and failed jobs are counted together.
pub const COUNTS_PERIOD_MS: u64 = 5 * 60 * 1000;

/// How many such periods a group remembers on each shard. They make a day.
pub const COUNTS_MAX: usize = 288;

/// How long a queue knows a job after its end, unless it is told otherwise, in milliseconds: a day.
pub const KEEP_MS: u64 = 24 * 3_600_000;

/// A shorter time could end before a caller has read the result.
pub const KEEP_MS_MIN: u64 = 1_000;

/// The most jobs with an id or a result that one shard knows. At the limit it refuses new jobs.
pub const QUEUE_JOBS_MAX: usize = 10_000_000;

/// The most requests that wait for a job's end in one shard.
pub const JOB_WAITS_MAX: usize = 100_000;

/// The most ids that only memory has. A new leader finds them in the stream.
pub const UNSAVED_IDS_MAX: usize = 10_000;

/// How long a shard recognises the repeat of a sender's last add, in milliseconds.
pub const SENDER_MS: u64 = 3_600_000;

/// The most senders that a shard remembers. They must fit into a checkpoint.
pub const SENDERS_MAX: usize = 100_000;

/// The shortest and the longest pause between two upkeeps of a queue, in milliseconds.
pub const TEND_MS_MIN: u64 = 100;
pub const TEND_MS_MAX: u64 = 10_000;

/// The most jobs that one upkeep forgets, so that it does not hold up the shard.
pub const FORGOTTEN_MAX: usize = 20_000;

/// The most pointers to other shards that are checked at a time.
pub const POINTERS_CHECKED_MAX: usize = 1_000;

/// The most jobs that one page of a queue's listing looks at.
pub const LISTING_LOOKS_MAX: usize = 100_000;

/// The most ended attempts that wait to be counted in the metrics.
pub const ENDED_ATTEMPTS_MAX: usize = 100_000;
