//! Groups the findings that share a cause and a remedy, so that the text of `doctor` and `status` has each only once.

use quorate_protocol::diagnosis::{Cause, Finding, list};

/// A finding, and the later ones that repeat it for other subjects.
pub(super) struct FindingGroup<'a> {
    pub(super) first: &'a Finding,
    pub(super) others: Vec<&'a Finding>,
}

impl<'a> FindingGroup<'a> {
    /// Groups `findings`, and keeps their order.
    pub(super) fn all(findings: &'a [Finding]) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for finding in findings {
            match groups.iter_mut().find(|group| is_repetition(group.first, finding)) {
                Some(group) => group.others.push(finding),
                None => groups.push(Self { first: finding, others: Vec::new() }),
            }
        }
        groups
    }

    /// Returns the words that follow the first finding's title to mention the others.
    pub(super) fn suffix(&self) -> String {
        let subjects = self.others.iter().map(|finding| finding.about.clone());
        let subjects: Vec<String> = subjects.filter(|about| *about != self.first.about).collect();
        match self.others.len() {
            0 => String::new(),
            count if subjects.len() < count => format!(" (and {count} more with this cause)"),
            _ => format!(" (likewise {})", list(&subjects)),
        }
    }
}

/// Returns whether the steps of `first` also serve for `other`. Steps that name different third machines do not.
fn is_repetition(first: &Finding, other: &Finding) -> bool {
    let subjects = [first.about.as_str(), other.about.as_str()];
    let are_alike = |a: &String, b: &String| is_alike([a, b], subjects, Numbers::Any);
    // This cause covers unrelated problems, which only their text distinguishes.
    let is_same_problem =
        || first.cause != Cause::Reported || first.evidence.iter().zip(&other.evidence).all(|(a, b)| are_alike(a, b));
    (first.cause, first.severity, first.next.len()) == (other.cause, other.severity, other.next.len())
        && first.next.iter().zip(&other.next).all(|(a, b)| is_alike([a, b], subjects, Numbers::OfShards))
        && is_same_problem()
}

/// The numbers in which two sentences may differ.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Numbers {
    Any,
    /// Any other number in a step may be the name of an agent.
    OfShards,
}

/// Returns whether two sentences differ only in their `subjects` and `numbers`.
fn is_alike(sentences: [&str; 2], subjects: [&str; 2], numbers: Numbers) -> bool {
    let mut previous = "";
    let [first, second] = sentences.map(|sentence| sentence.split([' ', '`', ',', ';']));
    first.clone().count() == second.clone().count()
        && first.zip(second).all(|(a, b)| {
            let words = [a, b].map(|word| word.trim_end_matches(':'));
            let may_differ = numbers == Numbers::Any || previous.ends_with("shard");
            previous = a;
            a == b || words == subjects || may_differ && words.iter().all(|word| word.parse::<u64>().is_ok())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_alike_only_if_they_differ_in_subjects_and_shards() {
        let step = "on n1, recover a topic: `quorate recover a --shard 3`";
        for (other, expected) in [
            ("on n1, recover a topic: `quorate recover b --shard 14`", true),
            ("on n2, recover a topic: `quorate recover b --shard 14`", false),
            ("on n1, recover a topic: `quorate recover c --shard 3`", false),
            ("on n1, recover a topic", false),
        ] {
            assert_eq!(is_alike([step, other], ["a", "b"], Numbers::OfShards), expected, "{other}");
        }
    }

    #[test]
    fn steps_on_different_agents_with_numeric_names_are_not_alike() {
        let steps = ["among 2, 4 and 5, recover --shard 3", "among 1, 4 and 5, recover --shard 5"];
        assert!(!is_alike(steps, ["a", "b"], Numbers::OfShards));
    }
}
