//! The fixed limits and timeouts. A pipeline file cannot change them.

use std::time::Duration;

/// The largest pipeline file or secret.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;
/// The longest line of a file source.
pub(crate) const LINE_BYTES_MAX: u64 = 64 << 20;
/// The most bytes that a task reads at a time: about two Kafka batches. A larger record is read alone.
pub(crate) const READ_BYTES: usize = 1_900_000;
/// A task queues this many bytes in a Kafka producer at a time, unless `batch.size` is larger.
pub(crate) const PRODUCE_BYTES: usize = 990_000;
/// The most records that a task reads at a time.
pub(crate) const READ_RECORDS: usize = 10_000;
/// The largest append to a stream. It fits the batch limit of Kafka clients that read the stream.
pub(crate) const APPEND_BYTES: usize = 900_000;
/// The longest error message in a dead letter.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1024;
/// The longest expression. The parser is recursive, so the length must be bounded.
pub(crate) const EXPRESSION_BYTES_MAX: usize = 16 << 10;
/// The parser's stack size, enough for the deepest expression within `EXPRESSION_BYTES_MAX`. Unused stack takes no
/// memory.
pub(crate) const PARSER_STACK_BYTES: usize = 256 << 20;
/// The deepest expression. Evaluation is recursive, so the depth is bounded.
pub(crate) const EXPRESSION_DEPTH_MAX: usize = 48;
/// A task's stack size, enough to evaluate the deepest allowed expression in a debug build.
pub(crate) const TASK_STACK_BYTES: usize = 32 << 20;
/// The longest chain of lookups in which each depends on the result of the one before.
pub(crate) const LOOKUP_ROUNDS_MAX: usize = 8;
/// Once a task's results have cost this much in total, the task delivers them before it transforms more records. That
/// bounds the task's memory, and gives it a chance to stop.
pub(crate) const SLICE_COST: u64 = 2_000_000;
/// The largest schema file or registry response.
pub(crate) const SCHEMA_BYTES_MAX: u64 = 4 << 20;
/// The most schemas that one schema may refer to, directly or indirectly.
pub(crate) const SCHEMA_REFERENCES_MAX: usize = 256;
/// The most schemas of one registry that are cached.
pub(crate) const SCHEMAS_KEPT_MAX: usize = 10_000;
/// The most concurrent requests from one task to a registry.
pub(crate) const SCHEMA_REQUESTS_MAX: usize = 8;
/// The deepest Avro or Protobuf value. They are converted recursively.
pub(crate) const DATA_DEPTH_MAX: usize = 100;
/// The most memory for one Avro value. A few bytes of Avro can declare any number of items.
pub(crate) const AVRO_MEMORY_MAX: usize = 256 << 20;
/// The limit on an Avro record's field count multiplied by the number of named types. The fast reader copies the named
/// types for each field, so a record above this limit uses a slower reader that needs less memory.
pub(crate) const AVRO_NAME_COPIES_MAX: usize = 1024;
/// The most digits in a decimal. Converting one takes quadratic time.
pub(crate) const DECIMAL_DIGITS_MAX: u64 = 1000;
/// The timeout of a request to a broker or a webhook.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of the first login to a Kafka cluster, and of a request for a token or a schema.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// A task is reported as blocked once its send has gone unanswered for this long.
pub(crate) const ALARM_AFTER: Duration = Duration::from_secs(5);
/// The longest wait between attempts to reach a broker or a webhook that is down.
pub(crate) const OUTAGE_DELAY_MAX: Duration = Duration::from_secs(5);
/// The longest pause that a webhook can ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How often lag is measured and the status is published.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// How long the status of a dead instance stays visible.
pub(crate) const STATUS_TTL: Duration = Duration::from_secs(30);
/// How often a pipeline looks for new shards and topics.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
