//! The catalogue's limits, each with its reason.

/// Streams and caches that one batch may create. One event must stay far below the largest ledger record.
pub const BATCH_ITEMS_MAX: usize = 256;

/// Shards of one stream or cache. Each is a log of its own; a broker is built for 10,000 of them in all.
pub const SHARDS_MAX: u32 = 1024;

/// Copies of one shard. Seven survive the loss of three brokers, and the leader sends every record to each.
pub const REPLICATION_FACTOR_MAX: u32 = 7;

/// The fewest copies that keep a majority when one broker is lost.
pub const REPLICATION_FACTOR_DEFAULT: u32 = 3;

/// Brokers ever registered, counting each replaced disk. Placement looks at all of them.
pub const BROKERS_MAX: usize = 1024;

/// Ids that are left unused after a restore, for brokers that joined after the backup.
pub const BROKER_IDS_SKIPPED: u32 = 100;

/// The highest id that a broker may claim. Kafka clients read ids as signed 32-bit numbers.
pub const BROKER_ID_CLAIMED_MAX: u32 = 1 << 20;

/// Features that a broker may report.
pub const FEATURES_MAX: u64 = 256;

/// Deletions that are remembered for brokers that were down.
pub const DELETIONS_KEPT: usize = 10_000;

/// Moves of leadership alone that run at once. They copy nothing, but each pauses a shard briefly.
pub const HANDOVERS_MAX: usize = 64;

/// The weight of an empty shard in a rebalance, so that small shards are spread by number.
pub const SHARD_WEIGHT_MIB: u64 = 64;

/// Shards listed in one error message.
pub const SHARDS_NAMED_MAX: usize = 20;

/// Shards of the internal `_groups` stream. Groups are hashed over them, so it never changes.
pub const GROUPS_SHARDS: u32 = felix_model::routing::KAFKA_GROUP_SHARDS;

/// Once an event has this many assignments, no further stream is added. This covers a full broker and fits a ledger
/// record.
pub const ASSIGNMENTS_PER_EVENT: usize = 16_384;

/// Requests about shards in one call. With the longest names they still fit a request body.
pub const SHARD_REQUESTS_MAX: usize = 1_500;

/// Shards in one report of a broker. With the longest names and details they still fit a request body.
pub const SHARDS_REPORTED_MAX: usize = 1_000;

/// Bytes of a display name. It is shown in a column of a listing.
pub const DISPLAY_NAME_BYTES_MAX: usize = 256;

/// Bytes of a region, and of each part of a rule. Group names of identity providers carry a URL.
pub const TEXT_BYTES_MAX: usize = 1024;

/// Rules in one tenant, and likewise role assignments. Minting a token scans all of them.
pub const RULES_PER_TENANT_MAX: usize = 10_000;

/// Keys that verify in one tenant. Rotation needs two, an emergency during a rotation three.
pub const KEYS_PER_TENANT_MAX: usize = 8;

/// Names compared for "did you mean". A failed lookup must not scan a huge namespace.
pub const CLOSE_MATCH_CANDIDATES_MAX: usize = 4096;

/// Identity providers of one tenant. Each may be asked for its keys.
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

/// Sessions of all tenants together. Each takes about a kilobyte of memory. At this limit, a tenant cannot grow beyond
/// [`SESSIONS_PER_TENANT_SURE`].
pub const SESSIONS_MAX: usize = 1_000_000;

/// Sessions of one tenant. At this limit, a sign-in ends the least recently refreshed sessions. So no sign-in is
/// refused, and no tenant crowds out the others.
pub const SESSIONS_PER_TENANT_MAX: usize = 100_000;

/// Sessions that every tenant is guaranteed, regardless of other tenants.
pub const SESSIONS_PER_TENANT_SURE: usize = 1_000;

/// A full tenant ends one in this many sessions at once, because finding the oldest scans all of them.
pub const SESSIONS_ENDED_SHARE: usize = 100;

/// Sessions of one principal. One more ends the oldest.
pub const SESSIONS_PER_PRINCIPAL_MAX: usize = 256;

/// Bytes of the id of a session, a service key or a token.
pub const ID_BYTES_MAX: usize = 128;

/// Items in each list of a session: its groups and the requested narrowing.
pub const SESSION_ITEMS_MAX: usize = 1024;

/// Bytes of all those lists together. A provider's token has at most 16 KiB, and the request may add as much again.
pub const SESSION_BYTES_MAX: usize = 64 * 1024;

/// Revocations kept in one tenant. A revocation must never be refused, so exceeding this revokes all of the tenant's
/// tokens. Clients then get new ones with their refresh tokens.
pub const REVOCATIONS_PER_TENANT_MAX: usize = 100_000;

/// Longest life of a token of any kind, leeway included; felix-auth refuses longer ones.
pub const TOKEN_LIFE_MS_MAX: u64 = (30 * 24 + 2) * 3600 * 1000;

/// Longest life of a token that was minted for a session. The exchange refuses to be configured with more.
pub const SESSION_TOKEN_LIFE_MS_MAX: u64 = 24 * 3600 * 1000;

/// How long a revocation may be kept after its tokens have expired, so that pruning is rare.
pub const REVOCATION_PRUNE_SLACK_MS: u64 = 6 * 3600 * 1000;

/// How far a revocation's cutoff lies after its decision. This covers tokens minted before the revocation was seen,
/// here or on an instance whose clock is slightly ahead. Later tokens are dated after the cutoff, and verifiers accept
/// dates up to five seconds ahead.
pub const REVOCATION_REACH_MS: u64 = 1_000;

/// How far a cutoff may be pushed after its decision in order to follow the previous cutoff.
pub const REVOCATION_REACH_MS_MAX: u64 = 4_000;

/// How far in the future a requested cutoff may lie. A later one would block tokens that are not minted yet.
pub const REVOCATION_AHEAD_MS_MAX: u64 = 60_000;

/// Bytes of the reason for a revocation or for ending a session.
pub const REASON_BYTES_MAX: usize = 256;

/// Quotas in one tenant.
pub const QUOTAS_PER_TENANT_MAX: usize = 100_000;

/// Records in one `Audited` event.
pub const AUDITED_RECORDS_MAX: usize = 256;

/// Templates of one namespace. A join looks one up by name; an application has one.
pub const TEMPLATES_PER_NAMESPACE_MAX: usize = 64;

/// Streams and caches of one room. One event creates them all, and each is a log.
pub const ROOM_ITEMS_MAX: usize = 32;

/// Bytes of a room's scope, as in the gateway's protocol.
pub const ROOM_SCOPE_BYTES_MAX: usize = 64;

/// The default for a template's `rooms_max`.
pub const ROOMS_PER_TEMPLATE_DEFAULT: u32 = 1000;

/// The highest `rooms_max` of a template.
pub const ROOMS_PER_TEMPLATE_MAX: u32 = 10_000;

/// Rooms of one tenant, across all its templates. Users open rooms without an administrator, and a broker is built for
/// 10,000 shards in all.
pub const ROOMS_PER_TENANT_MAX: usize = 10_000;
