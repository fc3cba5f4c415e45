//! `quorate status`: shows the cluster, leader, voters, log and problems on one screen.
//!
//! Problems are detected by the agent, not by this command.

mod screen;

use std::time::{Duration, Instant};

use super::Global;
use super::find;
use super::finding_groups::FindingGroup;
use super::output::{CliError, Exit, Ui};
use super::target::OneLog;
use super::{pins, shard_moves, switch};
use clap::Args;
use quorate_client::client::Client;
use quorate_client::client::Status;
use quorate_gateway::json::status::{Gathered, Notice};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::TopicState;
use screen::{Scope, screen};

/// How long `--check` waits for a log to get its next leader.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `quorate status`.
#[derive(Debug, Args)]
#[command(after_help = "STATE in one word, as `--format json` gives it in `state`:
  healthy    works, and tolerates as many failures as its voters allow
  alone      works, but has one voter: no other voter has a copy of the log
  degraded   works, but has a problem or tolerates fewer failures than it could
  no-leader  does not work: nothing can be appended
  forming    no log yet
  removed    this agent was removed from the cluster")]
pub(crate) struct StatusArgs {
    /// Exit with 9 if the main log or a shard has a problem
    #[arg(long, env = "QUORATE_CHECK", value_parser = switch())]
    check: bool,
    /// Fail unless the agent has every acknowledged record, and is a voter or is not needed as one; for readiness probes
    #[arg(long, env = "QUORATE_READY", value_parser = switch())]
    ready: bool,
    #[command(flatten)]
    log: OneLog,
}

/// Prints the cluster status as reported by one agent.
pub(crate) async fn run(global: &Global, args: &StatusArgs, ui: &Ui) -> Result<(), CliError> {
    let client = args.log.connect(global, ui).await?;
    if args.ready {
        wait_until_ready(&client).await?;
    }
    let gathered = gather(&client, global, args.check).await?;
    let Gathered { status, level, held_by, keys, pins, shard, shards, notices } = &gathered;
    let shards = shards.as_ref().map_err(|error| find::error(error.clone(), false));
    if let Err(error) = &shards {
        ui.warn("shards_unchecked", &format!("the shards were not checked: {}", error.message));
    }
    if ui.is_json() {
        ui.json(&gathered.report())?;
    } else {
        let held = held_by.iter().flatten().map(|holder| format!("held by   {holder}"));
        let moves =
            shards.iter().copied().flat_map(shard_moves::list_moves).map(|moving| format!("moving    {moving}"));
        let (status, notices) = match &shards {
            Ok(shards) if shard.is_none() => (&with_grouped_problems(status, shards), &grouped_notices(shards)),
            _ => (status, notices),
        };
        let notices = notices.iter().map(|it| format!("notice    {}  [{}]", printable(&it.text), it.code));
        let scope = shard.map_or(Scope::Cluster(gathered.shard_counts()), Scope::Shard);
        for line in screen(status, *level, *keys, scope)
            .into_iter()
            .chain(notices)
            .chain(moves)
            .chain(held)
            .chain(pins::rows(pins.as_deref().unwrap_or_default()))
        {
            ui.line(&line)?;
        }
    }
    client.close().await;
    if args.ready && !is_voter_or_standby(status) {
        let what = format!("{} is not a voter yet, and the cluster needs its vote", printable(&status.name));
        return Err(CliError::new(Exit::Unhealthy, what, "`quorate autopilot state` shows why"));
    }
    if args.check && !status.healthy {
        let why = match status.problems.as_slice() {
            [] => "the agent reports it".to_owned(),
            [only] => only.clone(),
            [first, more @ ..] => format!("{first}, and {} more", more.len()),
        };
        let next = "`quorate doctor` says why, and what to do";
        let subject = shard.map_or_else(|| "the cluster".into(), |number| format!("shard {number}"));
        return Err(CliError::new(Exit::Unhealthy, format!("{subject} is not healthy ({why})"), next));
    }
    if args.check { shards.map(drop) } else { Ok(()) }
}

async fn wait_until_ready(client: &Client) -> Result<(), CliError> {
    let status = async || client.status().await.map_err(|e| find::error(e, false));
    let first = status().await?;
    client.barrier().await.map_err(|e| find::error(e, false))?;
    // An agent with a second log sends its clients to others, which must not answer for it.
    if first.codes.contains(&Some(Cause::TwoHistories.code())) && status().await?.name != first.name {
        let what = format!("{} serves no clients", printable(&first.name));
        return Err(CliError::new(Exit::NoQuorum, what, "`quorate status` says what to do"));
    }
    Ok(())
}

/// Reads the status. With `awaits_handovers`, reads it again while a log lacks a leader although it could elect one.
async fn gather(client: &Client, global: &Global, awaits_handovers: bool) -> Result<Gathered, CliError> {
    let deadline = Instant::now() + HANDOVER_TIMEOUT.min(global.timeout / 2);
    loop {
        let gathered = Gathered::read(client, global.timeout / 2).await.map_err(|e| find::error(e, false))?;
        if !awaits_handovers || !may_be_handing_over(&gathered) || Instant::now() >= deadline {
            return Ok(gathered);
        }
        tokio::time::sleep(HANDOVER_POLL_INTERVAL).await;
    }
}

/// Returns whether a log has no leader, although its voters run. A planned handover looks like that for a few syncs.
fn may_be_handing_over(Gathered { status, shards, .. }: &Gathered) -> bool {
    let mut shards = shards.iter().flat_map(ShardCase::shards);
    status.codes.contains(&Some(Cause::NoLeader.code()))
        || shards.any(|(_, shard)| shard.state == TopicState::Unavailable && shard.working() == shard.voters.len())
}

/// Returns `status` with one problem for each group of findings about `shards`.
fn with_grouped_problems(status: &Status, shards: &ShardCase) -> Status {
    let mut status = status.clone();
    status.codes.resize(status.problems.len(), None);
    for group in FindingGroup::all(&shards.findings()) {
        let Some(first) = status.problems.iter_mut().find(|problem| **problem == group.first.title) else { continue };
        first.push_str(&group.suffix());
        for other in group.others {
            if let Some(at) = status.problems.iter().position(|problem| *problem == other.title) {
                status.problems.remove(at);
                status.codes.remove(at);
            }
        }
    }
    status
}

fn grouped_notices(shards: &ShardCase) -> Vec<Notice> {
    let of_group = |group: &FindingGroup<'_>| {
        let mut notice = Notice::from(group.first.clone());
        notice.text.push_str(&group.suffix());
        notice
    };
    FindingGroup::all(&shards.notices(None)).iter().map(of_group).collect()
}

/// Returns whether the agent votes, or the voters are complete without it. An agent that has lost its disk is a new node:
/// its predecessor first remains a voter under the same name, and then leaves an even number of voters.
fn is_voter_or_standby(Status { raft, name, voters, .. }: &Status) -> bool {
    matches!(&**raft, "voter" | "leader") || voters.len() >= 3 && voters.len() % 2 == 1 && !voters.contains(name)
}

#[cfg(test)]
mod tests {
    use super::screen::describe_records;
    use super::*;
    use quorate_gateway::json::status::{ClusterState, object};
    use quorate_protocol::api::{AppendStages, DiskHealth, DiskSpace, Latency, QueueLoad};

    fn screen(status: &Status) -> Vec<String> {
        super::screen(status, Some(4), None, Scope::Cluster(None))
    }

    #[test]
    fn learner_is_ready_only_if_the_voters_are_complete_without_it() {
        for (voters, is_ready) in [("b c d", true), ("b c d e f", true), ("a b c", false), ("b c", false), ("b", false)]
        {
            let voters = voters.split(' ').map(Into::into).collect();
            let learner = Status { raft: "learner".into(), voters, ..status() };
            assert_eq!(is_voter_or_standby(&learner), is_ready, "{:?}", learner.voters);
        }
        assert!(is_voter_or_standby(&status()));
    }

    fn status() -> Status {
        Status {
            cluster: "c0ffee".into(),
            log_id: Some("10".into()),
            name: "a".into(),
            node: 1,
            version: "0.1.0".into(),
            leader: Some("b".into()),
            term: 3,
            raft: "voter".into(),
            healthy: true,
            voters: vec!["a".into(), "b".into(), "c".into()],
            learners: vec![],
            tolerates: 1,
            first: 0,
            next: 1_234,
            committed_index: 9,
            applied_index: 8,
            bytes: 2_048,
            problems: vec![],
            record_bytes_max: 1 << 20,
            append: AppendStages::default(),
            disk: DiskHealth::default(),
            space: DiskSpace::default(),
            draining: vec![],
            codes: vec![],
            queues: vec![],
        }
    }

    #[test]
    fn cluster_state_is_derived_from_status_and_matches_headline() {
        let of = |change: fn(&mut Status)| {
            let mut status = status();
            change(&mut status);
            (ClusterState::of(&status).as_str(), screen(&status)[0].trim_start_matches("cluster   c0ffee  ").to_owned())
        };
        let leaderless = |s: &mut Status| (s.leader, s.healthy, s.tolerates) = (None, false, 0);
        assert_eq!(of(|_| {}), ("healthy", "healthy".into()));
        assert_eq!(of(|s| (s.voters, s.tolerates) = (vec!["a".into()], 0)).0, "alone");
        assert_eq!(of(|s| s.tolerates = 0).0, "degraded");
        assert_eq!(
            of(|s| s.healthy = false),
            ("degraded", "NOT HEALTHY: it works, and tolerates 1 more failure".into())
        );
        assert_eq!(of(leaderless), ("no-leader", "NOT HEALTHY: no leader, nothing can be appended".into()));
        assert_eq!(of(|s| (s.leader, s.log_id, s.healthy) = (None, None, false)).0, "forming");
        let removed = |s: &mut Status| {
            (s.raft, s.healthy, s.problems, s.codes) =
                ("none".into(), false, vec!["gone".into()], vec![Some("E0107".into())]);
        };
        assert_eq!(of(removed).0, "removed");
    }

    /// After a power failure, an agent without a leader does not know which records on its disk are committed. The
    /// status counts them as unconfirmed.
    #[test]
    fn status_counts_unconfirmed_records_separately() {
        let unconfirmed_queue =
            |depth| QueueLoad { name: QueueLoad::UNCONFIRMED.into(), depth, ..QueueLoad::default() };
        let alone = Status { leader: None, next: 0, queues: vec![unconfirmed_queue(1_000)], ..status() };
        assert_eq!(
            describe_records(&alone),
            "1,000 records, offsets 0 to 999, which no leader has confirmed since this agent started"
        );
        assert_eq!(serde_json::to_value(object(&alone)).unwrap()["log"]["unconfirmed"], 1_000);
        let more = Status { next: 10, ..alone };
        assert!(
            describe_records(&more)
                .starts_with("10 records, offsets 0 to 9, and 1,000 records, offsets 10 to 1,009, which no")
        );
    }

    #[test]
    fn status_text_shows_health_latency_disk_and_backlog() {
        let expected = "\
cluster   c0ffee  healthy
log id    10
agent     a  (voter, version 0.1.0, supports feature level 4)
leader    b  (term 3)
voters    a b c  (tolerates 1 failure)
learners  none
log       1,234 records, offsets 0 to 1,233, 2.0 KiB on disk
index     committed 9, applied 8
problems  none";
        assert_eq!(screen(&status()).join("\n"), expected);
        let unhealthy = Status { healthy: false, problems: vec!["c is silent\u{1b}[2J".into()], next: 0, ..status() };
        let output = screen(&unhealthy).join("\n");
        let drained = screen(&Status { draining: vec!["c".into()], ..status() }).join("\n");
        assert!(drained.contains("learners  none\ndraining  c\nlog "), "{drained}");
        assert!(
            output.contains("NOT HEALTHY: it works, and tolerates 1 more failure") && output.contains("no record yet"),
            "{output}"
        );
        let total = Latency { count: 1, p50_us: 900, p99_us: 2_300, ..Latency::default() };
        let busy = Status { append: AppendStages { total, ..AppendStages::default() }, ..status() };
        assert!(screen(&busy).join("\n").contains("appends   p50 0.9 ms, p99 2.3 ms  (queue 0.0"), "{busy:?}");
        let damaged =
            DiskHealth { damaged_ranges: 1, repaired_entries: 1_200, repaired_bytes: 2_048, ..DiskHealth::default() };
        let damaged_output = screen(&Status { disk: damaged, ..status() }).join("\n");
        let line = "disk      1 damaged range, 0 B scrubbed (0 cycles), 1,200 entries (2.0 KiB) repaired";
        assert!(damaged_output.contains(line), "{damaged_output}");
        let space = DiskSpace { free: Some(12 << 20), total: Some(1 << 30), reserve: 100 << 20, full: true };
        let full = screen(&Status { space, ..status() }).join("\n");
        assert!(
            full.contains("space     12.0 MiB of 1.0 GiB free, NEARLY FULL: the agent accepts no entries"),
            "{full}"
        );
        let queue =
            QueueLoad { name: "gossip_updates".into(), depth: 512, depth_max: Some(1024), ..QueueLoad::default() };
        assert!(!screen(&Status { queues: vec![queue.clone()], ..status() }).join("\n").contains("backlog"));
        let queue = QueueLoad { depth: 513, dropped: 1_200, ..queue };
        let backlog_output = screen(&Status { queues: vec![queue], ..status() }).join("\n");
        assert!(
            backlog_output.contains("backlog   gossip_updates: 513 of 1,024 waiting, 1,200 dropped"),
            "{backlog_output}"
        );
        assert!(output.ends_with("problems\n  - c is silent\\u{1b}[2J"), "{output}");
    }

    #[test]
    fn status_json_matches_documented_format() {
        let name = "tags".into();
        let queue = QueueLoad { name, depth: 1, depth_max: None, bytes: Some(2), bytes_max: 3, dropped: 4 };
        let output = serde_json::to_string(&object(&Status { queues: vec![queue], ..status() })).unwrap();
        assert_eq!(
            output,
            r#"{"v":1,"cluster":"c0ffee","log_id":"10","name":"a","leader":"b","term":3,"healthy":true,"state":"healthy","voters":["a","b","c"],"learners":[],"tolerates":1,"log":{"first":0,"next":1234,"committed_index":9,"applied_index":8,"bytes":2048,"unconfirmed":0},"problems":[],"problem_codes":[],"draining":[],"append":{"queue":{"count":0,"p50_us":0,"p90_us":0,"p99_us":0,"max_us":0},"fsync":{"count":0,"p50_us":0,"p90_us":0,"p99_us":0,"max_us":0},"replicate":{"count":0,"p50_us":0,"p90_us":0,"p99_us":0,"max_us":0},"total":{"count":0,"p50_us":0,"p90_us":0,"p99_us":0,"max_us":0}},"disk":{"damaged_ranges":0,"damaged":[],"suspect_index":null,"repaired":{"entries":0,"bytes":0},"scrub":{"cycles":0,"cycle_bytes":0,"bytes":0,"errors":0,"bytes_per_second":0}},"space":{"free":null,"total":null,"reserve":0,"full":false},"queues":[{"name":"tags","depth":1,"depth_max":null,"bytes":2,"bytes_max":3,"dropped":4}]}"#
        );
    }
}
