//! Bipartite matching. Drops are recorded without naming their messages, so the ledger has to find
//! an assignment of one to the other.

/// Gives each of `required` its own partner out of `0..n_partners`. Returns the first for which
/// that is impossible.
pub(super) fn first_unmatched(
    required: impl IntoIterator<Item = usize>,
    n_partners: usize,
    fits: impl Fn(usize, usize) -> bool,
) -> Option<usize> {
    let mut owners = vec![None; n_partners];
    required.into_iter().find(|it| !assign(*it, &mut owners, &mut vec![false; n_partners], &fits))
}

/// Finds a partner for `item`, moving earlier items to other partners if necessary.
fn assign(
    item: usize,
    owners: &mut [Option<usize>],
    tried: &mut [bool],
    fits: &impl Fn(usize, usize) -> bool,
) -> bool {
    for partner in 0..owners.len() {
        if tried[partner] || !fits(item, partner) {
            continue;
        }
        tried[partner] = true;
        let owner = owners[partner];
        if owner.is_none_or(|owner| assign(owner, owners, tried, fits)) {
            owners[partner] = Some(item);
            return true;
        }
    }
    false
}

#[test]
fn earlier_items_yield_their_partner_but_never_share_it() {
    let fits = |item, partner| item == 0 || partner == 0;
    assert_eq!(first_unmatched([0, 1], 2, fits), None);
    assert_eq!(first_unmatched([0, 1, 2], 3, fits), Some(2));
}
