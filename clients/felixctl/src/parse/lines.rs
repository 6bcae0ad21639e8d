//! Sets of line numbers, written as `1-500,502,510-512`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// A set of line numbers. The first line is 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LineSet {
    /// Sorted ranges that neither overlap nor adjoin.
    ranges: Vec<RangeInclusive<u64>>,
}

impl LineSet {
    /// Adds a range of lines.
    pub fn insert(&mut self, lines: RangeInclusive<u64>) {
        let (mut first, mut last) = lines.into_inner();
        let from = self
            .ranges
            .partition_point(|it| it.end().saturating_add(1) < first);
        let to = self
            .ranges
            .partition_point(|it| *it.start() <= last.saturating_add(1));
        for merged in self.ranges.drain(from..to) {
            first = first.min(*merged.start());
            last = last.max(*merged.end());
        }
        self.ranges.insert(from, first..=last);
    }

    /// Whether the line is in the set.
    #[must_use]
    pub fn contains(&self, line: u64) -> bool {
        let at = self.ranges.partition_point(|it| *it.end() < line);
        self.ranges.get(at).is_some_and(|it| it.contains(&line))
    }

    /// Whether the set has no lines.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

impl FromStr for LineSet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut set = Self::default();
        for part in text.split_terminator(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            match (first.trim().parse(), last.trim().parse()) {
                (Ok(first @ 1..), Ok(last)) if first <= last => set.insert(first..=last),
                _ => return Err("write line numbers and ranges, such as 1-500,502"),
            }
        }
        // Refuse a lone number: `--skip-lines 500` could mean line 500 or the first 500 lines. A wrong guess would
        // publish duplicates.
        if text.trim().parse().is_ok_and(|line: u64| line > 1) {
            return Err("write 1-N for the first N lines, or N-N for line N alone");
        }
        Ok(set)
    }
}

impl fmt::Display for LineSet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, range) in self.ranges.iter().enumerate() {
            write!(
                out,
                "{}{}",
                if index == 0 { "" } else { "," },
                range.start()
            )?;
            if range.start() != range.end() || self.ranges.len() == 1 {
                write!(out, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ambiguous_and_backward_ranges_are_refused() {
        for text in ["500", "0-3", "5-4", "a", "1,,2"] {
            assert!(text.parse::<LineSet>().is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_printed_set_reads_back_with_exactly_its_lines(
            ranges in prop::collection::vec((1_u64..50, 0_u64..4), 0..20)
        ) {
            let ranges: Vec<_> = ranges.iter().map(|(first, more)| *first..=first + more).collect();
            let mut set = LineSet::default();
            ranges.iter().for_each(|range| set.insert(range.clone()));
            let read: LineSet = set.to_string().parse().unwrap();
            for line in 0..60 {
                prop_assert_eq!(read.contains(line), ranges.iter().any(|it| it.contains(&line)));
            }
        }
    }
}
