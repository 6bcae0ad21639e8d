//! Checks, from the members' side, the rules of a Kafka group whose partitions the broker assigns (KIP-848).
//!
//! A member keeps its partitions until it gets a new assignment, leaves, or lets its session expire. Until then the
//! coordinator must not forget the member or assign those partitions to another, even across a restart. Epochs
//! never decrease.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::TimeMs;

/// The assignments that members have received.
#[derive(Debug, Default)]
pub struct Holders {
    members: BTreeMap<String, Holder>,
    /// The highest epoch that any member has received.
    newest: i64,
    broken: Vec<String>,
}

#[derive(Debug, Default)]
struct Holder {
    epoch: i64,
    held: BTreeSet<u32>,
    /// The end of the member's session.
    until: TimeMs,
}

impl Holders {
    /// Records a violation that the caller found.
    pub fn broken(&mut self, what: String) {
        self.broken.push(what);
    }

    /// The highest epoch that any member has received.
    #[must_use]
    pub fn newest(&self) -> i64 {
        self.newest
    }

    /// Records a heartbeat that extends a member's session to `until`.
    pub fn heard(&mut self, member: &str, now: TimeMs, until: TimeMs) {
        if let Some(holder) = self.members.get_mut(member) {
            if holder.until <= now {
                // The session has expired, so other members may now hold these partitions.
                holder.held.clear();
            }
            holder.until = until;
        } else {
            let holder = Holder {
                until,
                ..Holder::default()
            };
            self.members.insert(member.to_owned(), holder);
        }
    }

    /// Records that a member received its epoch and assignment. For a joining member, `least` is the lowest valid
    /// epoch.
    pub fn told(
        &mut self,
        member: &str,
        now: TimeMs,
        least: Option<i64>,
        epoch: i64,
        held: &BTreeSet<u32>,
    ) {
        for (other, holder) in &self.members {
            let both = holder.held.intersection(held).next();
            if other != member
                && holder.until > now
                && let Some(partition) = both
            {
                self.broken.push(format!(
                    "{member} was assigned partition {partition}, but {other} has not given it back"
                ));
            }
        }
        let holder = self.members.entry(member.to_owned()).or_default();
        let least = least.unwrap_or(holder.epoch);
        if epoch < least {
            self.broken.push(format!(
                "{member} got epoch {epoch}, but its epoch must be at least {least}"
            ));
        }
        holder.epoch = epoch;
        holder.held.clone_from(held);
        self.newest = self.newest.max(epoch);
    }

    /// Records that a member left the group.
    pub fn gone(&mut self, member: &str) {
        self.members.remove(member);
    }

    /// Records that the coordinator refused an active member as unknown.
    pub fn refused(&mut self, member: &str, now: TimeMs, why: &str) {
        if let Some(holder) = self.members.remove(member)
            && holder.until > now
        {
            self.broken
                .push(format!("{member} was forgotten within its session: {why}"));
        }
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

    fn two_members() -> Holders {
        let mut holders = Holders::default();
        for (member, shard) in [("a", 0), ("b", 1)] {
            holders.heard(member, TimeMs(0), TimeMs(10));
            let held = BTreeSet::from([shard]);
            holders.told(member, TimeMs(1), Some(1), 1, &held);
        }
        assert_eq!(holders.finish(), Vec::<String>::new());
        holders
    }

    fn wants_both(holders: &mut Holders, now: u64) -> usize {
        holders.told("b", TimeMs(now), None, 2, &BTreeSet::from([0, 1]));
        holders.finish().len()
    }

    #[test]
    fn a_partition_moves_only_after_it_is_released_or_the_session_expires() {
        assert_eq!(wants_both(&mut two_members(), 9), 1);
        assert_eq!(wants_both(&mut two_members(), 10), 0);
        let mut holders = two_members();
        holders.told("a", TimeMs(2), None, 1, &BTreeSet::new());
        assert_eq!(wants_both(&mut holders, 3), 0);
        let mut holders = two_members();
        holders.gone("a");
        assert_eq!(wants_both(&mut holders, 3), 0);
        // A timely heartbeat extends the session. A late one does not restore the partition.
        let mut holders = two_members();
        holders.heard("a", TimeMs(9), TimeMs(19));
        assert_eq!(wants_both(&mut holders, 18), 1);
        let mut holders = two_members();
        holders.heard("a", TimeMs(10), TimeMs(20));
        assert_eq!(wants_both(&mut holders, 11), 0);
    }

    #[test]
    fn epochs_never_decrease_and_live_members_are_not_forgotten() {
        let mut holders = two_members();
        holders.told("a", TimeMs(2), None, 0, &BTreeSet::new());
        assert_eq!(holders.finish().len(), 1);
        holders.told("c", TimeMs(2), Some(2), 1, &BTreeSet::new());
        assert_eq!(holders.finish().len(), 1);
        holders.refused("a", TimeMs(9), "unknown");
        holders.refused("b", TimeMs(10), "unknown");
        assert_eq!(holders.finish().len(), 1);
    }
}
