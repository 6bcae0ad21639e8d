//! What a person types, turned into numbers once, at the edge: sizes, durations, times, positions.

mod duration;
mod lines;
mod read_from;
mod setting;
mod size;
mod start;
mod time;

pub use duration::{BadDuration, duration, show_duration};
pub use lines::LineSet;
pub use read_from::ReadFrom;
pub use setting::{name, record_size, retention_age};
pub use size::{BadSize, show_size, size};
pub use start::{BadStart, Start};
pub use time::{BadTime, show_time, time};
