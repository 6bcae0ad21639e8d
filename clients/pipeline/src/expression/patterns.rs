//! Runs the regular expressions of `matches` and `regex_replace`, and keeps them compiled.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use regex::Regex;

use super::meter::Meter;
use crate::failure::{Failure, Outcome};

/// The most compiled patterns that one task caches.
const PATTERNS_MAX: usize = 64;

pub(super) struct Patterns {
    compiled: Mutex<BTreeMap<String, Arc<Regex>>>,
    meter: Arc<Meter>,
}

impl Patterns {
    pub(super) fn new(meter: &Arc<Meter>) -> Self {
        Self {
            compiled: Mutex::default(),
            meter: meter.clone(),
        }
    }

    pub(super) fn is_match(&self, text: &str, pattern: &str) -> Outcome<bool> {
        Ok(self.prepare(text, pattern)?.is_match(text))
    }

    pub(super) fn replace(&self, text: &str, pattern: &str, new: &str) -> Outcome<String> {
        let regex = self.prepare(text, pattern)?;
        let groups = groups_in(new);
        let mut out = String::new();
        let mut end = 0;
        let exists = |group: &&str| match group.parse::<usize>() {
            Ok(number) => number < regex.captures_len(),
            Err(_) => regex.capture_names().any(|name| name == Some(*group)),
        };
        // The library would silently replace a missing group with nothing.
        if !groups.iter().all(exists) && regex.is_match(text) {
            return Err(failed(
                "the replacement names a group that the pattern lacks; write `${1}` instead of `$1` before a letter, and `$$` for a literal `$`",
            ));
        }
        for captures in regex.captures_iter(text) {
            let found = captures.get_match();
            self.meter
                .charge(1, new.len() + groups.len() * found.len())?;
            out.extend(text.get(end..found.start()));
            captures.expand(new, &mut out);
            self.meter.check_size(out.len())?;
            end = found.end();
        }
        out.extend(text.get(end..));
        Ok(out)
    }

    /// Charges for searching the text, and returns the compiled pattern. Compiles it only if it is not cached.
    fn prepare(&self, text: &str, pattern: &str) -> Outcome<Arc<Regex>> {
        self.meter
            .charge(text.len().saturating_mul(pattern.len()) / 256, text.len())?;
        let mut compiled = self.compiled.lock();
        if let Some(regex) = compiled.get(pattern) {
            return Ok(regex.clone());
        }
        let regex =
            Regex::new(pattern).map_err(|_| failed("the pattern is not a regular expression"))?;
        if compiled.len() == PATTERNS_MAX {
            compiled.clear();
        }
        Ok(compiled
            .entry(pattern.to_owned())
            .or_insert_with(|| regex.into())
            .clone())
    }
}

/// The groups that a replacement names as `$name` or `${name}`.
fn groups_in(mut replacement: &str) -> Vec<&str> {
    let mut groups = Vec::new();
    while let Some((_, rest)) = replacement.split_once('$') {
        let braced = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let (group, after) = braced.unwrap_or_else(|| rest.split_at(end.unwrap_or(rest.len())));
        groups.extend(Some(group).filter(|group| !group.is_empty()));
        replacement = rest.strip_prefix('$').unwrap_or(after);
    }
    groups
}

fn failed(message: &str) -> Failure {
    Failure::rejected("function_failed", message)
}
