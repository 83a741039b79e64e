//! Decides which member of a group reads a partition. The leaders of all partitions compute the
//! same result without talking to each other.
//!
//! A leader knows the number of members, and the *position* of its partition among all that they
//! read. [`deal`] gives each position to a member, which decides how many partitions of a super
//! stream each member gets. [`Sharing::owner`] chooses those so that the fewest move.

use std::ops::Range;

use crate::queue::membership::Spread;

/// The most partitions times members for which the moves within a super stream are minimised.
/// The work is about that times the members again. Beyond it, the partitions are only dealt, which
/// is as even.
const WORK_MAX: usize = 1 << 14;

/// The most members for which [`deal`] avoids moves. More get the positions in turn.
const DEALT_MEMBERS_MAX: usize = 32;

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
        let positions = n_before as usize..n_before as usize + n_partitions as usize;
        if index >= n_partitions || positions.len().saturating_mul(self.n_members) > WORK_MAX {
            let position = positions.start + index as usize;
            return deal(position..position + 1, self.n_members)[0];
        }
        // Two members alternate, as below feature level 4.
        let mut owners = deal(positions.clone(), self.n_members.min(2));
        // Members beyond the number of all partitions change nothing.
        for n_members in 3..=self.n_members.min(positions.end) {
            let mut quotas = vec![0; n_members];
            for member in deal(positions.clone(), n_members) {
                quotas[member] += 1;
            }
            move_surplus(&mut owners, quotas);
        }
        owners[index as usize]
    }
}

/// Returns the member of each position. Every round of `n_members` positions has each member once,
/// so the shares are even wherever the positions end. A round keeps what it can of the result for
/// one member fewer.
fn deal(positions: Range<usize>, n_members: usize) -> Vec<usize> {
    if n_members == 1 || n_members > DEALT_MEMBERS_MAX {
        return positions.map(|position| position % n_members).collect();
    }
    let n_earlier = positions.start % n_members;
    let rounds = positions.start - n_earlier..positions.end.next_multiple_of(n_members);
    let mut members = deal(rounds, n_members - 1);
    for round in members.chunks_mut(n_members) {
        move_surplus(round, vec![1; n_members]);
    }
    members[n_earlier..n_earlier + positions.len()].to_vec()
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

    /// Returns how many partitions move when the member with this number joins.
    fn n_moved(n_streams: u32, n_partitions: u32, n_members: usize) -> usize {
        let before = owners(n_streams, n_partitions, n_members - 1);
        let after = owners(n_streams, n_partitions, n_members);
        before.into_iter().zip(after).filter(|(before, after)| before != after).count()
    }

    fn assert_even(n_streams: u32, n_partitions: u32, n_members: usize) {
        let mut shares = vec![0; n_members];
        owners(n_streams, n_partitions, n_members).iter().for_each(|it| shares[*it] += 1);
        shares.sort_unstable();
        assert!(shares[n_members - 1] - shares[0] <= 1, "{shares:?}");
    }

    #[test]
    fn shares_differ_by_at_most_one_partition() {
        for (n_streams, n_partitions) in [(12, 2), (3, 7), (1, 10), (41, 1)] {
            for n_members in 1..DEALT_MEMBERS_MAX + 3 {
                assert_even(n_streams, n_partitions, n_members);
            }
        }
    }

    #[test]
    fn small_groups_share_as_the_stream_protocol_does() {
        for (n_partitions, n_members) in [(3, 2), (10, 2), (3, 3), (4, 4), (3, 5)] {
            let in_turn = (0..n_partitions as usize).map(|order| order % n_members);
            assert_eq!(owners(1, n_partitions, n_members), Vec::from_iter(in_turn));
        }
    }

    #[test]
    fn shares_stay_even_beyond_the_work_limit() {
        for n_members in [3, 7, DEALT_MEMBERS_MAX + 1] {
            assert_even(2, (WORK_MAX / n_members) as u32 + 1, n_members);
        }
    }

    #[test]
    fn new_member_moves_only_its_own_share() {
        for n_members in 2..12 {
            assert_eq!(n_moved(1, 144, n_members), 144 / n_members);
        }
    }

    #[test]
    fn new_member_of_many_super_streams_moves_less_than_twice_its_share() {
        for (n_streams, n_partitions) in [(12, 2), (72, 2), (12, 12)] {
            for n_members in 2..9 {
                let share = (n_streams * n_partitions) as usize / n_members;
                assert!(n_moved(n_streams, n_partitions, n_members) < 2 * share);
            }
        }
    }
}
