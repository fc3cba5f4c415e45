//! Turns the problems that agents report about themselves and their logs into findings.

use super::humanize::{count, first_few, list};
use super::{Cause, Finding};
use crate::hints::for_shard;
use crate::topics::{LogProblem, TopicInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The causes that are notices. A notice concerns a program that uses a log, so it makes no agent unhealthy.
pub const NOTICES: [Cause; 12] = [
    Cause::ConsumerLostRecords,
    Cause::PinBlocksRetention,
    Cause::ReplicaDiverged,
    Cause::ReplicaStopped,
    Cause::StreamsNearLimit,
    Cause::CannotCompact,
    Cause::TableNearlyFull,
    Cause::TokenEndsSoon,
    Cause::ClientLockedOut,
    Cause::ReloadRefused,
    Cause::LimitCountsExpanded,
    Cause::TokenFileExposed,
];
/// The notices that an agent reports only about itself, both in its diagnostics and in its list of topics.
pub const AGENT_NOTICES: [Cause; 3] = [Cause::ReloadRefused, Cause::LimitCountsExpanded, Cause::TokenFileExposed];
/// How long the owner of a pin that blocks retention is given to move it. A replica starts a snapshot within about four
/// seconds.
pub const PIN_GRACE: Duration = Duration::from_secs(6);

/// Returns the cause that has the error code `code`.
pub fn cause_of(code: Option<&str>) -> Cause {
    code.and_then(Cause::of).unwrap_or(Cause::Reported)
}

/// Returns one finding for each cause in the main log and in each of `topics`. Problems of other shards are ignored.
pub(super) fn findings<'a>(
    topics: impl Iterator<Item = &'a TopicInfo>,
    problems: impl Iterator<Item = &'a LogProblem>,
) -> Vec<Finding> {
    let topic_of = topics_by_shard(topics);
    let mut groups: BTreeMap<_, Vec<&LogProblem>> = BTreeMap::new();
    for problem in problems {
        if let Some(topic) = topic_of.get(&problem.shard) {
            groups.entry((*topic, cause_of(problem.code.as_deref()))).or_default().push(problem);
        }
    }
    groups.values_mut().for_each(|problems| problems.sort_by_key(|problem| problem.shard));
    groups.into_iter().map(|((topic, cause), problems)| finding(topic, cause, &problems)).collect()
}

/// Maps the number of each shard to its topic, and 0 to `None`.
pub(super) fn topics_by_shard<'a>(topics: impl Iterator<Item = &'a TopicInfo>) -> BTreeMap<u32, Option<&'a str>> {
    let shards = topics.flat_map(|topic| topic.shards.iter().map(|shard| (shard.shard, Some(&*topic.name))));
    shards.chain([(0, None)]).collect()
}

/// Describes a notice about credentials, whose text names them, or about one agent.
pub(super) fn of_access(notice: &LogProblem) -> Finding {
    let cause = cause_of(notice.code.as_deref());
    let about = if notice.agent.is_empty() { "access" } else { &notice.agent };
    with_steps(Finding::new(cause, about, cause.title()).evidence(&notice.text))
}

/// Describes `problems`, of which there is at least one.
fn finding(topic: Option<&str>, cause: Cause, problems: &[&LogProblem]) -> Finding {
    let shards: BTreeSet<u32> = problems.iter().map(|problem| problem.shard).collect();
    let (first, is_local) = (problems[0], !NOTICES.contains(&cause) && cause != Cause::Reported);
    let agents: BTreeSet<String> = problems.iter().map(|problem| problem.agent.clone()).collect();
    let agents = list(&agents.into_iter().collect::<Vec<_>>());
    let place = match topic {
        None => "the main log".to_owned(),
        Some(topic) if shards.len() == 1 => format!("shard {} of the topic {topic}", first.shard),
        Some(topic) => format!("{} of the topic {topic}", count(shards.len() as u64, "shard")),
    };
    let what = if cause == Cause::Reported { &first.text } else { cause.title() };
    let title = if is_local { format!("{place}, on {agents}: {what}") } else { format!("{place}: {what}") };
    let describe = |LogProblem { shard, agent, text, .. }: &&LogProblem| match shard {
        0 => text.clone(),
        _ if is_local => format!("shard {shard} on {agent}: {text}"),
        _ => format!("shard {shard}: {text}"),
    };
    let evidence = first_few(problems.iter().map(describe));
    let mut finding = with_steps(evidence.fold(Finding::new(cause, topic.unwrap_or("log"), title), Finding::evidence));
    // The other steps must name one shard. A seek in the whole topic, for example, would also move the healthy shards.
    let trim = topic.map(|topic| format!("`quorate log trim --topic {topic}`"));
    for step in &mut finding.next {
        *step = for_shard(
            &trim.as_ref().map_or(step.clone(), |trim| step.replace("`quorate log trim`", trim)),
            first.shard,
        );
    }
    finding
}

/// Adds the next steps to a finding whose cause no rule has detected.
pub(super) fn with_steps(finding: Finding) -> Finding {
    let (cause, about) = (finding.cause, finding.about.clone());
    match cause {
        Cause::LogTimeAhead => finding.next("read by offset, not by time: `quorate tail -o -100`"),
        Cause::DiskFull => finding.next("free space on that disk, or delete old records on all agents: `quorate log trim`"),
        Cause::VoterBehind => finding
            .next("wait until it has caught up: LAG in `quorate members`, asked of the leader, must fall"),
        Cause::HandoverChurn => finding.next("search the logs of the voters for `handing leadership over`, which gives the reason"),
        Cause::CopyStalled => finding.next("read the log of that learner; `quorate transfer` lets another voter send the copy"),
        Cause::AdvertiseUnreachable => finding.next("restart these agents one at a time, each with --advertise HOST:PORT and an address that leads only to it"),
        Cause::StateMissing => finding.next(format!("keep {about} and the voters running: it copies the snapshot by itself")),
        Cause::ConsumerBehind => finding.next("see whether its program runs: `quorate consumer list`"),
        Cause::ConsumerLostRecords => {
            finding.next("to continue without those records: `quorate consumer seek NAME start`")
        }
        Cause::KeysNearLimit => finding.next("raise the limit with `quorate kv limit`, or delete keys, which removes them on all agents"),
        Cause::StreamsNearLimit => finding.next("see which names are used: `quorate stream list`; give short-lived entities a key in a shared stream"),
        Cause::CannotCompact => finding.next("free disk space, or move the pin; the round then continues by itself"),
        Cause::FileDeleted => finding.next("exclude the data directory from clean-up jobs; do not restart the agent until the file is restored"),
        Cause::TokenEndsSoon => finding
            .next("give the application a new token: `quorate token create api NAME --role ROLE`")
            .next("or, if it is no longer used: `quorate revoke --id ID`, with the id from `quorate token list`"),
        Cause::ClientLockedOut => finding
            .next("revoke the key that `quorate access list` marks: `quorate revoke --id ID`")
            .next("if the client is still needed, let it log in again: `quorate token create client NAME --role ROLE`"),
        Cause::ReloadRefused => finding
            .next(format!("correct the file on {about} before it restarts: `quorate agent --check` with the agent's flags and environment validates it"))
            .next("then send SIGHUP again"),
        Cause::TokenFileExposed => finding.next(format!("make the file on {about} private: `chmod o-rwx FILE`")),
        Cause::LimitCountsExpanded => finding
            .next("raise retention.bytes by the ratio of compression, or limit the topic by retention.ms instead")
            .next("or, if the limit is meant for the expanded size: set compression.type=none in the producers"),
        Cause::KeysFrozen => finding.next("free space, or delete old records on all agents: `quorate log trim`"),
        Cause::ReplicaDiverged => {
            finding.next("see the difference and the way out: `quorate machine show NAME`")
        }
        Cause::ReplicaStopped => finding.next("see the cause and the way out: `quorate machine show NAME`"),
        Cause::PinBlocksRetention => finding
            .next("start a replica of that machine, or the program that owns the pin")
            .next("if it is no longer needed: `quorate machine drop NAME` or `quorate log unpin NAME`; retention then deletes its records on all agents"),
        Cause::HolderDeparted => finding.next("replace the signing key: `quorate ca rotate`; that voids all join tokens, so replace those in templates, and give HTTP and Kafka clients the new ca.pem"),
        Cause::LinkBroken => finding.next("see which paths fail: `quorate reachability`; then check the firewalls, and --advertise on both ends"),
        Cause::SigningKeyMissing => finding
            .next("start an agent that has the key: `quorate ca show` lists them")
            .next("or copy a saved ca.key into the data directory of a voter, which needs no restart")
            .next("if the key is lost: `quorate ca rotate`, which names the voters that it waits for; all clients must then log in again, or get the new ca.pem"),
        Cause::ForeignToken => finding
            .next(format!("if {about} is in the right cluster, restart it without the token"))
            .next(format!("otherwise start {about} with the token and a new, empty --data; keep its old directory, which may have the only copy of its records")),
        Cause::CertificateNotForTls => finding.next("replace it with a certificate of an authority for TLS"),
        Cause::ClusterTooLarge => finding.next("read about the limits in docs/large-clusters.md"),
        Cause::KeyReused => {
            finding.next("revoke the name, and give each copy a new token: `quorate revoke NAME`")
        }
        Cause::RenewalOverdue => {
            finding.next(format!("read the log of {about}: it says why the renewal fails"))
        }
        Cause::AccessTableMissing => {
            finding.next(format!("check that {about} reaches a leader: `quorate status`"))
        }
        Cause::RecordsOverdue => finding.next("if the clocks are wrong, stop it: `quorate log keep --off`"),
        _ => finding,
    }
    .next(format!("for details: `quorate explain {}`", cause.code()))
}
