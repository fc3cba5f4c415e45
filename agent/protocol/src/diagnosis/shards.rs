//! The list of problems of all shards: missing quorums, missing replicas, stuck moves, problems with their folders, and
//! what their agents report. `status`, `doctor`, `top`, the metrics and the console all show this list.
//!
//! Only a shard that has a leader replaces a replica. The steps of other rules that discard a data directory therefore
//! get a warning.

use super::humanize::{count, first_few, format_duration, list};
use super::reported::{self, NOTICES, cause_of};
use super::{Cause, Diagnosis, Finding, order, tables};
use crate::api::{Member, Status};
use crate::capacity::TableUsage;
use crate::diagnostics::Problem;
use crate::topics::{LogProblem, ReplicaProblem, ReplicaProblemKind, ShardInfo, TopicInfo, TopicResponse, TopicState};
use std::collections::BTreeSet;

/// A move counts as stuck after this many seconds without progress.
const STUCK_SECS: u32 = 60;

/// What is known about topics.
#[derive(Clone, Debug, Default)]
pub struct ShardCase {
    /// All topics and their shards.
    pub topics: Vec<TopicInfo>,
    /// The problems with replicas that agents report, or that the inspection of a data directory has found.
    pub problems: Vec<ReplicaProblem>,
    /// What agents report about the logs of shards, and the notices of the main log.
    pub reported: Vec<LogProblem>,
    /// The notices about credentials.
    pub access_notices: Vec<LogProblem>,
    /// The tables and shares that are nearly full, in all logs.
    pub nearly_full: Vec<TableUsage>,
    /// The acknowledged appends to the shards of each agent, by its name.
    pub appends: Vec<(String, u64)>,
    /// Whether the source is a removed agent, to which all shards of other agents seem to have no leader.
    pub is_removed: bool,
    /// The number of agents that run, or zero if it is unknown. Needed only if a shard has too few replicas.
    pub agents: usize,
    /// Whether the inspected data directory has replicas, or a catalog with topics.
    pub has_stored_topics: bool,
    /// The corruption in the shards of the inspected data directory.
    pub damaged: Vec<DamagedReplica>,
}

/// A replica whose log has corrupt entries.
#[derive(Clone, Debug)]
pub struct DamagedReplica {
    /// The shard's number.
    pub shard: u32,
    /// The file and the first corruption in it.
    pub what: String,
}

impl From<TopicResponse> for ShardCase {
    fn from(listed: TopicResponse) -> Self {
        let TopicResponse { topics, problems, access_notices, nearly_full, appends, is_removed, .. } = listed;
        let reported = [listed.reported, listed.notices].concat();
        Self { topics, problems, reported, access_notices, nearly_full, appends, is_removed, ..Self::default() }
    }
}

impl ShardCase {
    /// Returns the topics whose condition is known, without those that are being deleted.
    pub fn live_topics(&self) -> impl Iterator<Item = &TopicInfo> {
        self.topics.iter().filter(|topic| !self.is_removed && topic.state != TopicState::Deleting)
    }

    /// Returns the shards of the [`live_topics`](Self::live_topics), each with the name of its topic.
    pub fn shards(&self) -> impl Iterator<Item = (&str, &ShardInfo)> {
        self.live_topics().flat_map(|topic| topic.shards.iter().map(|shard| (&*topic.name, shard)))
    }

    /// Returns the notices of the shard `only`, or else of all logs.
    pub fn notices(&self, only: Option<u32>) -> Vec<Finding> {
        let is_selected = |shard: u32| only.is_none_or(|only| only == shard);
        let of_logs = self.reported.iter().filter(|problem| is_selected(problem.shard) && is_notice(problem));
        let nearly_full = self.nearly_full.iter().filter(|usage| is_selected(usage.shard));
        let mut notices = reported::findings(self.live_topics(), of_logs);
        notices.extend(tables::findings(self.live_topics(), nearly_full));
        notices.extend(self.access_notices.iter().filter(|_| is_selected(0)).map(reported::of_access));
        notices
    }

    /// Adds the tables that another agent has found nearly full. Its figures replace those of the same table or share.
    pub fn add_nearly_full(&mut self, found: Vec<TableUsage>) {
        let is_same = |a: &TableUsage, b: &TableUsage| (a.shard, &a.table, &a.team) == (b.shard, &b.table, &b.team);
        self.nearly_full.retain(|known| !found.iter().any(|usage| is_same(known, usage)));
        self.nearly_full.extend(found);
    }

    /// Replaces the notices of `shard` that have one of `causes` with `found`, the result of a closer examination.
    pub fn replace_notices(&mut self, shard: u32, causes: &[Cause], found: Vec<Problem>) {
        self.reported.retain(|problem| problem.shard != shard || !causes.contains(&cause_of(problem.code.as_deref())));
        let found =
            found.into_iter().map(|it| LogProblem { shard, agent: String::new(), code: it.code, text: it.text });
        self.reported.extend(found);
    }

    /// Returns the findings about shards without the notices, the most severe first.
    pub fn findings(&self) -> Vec<Finding> {
        let of_topic = |topic| {
            let [lost, leaderless] =
                [no_replicas(topic), no_quorum(topic)].map(|it| Some(self.unless_offered(topic, it?)));
            [lost, leaderless, degraded(topic), stuck(topic), self.too_few_replicas(topic)]
        };
        let topics = self.live_topics().flat_map(of_topic);
        let reported = reported::findings(self.live_topics(), self.reported.iter().filter(|it| !is_notice(it)));
        let replicas = self.problems.iter().map(of_replica).chain(self.damaged.iter().map(of_damage));
        order::roots_first(topics.flatten().chain(replicas).chain(reported).collect())
    }

    /// Adds the findings about shards and all notices to the diagnosis of the main log.
    pub fn add_to(&self, diagnosis: &mut Diagnosis) {
        if self.has_stored_topics || self.topics.iter().any(|topic| topic.state != TopicState::Restoring) {
            diagnosis.findings.iter_mut().for_each(protect_replicas);
        }
        diagnosis.findings.extend(self.findings().into_iter().chain(self.notices(None)));
        diagnosis.findings.sort_by_key(|finding| (std::cmp::Reverse(finding.severity), finding.cause));
    }

    /// Adds the problems of shards to those of the main log. A folder that was set aside does not affect any shard, so
    /// only `doctor` reports it.
    pub fn add_problems(&self, status: &mut Status) {
        let mut shards = self.clone();
        shards.problems.retain(|problem| problem.kind != ReplicaProblemKind::SetAside);
        for finding in shards.findings() {
            // The two lists must stay parallel.
            status.codes.resize(status.problems.len(), None);
            status.codes.push((finding.cause != Cause::Reported).then(|| finding.cause.code()));
            status.problems.push(finding.title);
            status.healthy = false;
        }
    }

    /// Sets the number of agents that run and can hold shards.
    pub fn count_agents(&mut self, members: &[Member]) {
        self.agents = members.iter().filter(|member| member.state == "alive" && !member.is_light()).count();
    }

    /// Returns whether a shard has fewer replicas than its topic asks for, and is not getting another.
    pub fn has_short_shard(&self) -> bool {
        self.topics.iter().any(|topic| topic.shards.iter().any(|shard| is_short(topic, shard)))
    }

    /// Replaces the steps of `finding` if each shard of `topic` that has no leader has been recovered or restored already.
    fn unless_offered(&self, topic: &TopicInfo, mut finding: Finding) -> Finding {
        let is_offered = |shard: &ShardInfo| {
            self.problems.iter().any(|it| it.shard == shard.shard && it.kind == ReplicaProblemKind::Offered)
        };
        if topic.shards.iter().all(|shard| shard.leader.is_some() || is_offered(shard)) {
            finding.next = vec!["wait until the leader of the main log has adopted the recovered logs".into()];
        }
        finding
    }

    /// Reports the shards that lack replicas, unless they are as large as the cluster allows.
    fn too_few_replicas(&self, topic: &TopicInfo) -> Option<Finding> {
        // Groups grow to odd sizes only, so an even one has lost a replica.
        let could_be_larger = |replicas: usize| replicas.is_multiple_of(2) || self.agents >= replicas + 2;
        let shards = select(topic, |shard| is_short(topic, shard) && could_be_larger(shard.target.len()))?;
        let title = format!("the topic {} has too few replicas of {}", topic.name, count(shards.len() as u64, "shard"));
        let describe =
            |shard: &ShardInfo| format!("only on {}, of {} wanted agents", list(&shard.target), topic.replicas);
        let step = if shards.iter().all(|shard| self.agents > shard.target.len()) {
            "wait: an agent that has just started gets the replicas by itself, once it is stable"
        } else {
            "start another agent with --join: it gets the replicas by itself, once it is stable"
        };
        Some(
            with_shards(Finding::new(Cause::ShardUnderReplicated, &topic.name, title), &shards, describe)
                .next(step)
                .next("if enough agents run, check that they are not drained, have free disk space, and are below `shard_replicas_max`"),
        )
    }
}

/// Returns whether `problem` leaves its log healthy.
pub fn is_notice(problem: &LogProblem) -> bool {
    NOTICES.contains(&cause_of(problem.code.as_deref()))
}

fn is_short(topic: &TopicInfo, shard: &ShardInfo) -> bool {
    shard.leader.is_some() && shard.moving.is_none() && shard.target.len() < topic.replicas as usize
}

fn stuck(topic: &TopicInfo) -> Option<Finding> {
    let is_stuck = |shard: &ShardInfo| shard.moving.as_ref().is_some_and(|moving| moving.stalled_secs >= STUCK_SECS);
    let shards = select(topic, |shard| shard.leader.is_some() && is_stuck(shard))?;
    let title = format!("the move of {} of the topic {} is stuck", count(shards.len() as u64, "shard"), topic.name);
    let describe = |shard: &ShardInfo| {
        let Some(moving) = &shard.moving else { return String::new() };
        let state = match &moving.to[..] {
            [] => format!("the replica on {} is not dropped", list(&moving.from)),
            to => format!("the copy on {} is at {}%", list(to), moving.percent),
        };
        let stalled = format_duration(u64::from(moving.stalled_secs) * 1_000);
        format!("{state}, without progress for {stalled}{}", missing_replicas(shard))
    };
    Some(
        with_shards(Finding::new(Cause::MoveStuck, &topic.name, title), &shards, describe)
            .next("check that these agents run, have free disk space, and reach each other: `quorate members`, `quorate reachability`")
            .next("or wait: after ten minutes without progress, the replica goes to another agent, if one can take it"),
    )
}

/// Returns the shards of `topic` that match, or `None` if none does.
fn select(topic: &TopicInfo, matches: impl Fn(&ShardInfo) -> bool) -> Option<Vec<&ShardInfo>> {
    Some(topic.shards.iter().filter(|shard| matches(shard)).collect::<Vec<_>>()).filter(|shards| !shards.is_empty())
}

fn with_shards(finding: Finding, shards: &[&ShardInfo], describe: impl Fn(&ShardInfo) -> String) -> Finding {
    let lines = shards.iter().map(|shard| format!("shard {}: {}", shard.shard, describe(shard)));
    first_few(lines).fold(finding, Finding::evidence)
}

fn no_replicas(topic: &TopicInfo) -> Option<Finding> {
    let shards = select(topic, |shard| shard.state == TopicState::Restoring)?;
    let title =
        format!("no agent has a replica of {} of the topic {}", count(shards.len() as u64, "shard"), topic.name);
    let holders: BTreeSet<String> = shards.iter().flat_map(|shard| shard.target.clone()).collect();
    let holders: Vec<String> = holders.into_iter().collect();
    let describe = |shard: &ShardInfo| format!("its replicas were on the former nodes {}", list(&shard.target));
    Some(
        with_shards(Finding::new(Cause::TopicRestoring, &topic.name, title), &shards, describe)
            .next(format!("if {} still have their disks: `quorate recover --rejoin LOG-ID --data DIR` on each of these machines, with the id of the main log", list(&holders)))
            .next("otherwise stop one agent, restore the backup of each shard there, and start it: `quorate restore FILE --data DIR`")
            .next(format!("to use the name again, delete the topic with all its shards, on all agents: `quorate topic delete {}`", topic.name)),
    )
}

fn no_quorum(topic: &TopicInfo) -> Option<Finding> {
    // The first election is part of creating a topic.
    let is_new = |shard: &ShardInfo| shard.state == TopicState::Creating && shard.impaired.is_empty();
    let mut shards =
        select(topic, |shard| shard.leader.is_none() && shard.state != TopicState::Restoring && !is_new(shard))?;
    let title = format!("the topic {} has no leader for {}", topic.name, count(shards.len() as u64, "shard"));
    let describe = |shard: &ShardInfo| {
        format!("needs {} of {}{}", shard.voters.len() / 2 + 1, list(&shard.voters), missing_replicas(shard))
    };
    let mut finding = with_shards(Finding::new(Cause::ShardNoQuorum, &topic.name, title), &shards, describe);
    // An agent learns of a shard's leader only from that leader, so it may merely be cut off from it.
    shards.retain(|shard| shard.working() <= shard.voters.len() / 2);
    if shards.is_empty() {
        finding.title.push_str(", as far as this agent knows");
        return Some(finding.next(
            "a majority of the replicas is connected, so an election is in progress, or this agent cannot reach the leader: ask again in some seconds, and ask another agent",
        ));
    }
    let is_lost = |shard: &&&ShardInfo| shard.removed.len() * 2 >= shard.voters.len();
    if !shards.iter().all(|shard| is_lost(&shard)) {
        finding = finding
            .next("start the agents that are down, with their data directories; `quorate members` shows which run")
            .next("if they all run, check their load, and the network between them: `quorate reachability`");
    }
    let lost = shards.iter().find(is_lost);
    let reason =
        if lost.is_some() { "its majority was removed or wiped" } else { "most of its disks are lost for good" };
    let shard = lost.unwrap_or(&shards[0]);
    // A replica that is down may be the newest one.
    let left: Vec<String> = shard.voters.iter().filter(|agent| !shard.removed.contains(agent)).cloned().collect();
    let which = match &left[..] {
        [] => {
            return Some(finding.next(format!(
                "no voter of shard {} is left: `quorate explain {}`",
                shard.shard,
                Cause::ShardNoQuorum.code()
            )));
        }
        [last] => format!("of {last}"),
        _ => format!("with the most complete remaining replica, among {}", list(&left)),
    };
    Some(finding.next(format!(
        "if {reason}, a shard needs a recovery: on the machine {which}, stop the agent, run `quorate recover --shard {} --data DIR`, and start it",
        shard.shard
    )))
}

fn degraded(topic: &TopicInfo) -> Option<Finding> {
    let shards = select(topic, |shard| shard.leader.is_some() && shard.state == TopicState::Degraded)?;
    let only_links = shards.iter().all(|shard| shard.impaired.is_empty() && !shard.broken_links.is_empty());
    let what = if only_links { "broken links between the" } else { "too few working" };
    let title = format!("the topic {} has {what} replicas of {}", topic.name, count(shards.len() as u64, "shard"));
    let describe = |shard: &ShardInfo| {
        let successors = shard.moving.iter().filter(|moving| !moving.to.is_empty());
        let copy: String =
            successors.map(|it| format!("; {}% copied to {}", it.percent, list(&it.to))).collect::<Vec<_>>().concat();
        let links: Vec<_> =
            shard.broken_links.iter().map(|[a, b]| format!("; {a} and {b} cannot reach each other")).collect();
        let links = links.concat();
        format!("tolerates {}{}{links}{copy}", count(shard.tolerates.into(), "more failure"), missing_replicas(shard))
    };
    let mut finding = with_shards(Finding::new(Cause::ShardDegraded, &topic.name, title), &shards, describe);
    if let Some([a, b]) = shards.iter().find_map(|shard| shard.broken_links.first()) {
        finding = finding.next(format!("allow UDP between {a} and {b} in every firewall"));
    }
    if only_links {
        return Some(finding);
    }
    if let Some(shard) = shards.iter().find(|shard| !may_return(shard).is_empty()) {
        finding = finding
            .next("start the impaired agents with their data directories, free space on them, or wait until they have caught up")
.next("if they run, check that the shard's leader reaches them: `quorate reachability`")
            .next(format!("see the problems of a shard: `quorate status --shard {}`", shard.shard));
    }
    Some(finding.next(
        "another agent takes over a replica that is lost or removed, or whose agent is dead for `replace_after`; if each agent has the shard already, start one more",
    ))
}

/// Returns the agents whose replicas do not work now, but can recover.
fn may_return(shard: &ShardInfo) -> Vec<String> {
    shard.impaired.iter().filter(|agent| !shard.removed.contains(agent)).cloned().collect()
}

/// Lists the replicas that do not work, as the continuation of a sentence.
fn missing_replicas(shard: &ShardInfo) -> String {
    let groups = [("impaired", may_return(shard)), ("removed or wiped", shard.removed.clone())];
    let named = groups.iter().filter(|(_, agents)| !agents.is_empty());
    named.map(|(label, agents)| format!("; {label}: {}", list(agents))).collect::<Vec<_>>().concat()
}

fn of_replica(problem: &ReplicaProblem) -> Finding {
    let ReplicaProblem { agent, shard, kind, what } = problem;
    let finding = match kind {
        ReplicaProblemKind::Lost => Finding::new(Cause::ReplicaLost, agent, format!("{agent} has lost a replica"))
            .next(format!("if the folder is intact but was moved or unreadable, correct that and restart {agent}; never use an older copy"))
            .next("otherwise wait: another agent gets the replica by itself, if the shard has a leader (`quorate topic show NAME`)")
            .next(format!("if there is no other agent, copy the replica again: `quorate rebuild {agent}`")),
        ReplicaProblemKind::Disk => {
            Finding::new(Cause::ShardFolderFailed, agent, format!("{agent} cannot create or delete the folder of a shard"))
                .next(format!("check the free space and the permissions of DATA/shards on {agent}; it retries by itself"))
        }
        ReplicaProblemKind::UnknownFolder => {
            Finding::new(Cause::UnknownFolder, agent, format!("{agent} has a shard folder that is not in its catalog"))
                .next(format!("see whether the shard exists: `quorate topic list`; {agent} opens the folder once its catalog lists it"))
                .next(format!("if the shard is listed with another log id and has no leader: `quorate recover --shard {shard} --data DIR` on the machine of {agent}, with the agent stopped"))
                .next(format!("if the records are not needed, stop {agent}, and move only that folder out of DATA/shards on its machine"))
        }
        ReplicaProblemKind::Offered => {
            Finding::new(Cause::UnknownFolder, agent, format!("{agent} has a recovered log that is not adopted yet"))
                .next(format!("keep {agent} running: the leader of the main log decides within a minute"))
        }
        ReplicaProblemKind::SetAside => {
            Finding::new(Cause::UnknownFolder, agent, format!("{agent} has set a replica aside after a recovery"))
                .next("it may have records that the shard lacks; `quorate log dump --data DATA/shards/FOLDER` lists their offsets")
                .next(format!("if they are not needed, delete that folder on the machine of {agent}, which reports it until its next start"))
        }
    };
    finding.evidence(format!("shard {shard}: {what}"))
}

fn of_damage(damaged: &DamagedReplica) -> Finding {
    Finding::new(Cause::DamageRepairing, "shards", "entries of a shard are damaged")
        .evidence(format!("shard {}: {}", damaged.shard, damaged.what))
        .next("start the agent: it repairs the damage with copies from the other replicas")
        .next("to list the affected records first: `quorate verify --data DIR`")
}

/// Inserts a warning before the step of a finding that discards a data directory or its node, or recovers the main log.
fn protect_replicas(finding: &mut Finding) {
    let Some((at, agents)) = finding.discarded.take() else { return };
    let warning = format!(
        "this cluster has topics: keep the data directory and the membership of {agents} unless each of its shards has a leader without it (`quorate topic show NAME`); after a recovery of the main log, use `quorate recover --rejoin` there instead"
    );
    finding.next.insert(at, warning);
}
