//! Lets a configuration key that holds a plain number also take a value with a unit, such as `"64MiB"` or `"5s"`.
//!
//! Each function is for `#[serde(deserialize_with)]` on an integer or an optional integer.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize as _, Deserializer};
use toml::Value;

use crate::{duration, size};

/// Reads a number of bytes, or a size.
pub fn bytes<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    number(from, |text| size(text).map_err(|error| error.to_string()))
}

/// Reads a number of milliseconds, or a duration.
pub fn millis<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    number(from, to_millis)
}

/// Reads a number of seconds, or a duration of whole seconds.
pub fn seconds<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    number(from, |text| match to_millis(text)? {
        ms if ms.is_multiple_of(1000) => Ok(ms / 1000),
        _ => Err(format!("{text:?} is not a whole number of seconds")),
    })
}

fn to_millis(text: &str) -> Result<u64, String> {
    // Reject a fraction without a unit. `duration` would read it as seconds, even for a key in milliseconds.
    if text.trim().parse::<f64>().is_ok() {
        return Err(format!("{text:?} needs a unit, as in 1.5s"));
    }
    let length = duration(text).map_err(|error| error.to_string())?;
    Ok(length.as_millis() as u64)
}

fn number<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
    parse: fn(&str) -> Result<u64, String>,
) -> Result<T, D::Error> {
    let mut value = Value::deserialize(from)?;
    if let Some(text) = value.as_str() {
        let number = text.trim().parse().or_else(|_| parse(text));
        let number = i64::try_from(number.map_err(D::Error::custom)?);
        value = Value::Integer(number.map_err(D::Error::custom)?);
    }
    T::deserialize(value).map_err(|error| D::Error::custom(error.message()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_toml;

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default)]
    struct Keys {
        #[serde(deserialize_with = "bytes")]
        bytes: u32,
        #[serde(deserialize_with = "millis")]
        ms: u64,
        #[serde(deserialize_with = "seconds")]
        s: Option<u64>,
    }

    #[test]
    fn a_key_takes_a_number_in_its_own_unit_or_a_value_with_a_unit() {
        for text in [
            "bytes = 1024\nms = 1500\ns = 3600",
            "bytes = '1024'\nms = '1500'\ns = '3600'",
            "bytes = '1KiB'\nms = '1.5s'\ns = '1h'",
        ] {
            let Keys { bytes, ms, s } = parse_toml(text).unwrap();
            assert_eq!((bytes, ms, s), (1024, 1500, Some(3600)), "{text}");
        }
    }

    #[test]
    fn a_value_that_the_key_cannot_hold_is_refused() {
        for (text, cause) in [
            ("s = '500ms'", "whole number of seconds"),
            ("ms = '1.5'", "needs a unit"),
            ("ms = -1", "expected u64"),
            ("bytes = '5GiB'", "expected u32"),
            ("bytes = '5 parsecs'", "not a unit of bytes"),
        ] {
            let error = parse_toml::<Keys>(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
