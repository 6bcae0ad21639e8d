//! Parses the sizes, durations, times and positions that the user types.

mod lines;
mod read_from;
mod setting;
mod start;

pub use felix_process::{
    BadDuration, BadSize, BadTime, duration, show_duration, show_size, show_time, size, time,
};
pub use lines::LineSet;
pub use read_from::ReadFrom;
pub use setting::{name, record_size, retention_age};
pub use start::{BadStart, Start};
