//! Parsing of agent versions for comparison.

use super::Group;
use quorate_raft::NodeId;

/// A version as `(major, minor, patch)`.
pub(crate) type Version = (u64, u64, u64);

/// Parses `1.2.3`, ignoring any suffix after `-` or `+`.
fn version(text: &str) -> Option<Version> {
    let plain = text.split(['-', '+']).next()?;
    let mut numbers = plain.split('.').map(|n| n.parse::<u64>().ok());
    let version = (numbers.next()??, numbers.next()??, numbers.next()??);
    numbers.next().is_none().then_some(version)
}

impl Group<'_> {
    /// Returns an agent's version, or `None` if the string that it reports is not a valid version.
    pub(crate) fn parsed_version(&self, node: NodeId) -> Option<Version> {
        version(&self.host.version_of(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_numerically_and_invalid_ones_are_rejected() {
        assert!(version("0.10.0") > version("0.9.4"));
        assert_eq!(version("1.2.3-rc.1+build"), Some((1, 2, 3)));
        for nonsense in ["", "sim", "1.2", "1.2.3.4", "v1.2.3", "1.-2.3"] {
            assert_eq!(version(nonsense), None, "{nonsense}");
        }
    }
}
