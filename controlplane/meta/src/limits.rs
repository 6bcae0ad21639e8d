//! The catalogue's limits, each with its reason.

/// Streams and caches that one batch may create. One event must stay far below the largest ledger record.
pub const BATCH_ITEMS_MAX: usize = 256;

/// Shards of one stream or cache. Each shard is a separate log, and a broker is designed for 10,000 logs in total.
pub const SHARDS_MAX: u32 = 1024;

/// Copies of one shard. Seven copies survive the loss of three brokers. Each further copy adds work, because the leader
/// sends it every record.
pub const REPLICATION_FACTOR_MAX: u32 = 7;

/// The fewest copies that keep a majority when one broker is lost.
pub const REPLICATION_FACTOR_DEFAULT: u32 = 3;

/// Brokers ever registered, counting each replaced disk. Shard placement scans all of them.
pub const BROKERS_MAX: usize = 1024;

/// Ids that are left unused after a restore, for brokers that joined after the backup.
pub const BROKER_IDS_SKIPPED: u32 = 100;

/// The highest id that a broker may claim. Kafka clients read ids as signed 32-bit numbers.
pub const BROKER_ID_CLAIMED_MAX: u32 = 1 << 20;

/// Features that a broker may report.
pub const FEATURES_MAX: u64 = 256;

/// How many deletions of streams and caches are remembered, so that a broker that was down can still delete their
/// files.
pub const DELETIONS_KEPT: usize = 10_000;

/// Leadership transfers that may run at once. They copy no data, but each pauses a shard briefly.
pub const HANDOVERS_MAX: usize = 64;

/// The size that a rebalance adds to every shard, so that small or empty shards are spread evenly by count.
pub const SHARD_WEIGHT_MIB: u64 = 64;

/// Shards listed in one error message.
pub const SHARDS_NAMED_MAX: usize = 20;

/// Shards of the internal `_groups` stream. Groups are hashed to these shards, so the number must never change.
pub const GROUPS_SHARDS: u32 = felix_model::routing::KAFKA_GROUP_SHARDS;

/// Once an event has this many assignments, no further stream is added to it. That is enough for all shards of a fully
/// loaded broker, and still fits in a ledger record.
pub const ASSIGNMENTS_PER_EVENT: usize = 16_384;

/// Shard requests in one call. Even with the longest names, this many fit in a request body.
pub const SHARD_REQUESTS_MAX: usize = 1_500;

/// Namespaces in one broker's report of its storage, and tenants in it.
pub const NAMESPACES_REPORTED_MAX: usize = 1_000;

/// Stuck transactions in one broker report.
pub const TRANSACTIONS_REPORTED_MAX: usize = 20;

/// Shards in one broker report. Even with the longest names and details, this many fit in a request body.
pub const SHARDS_REPORTED_MAX: usize = 1_000;

/// Bytes of a display name, which must fit in a column of a listing.
pub const DISPLAY_NAME_BYTES_MAX: usize = 256;

/// Bytes of a region, and of each part of a rule. The limit is generous because a group's name includes its identity
/// provider's URL.
pub const TEXT_BYTES_MAX: usize = 1024;

/// Rules in one tenant, and likewise role assignments. Minting a token scans all of them.
pub const RULES_PER_TENANT_MAX: usize = 10_000;

/// Verifying keys of one tenant. A rotation needs two, and an emergency during a rotation needs three.
pub const KEYS_PER_TENANT_MAX: usize = 8;

/// Names compared for "did you mean". A failed lookup must not scan a huge namespace.
pub const CLOSE_MATCH_CANDIDATES_MAX: usize = 4096;

/// Identity providers of one tenant. The control plane may have to fetch the keys of each.
pub const ISSUERS_PER_TENANT_MAX: usize = 64;

/// `aud` values of one provider.
pub const AUDIENCES_PER_ISSUER_MAX: usize = 16;

/// Principals recorded for display in one tenant. Further principals can sign in but are not recorded.
pub const PRINCIPALS_PER_TENANT_MAX: usize = 1_000_000;

/// Service accounts of one tenant.
pub const SERVICE_ACCOUNTS_PER_TENANT_MAX: usize = 10_000;

/// Bytes of the name of a service account.
pub const SERVICE_ACCOUNT_NAME_BYTES_MAX: usize = 128;

/// Keys of one service account. Rotation needs two; programs that share an account may each have one.
pub const KEYS_PER_SERVICE_ACCOUNT_MAX: usize = 8;

/// How long a used SCRAM nonce is remembered after it has expired, in case another instance's clock is behind.
pub const SCRAM_NONCE_SLACK_MS: u64 = 60_000;

/// Sessions of all tenants together. Each takes about a kilobyte of memory. At this limit, a tenant cannot grow beyond
/// [`SESSIONS_PER_TENANT_SURE`].
pub const SESSIONS_MAX: usize = 1_000_000;

/// Sessions of one tenant. At this limit, a sign-in ends the least recently refreshed sessions. So no sign-in is
/// refused, and no tenant crowds out the others.
pub const SESSIONS_PER_TENANT_MAX: usize = 100_000;

/// Sessions that every tenant is guaranteed, regardless of other tenants.
pub const SESSIONS_PER_TENANT_SURE: usize = 1_000;

/// When a tenant reaches its session limit, its session count is divided by this number, and that many sessions (1%)
/// are ended together. Finding the oldest sessions needs a full scan, which would be too slow for every sign-in.
pub const SESSIONS_ENDED_SHARE: usize = 100;

/// Sessions of one principal. Opening another ends the least recently refreshed one.
pub const SESSIONS_PER_PRINCIPAL_MAX: usize = 256;

/// Bytes of the id of a session, a service key or a token.
pub const ID_BYTES_MAX: usize = 128;

/// Items in each list of a session: its groups and the requested narrowing.
pub const SESSION_ITEMS_MAX: usize = 1024;

/// Total bytes of a session's groups and requested narrowing. A provider's token has at most 16 KiB, and the request
/// may add as much again.
pub const SESSION_BYTES_MAX: usize = 64 * 1024;

/// Revocations kept in one tenant. A revocation must never be refused, so exceeding this revokes all of the tenant's
/// tokens. Clients then get new ones with their refresh tokens.
pub const REVOCATIONS_PER_TENANT_MAX: usize = 100_000;

/// Longest life of a token of any kind, leeway included; felix-auth refuses longer ones.
pub const TOKEN_LIFE_MS_MAX: u64 = (30 * 24 + 2) * 3600 * 1000;

/// Longest life of a token that was minted for a session. A configuration with a longer lifetime is refused.
pub const SESSION_TOKEN_LIFE_MS_MAX: u64 = 24 * 3600 * 1000;

/// How long a revocation may be kept after its tokens have expired, so that pruning is rare.
pub const REVOCATION_PRUNE_SLACK_MS: u64 = 6 * 3600 * 1000;

/// How far a revocation's cutoff lies after the time of its decision. The margin covers tokens that an instance minted
/// before it saw the revocation, even if its clock is slightly ahead. New tokens are dated after the cutoff, which
/// works because verifiers accept dates up to five seconds ahead.
pub const REVOCATION_REACH_MS: u64 = 1_000;

/// A revocation's cutoff is moved forward to lie after the previous cutoff, but at most this far past the time of its
/// decision.
pub const REVOCATION_REACH_MS_MAX: u64 = 4_000;

/// How far in the future a requested cutoff may lie. A later one would block tokens that are not minted yet.
pub const REVOCATION_AHEAD_MS_MAX: u64 = 60_000;

/// Bytes of the reason for a revocation or for ending a session.
pub const REASON_BYTES_MAX: usize = 256;

/// Namespaces of one tenant. Every broker keeps them in memory, even those that are empty.
pub const NAMESPACES_PER_TENANT_MAX: usize = 100_000;

/// Quotas in one tenant.
pub const QUOTAS_PER_TENANT_MAX: usize = 100_000;

/// How long a new installation keeps audit rows. 400 days cover a yearly audit, and the time that it takes.
pub const AUDIT_RETENTION_SECONDS_DEFAULT: u32 = 400 * 24 * 3600;

/// Records in one `Audited` event.
pub const AUDITED_RECORDS_MAX: usize = 256;

/// Templates of one namespace. An application needs only one, which is looked up by name when a client joins a room.
pub const TEMPLATES_PER_NAMESPACE_MAX: usize = 64;

/// Streams and caches of one room. The limit is low because a single event creates them all, and each needs its own
/// log.
pub const ROOM_ITEMS_MAX: usize = 32;

/// Bytes of a room's scope, as in the gateway's protocol.
pub const ROOM_SCOPE_BYTES_MAX: usize = 64;

/// The default for a template's `rooms_max`.
pub const ROOMS_PER_TEMPLATE_DEFAULT: u32 = 1000;

/// The highest `rooms_max` of a template.
pub const ROOMS_PER_TEMPLATE_MAX: u32 = 10_000;

/// Rooms of one tenant, across all its templates. A limit is needed because users open rooms without an administrator,
/// and a broker is designed for 10,000 shards in total.
pub const ROOMS_PER_TENANT_MAX: usize = 10_000;
