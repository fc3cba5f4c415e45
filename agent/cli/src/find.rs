//! Selects the agents that a command connects to, and the identity (certificate and key) that the command uses. Also
//! converts client errors into CLI errors.
//!
//! Each local agent publishes its address and the path of its identity files in a descriptor file. That path is used
//! only if the descriptor file is in this user's private directory.

use super::output::{CliError, Exit, Outcome};
use super::{Global, renewal, starting};
use quorate_certs::{CertsError, Identity};
use quorate_client::client::{Class, Client, ClientError, ConnectOptions, Repeat};
use quorate_protocol::access::team_of;
use quorate_protocol::api::{Code, Effect, Reason};
use quorate_protocol::limits::printable;
use quorate_server::config::issued;
use quorate_server::config::{is_loopback, reject_wrong_certs_path};
use quorate_server::descriptor::{self, Descriptor};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Whether a command can be served by any agent of the cluster or targets a specific one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentTarget {
    /// Any agent can serve the command, and the client fails over to the others.
    Any,
    /// Only the agent that the user selected can serve the command.
    One,
}

/// The addresses that a command connects to, and the identity that it authenticates with.
pub struct Route {
    /// Agent addresses as `HOST:PORT`, in order of preference.
    pub addrs: Vec<String>,
    /// The directory of the identity files.
    pub certs: PathBuf,
    /// The identity loaded from `certs`.
    pub identity: Identity,
}

/// How long a command waits for a local agent to appear, even without a sign that one is starting. The wait helps
/// scripts that launch an agent and a command at the same time.
const GRACE: Duration = Duration::from_secs(2);
/// Minimum request timeout. It applies if finding the agent has used up most of `--timeout`.
pub const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Polling interval while waiting for a local agent.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Determines the addresses and identity to connect with, from `--addr`, `--agent` or the descriptor files that local
/// agents publish. Waits for an agent that is still starting.
pub fn route(global: &Global, target: AgentTarget) -> Result<Route, CliError> {
    let to =
        |addrs: Vec<String>, certs: &Path| Ok(Route { identity: load(certs, &addrs)?, addrs, certs: certs.to_owned() });
    let addrs = global.addrs();
    if target == AgentTarget::One && addrs.len() > 1 {
        let what = format!("this command needs one agent, but --addr names {} ({})", addrs.len(), addrs.join(", "));
        return Err(CliError::new(Exit::Usage, what, "name only one"));
    }
    match (addrs.is_empty(), &global.certs) {
        (false, Some(certs)) => to(addrs, certs),
        (false, None) => {
            let local = wait_for_local_agents(global, |agent| addrs.iter().any(|addr| listens_at(agent, addr))).alive;
            let Some(agent) = local.into_iter().find(|agent| addrs.iter().any(|addr| listens_at(agent, addr))) else {
                let named = addrs.join(",");
                let what = format!("--addr {named} needs --certs (none of your agents on this machine listens there)");
                return Err(CliError::new(Exit::Usage, what, "add --certs DIR, the directory with your certificate"));
            };
            to(addrs, &agent.certs)
        }
        (true, certs) => {
            let mut found =
                wait_for_local_agents(global, |agent| global.agent.as_ref().is_none_or(|name| agent.name == *name));
            if found.alive.is_empty()
                && let Some(agent) = starting::agents(&[]).pop()
            {
                let reason = agent.reason.as_deref().unwrap_or("its log says what it waits for");
                let what = format!("an agent on this machine is starting and does not listen yet ({reason})");
                return Err(CliError::new(Exit::Unreachable, what, "resolve that, or wait longer with --timeout"));
            }
            let local: Vec<_> = found.alive.iter().map(|agent| agent.addr.clone()).collect();
            let explicit_identity = certs.as_ref().filter(|_| !found.alive.is_empty());
            let explicit_identity =
                explicit_identity.map(|certs| Ok::<_, CliError>((certs.clone(), load(certs, &local)?))).transpose()?;
            if let Some((_, identity)) = &explicit_identity {
                filter_by_cluster(&mut found.alive, &identity.cluster().to_string());
            }
            let agents = choose(found, global.agent.as_deref(), target)?;
            let (certs, identity) = match explicit_identity {
                Some(explicit_identity) => explicit_identity,
                None => load_any(&agents)?,
            };
            Ok(Route { addrs: agents.into_iter().map(|agent| agent.addr).collect(), certs, identity })
        }
    }
}

/// Keeps only the agents of `cluster`. If there are none, keeps all agents. The command then connects to one of them,
/// and the user sees why that agent rejects the certificate.
fn filter_by_cluster(agents: &mut Vec<Descriptor>, cluster: &str) {
    if agents.iter().any(|agent| agent.cluster == cluster) {
        agents.retain(|agent| agent.cluster == cluster);
    }
}

/// Returns whether the local agent listens at `addr`.
fn listens_at(agent: &Descriptor, addr: &str) -> bool {
    let is_same = |found: SocketAddr| agent.addr.parse() == Ok(found);
    agent.addr == addr
        || agent.advertise.as_deref() == Some(addr)
        || (is_loopback(addr) && quorate_client::resolver::resolve_host(addr).is_ok_and(|mut found| found.any(is_same)))
}

/// Polls for local agents until one satisfies `is_target`. Waits up to `--timeout` while an agent is starting,
/// otherwise up to `GRACE`.
fn wait_for_local_agents(global: &Global, is_target: impl Fn(&Descriptor) -> bool) -> descriptor::Found {
    loop {
        let found = descriptor::find();
        let max_wait =
            if starting::agents(&found.alive).is_empty() { global.timeout.min(GRACE) } else { global.timeout };
        if found.alive.iter().any(&is_target) || global.begun.elapsed() >= max_wait {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Creates a client for the agents selected by `--addr` or `--agent`, or else for the agents that run on this machine.
/// Sends nothing yet.
pub fn client(global: &Global, target: AgentTarget) -> Result<Client, CliError> {
    let started_at = Instant::now();
    client_for_route(route(global, target)?, global, target, started_at)
}

fn client_for_route(
    route: Route,
    global: &Global,
    target: AgentTarget,
    started_at: Instant,
) -> Result<Client, CliError> {
    let Route { addrs, certs, identity } = route;
    let remaining = global.timeout.saturating_sub(started_at.elapsed()).max(TIMEOUT_MIN.min(global.timeout));
    let options = ConnectOptions::new(addrs, Arc::new(identity)).timeout(remaining);
    let options = if target == AgentTarget::One { options.pinned() } else { options };
    let client = Client::new(options).map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
    Ok(renewal::start(client, &certs))
}

fn load(certs: &Path, addrs: &[String]) -> Result<Identity, CliError> {
    reject_wrong_certs_path(certs)?;
    renewal::load(certs, addrs).map_err(|e| identity_error(&e))
}

/// Tries `agents` in order, and loads the first identity (certificate and key) that is readable. Agents may use
/// different identity files even if they share a user and a log.
fn load_any(agents: &[Descriptor]) -> Result<(PathBuf, Identity), CliError> {
    let mut last = None;
    for agent in agents {
        match renewal::load(&agent.certs, &[]) {
            Ok(identity) => return Ok((agent.certs.clone(), identity)),
            Err(error) => last = Some(error),
        }
    }
    Err(last.map_or_else(|| CliError::new(Exit::Unreachable, "no agent is known", ""), |e| identity_error(&e)))
}

/// Selects the local agents to try. Fails if there are none or the choice is ambiguous.
fn choose(found: descriptor::Found, name: Option<&str>, target: AgentTarget) -> Result<Vec<Descriptor>, CliError> {
    let refused = if found.refused.is_empty() { String::new() } else { format!(": {}", found.refused.join(", ")) };
    if found.alive.is_empty() {
        let owner = super::as_owner::owner_description();
        let dirs: Vec<_> = descriptor::candidates().iter().map(|dir| dir.display().to_string()).collect();
        let dirs = printable(&dirs.join(", "));
        let what = format!("no running agent of {owner} was found on this machine (looked in {dirs}{refused})");
        let next = "start one with `quorate agent`, or name one with --addr HOST:PORT --certs DIR";
        let next = super::as_owner::sudo_hint().unwrap_or_else(|| next.to_owned());
        return Err(CliError::new(Exit::Unreachable, what, next));
    }
    let listed = choices(&found.alive);
    let named: Vec<Descriptor> =
        found.alive.into_iter().filter(|agent| name.is_none_or(|name| agent.name == name)).collect();
    let one_log = one_log(&named);
    if named.is_empty() {
        let what =
            format!("no agent {} runs on this machine (these run: {listed})", printable(name.unwrap_or_default()));
        return Err(CliError::new(Exit::Unreachable, what, "choose one of them with --agent NAME"));
    }
    match target {
        AgentTarget::One if named.len() > 1 => {
            let what = format!("several agents run on this machine ({listed})");
            Err(CliError::new(Exit::Usage, what, "choose one with --agent NAME"))
        }
        AgentTarget::Any if !one_log => {
            let what = format!("agents of several logs run on this machine ({listed})");
            Err(CliError::new(Exit::Usage, what, "choose one with --agent NAME, or with --addr and --certs"))
        }
        _ => Ok(named),
    }
}

/// Returns whether all agents belong to the same log. Agents without a log yet are compared only by cluster.
fn one_log(agents: &[Descriptor]) -> bool {
    let logs: BTreeSet<_> = agents.iter().filter_map(|agent| agent.log_id.as_deref()).collect();
    let clusters: BTreeSet<_> = agents.iter().map(|agent| agent.cluster.as_str()).collect();
    logs.len() <= 1 && clusters.len() <= 1
}

fn choices(agents: &[Descriptor]) -> String {
    let each = agents.iter().map(|agent| {
        let log = agent.log_id.as_deref().map_or("no log yet".into(), |id| format!("log {}", &id[..id.len().min(8)]));
        printable(&format!("{} at {}, {log}", agent.name, agent.addr))
    });
    each.collect::<Vec<_>>().join("; ")
}

/// Converts a certificate error into a CLI error. Invalid files are a configuration error. A wrong validity period or
/// authority is an authorization error.
pub fn identity_error(error: &CertsError) -> CliError {
    let exit = match error {
        CertsError::Expired { .. }
        | CertsError::AuthorityExpired { .. }
        | CertsError::NotYetValid { .. }
        | CertsError::OtherAuthority { .. } => Exit::NotAuthorised,
        CertsError::Exists(_) | CertsError::TeamDirectory(_) => Exit::Refused,
        _ => Exit::Config,
    };
    let [what, next] = error.what_and_next();
    let next = match issued::dir_to_enrol(error) {
        None => &next,
        Some(dir) if is_agent_dir(dir) => "its agent replaces the certificate, or logs why it cannot",
        Some(dir) if !dir.join("cert.pem").exists() => "`quorate login` has not completed: repeat it",
        Some(_) => "run `quorate login` with a new token",
    };
    CliError::new(exit, what, next)
}

/// Returns whether `dir` holds the identity of an agent. If its certificate is unreadable, its name decides.
pub fn is_agent_dir(dir: &Path) -> bool {
    match quorate_certs::inspect(&dir.join("cert.pem")) {
        Ok(found) => found.kind == quorate_certs::Kind::Agent,
        Err(_) => dir.ends_with(quorate_server::server::dev::IDENTITY_DIR),
    }
}

/// Converts the client error of a read or, if `writes` is set, of an append without an id.
pub fn error(error: ClientError, writes: bool) -> CliError {
    request_error(error, if writes { Repeat::APPEND } else { Repeat::Read })
}

/// Converts a client error into a CLI error with an exit code and a hint.
pub fn request_error(error: ClientError, repeat: Repeat) -> CliError {
    let outcome = match error.effect() {
        _ if repeat == Repeat::Read => Outcome::None,
        Effect::NotApplied | Effect::None => Outcome::NotApplied,
        Effect::Unknown => Outcome::Unknown,
    };
    // An unknown outcome always exits with 7, whatever its cause.
    let exit = if outcome == Outcome::Unknown { Exit::Unknown } else { exit_of(error.class()) };
    let hint = error.advice(repeat).map_or_else(|| hint_of(&error), str::to_owned);
    let cli_error = CliError::new(exit, error.what(), hint).outcome(outcome);
    match error {
        ClientError::KeyConflict { current, .. } => CliError { revision: Some(current), ..cli_error },
        ClientError::LockLost { .. } => cli_error.specific_code("lock_lost"),
        _ if error.class() == Class::Code(Code::NoSpace) => cli_error.specific_code("no_space"),
        _ => cli_error,
    }
}

/// Converts the client error of a command that mostly reads, and writes only its own position.
pub fn reader_error(error: ClientError) -> CliError {
    match (error.effect(), error.class()) {
        (Effect::Unknown, Class::Fenced | Class::Expired) => self::error(error, false).outcome(Outcome::Unknown),
        (Effect::Unknown, Class::Code(_)) if !matches!(error, ClientError::Corrupt { .. }) => idempotent_error(error),
        _ => self::error(error, false),
    }
}

/// Converts the client error of an idempotent command. If the outcome is unknown, the hint says that a retry is safe.
pub fn idempotent_error(error: ClientError) -> CliError {
    request_error(error, Repeat::Safe)
}

fn exit_of(class: Class) -> Exit {
    match class {
        Class::Code(Code::NoQuorum | Code::Busy | Code::Unavailable | Code::NoSpace) => Exit::NoQuorum,
        Class::Code(Code::Unknown) => Exit::Unknown,
        Class::Code(Code::NotAuthorised) => Exit::NotAuthorised,
        Class::Code(Code::Invalid) | Class::Protocol => Exit::Error,
        Class::Code(Code::NotFound) | Class::Trimmed | Class::Expired => Exit::NotFound,
        Class::Code(Code::Refused) => Exit::Refused,
        Class::Code(Code::Conflict) | Class::Precondition | Class::OtherLog | Class::ReusedId | Class::Fenced => {
            Exit::Conflict
        }
        Class::Code(Code::Corrupt) => Exit::Corrupt,
        Class::Code(Code::Late) => Exit::WaitTimeout,
        Class::Unreachable => Exit::Unreachable,
    }
}

/// Returns the next step in terms of commands, or else that of the client library.
fn hint_of(error: &ClientError) -> String {
    String::from(match error {
        // An agent names the offline command for a missing role, which cannot sign for the cluster's own authority.
        ClientError::Failed(failure) => match Reason::NeedsCertificate.details(failure) {
            Some(arguments) if renewal::is_active() => return [Reason::NeedsLogin.hint(), arguments].concat(),
            _ => failure.hint.as_str(),
        },
        ClientError::Unreachable { .. } => "check the address, and that the agent runs",
        ClientError::NotAuthorised { .. } if renewal::is_active() => {
            "check the address and the clock, or run `quorate login` with a new token"
        }
        ClientError::Invalid { .. } => "shorten or rename it",
        ClientError::TimedOut { .. } => {
            "nothing was changed, so you can repeat it; `quorate status` says what is missing"
        }
        ClientError::Corrupt { .. } => "ask another agent with --addr, and report this as a bug",
        ClientError::KeyConflict { current: Some(_), .. } => "read it with `quorate kv get`, and decide again",
        ClientError::KeyConflict { .. } => "to write it only if it is still absent, use `quorate kv create`",
        ClientError::LockLost { .. } => "another client may hold it; check how far the work got before you repeat it",
        ClientError::Fenced { .. } => "only one program at a time may append under this name",
        _ if error.class() == Class::Fenced => {
            "stop the work that it protects; `quorate locks` shows the current holder"
        }
        ClientError::Trimmed { .. } => {
            "to continue without the deleted records, use `quorate consumer seek NAME start`"
        }
        ClientError::Expired { .. } => "run the command again",
        ClientError::Protocol { .. } => "compare versions and feature levels with `quorate autopilot state`",
        _ => error.remedy(),
    })
}

/// Completes an `error` which says that `name` is not listed. For a team, a missing grant has the same effect.
pub fn or_not_granted(error: CliError, client: &Client, name: &str) -> CliError {
    match client.team() {
        Some(team) if team_of(name) != Some(team.as_str()) => {
            CliError { message: format!("{}, or the team {team} may not read it", error.message), ..error }
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::api::Failure;

    fn agent(name: &str, cluster: &str, log: Option<&str>) -> Descriptor {
        Descriptor {
            v: 1,
            name: name.into(),
            node: "1".into(),
            cluster: cluster.into(),
            log_id: log.map(str::to_owned),
            addr: format!("127.0.0.1:{}", name.len()),
            advertise: None,
            data: name.into(),
            certs: name.into(),
            pid: 1,
            dev: false,
        }
    }

    fn found(alive: Vec<Descriptor>) -> descriptor::Found {
        descriptor::Found { alive, refused: Vec::new() }
    }

    /// A path may contain "; ", which also separates a message from its hint.
    #[test]
    fn semicolon_in_path_does_not_split_message_from_hint() {
        let cli_error = identity_error(&CertsError::Loose { path: "/a; b/key.pem".into(), mode: 0o644 });
        assert_eq!(cli_error.exit, Exit::Config);
        assert_eq!(cli_error.message, "/a; b/key.pem can be read by other users (mode 0644)");
        assert_eq!(cli_error.hint, "run: chmod 600 /a; b/key.pem");
    }

    #[test]
    fn all_local_agents_of_single_log_are_candidates() {
        let all = vec![agent("a", "c", Some("l")), agent("b", "c", Some("l")), agent("n", "c", None)];
        assert_eq!(choose(found(all), None, AgentTarget::Any).unwrap().len(), 3);
    }

    #[test]
    fn agents_of_multiple_logs_require_explicit_choice() {
        let all = || found(vec![agent("a", "c", Some("l1")), agent("b", "d", Some("l2"))]);
        let cli_error = choose(all(), None, AgentTarget::Any).unwrap_err();
        assert_eq!(cli_error.exit, Exit::Usage);
        assert!(cli_error.message.contains("a at") && cli_error.message.contains("b at"), "{}", cli_error.message);
        assert_eq!(choose(all(), Some("b"), AgentTarget::Any).unwrap()[0].name, "b");
        assert_eq!(choose(all(), Some("z"), AgentTarget::Any).unwrap_err().exit, Exit::Unreachable);
    }

    #[test]
    fn explicit_identity_selects_agents_of_its_cluster() {
        let both = || vec![agent("a", "c", Some("l1")), agent("b", "d", Some("l2"))];
        let selected = |cluster| {
            let mut agents = both();
            filter_by_cluster(&mut agents, cluster);
            agents.into_iter().map(|agent| agent.name).collect::<Vec<_>>()
        };
        assert_eq!(selected("d"), ["b"]);
        assert_eq!(selected("e"), ["a", "b"]);
    }

    #[test]
    fn single_agent_command_requires_name_when_several_run() {
        let all = || found(vec![agent("a", "c", Some("l")), agent("b", "c", Some("l"))]);
        assert_eq!(choose(all(), None, AgentTarget::One).unwrap_err().exit, Exit::Usage);
        assert_eq!(choose(all(), Some("a"), AgentTarget::One).unwrap().len(), 1);
    }

    #[test]
    fn no_running_agent_exits_as_unreachable() {
        assert_eq!(choose(found(vec![]), None, AgentTarget::Any).unwrap_err().exit, Exit::Unreachable);
    }

    #[test]
    fn idempotent_command_with_unknown_outcome_suggests_retry() {
        let unknown = || ClientError::Unknown { why: "late".into() };
        let (idempotent, append) = (idempotent_error(unknown()), error(unknown(), true));
        assert_eq!(
            (idempotent.exit, idempotent.outcome, idempotent.exit),
            (Exit::Unknown, Outcome::Unknown, append.exit)
        );
        assert!(
            idempotent.hint.starts_with("repeat the command") && append.hint.contains("quorate tail"),
            "{idempotent:?} {append:?}"
        );
    }

    #[test]
    fn unknown_write_outcome_overrides_other_exit_codes() {
        let unknown = Failure { code: Code::NoQuorum, effect: Effect::Unknown, what: "w".into(), hint: String::new() };
        assert_eq!(error(ClientError::Failed(unknown.clone()), true).exit, Exit::Unknown);
        assert_eq!(error(ClientError::Failed(unknown), false).exit, Exit::NoQuorum);
        let gone = ClientError::Protocol { why: "x".into() };
        assert_eq!(error(gone, true).outcome, Outcome::Unknown);
    }
}
