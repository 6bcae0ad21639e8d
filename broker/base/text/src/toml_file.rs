//! Parses TOML that may hold secrets.

use serde::de::DeserializeOwned;

/// Parses TOML. An error names the line and column, and does not quote the line, which may hold a secret.
pub fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| describe(&error, text))
}

fn describe(error: &toml::de::Error, text: &str) -> String {
    const KEY_BYTES_MAX: usize = 32;
    let span = error.span().unwrap_or_default();
    let before = text.get(..span.start).unwrap_or_default();
    let line = before.split('\n').count();
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let why = match error.message().rsplit_once(", expected ") {
        Some((found, _)) if found.starts_with("unknown field") && span.len() <= KEY_BYTES_MAX => {
            error.message().to_owned()
        }
        Some((found, expected)) if found.contains(['"', '`']) => format!("expected {expected}"),
        _ => error.message().to_owned(),
    };
    let why = why.replace(char::is_control, " ");
    format!("line {line}, column {column}: {why}")
}
