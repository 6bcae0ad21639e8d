//! Finds out whether this member's link is worse than the others'. A leader that loses a third of its packets can keep
//! its majority, but delays every write by seconds. This module has no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};

/// A link is poor if this many of its last eight probes were late or failed.
const LATE_PROBES_MIN: u32 = 3;

/// The recent probes of each other voter.
#[derive(Debug, Default)]
pub(crate) struct Lateness(BTreeMap<u64, Voter>);

#[derive(Debug, Default)]
struct Voter {
    /// A bit for each of the last probes, which is set if that probe was late.
    late: u8,
    /// The members to which the voter last said that its link is poor.
    finds_poor: BTreeSet<u64>,
}

impl Lateness {
    pub(crate) fn retain(&mut self, voters: &BTreeSet<u64>) {
        self.0.retain(|member, _| voters.contains(member));
    }

    /// `answer` lists the poor links of the probed voter.
    pub(crate) fn on_probe(&mut self, to: u64, answer: Option<BTreeSet<u64>>, is_late: bool) {
        let voter = self.0.entry(to).or_default();
        voter.late = (voter.late << 1) | u8::from(is_late || answer.is_none());
        if let Some(poor) = answer {
            voter.finds_poor = poor;
        }
    }

    pub(crate) fn poor(&self) -> BTreeSet<u64> {
        let poor = self
            .0
            .iter()
            .filter(|(_, it)| it.late.count_ones() >= LATE_PROBES_MIN);
        poor.map(|(member, _)| *member).collect()
    }

    /// The voters whose links are poor to `me`, but good among themselves. If they are a majority, they can elect one of
    /// their own, and no other majority can ask that one to give way too. The `unreachable` voters cannot complain, so
    /// their links count as poor.
    pub(crate) fn better_off_without(&self, me: u64, unreachable: &BTreeSet<u64>) -> BTreeSet<u64> {
        let critics = self
            .0
            .iter()
            .filter(|(member, it)| it.finds_poor.contains(&me) || unreachable.contains(member));
        let mut group: BTreeSet<u64> = critics.clone().map(|(member, _)| *member).collect();
        for (_, critic) in critics {
            group.retain(|member| !critic.finds_poor.contains(member));
        }
        group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_poor_while_three_of_the_last_eight_probes_were_late() {
        let mut lateness = Lateness::default();
        let poor = [1, 0, 1, 1, 0, 0, 0, 0, 0].map(|late| {
            lateness.on_probe(2, Some(BTreeSet::new()), late == 1);
            lateness.poor().len()
        });
        assert_eq!(poor, [0, 0, 0, 1, 1, 1, 1, 1, 0]);
    }
}
