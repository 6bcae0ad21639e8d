//! Reads a token that the user supplies.

use std::io;
use std::path::Path;

use crate::Secret;
use crate::limits::TOKEN_BYTES_MAX;

/// Why a text or a file holds no token. It never quotes the text.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadToken(String);

/// Reads a file with a token, which may have the padding that [`trimmed`] strips.
pub fn read_token(file: &Path) -> Result<Secret, BadToken> {
    let not_a_token = |why: &str| BadToken(format!("{} is not a token: {why}", file.display()));
    // Allow extra space for UTF-16 and for text around the token.
    match felix_text::read(file, 4 * TOKEN_BYTES_MAX) {
        Ok(text) => bare_token(&text).map_err(not_a_token),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(not_a_token(TOO_LARGE)),
        Err(error) => Err(BadToken(format!(
            "the token file {} cannot be read: {error}",
            felix_model::show_path(file)
        ))),
    }
}

/// Strips the text that is often copied with a token: spaces, quotes, `Bearer` or a byte-order mark.
pub fn trimmed(text: &str) -> Result<Secret, BadToken> {
    bare_token(text).map_err(|why| BadToken(format!("this is not a token: {why}")))
}

const TOO_LARGE: &str = "it is too large (16 KiB at most)";

fn bare_token(text: &str) -> Result<Secret, &'static str> {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}');
    let is_prefix = |word: &&str| {
        ["authorization:", "bearer"]
            .iter()
            .any(|it| word.eq_ignore_ascii_case(it))
    };
    let mut words = text
        .split(is_padding)
        .filter(|word| !word.is_empty())
        .skip_while(is_prefix);
    match (words.next(), words.next()) {
        (None, _) => Err("it is empty"),
        (_, Some(_)) => Err("it has more than one word or line"),
        (Some(token), None) if token.len() as u64 > TOKEN_BYTES_MAX => Err(TOO_LARGE),
        (Some(token), None) => Ok(token.into()),
    }
}
