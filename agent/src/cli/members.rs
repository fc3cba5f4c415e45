//! `quorate members`: lists the cluster's members, and optionally waits for a membership condition.
//! Liveness is determined by gossip. The output shows the membership as the responding agent currently sees it.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use super::{inherited, listing};
use clap::Args;
use comfy_table::{CellAlignment, Table};
use quorate_client::client::{Client, Member};
use quorate_gateway::json::matching::{self, Pattern};
use quorate_gateway::json::member::{MembersObject, STATES, has_tags, select};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::limits::{check_name, printable, shown};
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::tag_list;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `--wait` continues if its conditions hold in an incomplete list. A new agent normally synchronizes sooner.
const SYNC_WAIT: Duration = Duration::from_secs(1);
/// Timeout for the agent's problems, which are requested on the open connection.
const LINKS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of characters of a tag value shown in the table.
const VALUE_SHOWN_MAX: usize = 64;
/// The roles that a member can have. A light agent also has the Raft role `none`.
const ROLES: [&str; 5] = ["leader", "voter", "learner", "none", LIGHT];
const LIGHT: &str = "light";

/// The environment variable of the `--tag` filter. `quorate agent` uses the same variable to set the agent's own tags.
const TAG_VARIABLE: &str = "QUORATE_TAG";

/// The `--wait` value that matches a draining member, regardless of its state and role.
const DRAINING: &str = "draining";

/// Arguments of `quorate members`.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// Only this member; exits with 8 if the agent does not know it
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: Option<String>,
    /// Only members in this state: alive, suspect, leaving, left, failed, or unseen (not seen since the responding
    /// agent started)
    #[arg(long, env = "QUORATE_STATE", value_name = "STATE", value_parser = STATES)]
    state: Option<String>,
    /// Only members with this tag, or with all of several separated by commas; may be repeated. Write a comma in a value as \,
    #[arg(long, env = TAG_VARIABLE, value_name = "KEY=VALUE", value_parser = tag_list::parse)]
    tag: Vec<tag_list::TagList>,
    /// Only members with a tag whose entire value matches this regular expression; may be repeated
    #[arg(long = "match", env = "QUORATE_MATCH", value_name = "KEY=REGEX", value_parser = matching::parse)]
    matching: Vec<Pattern>,
    /// Also show node ids and full tag values
    #[arg(long, env = "QUORATE_DETAILED", value_parser = super::switch())]
    detailed: bool,
    /// Wait for a condition, such as alive=3, voters=3, NAME=failed or leader; exits with 124 if --timeout expires
    /// first
    #[arg(long, env = "QUORATE_WAIT", value_name = "COND", value_delimiter = ',', value_parser = Condition::parse)]
    wait: Vec<Condition>,
}

/// A condition that `--wait` waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    /// Exactly this many members are in the given state.
    InState(String, usize),
    /// The cluster has exactly this many voters, including the leader.
    Voters(usize),
    /// The cluster has exactly this many learners.
    Learners(usize),
    /// The cluster has a leader.
    Leader,
    /// The named member has the given state or role.
    Is(String, String),
}

impl Condition {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "leader" {
            return Ok(Self::Leader);
        }
        let help = "write alive=3, voters=3, NAME=failed or leader";
        let (left, right) = text.split_once('=').ok_or(help)?;
        if let Ok(n) = right.parse() {
            return match left {
                "voters" => Ok(Self::Voters(n)),
                "learners" => Ok(Self::Learners(n)),
                state if STATES.contains(&state) => Ok(Self::InState(state.into(), n)),
                other => {
                    Err(format!("{} cannot be counted; use voters, learners or {}", shown(other), STATES.join(", ")))
                }
            };
        }
        check_name(left).map_err(|e| e.to_string())?;
        if STATES.contains(&right) || ROLES.contains(&right) || right == DRAINING {
            Ok(Self::Is(left.into(), right.into()))
        } else {
            Err(format!("{} is not a state; the states are {}, {}", shown(right), STATES.join(", "), ROLES.join(", ")))
        }
    }

    /// Returns whether an operator may conclude from this condition that a voter can fail.
    fn counts_voters(&self) -> bool {
        matches!(self, Self::Voters(2..)) || matches!(self, Self::Is(_, role) if role == "voter")
    }

    fn holds(&self, members: &[Member]) -> bool {
        let count = |test: &dyn Fn(&Member) -> bool| members.iter().filter(|member| test(member)).count();
        match self {
            Self::InState(state, n) => count(&|m| m.state == *state) == *n,
            Self::Voters(n) => count(&|m| m.raft == "voter" || m.raft == "leader") == *n,
            Self::Learners(n) => count(&|m| m.raft == "learner") == *n,
            Self::Leader => count(&|m| m.raft == "leader") > 0,
            Self::Is(name, expected) => {
                let has = |m: &Member| {
                    [&*m.state, &*m.raft, role(m)].contains(&&**expected) || (m.draining && expected == DRAINING)
                };
                count(&|m| m.name == *name && has(m)) > 0
            }
        }
    }
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::InState(state, n) => write!(f, "{state}={n}"),
            Self::Voters(n) => write!(f, "voters={n}"),
            Self::Learners(n) => write!(f, "learners={n}"),
            Self::Leader => f.write_str("leader"),
            Self::Is(name, expected) => write!(f, "{name}={expected}"),
        }
    }
}

/// Truncates a tag value for the table. Values can be whole documents; `quorate tags` and JSON output show them in
/// full.
fn shortened(value: &str) -> String {
    match value.char_indices().nth(VALUE_SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &value[..end]),
        None => value.to_owned(),
    }
}

/// Lists the members, after waiting for any `--wait` conditions.
pub(crate) async fn run(global: &Global, args: &MembersArgs, ui: &Ui) -> Result<(), CliError> {
    let deadline = Instant::now() + global.timeout;
    let Listing { items: mut members, completeness, .. } = if args.wait.is_empty() {
        let client = find::client(global, AgentTarget::Any)?;
        let members = listing::members(&client, ui).await?;
        warn_of_broken_links(&client, ui).await;
        client.close().await;
        members
    } else {
        let members = wait(global, &args.wait, deadline).await?;
        listing::warn(ui, members.completeness);
        members
    };
    select(&mut members, args.name.as_deref(), args.state.as_deref(), &args.matching);
    filter_tags(&mut members, &args.tag, ui);
    if let Some(name) = args.name.as_ref().filter(|_| members.is_empty()) {
        let what = format!(
            "no member {} is listed (the asked agent does not know it, or it does not match the other filters)",
            printable(name)
        );
        return Err(CliError::new(Exit::NotFound, what, "list all with `quorate members`"));
    }
    if ui.is_json() {
        ui.json(&MembersObject::new(&members, completeness))
    } else {
        ui.line(&table(&members, args.detailed))
    }
}

/// Warns of members that the leader cannot reach, which the list shows as alive. This is best effort.
pub(super) async fn warn_of_broken_links(client: &Client, ui: &Ui) {
    // Unlike a status request, an overview does not wait for the leader.
    let Ok(Ok(overview)) = timeout(LINKS_TIMEOUT, client.overview()).await else { return };
    let (status, broken) = (overview.status, Some(Cause::LinkBroken.code()));
    for (text, _) in status.problems.iter().zip(&status.codes).filter(|(_, code)| **code == broken) {
        ui.warn("unreachable", text);
    }
}

/// Keeps the members that have all `tags`. If the filter came from `QUORATE_TAG`, prints a note. An agent uses the same
/// variable to set its own tags, so the filter is not applied if this command inherited the variable from a local
/// agent's environment.
fn filter_tags(members: &mut Vec<Member>, tags: &[tag_list::TagList], ui: &Ui) {
    let has = |member: &Member| has_tags(member, tags);
    if members.iter().all(has) {
        return;
    }
    let is_on_command_line =
        std::env::args_os().any(|word| word.to_str().is_some_and(|word| word.split('=').next() == Some("--tag")));
    if !is_on_command_line && inherited::is_inherited_from_agent(TAG_VARIABLE) {
        return ui.note(&format!(
            "all members are shown, because {TAG_VARIABLE} sets the tags of an agent on this machine; use --tag KEY=VALUE to choose"
        ));
    }
    if !is_on_command_line {
        ui.note(&format!("{TAG_VARIABLE} is set: only members with these tags are shown"));
    }
    members.retain(has);
}

/// Polls until all conditions hold. An unreachable agent or a missing quorum is retried until `deadline`.
async fn wait(global: &Global, conditions: &[Condition], deadline: Instant) -> Result<Listing<Member>, CliError> {
    let mut held_since = None;
    let mut client: Option<Client> = None;
    let mut last = "no agent has answered".to_owned();
    loop {
        let is_repeated = client.is_some();
        let poll = async {
            let current = match &client {
                Some(client) => client,
                None => client.insert(find::client(global, AgentTarget::Any)?),
            };
            if is_repeated {
                current.prefer_majority().await.map_err(|e| find::error(e, false))?;
            }
            current.member_listing().await.map_err(|e| find::error(e, false))
        };
        let polled = timeout_at(deadline, poll).await;
        let is_provisional = |client: &Client| client.identity().is_some_and(|identity| identity.is_provisional());
        match polled {
            // The local agent has replaced the certificate with which it began to found a cluster.
            Ok(Err(error)) if client.take_if(|client| is_provisional(client)).is_some() => last = error.message,
            Ok(Ok(members)) => match conditions.iter().find(|condition| !condition.holds(&members.items)) {
                None if members.completeness == Completeness::Incomplete
                    && held_since.get_or_insert_with(Instant::now).elapsed() < SYNC_WAIT
                    && Instant::now() + SYNC_WAIT < deadline => {}
                None => match client.as_ref().filter(|_| conditions.iter().any(Condition::counts_voters)) {
                    Some(client) if awaits_signing_key(client, &members.items, deadline).await => {
                        last = "the leader has not confirmed that two voters have stored the signing key".into();
                    }
                    _ => return Ok(members),
                },
                Some(missing) => {
                    let doubt = members.completeness.warning().map(|warning| format!(": {warning}"));
                    last = format!("{missing} is not true yet{}", doubt.unwrap_or_default());
                }
            },
            Ok(Err(error)) if matches!(error.exit, Exit::Unreachable | Exit::NoQuorum) => last = error.message,
            Ok(Err(error)) => return Err(error),
            Err(_) => {}
        }
        if Instant::now() + POLL_INTERVAL >= deadline {
            let what = format!("the wait timed out ({last})");
            return Err(CliError::new(
                Exit::WaitTimeout,
                what,
                "wait longer with --timeout, or look at `quorate status`",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the loss of one machine may still lose the key of an own authority, and waiting can change that.
async fn awaits_signing_key(client: &Client, members: &[Member], deadline: Instant) -> bool {
    let voters = members.iter().filter(|member| member.raft == "voter" || member.raft == "leader");
    let has_quorum = 2 * voters.clone().filter(|member| member.state == "alive").count() > voters.count();
    if !has_quorum || client.identity().is_some_and(|identity| identity.renews_at().is_none()) {
        return false;
    }
    // The attempt leaves time to notice that the quorum was lost meanwhile.
    match timeout(deadline.saturating_duration_since(Instant::now()) / 2, client.authority()).await {
        Ok(Ok(authority)) => authority.is_some_and(|authority| authority.awaits_second_copy),
        Ok(Err(error)) => error.is_temporary(),
        Err(_) => true,
    }
}

fn table(members: &[Member], detailed: bool) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    let mut header = vec!["NAME", "ADDRESS", "STATE", "RAFT", "LAG", "RTT", "VERSION", "TAGS"];
    if detailed {
        header.push("ID");
    }
    table.set_header(header);
    let dash = || "-".to_owned();
    for member in members {
        let tags = member.tags.iter().map(|(key, value)| {
            let value = if detailed { value.clone() } else { shortened(value) };
            format!("{key}={value}")
        });
        let tags: Vec<_> = tags.collect();
        let mut row = vec![
            printable(&member.name),
            if member.addr.is_empty() { dash() } else { printable(&member.addr) },
            printable(&member.state),
            printable(&role_cell(member)),
            member.lag.map_or_else(dash, |lag| lag.to_string()),
            member.rtt_ms.map_or_else(dash, |ms| format!("{ms:.2}ms")),
            if member.version.is_empty() { dash() } else { printable(&member.version) },
            if tags.is_empty() { dash() } else { printable(&tags.join(",")) },
        ];
        if detailed {
            row.push(format!("{:016x}", member.id));
        }
        table.add_row(row);
    }
    for (i, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if i == 4 || i == 5 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

/// Returns the member's Raft role, or `light` for a light agent.
pub(super) fn role(member: &Member) -> &str {
    if member.is_light() { LIGHT } else { &member.raft }
}

/// Formats the member's role for the table: `voter` or `voter,draining`.
fn role_cell(member: &Member) -> String {
    if member.draining { format!("{},draining", role(member)) } else { role(member).into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_gateway::json::member::object;

    fn member(name: &str, state: &str, raft: &str) -> Member {
        Member {
            name: name.into(),
            id: 0xab,
            addr: "127.0.0.1:7373".into(),
            state: state.into(),
            raft: raft.into(),
            lag: (raft == "voter").then_some(3),
            rtt_ms: Some(0.123_456),
            version: "0.1.0".into(),
            tags: [("rack".to_owned(), "r1".to_owned())].into(),
            draining: false,
            pinned: None,
        }
    }

    #[test]
    fn wait_conditions_parse_display_and_evaluate() {
        let members = [member("a", "alive", "leader"), member("b", "alive", "voter"), member("c", "failed", "voter")];
        for (text, holds) in [
            ("leader", true),
            ("alive=2", true),
            ("alive=3", false),
            ("failed=1", true),
            ("left=0", true),
            ("voters=3", true),
            ("learners=1", false),
            ("c=failed", true),
            ("c=alive", false),
            ("a=leader", true),
            ("nobody=alive", false),
        ] {
            let condition = Condition::parse(text).unwrap();
            assert_eq!(condition.to_string(), text);
            assert_eq!(condition.holds(&members), holds, "{text}");
        }
        for bad in ["", "alive", "alive=", "cats=3", "c=dead", "C=failed", "=3", "alive=-1"] {
            assert!(Condition::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn members_table_and_json_match_documented_format() {
        let members = [member("a", "alive", "leader"), member("b\u{1b}", "suspect", "voter")];
        let output = table(&members, false);
        let lines: Vec<_> = output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(
            lines,
            [
                "NAME ADDRESS STATE RAFT LAG RTT VERSION TAGS",
                "a 127.0.0.1:7373 alive leader - 0.12ms 0.1.0 rack=r1",
                "b\\u{1b} 127.0.0.1:7373 suspect voter 3 0.12ms 0.1.0 rack=r1",
            ]
        );
        let json = serde_json::to_string(&object(&members[1])).unwrap();
        assert_eq!(
            json,
            r#"{"name":"b\u001b","id":"00000000000000ab","addr":"127.0.0.1:7373","state":"suspect","raft":"voter","lag":3,"rtt_ms":0.123,"version":"0.1.0","tags":{"rack":"r1"},"draining":false,"pinned":null}"#
        );
    }
}
