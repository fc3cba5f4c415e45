//! The order in which systems are measured.

/// Returns each of `systems` once per round, with the round's number. Each round starts with another system, so that
/// a machine whose speed drifts favours none of them.
pub(super) fn in_turns<T>(systems: &[T], rounds: u32) -> impl Iterator<Item = (u32, &T)> {
    (0..rounds).flat_map(move |round| {
        systems.iter().cycle().skip(round as usize).take(systems.len()).map(move |system| (round, system))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_starts_with_the_next_system() {
        assert_eq!(in_turns(&['a', 'b', 'c'], 4).map(|(_, system)| system).collect::<String>(), "abcbcacababc");
    }
}
