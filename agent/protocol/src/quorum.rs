//! Computes the fault tolerance of a Raft group from its working voters and the broken links between them.
//!
//! It is not enough that one voter reaches a majority, because a voter with a longer log refuses to elect it. An election
//! is certain only within a set of voters that each reach a majority inside that set: the one with the longest log wins.

use quorate_raft::mutant;

/// The maximum number of voters whose subsets are searched. No real group is larger, but a peer may report one.
const SEARCHED_MAX: usize = 9;

/// Returns how many of the `working` voters may fail, whichever they are, in a group of `voters`. Returns `None` if they
/// may be unable to elect a leader even without a failure.
pub fn tolerated<T: PartialEq>(voters: usize, working: &[T], broken_links: &[[T; 2]]) -> Option<u32> {
    let majority = voters as u32 / 2 + 1;
    let margin = (working.len() as u32).checked_sub(majority)?;
    let index = |end: &T| working.iter().position(|voter| voter == end);
    let broken: Vec<_> = broken_links.iter().filter_map(|[a, b]| index(a).zip(index(b))).collect();
    if broken.is_empty() || working.len() > SEARCHED_MAX {
        return margin.checked_sub(broken.len() as u32);
    }
    let mut reached = vec![u32::MAX; working.len()];
    for (a, b) in broken {
        reached[a] &= !(1 << b);
        reached[b] &= !(1 << a);
    }
    let stuck = (0..1 << working.len()).filter(|set| !can_elect(*set, &reached, majority));
    (working.len() as u32).checked_sub(stuck.map(u32::count_ones).max()? + 1)
}

/// Returns whether the voters in `set` elect a leader whatever their logs are. Each voter is one bit.
fn can_elect(mut set: u32, reached: &[u32], majority: u32) -> bool {
    let voters = |set: u32| (0..reached.len()).filter(move |at| set & (1 << at) != 0);
    let has_majority = |at: usize, set: u32| (reached[at] & set).count_ones() >= majority;
    if mutant!(OneConnectedVoterSuffices) {
        return voters(set).any(|at| has_majority(at, set));
    }
    while let Some(at) = voters(set).find(|at| !has_majority(*at, set)) {
        set &= !(1 << at);
    }
    set != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_links_between_working_voters_reduce_the_tolerance() {
        assert_eq!(tolerated(3, &[1, 2, 3], &[]), Some(1));
        assert_eq!(tolerated(3, &[1], &[]), None);
        assert_eq!(tolerated(3, &[1, 2, 3], &[[2, 3]]), Some(0));
        assert_eq!(tolerated(3, &[1, 2], &[[2, 3]]), Some(0));
        assert_eq!(tolerated(3, &[2, 3], &[[2, 3]]), None);
        assert_eq!(tolerated(5, &[1, 2, 3, 4, 5], &[[2, 3], [4, 5]]), Some(1));
        assert_eq!(tolerated(5, &[1, 2, 3, 4, 5], &[[2, 3], [3, 4], [2, 4]]), Some(0));
    }

    #[test]
    fn one_voter_that_reaches_a_majority_is_not_enough() {
        assert_eq!(tolerated(5, &[1, 2, 3], &[[2, 3]]), None);
    }

    #[test]
    fn each_link_of_an_oversized_group_counts_as_a_failure() {
        assert_eq!(tolerated(64, &Vec::from_iter(0..64), &[[2, 63]]), Some(30));
    }
}
