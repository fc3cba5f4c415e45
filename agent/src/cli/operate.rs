//! Shared by `drain`, `remove`, `promote` and `demote`: sends the request, reports progress on stderr, and returns the
//! result.
//!
//! The leader, not the client, decides whether an operation is safe.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Ui};
use quorate_client::client::{Client, Member, Operated, Repeat, Verb};
use quorate_protocol::limits::printable;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// Delay before the first progress report, so that fast operations print none.
const PROGRESS_DELAY: Duration = Duration::from_millis(300);
/// Interval at which the member list is polled during an operation.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Requests the operation on the agent `name` and returns its result. Reports progress on stderr for `name` and
/// `others`.
pub(super) async fn operate(
    global: &Global,
    ui: &Ui,
    name: &str,
    verb: Verb,
    others: &[&str],
) -> Result<Operated, CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let watched: Vec<&str> = std::iter::once(name).chain(others.iter().copied()).collect();
    let repeat = Repeat::of_operation(&verb);
    let done = tokio::select! {
        done = client.operate(name, verb) => done,
        () = report_progress(&client, ui, &watched) => unreachable!("it watches for ever"),
    };
    client.close().await;
    ui.record_write(done.map_err(|error| find::request_error(error, repeat)))
}

/// Prints every change of the leader and of the roles of the `watched` members. Runs until dropped.
async fn report_progress(client: &Client, ui: &Ui, watched: &[&str]) {
    let mut before: Option<ProgressSnapshot> = None;
    sleep(PROGRESS_DELAY).await;
    loop {
        if let Ok(members) = client.members().await {
            let now = ProgressSnapshot::of(&members, watched);
            for line in now.changes(before.as_ref()) {
                ui.note(&line);
            }
            before = Some(now);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A snapshot of the cluster state that progress reports show.
#[derive(Debug, PartialEq, Eq)]
struct ProgressSnapshot {
    leader: Option<String>,
    /// The role and replication lag (in entries) of each watched member, by name.
    roles: BTreeMap<String, (String, Option<u64>)>,
}

impl ProgressSnapshot {
    fn of(members: &[Member], watched: &[&str]) -> Self {
        let leader = members.iter().find(|m| m.raft == "leader").map(|m| m.name.clone());
        // An agent whose data directory was wiped returns with a new node id, so its name may be listed twice. Put the
        // live member last, so that it overwrites the old one in the map.
        let is_live = |m: &&Member| matches!(m.state.as_str(), "alive" | "suspect");
        let selected = || members.iter().filter(|m| watched.contains(&m.name.as_str()));
        let selected = selected().filter(|m| !is_live(m)).chain(selected().filter(is_live));
        Self { leader, roles: selected.map(|m| (m.name.clone(), (m.raft.clone(), m.lag))).collect() }
    }

    fn changes(&self, before: Option<&Self>) -> Vec<String> {
        let mut changes = Vec::new();
        if before.is_none_or(|b| b.leader != self.leader) {
            changes.push(match &self.leader {
                Some(leader) => format!("{} leads", printable(leader)),
                None => "no leader".to_owned(),
            });
        }
        for (name, (raft, lag)) in &self.roles {
            let same = before.and_then(|b| b.roles.get(name)).is_some_and(|(r, l)| r == raft && l == lag);
            // The leader was already reported above.
            if !same && raft != "leader" {
                let behind = match lag {
                    Some(1) => ", 1 entry behind".to_owned(),
                    Some(lag) if *lag > 0 => format!(", {lag} entries behind"),
                    _ => String::new(),
                };
                let role = if raft == "none" { "neither voter nor learner" } else { raft };
                changes.push(format!("{} is {}{behind}", printable(name), printable(role)));
            }
        }
        changes
    }
}

/// Returns the closing clause of a command's output, such as `the cluster tolerates 1 failure now`.
pub(super) fn tolerance(failures: u32) -> String {
    match failures {
        1 => "the cluster tolerates 1 failure now".to_owned(),
        n => format!("the cluster tolerates {n} failures now"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, raft: &str, lag: Option<u64>) -> Member {
        Member {
            name: name.into(),
            id: 1,
            addr: "127.0.0.1:1".into(),
            state: "alive".into(),
            raft: raft.into(),
            lag,
            rtt_ms: None,
            version: "0.1.0".into(),
            tags: BTreeMap::new(),
            draining: false,
            pinned: None,
        }
    }

    #[test]
    fn progress_reports_only_changes_of_leader_or_role_or_lag() {
        let snapshot = |members: &[Member]| ProgressSnapshot::of(members, &["b", "d"]);
        let first =
            snapshot(&[member("a", "leader", None), member("b", "voter", Some(0)), member("d", "learner", Some(9))]);
        assert_eq!(first.changes(None), ["a leads", "b is voter", "d is learner, 9 entries behind"]);
        assert!(first.changes(Some(&first)).is_empty());
        let next = snapshot(&[member("b", "none", None), member("d", "leader", None)]);
        assert_eq!(next.changes(Some(&first)), ["d leads", "b is neither voter nor learner"]);
        assert_eq!(snapshot(&[]).changes(Some(&next)), ["no leader"]);
        let former = Member { state: "failed".into(), ..member("b", "none", None) };
        let duplicate_name = snapshot(&[member("b", "voter", Some(0)), former]);
        assert_eq!(duplicate_name.changes(None), ["no leader", "b is voter"]);
    }
}
