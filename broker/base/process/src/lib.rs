//! The jobs that every Felix program shares: configuration, TLS files, HTTP listeners, metrics, logs and signals.
//!
//! This crate provides only the mechanisms. Each program defines its own configuration keys and metric names.
//!
//! Begin with [`load`], which turns defaults, a file and the environment into a typed configuration.

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod archive;
pub mod clock;
mod connections;
mod duration;
mod export;
pub mod http;
mod lifecycle;
mod local_user;
mod settings;
mod slots;
mod time;
pub mod tls;
pub mod units;
pub mod variables;

pub use clock::{unix_ms, unix_time};
pub use connections::{Admitted, ConnectionLimits, Connections, WAITING_MAX};
pub use duration::{BadDuration, duration, show_duration};
pub use export::Export;
pub use felix_text::{self as text, BadSize, parse_toml, show_size, size, write_private};
pub use lifecycle::{LogFormat, log_filter, log_to_stderr, log_to_stderr_as, serve, stop_signal};
pub use local_user::is_another_user;
pub use settings::{
    LoadRefused, check_file_setting, check_file_settings, defaults_and_file, flag, list, load,
    to_toml,
};
pub use slots::{Slot, Slots, client_network};
pub use time::{BadTime, is_zone_unknown, show_time, time, zoned_time};
