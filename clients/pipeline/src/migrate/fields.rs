//! Writes the CEL that reads or tests the field at a JSON pointer.

use super::quoted;
use crate::expression::json::field_path;

/// The limit on the number of field names in a JSON pointer.
const NAMES_MAX: usize = 32;

/// The kind of value that a field must hold before a test can be applied to it.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// Anything, null included.
    Any,
    NotNull,
    Number,
    Text,
    List,
    /// Text, a list or an object.
    Sized,
}

/// CEL that reads the field, and fails if it is missing.
pub(super) fn field(root: &str, pointer: &str) -> Option<String> {
    select(root, pointer, "")
}

/// CEL that reads the field as an optional value, which is empty if the field is missing.
pub(super) fn optional(root: &str, pointer: &str) -> Option<String> {
    select(root, pointer, "?")
}

/// CEL that reads the field, and gives null if it is missing.
pub(super) fn or_null(root: &str, pointer: &str) -> Option<String> {
    Some(format!("{}.orValue(null)", optional(root, pointer)?))
}

/// CEL that tests whether the field holds this kind of value. The test never fails.
pub(super) fn holds(root: &str, pointer: &str, kind: Kind) -> Option<String> {
    let value = or_null(root, pointer)?;
    Some(match kind {
        Kind::Any => format!("{}.hasValue()", optional(root, pointer)?),
        Kind::NotNull => format!("{value} != null"),
        Kind::Number => format!("type({value}) in [int, uint, double]"),
        Kind::Text => format!("type({value}) == string"),
        Kind::List => format!("type({value}) == list"),
        Kind::Sized => format!("type({value}) in [string, list, map]"),
    })
}

/// CEL that applies `test` to the field. It gives false instead of an error if the field is missing or of another kind.
pub(super) fn guarded(
    root: &str,
    pointer: &str,
    kind: Kind,
    test: impl FnOnce(&str) -> Option<String>,
) -> Option<String> {
    Some(format!(
        "({} && {})",
        holds(root, pointer, kind)?,
        test(&field(root, pointer)?)?
    ))
}

fn select(root: &str, pointer: &str, mark: &str) -> Option<String> {
    let names = (pointer.starts_with('/') && pointer.len() > 1)
        .then(|| field_path(pointer))
        .filter(|names| names.len() < NAMES_MAX)?;
    let step = |parent: String, name: &String| {
        let is_word = name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !["in", "true", "false", "null"].contains(&name.as_str());
        match name.parse::<u32>() {
            Ok(index) => format!("{parent}[{mark}{index}]"),
            Err(_) if is_word => format!("{parent}.{mark}{name}"),
            Err(_) => format!("{parent}[{mark}{}]", quoted(name)),
        }
    };
    Some(names.iter().fold(root.to_owned(), step))
}
