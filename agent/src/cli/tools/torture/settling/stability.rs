//! Checks that the leaders and voters of all logs stop changing.

use super::steps::POLL_INTERVAL;
use quorate_client::client::Client;
use quorate_protocol::api::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Nothing may change for the length of the run divided by this, within the following bounds.
const STABLE_DIVISOR: u32 = 8;
const STABLE_MIN: Duration = Duration::from_secs(7);
/// It exceeds the longest delay before the return to a preferred leader.
const STABLE_MAX: Duration = Duration::from_secs(70);
/// The time within which the last change must happen. Shard replicas may still be moving back.
const LAST_CHANGE_WITHIN: Duration = Duration::from_mins(1);
/// How often the leader of one log may change in that time, apart from returns to a preferred leader.
const LEADER_CHANGES_MAX: u32 = 3;

/// The state of a log that has a leader.
#[derive(Clone, Debug)]
struct Leadership {
    term: u64,
    leader: String,
    voters: Vec<String>,
    preferred: Option<String>,
}

/// The changes of one log.
#[derive(Debug)]
struct Changes {
    last: Leadership,
    leader_changes: u32,
    returned_to: BTreeSet<String>,
}

impl Changes {
    fn new(last: Leadership) -> Self {
        Self { last, leader_changes: 0, returned_to: BTreeSet::new() }
    }

    /// Records the current state. Describes its change, unless that is the first return to a preferred leader.
    fn observe(&mut self, now: Leadership) -> Option<String> {
        if now.term < self.last.term {
            return None;
        }
        let before = std::mem::replace(&mut self.last, now);
        let Leadership { term, leader, voters, preferred } = &self.last;
        if *term > before.term {
            let is_return = *term == before.term + 1 && *leader != before.leader && preferred.as_ref() == Some(leader);
            if !(is_return && self.returned_to.insert(leader.clone())) {
                self.leader_changes += 1;
                return Some(format!("{leader} became the leader in term {term}"));
            }
        }
        (*voters != before.voters).then(|| format!("the voters became {voters:?}"))
    }
}

/// Waits until nothing has changed for a part of the run's length `span`, and returns that time. `main_leader`
/// returns the status of the agent that is believed to lead the main log.
pub(super) async fn wait(
    main_leader: impl AsyncFn() -> Option<Status>,
    client: &Client,
    span: Duration,
) -> Result<Duration, String> {
    let required = (span / STABLE_DIVISOR).clamp(STABLE_MIN, STABLE_MAX);
    let began = Instant::now();
    let mut stable_since = began;
    let mut logs: BTreeMap<String, Changes> = BTreeMap::new();
    loop {
        let mut problem = None;
        let mut last_change = None;
        for (log, state) in sample(main_leader().await, client).await {
            let Some(state) = state else {
                problem = Some(format!("{log} has no known leader"));
                continue;
            };
            let changes = logs.entry(log.clone()).or_insert_with(|| Changes::new(state.clone()));
            let Some(change) = changes.observe(state) else { continue };
            if changes.leader_changes > LEADER_CHANGES_MAX {
                let (count, seconds) = (changes.leader_changes, began.elapsed().as_secs_f64());
                return Err(format!("the leader of {log} changed {count} times in {seconds:.1} s without any fault"));
            }
            stable_since = Instant::now();
            last_change = Some(format!("in {log}, {change}"));
        }
        // A log has no leader during a permitted handover too. Its next term shows which kind of change that was.
        if problem.is_none() && stable_since.elapsed() >= required {
            return Ok(stable_since.elapsed());
        }
        let late_change = last_change.filter(|_| began.elapsed() > LAST_CHANGE_WITHIN);
        if let Some(what) = late_change.or(problem.filter(|_| began.elapsed() > LAST_CHANGE_WITHIN + required)) {
            return Err(format!("{what}, after {} s without any fault", began.elapsed().as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the name of each log, and its state if it has a leader.
async fn sample(main_leader: Option<Status>, client: &Client) -> Vec<(String, Option<Leadership>)> {
    let main = main_leader.filter(|status| status.raft == "leader");
    let main = main.map(|it| Leadership { term: it.term, leader: it.name, voters: it.voters, preferred: None });
    let mut logs = vec![("the main log".to_owned(), main)];
    let Ok(topics) = client.topics().await else {
        logs.push(("the topic".to_owned(), None));
        return logs;
    };
    for shard in topics.into_iter().flat_map(|topic| topic.shards) {
        let preferred = shard.target.first().cloned();
        let state = shard.leader.map(|leader| Leadership { term: shard.term, leader, voters: shard.voters, preferred });
        logs.push((format!("shard {}", shard.shard), state));
    }
    logs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(term: u64, leader: &str, voters: &[&str]) -> Leadership {
        let voters = voters.iter().map(|name| (*name).to_owned()).collect();
        Leadership { term, leader: leader.into(), voters, preferred: Some("a".into()) }
    }

    #[test]
    fn only_the_first_return_to_the_preferred_leader_is_permitted() {
        let mut changes = Changes::new(state(1, "b", &[]));
        let terms = [(1, "b"), (2, "a"), (1, "b"), (3, "b"), (4, "a"), (5, "a")];
        let is_change = terms.map(|(term, leader)| changes.observe(state(term, leader, &[])).is_some());
        assert_eq!(is_change, [false, false, false, true, true, true]);
        assert_eq!(changes.leader_changes, 3);
    }

    #[test]
    fn return_hides_neither_a_missed_term_nor_new_voters() {
        assert!(Changes::new(state(1, "b", &[])).observe(state(3, "a", &[])).is_some());
        assert!(Changes::new(state(1, "b", &["b"])).observe(state(2, "a", &["a"])).is_some());
    }
}
