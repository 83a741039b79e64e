//! Decides which member of a group reads a partition. The leaders of all partitions compute the
//! same result without talking to each other.

use crate::queue::membership::Spread;

/// The most partitions times members for which moves are minimised. Beyond it, the partitions go
/// to the members in turn, which is as even.
const WORK_MAX: usize = 1 << 16;

/// A partition, and the number of members that can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sharing {
    pub(super) order: u32,
    pub(super) spread: Option<Spread>,
    pub(super) n_members: usize,
}

impl Sharing {
    /// Returns the index of the member that should read the partition.
    pub(super) fn owner(self) -> usize {
        let Some(Spread { n_before, n_partitions, index }) = self.spread else {
            return self.order as usize % self.n_members;
        };
        let order = index as usize;
        let in_turn = |order: usize, n_members: usize| (n_before as usize + order) % n_members;
        let orders = 0..n_partitions as usize;
        if !orders.contains(&order) || orders.len().saturating_mul(self.n_members) > WORK_MAX {
            return in_turn(order, self.n_members);
        }
        let mut owners =
            Vec::from_iter(orders.clone().map(|at| in_turn(at, self.n_members.min(2))));
        // Members beyond the number of all partitions change nothing.
        for n_members in 3..=self.n_members.min(n_before as usize + orders.len()) {
            let mut quotas = vec![0; n_members];
            orders.clone().for_each(|at| quotas[in_turn(at, n_members)] += 1);
            move_surplus(&mut owners, quotas);
        }
        owners[order]
    }
}

/// Gives the partitions that exceed their owner's quota to the members below theirs.
fn move_surplus(owners: &mut [usize], mut quotas: Vec<usize>) {
    let mut surplus = Vec::new();
    for owner in owners {
        if quotas[*owner] > 0 {
            quotas[*owner] -= 1;
        } else {
            surplus.push(owner);
        }
    }
    let takers = quotas.iter().enumerate().flat_map(|(member, n)| std::iter::repeat_n(member, *n));
    for (owner, taker) in surplus.into_iter().zip(takers) {
        *owner = taker;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the owners of all partitions of `n_streams` super streams.
    fn owners(n_streams: u32, n_partitions: u32, n_members: usize) -> Vec<usize> {
        let owner = |at: u32| {
            let index = at % n_partitions;
            let spread = Some(Spread { n_before: at - index, n_partitions, index });
            // The orders can have gaps.
            Sharing { order: 2 * index, spread, n_members }.owner()
        };
        (0..n_streams * n_partitions).map(owner).collect()
    }

    #[test]
    fn shares_differ_by_at_most_one_partition() {
        for (n_streams, n_partitions) in [(12, 2), (3, 7), (1, 10), (1, WORK_MAX as u32 + 1)] {
            for n_members in 1..30 {
                let mut shares = vec![0; n_members];
                owners(n_streams, n_partitions, n_members).iter().for_each(|it| shares[*it] += 1);
                shares.sort_unstable();
                assert!(shares[n_members - 1] - shares[0] <= 1, "{shares:?}");
            }
        }
    }

    #[test]
    fn new_member_moves_only_its_own_share() {
        for n_members in 2..12 {
            let pairs = owners(1, 144, n_members - 1).into_iter().zip(owners(1, 144, n_members));
            assert_eq!(pairs.filter(|(before, after)| before != after).count(), 144 / n_members);
        }
    }
}
