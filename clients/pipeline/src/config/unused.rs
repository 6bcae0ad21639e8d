//! Warns about steps whose results the destination cannot store.

use super::Target;
use super::check::Checker;
use super::file::{self, Format, LineColumn, Tombstones};

impl Checker<'_> {
    pub(super) fn warn_of_unused_steps(
        &mut self,
        to: &file::Destination,
        target: &Target,
        place: LineColumn,
    ) {
        let (unused, why): (&[&str], &str) = match target {
            Target::Topic(_) | Target::Stream(..) | Target::File(_, Format::Records) => return,
            Target::Cache(..) => (
                &["headers", "timestamp"],
                "a cache holds only keys and values",
            ),
            Target::Counter(_) => (
                &["headers", "timestamp", "tombstones: pass"],
                "a counter only adds values to keys",
            ),
            Target::Webhook(_) => (
                &["timestamp"],
                "a webhook request always carries the time at which it is sent",
            ),
            Target::File(_, Format::Lines) => (
                &["key", "headers", "timestamp"],
                "a line holds only the value; add `format: records`",
            ),
        };
        let passes = to.tombstones == Some(Tombstones::Pass);
        let given = [
            ("key", to.key.as_ref().map(|at| at.place)),
            ("headers", to.headers.0.first().map(|(_, at)| at.place)),
            ("timestamp", to.timestamp.as_ref().map(|at| at.place)),
            ("tombstones: pass", passes.then_some(place)),
        ];
        for (key, place) in given {
            if let Some(place) = place.filter(|_| unused.contains(&key)) {
                self.warn(place, format!("`{key}` has no effect, because {why}"));
            }
        }
    }
}
