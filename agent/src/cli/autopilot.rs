//! `quorate autopilot`: shows the autopilot's settings, its state, and the reason for each agent's role.
//!
//! All explanations come from the leader.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui, time};
use super::table::table;
use clap::{Args, Subcommand};
use quorate_node::machine::settings::{AllSettings, URGENT_KEY};
use quorate_protocol::api::{AutopilotDecision, AutopilotMember, AutopilotState};
use quorate_protocol::limits::{check_name, printable};
use quorate_protocol::units::compact_duration;
use serde::Serialize;

/// Subcommands of `quorate autopilot`.
#[derive(Debug, Subcommand)]
pub(crate) enum AutopilotCommand {
    /// Show the settings, or change some with --set
    Config(ConfigArgs),
    /// Show the autopilot's view of each agent, its desired role, and the latest decisions
    State,
    /// Show why an agent has its role
    Explain(ExplainArgs),
}

/// Arguments of `quorate autopilot config`.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Change a setting for the whole cluster, such as replace_after=5m; may be repeated
    #[arg(long, env = "QUORATE_SET", value_name = "KEY=VALUE", value_parser = assignment)]
    set: Vec<(String, String)>,
}

/// Arguments of `quorate autopilot explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// The name of the agent
    #[arg(value_name = "NAME")]
    name: String,
}

/// Parses `key=value`. The value may be empty.
fn assignment(text: &str) -> Result<(String, String), String> {
    super::pair(text)
}

#[derive(Serialize)]
struct StateObject<'a> {
    v: u32,
    leader: &'a str,
    term: u64,
    leads_ms: u64,
    feature_level: u32,
    supports: u32,
    voters_target: u32,
    step: Option<&'a str>,
    members: Vec<MemberObject<'a>>,
    decisions: Vec<DecisionObject<'a>>,
}

#[derive(Serialize)]
struct ExplainObject<'a> {
    v: u32,
    #[serde(flatten)]
    member: MemberObject<'a>,
    decisions: Vec<DecisionObject<'a>>,
}

#[derive(Serialize)]
struct MemberObject<'a> {
    name: &'a str,
    id: String,
    raft: &'a str,
    healthy: bool,
    stable_ms: u64,
    gone_ms: Option<u64>,
    flaps: u32,
    zone: Option<&'a str>,
    version: &'a str,
    supports: Option<u32>,
    should: &'a str,
    why: &'a str,
}

#[derive(Serialize)]
struct DecisionObject<'a> {
    number: u64,
    time: String,
    rule: &'a str,
    what: &'a str,
    inputs: &'a str,
    outcome: &'a str,
}

impl<'a> From<&'a AutopilotMember> for MemberObject<'a> {
    fn from(m: &'a AutopilotMember) -> Self {
        Self {
            name: &m.name,
            id: format!("{:016x}", m.id),
            raft: &m.raft,
            healthy: m.healthy,
            stable_ms: m.stable_ms,
            gone_ms: m.gone_ms,
            flaps: m.flaps,
            zone: m.zone.as_deref(),
            version: &m.version,
            supports: m.supports,
            should: &m.should,
            why: &m.why,
        }
    }
}

impl<'a> From<&'a AutopilotDecision> for DecisionObject<'a> {
    fn from(d: &'a AutopilotDecision) -> Self {
        let AutopilotDecision { number, time_us, rule, what, inputs, outcome } = d;
        Self { number: *number, time: time(*time_us, 6), rule, what, inputs, outcome }
    }
}

/// Runs an autopilot subcommand. The request is served by the current leader.
pub(crate) async fn run(global: &Global, command: AutopilotCommand, ui: &Ui) -> Result<(), CliError> {
    match command {
        AutopilotCommand::Config(args) => config(global, args, ui).await,
        AutopilotCommand::State => state(global, ui).await,
        AutopilotCommand::Explain(args) => explain(global, &args.name, ui).await,
    }
}

async fn config(global: &Global, args: ConfigArgs, ui: &Ui) -> Result<(), CliError> {
    let (writes, sets_urgent) = (!args.set.is_empty(), args.set.iter().any(|(key, _)| key == URGENT_KEY));
    let client = find::client(global, AgentTarget::Any)?;
    let settings = client
        .autopilot_config(args.set)
        .await
        .map_err(|e| if writes { find::idempotent_error(e) } else { find::error(e, false) });
    let settings = if writes { ui.record_write(settings)? } else { settings? };
    super::settings::print(&settings, ui)?;
    if sets_urgent && !is_urgent_in_effect(&settings) {
        ui.note(
            "replace_urgent_after has no effect now: it applies only while replace_after is 10m, and must be shorter",
        );
    }
    client.close().await;
    Ok(())
}

fn is_urgent_in_effect(pairs: &[(String, String)]) -> bool {
    let mut settings = AllSettings::default();
    for (key, value) in pairs {
        // A newer leader may list further keys.
        let _ = settings.set(key, value);
    }
    settings.replace_urgent_after().is_some()
}

async fn state(global: &Global, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let state = client.autopilot_state().await.map_err(|e| find::error(e, false))?;
    if ui.is_json() {
        ui.json(&StateObject {
            v: 1,
            leader: &state.leader,
            term: state.term,
            leads_ms: state.leads_ms,
            feature_level: state.level,
            supports: state.supports,
            voters_target: state.voters_target,
            step: state.step.as_deref(),
            members: state.members.iter().map(MemberObject::from).collect(),
            decisions: state.decisions.iter().map(DecisionObject::from).collect(),
        })?;
    } else {
        state_lines(&state).iter().try_for_each(|line| ui.line(line))?;
    }
    client.close().await;
    Ok(())
}

async fn explain(global: &Global, name: &str, ui: &Ui) -> Result<(), CliError> {
    check_name(name).map_err(|e| CliError::new(Exit::Usage, e.to_string(), "list names with `quorate members`"))?;
    let client = find::client(global, AgentTarget::Any)?;
    let explained = client.autopilot_explain(name).await.map_err(|e| find::error(e, false))?;
    let member = &explained.member;
    if ui.is_json() {
        let decisions = explained.decisions.iter().map(DecisionObject::from).collect();
        ui.json(&ExplainObject { v: 1, member: member.into(), decisions })?;
    } else {
        let MemberObject { name, raft, should, why, .. } = member.into();
        let desired_role = if raft == "leader" && should == "voter" || raft == should {
            String::new()
        } else {
            format!(", should be {}", printable(should))
        };
        ui.line(&format!("{} is {}{desired_role}: {}", printable(name), printable(raft), printable(why)))?;
        ui.line(&format!(
            "healthy {}, stable {}, flaps {}, zone {}, version {}, supports feature level {}",
            if member.healthy { "yes" } else { "no" },
            compact_duration(member.stable_ms),
            member.flaps,
            member.zone.as_deref().map_or_else(|| "-".into(), printable),
            printable(&member.version),
            level(member.supports),
        ))?;
        decisions(&explained.decisions).iter().try_for_each(|line| ui.line(line))?;
    }
    client.close().await;
    Ok(())
}

/// Formats the highest feature level (cluster-wide format version) that a member supports. The level is unknown while
/// the member is disconnected.
fn level(supports: Option<u32>) -> String {
    supports.map_or_else(|| "-".into(), |level| level.to_string())
}

fn state_lines(state: &AutopilotState) -> Vec<String> {
    let mut lines = vec![format!(
        "{} leads in term {} for {}; feature level {} ({} supported); up to {} voters",
        printable(&state.leader),
        state.term,
        compact_duration(state.leads_ms),
        state.level,
        state.supports,
        state.voters_target,
    )];
    lines.extend(state.step.as_ref().map(|step| format!("under way: {}", printable(step))));
    let header = ["NAME", "RAFT", "SHOULD", "HEALTHY", "STABLE", "FLAPS", "ZONE", "VERSION", "LEVEL", "WHY"];
    let rows = state.members.iter().map(|m| {
        [
            printable(&m.name),
            printable(&m.raft),
            printable(&m.should),
            if m.healthy { "yes".into() } else { "no".into() },
            compact_duration(m.stable_ms),
            m.flaps.to_string(),
            m.zone.as_deref().map_or_else(|| "-".into(), printable),
            printable(&m.version),
            level(m.supports),
            printable(&m.why),
        ]
    });
    lines.extend(table(header, rows).lines().map(str::to_owned));
    lines.extend(decisions(&state.decisions));
    lines
}

/// Formats each decision as two lines, newest first.
fn decisions(decisions: &[AutopilotDecision]) -> Vec<String> {
    let lines = decisions.iter().flat_map(|d| {
        let (rule, what, outcome) = (printable(&d.rule), printable(&d.what), printable(&d.outcome));
        [format!("{}  {rule}: {what}: {outcome}", time(d.time_us, 3)), format!("    {}", printable(&d.inputs))]
    });
    lines.collect()
}
