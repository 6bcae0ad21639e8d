//! The broker: it serves streams, caches, counters and consumer groups over QUIC.
//!
//! A request passes down four layers, and each imports only the layers after it:
//!
//! 1. `transport`: QUIC, TLS, connections and frames.
//! 2. `protocol`: turns bytes into an operation and its outcome into bytes.
//! 3. `operations`: checks permissions and quotas, and routes to a shard.
//! 4. `logs`: opens logs and runs the pure cores of `felix-engine` on them.
//!
//! `server` starts and stops them; begin with [`start`]. Every layer may use the other modules.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod clock;
mod config;
mod cores;
mod direct_answer;
mod errors;
mod limits;
mod logs;
mod metrics;
mod open_connections;
mod operations;
mod protocol;
mod server;
mod transport;

pub use config::{Config, ConfigRefused, ENVIRONMENT, PublishQuota, TenantRate};
pub use limits::STREAM_RECORD_BYTES_MAX;
pub use metrics::CATALOGUE as METRICS;
pub use server::backup_routes::{BackupAccess, backup_router};
pub use server::shard_copy::{CopyFailed, ShardCopier};
pub use server::{Embedding, OwnProblems, Running, StartRefused, Stopped, start};
pub use transport::in_process::{InProcess, InProcessCall};
pub use transport::tls::{Identity, TlsRefused};

#[cfg(test)]
#[path = "../../base/model/src/golden.rs"]
mod golden;
