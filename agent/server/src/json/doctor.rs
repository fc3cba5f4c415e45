//! The part of `quorate doctor` that works through the network, and its report as JSON.

use super::shard_health::{self, ShardCounts};
use super::{consumer_gaps, pin_problems};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::diagnosis::{self, AuthorityKind, Case, Diagnosis, Finding, Severity};
use quorate_protocol::diagnostics::ClusterDiagnostics;
use serde::Serialize;
use std::time::Duration;
use tokio::time::Instant;
use utoipa::ToSchema;

/// What is wrong with the cluster, and what to do about it.
#[derive(Serialize, ToSchema)]
#[schema(as = Diagnosis)]
pub struct DoctorObject<'a> {
    v: u32,
    /// The agent that was asked.
    #[schema(required)]
    agent: Option<&'a str>,
    #[schema(required)]
    leader: Option<&'a str>,
    healthy: bool,
    /// A summary of the state, as lines of text.
    state: &'a [String],
    findings: Vec<FindingObject<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    shards: Option<ShardCounts>,
}

/// One problem. Causes come before their consequences.
#[derive(Serialize, ToSchema)]
#[schema(as = Finding)]
struct FindingObject<'a> {
    /// The code for `quorate explain`, such as `E0101`.
    code: String,
    /// `warning`, `error` or `critical`.
    #[schema(value_type = String)]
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

#[doc(hidden)]
impl<'a> DoctorObject<'a> {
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
#[doc(hidden)]
pub struct Examination {
    pub picture: ClusterDiagnostics,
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

    /// Adds the problems of consumers, machines and pins, which only a leader knows. Returns the number of streams
    /// whose consumers could not be checked within `consumers_timeout`.
    pub async fn check_log(&mut self, client: &Client, consumers_timeout: Duration, pins_deadline: Instant) -> usize {
        if self.picture.own.raft.leader.is_none() {
            return 0;
        }
        let (gaps, pins) =
            tokio::join!(consumer_gaps::find(client, consumers_timeout), pin_problems::find(client, pins_deadline));
        let (gaps, unchecked) = gaps.map_or((Vec::new(), 0), |gaps| (gaps.problems, gaps.unchecked));
        self.picture.own.problems.extend(gaps.into_iter().chain(pins));
        unchecked
    }
}

/// Diagnoses the main log and the shards. Also returns the numbers of shards, if there are any.
pub fn diagnose(case: &Case, shards: &ShardCase, authority: AuthorityKind) -> (Diagnosis, Option<ShardCounts>) {
    let mut diagnosis = diagnosis::diagnose_under(case, authority);
    shards.add_to(&mut diagnosis);
    let counts = ShardCounts::of(shards, diagnosis.agent.as_deref().unwrap_or_default());
    diagnosis.headline.extend(counts.map(|counts| format!("shards    {counts}")));
    (diagnosis, counts)
}
