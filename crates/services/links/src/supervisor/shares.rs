//! Divides a node's link slots among its vhosts, by max-min fairness.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The links of one vhost on this node.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    /// The links that can run.
    pub(super) n_wanted: usize,
    /// Those of them that are running.
    pub(super) n_started: usize,
}

/// Returns the number of links that each vhost may run. A vhost gets all that it wants, or at most
/// one less than any other. Among equals, running links keep their slots.
pub(super) fn divide(
    n_slots: usize,
    demands: &BTreeMap<Arc<str>, Demand>,
) -> BTreeMap<Arc<str>, usize> {
    let mut rest: Vec<_> = demands.iter().collect();
    rest.sort_by_key(|(_, demand)| std::cmp::Reverse(demand.n_wanted));
    let mut shares = BTreeMap::new();
    let mut n_free = n_slots;
    loop {
        let even = n_free / rest.len().max(1);
        let Some((vhost, demand)) = rest.pop_if(|(_, it)| it.n_wanted <= even) else { break };
        shares.insert(Arc::clone(vhost), demand.n_wanted);
        n_free -= demand.n_wanted;
    }
    rest.sort_by_key(|(_, demand)| std::cmp::Reverse(demand.n_started));
    for (nth, (vhost, _)) in rest.iter().enumerate() {
        let share = n_free / rest.len() + usize::from(nth < n_free % rest.len());
        shares.insert(Arc::clone(vhost), share);
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(n_slots: usize, demands: &[(usize, usize)]) -> Vec<usize> {
        let demand = |(nth, &(n_wanted, n_started)): (usize, &(usize, usize))| {
            (nth.to_string().into(), Demand { n_wanted, n_started })
        };
        divide(n_slots, &demands.iter().enumerate().map(demand).collect()).into_values().collect()
    }

    #[test]
    fn slots_that_one_vhost_does_not_need_go_to_the_others() {
        assert_eq!(shares(10, &[(99, 0)]), [10]);
        assert_eq!(shares(10, &[(3, 0), (4, 0)]), [3, 4]);
        assert_eq!(shares(10, &[(99, 10), (1, 0)]), [9, 1]);
        assert_eq!(shares(10, &[(99, 0), (1, 1), (7, 7)]), [4, 1, 5]);
        assert_eq!(shares(2, &[(1, 0), (1, 1), (1, 1)]), [0, 1, 1]);
    }
}
