//! Decides when to follow the host name of `--advertise` to another address.

use std::net::{IpAddr, SocketAddr};

/// The number of consecutive lookups that must return a new address and lack the current one. A name server may return
/// only some of a name's addresses each time.
const CONFIRMATIONS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct AdvertisedName {
    /// The address that would replace the current one, and the number of lookups that agree.
    candidate: Option<(SocketAddr, u32)>,
}

impl AdvertisedName {
    /// Returns the address that replaces `current` after a lookup has `found` these, if any. `own` are the addresses of
    /// this machine, and `is_lost` means that `current` has stopped being one of them.
    pub(super) fn successor(
        &mut self,
        current: SocketAddr,
        found: &[SocketAddr],
        own: &[IpAddr],
        is_lost: bool,
    ) -> Option<SocketAddr> {
        let previous = self.candidate.take();
        let votes = |addr: SocketAddr| previous.filter(|(it, _)| *it == addr).map_or(0, |(_, votes)| votes);
        // Local resolvers return loopback for the name of a machine that has no address at the moment.
        let is_usable = |ip: IpAddr| !ip.is_unspecified() && (!ip.is_loopback() || current.ip().is_loopback());
        let rank =
            |addr: &SocketAddr| (addr.is_ipv4() != current.is_ipv4(), !own.contains(&addr.ip()), votes(*addr) == 0);
        let best = found.iter().copied().filter(|addr| is_usable(addr.ip())).min_by_key(rank)?;
        if is_lost && own.contains(&best.ip()) && best.is_ipv4() == current.is_ipv4() {
            return Some(best);
        }
        if found.contains(&current) {
            return None;
        }
        let votes = votes(best) + 1;
        self.candidate = (votes < CONFIRMATIONS).then_some((best, votes));
        (votes >= CONFIRMATIONS).then_some(best)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the address that is advertised after each lookup, starting from 10.0.0.1.
    fn follow(lookups: &[&str], own: &str, is_lost: bool) -> Vec<String> {
        let addr = |ip: &str| SocketAddr::new(ip.parse().unwrap(), 7373);
        let mut name = AdvertisedName::default();
        let mut current = addr("10.0.0.1");
        let step = |lookup: &&str| {
            let found: Vec<_> = lookup.split_whitespace().map(addr).collect();
            current = name.successor(current, &found, &[addr(own).ip()], is_lost).unwrap_or(current);
            current.ip().to_string()
        };
        lookups.iter().map(step).collect()
    }

    #[test]
    fn new_address_is_followed_after_three_lookups_in_any_order() {
        let lookups = ["fd00::1 10.0.0.2 10.0.0.3", "10.0.0.3 10.0.0.2", "10.0.0.3 10.0.0.2", "10.0.0.3 10.0.0.2"];
        assert_eq!(follow(&lookups, "fd00::1", false), ["10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.2"]);
    }

    #[test]
    fn rotating_partial_and_unusable_answers_change_nothing() {
        let answers: [&[&str]; 5] = [
            &["10.0.0.2 10.0.0.1"],
            &["10.0.0.2", "10.0.0.2", "10.0.0.1"],
            &["10.0.0.2", "10.0.0.3"],
            &["127.0.0.2"],
            &["0.0.0.0", ""],
        ];
        for lookups in answers {
            let advertised = follow(&lookups.repeat(4), "10.0.0.2", false);
            assert!(advertised.iter().all(|ip| ip == "10.0.0.1"), "{lookups:?}: {advertised:?}");
        }
    }

    #[test]
    fn lost_address_is_replaced_at_once_by_one_of_this_machine() {
        let lookups = ["10.0.0.1 10.0.0.3", "10.0.0.1 10.0.0.3 10.0.0.2"];
        assert_eq!(follow(&lookups, "10.0.0.2", true), ["10.0.0.1", "10.0.0.2"]);
    }
}
