//! The part of `quorate doctor` that works through the network, and its report as JSON.

use super::shard_health::{self, ShardCounts};
use super::{consumer_gaps, pin_problems};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::diagnosis::reported::AGENT_NOTICES;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::diagnosis::{self, AuthorityKind, Case, Cause, Diagnosis, Finding, Severity};
use quorate_protocol::diagnostics::{ClusterDiagnostics, Problem};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// What is wrong with the cluster, and what to do about it.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Diagnosis))]
pub struct DoctorObject<'a> {
    v: u32,
    /// The agent that was asked.
    #[cfg_attr(test, schema(required))]
    agent: Option<&'a str>,
    #[cfg_attr(test, schema(required))]
    leader: Option<&'a str>,
    healthy: bool,
    /// A summary of the state, as lines of text.
    state: &'a [String],
    findings: Vec<FindingObject<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    shards: Option<ShardCounts>,
}

/// One problem. Causes come before their consequences.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Finding))]
struct FindingObject<'a> {
    /// The code for `quorate explain`, such as `E0101`.
    code: String,
    /// `warning`, `error` or `critical`.
    #[cfg_attr(test, schema(value_type = String))]
    severity: Severity,
    title: &'a str,
    /// The agent or object that the finding concerns.
    about: &'a str,
    evidence: String,
    /// The steps that resolve the problem, in order.
    next: &'a [String],
}

fn finding(finding: &Finding) -> FindingObject<'_> {
    FindingObject {
        code: finding.cause.code(),
        severity: finding.severity,
        title: &finding.title,
        about: &finding.about,
        evidence: finding.evidence.join("; "),
        next: &finding.next,
    }
}

impl<'a> DoctorObject<'a> {
    /// Describes `diagnosis`. `shards` is `None` if there are no topics.
    pub fn of(diagnosis: &'a Diagnosis, shards: Option<ShardCounts>) -> Self {
        Self {
            v: 1,
            agent: diagnosis.agent.as_deref(),
            leader: diagnosis.leader.as_deref(),
            healthy: diagnosis.is_healthy(),
            state: &diagnosis.headline,
            findings: diagnosis.findings.iter().map(finding).collect(),
            shards,
        }
    }
}

/// What the agents report about themselves.
pub struct Examination {
    /// What the agents have reported.
    pub picture: ClusterDiagnostics,
    /// The topics and their problems, or why they could not be read.
    pub shards: Result<ShardCase, ClientError>,
}

impl Examination {
    /// Requests the diagnostics of all agents, and the condition of the shards. This needs no leader.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let (picture, shards) = tokio::join!(client.facts(true), shard_health::fetch(client, client.timeout()));
        Ok(Self { picture: picture?, shards })
    }

    /// Returns `false` if the agent has left out its peers, because it was already asking them for too many callers.
    pub(crate) fn has_asked_others(&self) -> bool {
        !self.picture.others.is_empty() || self.picture.own.members.is_empty()
    }

    /// Names the consumers, machines, pins and tables that have a problem in any log, which only its leader knows.
    /// Returns the number of streams whose consumers could not be checked within `consumers_timeout`.
    pub async fn check_logs(&mut self, client: &Client, consumers_timeout: Duration, pins_deadline: Instant) -> usize {
        let check = move |log: Client| check_log(log, consumers_timeout, pins_deadline);
        let (no_shards, has_leader) = (ShardCase::default(), self.picture.own.raft.leader.is_some());
        let deadline = pins_deadline.max(Instant::now() + consumers_timeout);
        let (tables, main, shards) = tokio::join!(
            async {
                if has_leader { shard_health::fetch_leader_tables(client, consumers_timeout).await } else { Vec::new() }
            },
            async { if has_leader { Some((0, check(client.clone()).await)) } else { None } },
            shard_health::each(client, self.shards.as_ref().unwrap_or(&no_shards), deadline, check),
        );
        if let Ok(case) = &mut self.shards {
            case.add_nearly_full(tables);
        }
        let mut unchecked = 0;
        for (shard, Checked { mut problems, examined, unchecked_streams }) in main.into_iter().chain(shards) {
            unchecked += unchecked_streams;
            if shard == 0 {
                self.picture.own.problems.append(&mut problems);
            }
            if let Ok(case) = &mut self.shards {
                case.replace_notices(shard, &examined, problems);
            }
        }
        unchecked
    }
}

/// The result of examining the consumers, machines and pins of one log.
#[derive(Default)]
struct Checked {
    problems: Vec<Problem>,
    /// The causes for which the leader has responded.
    examined: Vec<Cause>,
    unchecked_streams: usize,
}

async fn check_log(log: Client, consumers_timeout: Duration, pins_deadline: Instant) -> Checked {
    let (gaps, pins) =
        tokio::join!(consumer_gaps::find(&log, consumers_timeout), pin_problems::find(&log, pins_deadline));
    let mut checked = Checked::default();
    if let Some(gaps) = gaps {
        (checked.problems, checked.unchecked_streams) = (gaps.problems, gaps.unchecked);
        checked.examined.push(Cause::ConsumerLostRecords);
    }
    if let Some(problems) = pins {
        checked.problems.extend(problems);
        checked.examined.extend([Cause::PinBlocksRetention, Cause::ReplicaDiverged, Cause::ReplicaStopped]);
    }
    checked
}

/// Diagnoses the main log and the shards. Also returns the numbers of shards, if there are any.
pub fn diagnose(case: &Case, shards: &ShardCase, authority: AuthorityKind) -> (Diagnosis, Option<ShardCounts>) {
    let mut diagnosis = diagnosis::diagnose_under(case, authority);
    shards.add_to(&mut diagnosis);
    // The agent that was asked reports its own notices twice.
    let mut seen = BTreeSet::new();
    diagnosis.findings.retain(|it| !AGENT_NOTICES.contains(&it.cause) || seen.insert((it.cause, it.about.clone())));
    let counts = ShardCounts::of(shards, diagnosis.agent.as_deref().unwrap_or_default());
    diagnosis.headline.extend(counts.map(|counts| format!("shards    {counts}")));
    (diagnosis, counts)
}
