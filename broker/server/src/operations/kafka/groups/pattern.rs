//! Matches the topic patterns of KIP-848 members against the streams that they may read.

use felix_engine::coordinator::{GroupView, Pattern};
use felix_wire::extension::raw::{ConsumerHeartbeat, ConsumerHeld, RawError};
use regex::bytes::{Regex, RegexBuilder};

use super::access::Group;
use super::answers::not_held;
use super::topics::Topics;

/// The most streams that one member of a KIP-848 group may name, and the most that its pattern may match. The whole
/// list is written to the log whenever the member changes.
pub(super) const READS_MAX: usize = 1_000;

/// The longest pattern, and the most memory for its compiled form. Matching takes time in proportion to that form.
const PATTERN_BYTES_MAX: usize = 16 * 1024;
const COMPILED_BYTES_MAX: usize = 1024 * 1024;

/// Kafka's `INVALID_REGULAR_EXPRESSION`.
const INVALID_PATTERN: i16 = 128;

/// Finds the matches of a heartbeat's `new` pattern, or else of the member's stored one. Returns `None` if the member
/// has no pattern or its matches cannot have changed.
///
/// # Errors
/// The reply for a pattern that is invalid or matches too many streams.
pub(super) fn resolve(
    topics: &Topics,
    group: &Group,
    request: &ConsumerHeartbeat,
    new: Option<&str>,
) -> Result<Option<(Pattern, u64)>, ConsumerHeld> {
    let Group {
        id: group_id,
        coordinator,
    } = group;
    let version = topics.version();
    let stale = || {
        coordinator.with_state(|core| {
            let (_, GroupView::Consumer(group)) = core.view(group_id)? else {
                return None;
            };
            let (text, looked_up) = group.pattern_of(&request.member.as_str().into())?;
            (looked_up != Some(version) || request.streams.is_some()).then(|| text.to_owned())
        })
    };
    let text = match request.epoch {
        // A member can leave whatever its pattern matches.
        ..0 => None,
        0 => new.map(str::to_owned),
        1.. => new.map(str::to_owned).or_else(stale),
    };
    let Some(text) = text else {
        return Ok(None);
    };
    let mut pattern = Pattern {
        text,
        ..Pattern::default()
    };
    if !pattern.text.is_empty() {
        let regex = compile(&pattern.text).map_err(|why| ConsumerHeld {
            error: INVALID_PATTERN,
            ..not_held(RawError::InvalidRequest, &why)
        })?;
        let matches = topics.matching(|topic| regex.is_match(topic.as_bytes()));
        pattern.matches = matches.take(READS_MAX + 1).collect();
    }
    if pattern.matches.len() > READS_MAX {
        let why = format!(
            "the pattern matches more than {READS_MAX} topics; narrow it, or use a classic group"
        );
        return Err(not_held(RawError::InvalidRequest, &why));
    }
    Ok(Some((pattern, version)))
}

/// Compiles a pattern that must match a whole name, as in Kafka.
fn compile(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!(
            "a pattern may have at most {PATTERN_BYTES_MAX} bytes"
        ));
    }
    let build = |pattern: &str| {
        let mut builder = RegexBuilder::new(pattern);
        let built = builder
            .unicode(false)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        built.map_err(|error| format!("invalid topic pattern: {error}"))
    };
    // Check it alone first, because `a)|(b` would be valid inside the parentheses.
    build(pattern)?;
    build(&format!(r"\A(?:{pattern})\z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_must_match_the_whole_name() {
        let regex = compile(r"ev-\d+|(^audit.*)").unwrap();
        let names = ["ev-12", "ev-12x", "xev-1", "audit.eu"];
        assert_eq!(
            names.map(|name| regex.is_match(name.as_bytes())),
            [true, false, false, true]
        );
    }

    #[test]
    fn an_invalid_or_huge_pattern_is_refused() {
        for pattern in ["[", "a)|(b", "(?=a)", "((a{1000}){1000}){1000}"] {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
    }
}
