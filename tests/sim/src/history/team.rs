//! Checks the rules of classic Kafka groups, whose members assign the partitions themselves. Generations never
//! decrease, and each has one leader and one owner for each partition. It also checks, for any Kafka group, that an
//! acknowledged offset commit stays until a later one replaces it.

use std::collections::{BTreeMap, BTreeSet};

/// The outcome of an offset commit, as the member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was acknowledged.
    Done,
    /// It was refused: the log does not have it.
    Refused,
    /// No answer arrived, or the answer said that the outcome is unknown.
    Unknown,
}

/// Checks the answers that members received.
#[derive(Debug, Default)]
pub struct Checker {
    /// The highest generation that any member has seen, by group.
    newest: BTreeMap<String, u32>,
    /// The value of `newest` at the last restart.
    before: BTreeMap<String, u32>,
    leaders: BTreeMap<(String, u32), String>,
    /// The owner of each partition, by group and generation.
    owners: BTreeMap<(String, u32, u32), String>,
    /// Commits of a group and partition, in the order in which they were decided.
    commits: BTreeMap<(String, u32), Vec<u64>>,
    outcomes: BTreeMap<u64, Outcome>,
    broken: Vec<String>,
}

impl Checker {
    /// Records that the coordinator restarted from its log.
    pub fn restarted(&mut self) {
        self.before.clone_from(&self.newest);
    }

    /// Records a violation that the caller found.
    pub fn broken(&mut self, what: String) {
        self.broken.push(what);
    }

    /// Records that a member joined a generation with this leader.
    pub fn joined(&mut self, group: &str, generation: u32, leader: &str) {
        let before = self.before.get(group).copied().unwrap_or(0);
        if generation <= before {
            self.broken(format!(
                "{group}: generation {generation} was issued after a restart, but {before} was reached before it"
            ));
        }
        let newest = self.newest.entry(group.to_owned()).or_default();
        let (was, now) = (*newest, generation);
        *newest = was.max(now);
        if now < was {
            self.broken(format!("{group}: generation {now} after {was}"));
        }
        let key = (group.to_owned(), generation);
        let known = self.leaders.entry(key).or_insert_with(|| leader.to_owned());
        if known != leader {
            let what = format!("{group}: {known} and {leader} both lead generation {generation}");
            self.broken(what);
        }
    }

    /// A member was told its partitions in a generation.
    pub fn assigned(
        &mut self,
        group: &str,
        generation: u32,
        member: &str,
        partitions: &BTreeSet<u32>,
    ) {
        for partition in partitions {
            let key = (group.to_owned(), generation, *partition);
            let owner = self.owners.entry(key).or_insert_with(|| member.to_owned());
            if owner != member {
                let what = format!(
                    "{group}: generation {generation} gives partition {partition} to {owner} and {member}"
                );
                self.broken(what);
            }
        }
    }

    /// Records an offset commit. Commits are numbered in rising order, and the number is also the committed offset.
    pub fn commits(&mut self, group: &str, partition: u32, commit: u64) {
        let key = (group.to_owned(), partition);
        self.commits.entry(key).or_default().push(commit);
    }

    /// Records a commit's outcome. Only the first outcome counts.
    pub fn answered(&mut self, commit: u64, outcome: Outcome) {
        self.outcomes.entry(commit).or_insert(outcome);
    }

    /// Checks the offsets that a coordinator recovered from its log.
    pub fn found(&mut self, group: &str, positions: &BTreeMap<u32, u64>) {
        let outcome = |commit: &u64| self.outcomes.get(commit).copied();
        let mut broken = Vec::new();
        for ((of, partition), commits) in &self.commits {
            if of != group {
                continue;
            }
            let acked = commits
                .iter()
                .rposition(|it| outcome(it) == Some(Outcome::Done));
            let found = positions.get(partition);
            let at = found.and_then(|found| commits.iter().position(|it| it == found));
            let refused = found.is_some_and(|found| outcome(found) == Some(Outcome::Refused));
            if refused || at < acked || (found.is_some() && at.is_none()) {
                let last = acked.and_then(|acked| commits.get(acked));
                broken.push(format!(
                    "{group}: partition {partition} is at {found:?}, but {last:?} was acknowledged"
                ));
            }
        }
        self.broken.extend(broken);
    }

    /// The number of acknowledged commits.
    #[must_use]
    pub fn acked(&self) -> u64 {
        let done = self.outcomes.values().filter(|it| **it == Outcome::Done);
        done.count() as u64
    }

    /// Every rule that was broken.
    #[must_use]
    pub fn finish(&mut self) -> Vec<String> {
        std::mem::take(&mut self.broken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn positions(at: u64) -> BTreeMap<u32, u64> {
        BTreeMap::from([(0, at)])
    }

    #[test]
    fn a_recovered_offset_is_never_older_than_the_last_acknowledged_one() {
        let mut checker = Checker::default();
        for (commit, outcome) in [
            (1, Some(Outcome::Done)),
            (2, Some(Outcome::Done)),
            (3, None),
            (4, Some(Outcome::Refused)),
        ] {
            checker.commits("g", 0, commit);
            outcome
                .into_iter()
                .for_each(|outcome| checker.answered(commit, outcome));
        }
        for good in [2, 3] {
            checker.found("g", &positions(good));
        }
        assert_eq!(checker.finish(), Vec::<String>::new());
        for bad in [1, 4, 9] {
            checker.found("g", &positions(bad));
            assert_eq!(checker.finish().len(), 1, "{bad}");
        }
        checker.found("g", &BTreeMap::new());
        assert_eq!(checker.finish().len(), 1);
    }

    #[test]
    fn a_generation_is_issued_once_with_one_leader_and_one_owner_per_partition() {
        let mut checker = Checker::default();
        checker.joined("g", 1, "a");
        checker.joined("g", 1, "a");
        checker.assigned("g", 1, "a", &BTreeSet::from([0]));
        checker.assigned("g", 1, "b", &BTreeSet::from([1]));
        assert_eq!(checker.finish(), Vec::<String>::new());
        checker.joined("g", 1, "b");
        checker.assigned("g", 1, "b", &BTreeSet::from([0]));
        assert_eq!(checker.finish().len(), 2);
        checker.restarted();
        checker.joined("g", 1, "a");
        assert_eq!(checker.finish().len(), 1);
    }
}
