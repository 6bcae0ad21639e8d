//! Divides partitions among the members of a group that leaves assignment to the broker.

use std::collections::{BTreeMap, BTreeSet};

/// One shard of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition {
    /// The stream's number, [`felix_model::Incarnation::number`].
    pub number: u64,
    pub shard: u32,
}

/// A strategy for assigning partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignor {
    /// Balances the members as evenly as possible while moving as few partitions as possible.
    #[default]
    Uniform,
    /// Gives each member a contiguous range of each stream's shards. Streams with the same number of shards get the
    /// same ranges.
    Range,
}

impl Assignor {
    /// The name in the protocol.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Finds an assignor by its protocol name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range]
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }
}

/// One member's subscription and previous assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInterest {
    /// Numbers of the streams it reads.
    pub reads: BTreeSet<u64>,
    /// Its previous target assignment.
    pub had: BTreeSet<Partition>,
}

/// Assigns every partition of `topics` (stream number and shard count) to one member that reads it. Partitions of a
/// stream without readers stay unassigned. Returns disjoint sets, one for each of `wishes` in the same order.
pub fn share_out(
    assignor: Assignor,
    topics: &BTreeMap<u64, u32>,
    wishes: &[MemberInterest],
) -> Vec<BTreeSet<Partition>> {
    match assignor {
        Assignor::Uniform => uniform(topics, wishes),
        Assignor::Range => range(topics, wishes),
    }
}

fn partitions(topics: &BTreeMap<u64, u32>) -> impl Iterator<Item = Partition> + '_ {
    topics
        .iter()
        .flat_map(|(&number, &width)| (0..width).map(move |shard| Partition { number, shard }))
}

/// A partition that moves between two members, which are given by their indexes.
struct Transfer {
    partition: Partition,
    from: usize,
    to: usize,
}

fn uniform(topics: &BTreeMap<u64, u32>, wishes: &[MemberInterest]) -> Vec<BTreeSet<Partition>> {
    let mut shares: Vec<BTreeSet<Partition>> = vec![BTreeSet::new(); wishes.len()];
    let mut free = Vec::new();
    // First, a member keeps each partition that it had and still reads.
    for partition in partitions(topics) {
        let reads = |wish: &MemberInterest| wish.reads.contains(&partition.number);
        let before = wishes
            .iter()
            .position(|wish| reads(wish) && wish.had.contains(&partition));
        match before.and_then(|owner| shares.get_mut(owner)) {
            Some(share) => {
                share.insert(partition);
            }
            None if wishes.iter().any(reads) => free.push(partition),
            None => {}
        }
    }
    let readers = |number: u64| {
        let reads = wishes.iter().enumerate();
        reads
            .filter(move |(_, wish)| wish.reads.contains(&number))
            .map(|(place, _)| place)
    };
    let size = |shares: &[BTreeSet<Partition>], place: usize| {
        shares.get(place).map_or(usize::MAX, BTreeSet::len)
    };
    for partition in free {
        let least = readers(partition.number).min_by_key(|&place| size(&shares, place));
        if let Some(share) = least.and_then(|least| shares.get_mut(least)) {
            share.insert(partition);
        }
    }
    // Then move partitions from the member with the most to a member with at least two fewer. Each move improves the
    // balance, so the loop ends.
    while let Some(Transfer {
        partition,
        from,
        to,
    }) = uneven(wishes, &shares)
    {
        if let Some(share) = shares.get_mut(from) {
            share.remove(&partition);
        }
        if let Some(share) = shares.get_mut(to) {
            share.insert(partition);
        }
    }
    shares
}

/// Finds a move that improves the balance.
fn uneven(wishes: &[MemberInterest], shares: &[BTreeSet<Partition>]) -> Option<Transfer> {
    let mut by_size: Vec<usize> = (0..shares.len()).collect();
    by_size.sort_by_key(|&place| shares.get(place).map_or(0, BTreeSet::len));
    for &from in by_size.iter().rev() {
        let share = shares.get(from)?;
        for &to in &by_size {
            if shares.get(to)?.len() + 2 > share.len() {
                break;
            }
            let reads = &wishes.get(to)?.reads;
            // Move the last partition, so that the first ones stay together.
            let moved = share
                .iter()
                .rev()
                .find(|partition| reads.contains(&partition.number));
            if let Some(&partition) = moved {
                return Some(Transfer {
                    partition,
                    from,
                    to,
                });
            }
        }
    }
    None
}

fn range(topics: &BTreeMap<u64, u32>, wishes: &[MemberInterest]) -> Vec<BTreeSet<Partition>> {
    let mut shares: Vec<BTreeSet<Partition>> = vec![BTreeSet::new(); wishes.len()];
    for (&number, &width) in topics {
        let readers: Vec<usize> = wishes
            .iter()
            .enumerate()
            .filter(|(_, wish)| wish.reads.contains(&number))
            .map(|(place, _)| place)
            .collect();
        let count = u32::try_from(readers.len()).unwrap_or(u32::MAX);
        let (Some(each), Some(more)) = (width.checked_div(count), width.checked_rem(count)) else {
            continue;
        };
        let mut shard = 0;
        for (place, reader) in (0..).zip(readers) {
            let run = each + u32::from(place < more);
            if let Some(share) = shares.get_mut(reader) {
                share.extend((shard..shard + run).map(|shard| Partition { number, shard }));
            }
            shard += run;
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wish(reads: &[u64], had: &[(u64, u32)]) -> MemberInterest {
        MemberInterest {
            reads: reads.iter().copied().collect(),
            had: had
                .iter()
                .map(|&(number, shard)| Partition { number, shard })
                .collect(),
        }
    }

    fn shares(
        assignor: Assignor,
        topics: &[(u64, u32)],
        wishes: &[MemberInterest],
    ) -> Vec<Vec<(u64, u32)>> {
        let topics = topics.iter().copied().collect();
        share_out(assignor, &topics, wishes)
            .into_iter()
            .map(|share| share.into_iter().map(|it| (it.number, it.shard)).collect())
            .collect()
    }

    #[test]
    fn the_uniform_assignor_balances_with_few_moves() {
        let wishes = [
            wish(&[1], &[(1, 0), (1, 1), (1, 2), (1, 3)]),
            wish(&[1], &[]),
        ];
        assert_eq!(
            shares(Assignor::Uniform, &[(1, 4)], &wishes),
            [[(1, 0), (1, 1)], [(1, 2), (1, 3)]]
        );
        let wishes = [wish(&[1], &[(1, 0)]), wish(&[1, 2], &[]), wish(&[2], &[])];
        let uniform = shares(Assignor::Uniform, &[(1, 2), (2, 4), (9, 3)], &wishes);
        assert_eq!(uniform.concat().len(), 6, "{uniform:?}");
        assert!(uniform.iter().all(|share| share.len() == 2), "{uniform:?}");
    }

    #[test]
    fn the_range_assignor_gives_extra_shards_to_the_first_members() {
        let wishes = [wish(&[1, 2], &[]), wish(&[1], &[])];
        assert_eq!(
            shares(Assignor::Range, &[(1, 3), (2, 2)], &wishes),
            [vec![(1, 0), (1, 1), (2, 0), (2, 1)], vec![(1, 2)]]
        );
    }
}
