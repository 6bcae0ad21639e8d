//! The `--from` of `read` and `sub`: a position, or `-N` for the last N records.

use std::str::FromStr;

use super::{BadStart, Start};

/// The start position of `read` or `sub`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    /// The same position in every shard.
    Start(Start),
    /// This many of the stream's newest records.
    Last(usize),
}

impl FromStr for ReadFrom {
    type Err = BadStart;

    fn from_str(text: &str) -> Result<Self, BadStart> {
        match text.strip_prefix('-').map(str::parse) {
            Some(Ok(count @ 1..)) => Ok(Self::Last(count)),
            _ => text.parse().map(Self::Start),
        }
    }
}
