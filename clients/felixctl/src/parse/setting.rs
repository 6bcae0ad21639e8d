//! Validates the settings of a new stream or cache. Errors state the limits in the units that the user types.

use std::time::Duration;

use felix_model::BadName;
use felix_model::limits::{RECORD_BYTES_MAX, RECORD_BYTES_MIN};

use super::{duration, show_size, size};

/// Parses a retention age. A unit is required, because reading `7` as seven seconds would delete the data.
///
/// # Errors
/// When it has no unit, or is below one second.
pub fn retention_age(text: &str) -> Result<Duration, String> {
    match duration(text).map_err(|error| error.to_string())? {
        age if age.as_secs() == 0 => Err("it must be at least 1s".into()),
        _ if !text.contains(char::is_alphabetic) => {
            Err(format!("add a unit, as in {text}s or {text}d"))
        }
        age => Ok(age),
    }
}

/// Parses a record size limit.
///
/// # Errors
/// When no stream can have this limit.
pub fn record_size(text: &str) -> Result<u64, String> {
    let least = RECORD_BYTES_MIN as u64;
    let most = RECORD_BYTES_MAX as u64;
    match size(text).map_err(|error| error.to_string())? {
        bytes if (least..=most).contains(&bytes) => Ok(bytes),
        _ => Err(format!(
            "it must be between {} and {}",
            show_size(least),
            show_size(most)
        )),
    }
}

/// Checks that `text` is a valid name of type `N`.
///
/// # Errors
/// Names the character that is not allowed.
pub fn name<N: std::str::FromStr<Err = BadName>>(text: &str) -> Result<String, String> {
    let letter = |at: usize| {
        text.get(at..)
            .and_then(|rest| rest.chars().next())
            .unwrap_or('?')
            .escape_debug()
    };
    match text.parse::<N>() {
        Ok(_) => Ok(text.to_owned()),
        Err(BadName::Byte { at, .. }) => Err(format!("`{}` is not allowed in a name", letter(at))),
        Err(BadName::Start { .. }) => Err(format!("a name cannot begin with `{}`", letter(0))),
        Err(other) => Err(other.to_string()),
    }
}
