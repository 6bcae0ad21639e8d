//! The catalogue: which tenants, namespaces, streams, caches, keys, rules and brokers exist.
//!
//! The catalogue is built by replaying a log of events. [`Catalogue::decide`] turns a command into an event or refuses
//! it. [`Catalogue::apply`] applies an event and cannot fail. The control plane and every broker apply the same events,
//! so they all reach the same state.
//!
//! This crate holds no private keys (see the server's `vault`) and checks no permissions (the server does that first).
//! It uses no sockets, files or clocks.
//!
//! Begin with [`Catalogue`], then [`Command`] and [`Event`]. [`record`] defines the stored JSON, and [`http`] defines
//! the bodies that only the API and its clients use.

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod audit;
pub mod backup;
mod catalogue;
mod certificates;
mod change;
mod check;
mod cluster;
mod command;
mod decide;
mod event;
pub mod health;
mod history;
pub mod http;
pub mod identity;
pub mod installation;
pub mod limits;
mod lookup;
mod recent;
pub mod record;
mod retention_hold;
mod rule_migration;
mod shared;
mod shelf;
mod storage;
mod stream_restore;
mod template;

pub use audit::{Audit, AuditRecord, AuditRow, By};
pub use catalogue::{Catalogue, NamespaceEntry, Revision, Sequences, TenantEntry};
pub use certificates::{
    CertificateAuthority, CertificateCommand, Certificates, HostRecord, Rotation, RotationStep,
};
pub use change::{Change, Changed, Op, changes};
pub use check::Invalid;
pub use cluster::{
    Assigned, Assignment, BrokerId, BrokerMode, BrokerRecord, BrokerSpec, BrokerState, Cluster,
    ClusterCommand, ClusterConflict, Impairment, Load, Move, MoveReason, Observed, Placement,
    PlacementStatus, Position, ProposedMove, Registration, ResourceId, SAFE_DEFAULTS, ShardChange,
    ShardRequest, Share, Shares, features,
};
pub use command::Command;
pub use decide::{Conflict, Decision, Refused};
pub use event::{ENTRY_VERSION, Entry, EntryRefused, Event};
pub use history::{HistoryCommand, HistoryStore, LOCAL_RETENTION_SECONDS_DEFAULT};
pub use identity::{
    ClaimMappings, IssuerRecord, PrincipalRecord, QuotaLimits, QuotaScope, Quotas,
    RevocationRecord, RevokedKind, ServiceAccountRecord, ServiceAccounts, ServiceKey, SessionAsk,
    SessionRecord, service_principal,
};
pub use lookup::{Kind, Missing};
pub use record::{
    CACHE_MEMORY_BYTES_DEFAULT, COMPACTION_SETTINGS, CachePatch, CacheRecord, CacheSpec, Cleanup,
    CompactionSettings, Consistency, Delivery, Grouping, NamespaceRecord, NamespaceSpec, Overflow,
    Policy, QueueSettings, Retention, StreamKind, StreamPatch, StreamRecord, StreamSpec, SyncMode,
    TenantRecord, Timestamps, VerifyingKey,
};
pub use retention_hold::HOLD_AFTER_RESTORE_MS;
pub use rule_migration::RuleMigration;
pub use shared::{SharedMap, SharedSet};
pub use shelf::Shelf;
pub use storage::{StorageItem, StorageReport, StorageUsage};
pub use stream_restore::{ResourceRecord, RestoreCommand};
pub use template::{TemplateEntry, TemplateRecord, TemplateSpec, Templates};
