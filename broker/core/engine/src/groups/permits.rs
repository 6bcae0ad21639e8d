//! Counts a group's limits as permits, and divides them fairly among shards.

use felix_model::GroupSettings;

/// A part of a group's limits. A limit that is not set has no permits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permits {
    /// Jobs that may run at once.
    pub running: u32,
    /// Jobs that may start in one period of the rate.
    pub starts: u32,
}

impl Permits {
    /// All permits of a group.
    pub(super) fn of(settings: GroupSettings) -> Self {
        Self {
            running: settings.max_running.unwrap_or(0),
            starts: settings.rate.map_or(0, |rate| rate.jobs),
        }
    }

    /// `count` permits of each kind.
    pub(super) fn each(count: u64) -> Self {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Self {
            running: count,
            starts: count,
        }
    }

    /// Combines the permits of each kind.
    pub(super) fn zip(self, other: Self, combine: impl Fn(u32, u32) -> u32) -> Self {
        Self {
            running: combine(self.running, other.running),
            starts: combine(self.starts, other.starts),
        }
    }

    pub(super) fn min(self, other: Self) -> Self {
        self.zip(other, u32::min)
    }

    pub(super) fn max(self, other: Self) -> Self {
        self.zip(other, u32::max)
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.zip(other, u32::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.zip(other, u32::saturating_sub)
    }

    /// One shard's part when the permits are divided evenly among the first `shards` shards.
    pub(super) fn part(self, shard: u32, shards: u32) -> Self {
        if shard >= shards.max(1) {
            return Self::default();
        }
        self.zip(self, |permits, _| part(permits, shard, shards))
    }

    /// One shard's part when the permits are divided by need. `wants` has an entry for every shard. If there are
    /// fewer permits than shards that want one, `turn` picks the first of them, as a fraction of 2^32.
    pub(super) fn fair_part(self, shard: u32, wants: &[Self], turn: u32) -> Self {
        Self {
            running: fair_part(self.running, shard, wants.iter().map(|it| it.running), turn),
            starts: fair_part(self.starts, shard, wants.iter().map(|it| it.starts), turn),
        }
    }
}

fn part(permits: u32, shard: u32, shards: u32) -> u32 {
    let shards = shards.max(1);
    permits / shards + u32::from(shard < permits % shards)
}

/// Max-min fairness: the smallest wants are met first, and the other shards get equal parts. Permits that no shard
/// wants are divided evenly, so that a new job can start without asking for one.
fn fair_part(mut left: u32, shard: u32, wants: impl Iterator<Item = u32>, turn: u32) -> u32 {
    let mut wants: Vec<(u32, u32)> = wants.zip(0..).collect();
    let wanting = wants.iter().filter(|(want, _)| *want > 0);
    let count = wanting.clone().count();
    if count > left as usize {
        let first = ((u64::from(turn) * count as u64) >> u32::BITS) as usize;
        let mut served = wanting.cycle().skip(first).take(left as usize);
        return served.any(|(_, served)| *served == shard).into();
    }
    wants.sort_unstable();
    let shards = u32::try_from(wants.len()).unwrap_or(u32::MAX);
    let mut own = 0;
    for ((want, wanting_shard), unserved) in wants.into_iter().zip((1..=shards).rev()) {
        let given = want.min(left / unserved);
        left -= given;
        if wanting_shard == shard {
            own = given;
        }
    }
    own + part(left, shard, shards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_divided_by_need_and_none_is_left_over() {
        let parts = |wants: [u32; 4]| [0, 1, 2, 3].map(|it| fair_part(9, it, wants.into_iter(), 0));
        assert_eq!(parts([0, 0, 0, 0]), [3, 2, 2, 2]);
        assert_eq!(parts([0, 0, 50, 0]), [0, 0, 9, 0]);
        assert_eq!(parts([50, 1, 70, 0]), [4, 1, 4, 0]);
        assert_eq!(parts([0, 5, 0, 0]), [1, 6, 1, 1]);
    }
}
