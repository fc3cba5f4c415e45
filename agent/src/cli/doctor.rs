//! `quorate doctor`: diagnoses a missing leader, an agent that cannot join, and other problems.
//!
//! It collects diagnostics and prints the findings of [`quorate_protocol::diagnosis`]. It changes nothing, locally or in the
//! cluster.

use super::Global;
use super::find::{self, AgentTarget};
use super::finding_groups::FindingGroup;
use super::output::{self, CliError, Exit, Ui};
use super::starting;
use clap::Args;
use quorate_certs::Identity;
use quorate_client::client::ClientError;
use quorate_gateway::json::doctor::{DoctorObject, Examination, diagnose};
use quorate_gateway::json::shard_health::ShardCounts;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::diagnosis::{AuthorityKind, Case, Cause, Diagnosis, LocalFacts, LocalTrouble};
use quorate_protocol::diagnostics::{ClusterDiagnostics, ConnectFailure, PeerDiagnostics};
use quorate_protocol::limits::printable;
use quorate_server::config::addresses::Addresses;
use quorate_server::config::issued::is_issued_by_cluster;
use quorate_server::descriptor::{self, Descriptor};
use quorate_server::server::offline::inspect::{InspectOptions, inspect, inspect_shards};
use quorate_server::server::offline::shards::StoredShards;
use quorate_server::server::rpc::diagnostics::facts as asking;
use quorate_transport::Limits;
use quorate_transport::rpc::RpcClient;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The part of the timeout that is reserved for inspecting the data directory of an unresponsive agent.
const INSPECTION_RESERVE: Duration = Duration::from_secs(3);
/// Maximum number of other members to probe when an agent does not respond. They are taken from that agent's last known
/// member list.
const PROBES_MAX: usize = 16;
/// Maximum number of lines about the findings that repeat another one. It keeps one cause within a screen.
const REPETITION_LINES_MAX: usize = 8;
const LINE_EVIDENCE: &str = "  evidence  ";
const LINE_LIKEWISE: &str = "  likewise  ";
const LINE_NEXT: &str = "  next      ";
const LINE_CONTINUATION: &str = "            ";

/// Arguments of `quorate doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// A data directory to inspect, whether or not its agent is running; nothing in it is changed
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
    /// Another address to query if the agent does not respond; may be repeated
    #[arg(long, env = "QUORATE_JOIN", value_name = "ADDR", value_parser = super::unquoted::unquoted(Addresses::to_join))]
    join: Vec<Addresses>,
    /// With --data: check every checksum of the main log and the shards; this reads them completely
    #[arg(long, env = "QUORATE_VERIFY", value_parser = super::switch())]
    verify: bool,
    /// With --data, while the agent is stopped: measure the latency of 32 synced writes of 4 KiB
    #[arg(long, env = "QUORATE_MEASURE", value_parser = super::switch())]
    measure: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    diagnosis: DoctorObject<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    catalogs: Vec<CatalogObject<'a>>,
}

/// One copy of the catalog in the inspected data directory.
#[derive(Serialize)]
struct CatalogObject<'a> {
    file: &'a str,
    version: Option<String>,
    /// The reason why the copy is unusable.
    error: Option<&'a String>,
}

/// Everything that the doctor has collected.
#[derive(Default)]
struct Collected {
    case: Case,
    shards: ShardCase,
    /// What the inspected data directory stores about shards.
    stored: StoredShards,
}

/// Collects diagnostics, analyzes them and prints the findings.
pub(crate) async fn run(global: &Global, args: &DoctorArgs, ui: &Ui) -> Result<(), CliError> {
    let Collected { case, shards, stored } =
        match tokio::time::timeout(global.timeout, collect_diagnostics(global, args, ui)).await {
            Ok(collected) => collected?,
            Err(_) => {
                let what = format!("the agents did not answer within {:?}", global.timeout);
                return Err(CliError::new(Exit::Unreachable, what, "wait longer with --timeout"));
            }
        };
    let (mut diagnosis, counts) = diagnose(&case, &shards, authority_kind(&case));
    diagnosis.headline.extend(stored_lines(&stored));
    if ui.is_json() {
        ui.json(&object(&diagnosis, counts, &stored))?;
    } else {
        for line in report_lines(&diagnosis) {
            ui.line(&line)?;
        }
    }
    verdict(&diagnosis)
}

/// Describes the catalog copies and the replicas of a data directory, if it has any.
fn stored_lines(stored: &StoredShards) -> Vec<String> {
    let catalogs = stored.catalogs.iter().map(|(file, version)| match version {
        Ok(version) => format!("file      {file}: version {version} of {}", output::time(version.cast_signed(), 0)),
        Err(why) => format!("file      {file}: unusable ({why})"),
    });
    let folders = (!stored.folders.is_empty()).then(|| format!("replicas  {} in this directory", stored.folders.len()));
    catalogs.chain(folders).collect()
}

fn verdict(diagnosis: &Diagnosis) -> Result<(), CliError> {
    if diagnosis.is_healthy() {
        return Ok(());
    }
    let mut codes: Vec<String> = diagnosis.findings.iter().map(|finding| finding.cause.code()).collect();
    codes.dedup();
    let exit = match () {
        () if diagnosis.has(Cause::DamageLost) => Exit::Corrupt,
        () if diagnosis.no_leader => Exit::NoQuorum,
        () => Exit::Unhealthy,
    };
    let what = match diagnosis.findings.as_slice() {
        [] => "there is no leader, and no cause was found".to_owned(),
        [first, ..] => {
            let none = if diagnosis.no_leader { "there is no leader: " } else { "" };
            format!("{none}{} ({})", first.title, codes.join(", "))
        }
    };
    let next = codes
        .first()
        .map_or_else(|| "try again in a few seconds".into(), |code| format!("`quorate explain {code}` says more"));
    Err(CliError::new(exit, printable(&what), next))
}

async fn collect_diagnostics(global: &Global, args: &DoctorArgs, ui: &Ui) -> Result<Collected, CliError> {
    let mut case = Case { now_us: output::now(), ..Case::default() };
    let mut shards = ShardCase::default();
    let checks = InspectOptions { verify: args.verify, measure_fsync: args.measure };
    if let Some(data) = &args.data {
        if args.measure {
            ui.note("measuring the time of 32 synced writes of 4 KiB in that directory");
        }
        // A --dev agent, and one with the cluster's own authority, stores its identity in its data directory.
        let own =
            Some(data.join(quorate_server::server::dev::IDENTITY_DIR)).filter(|dir| dir.join("cert.pem").exists());
        let certs = global.certs.clone().or(own);
        let (diagnostics, holder) = inspect_with_startup(data, certs.as_deref(), checks);
        case.local = Some(diagnostics);
        if let Some(agent) = holder {
            shards = query_lock_holder(global, &agent, &mut case, ui).await;
            // The agent may have exited during the request.
            if case.picture.is_none() {
                case.local = Some(inspect_with_startup(data, Some(&certs.unwrap_or(agent.certs)), checks).0);
            }
        }
    } else {
        let local = local_agent(global);
        match request_diagnostics(global, ui).await {
            Ok((picture, listed)) => (case.picture, shards) = (Some(picture), listed),
            Err(error) if error.exit == Exit::NotAuthorised && is_client_at_fault(global) => return Err(error),
            Err(error) => {
                // Inspect the local agent's files. They may explain why the agent does not respond, or why its
                // certificate is rejected.
                let Some(agent) = local else { return Err(error) };
                let text = format!("{}{}", error.message, if error.hint.is_empty() { "" } else { " " });
                case.unreachable =
                    Some(ConnectFailure { word: "failed".into(), detail: String::new(), text: text.trim_end().into() });
                case.local = Some(inspect_with_startup(&agent.data, Some(&agent.certs), checks).0);
            }
        }
    }
    let mut stored = StoredShards::default();
    if let Some(local) = case.local.as_ref().filter(|local| Path::new(&local.data).is_dir()) {
        let data = Path::new(&local.data);
        match StoredShards::read(data) {
            Ok(found) => stored = found,
            Err(error) => ui.warn("shards_unchecked", &format!("the shards were not checked: {error}")),
        }
        // A running agent reports the problems of its replicas itself.
        if !local.locked {
            shards = inspect_shards(data, &stored, local.name.as_deref().unwrap_or("the agent"), checks);
        }
        shards.has_stored_topics = stored.has_topics();
    }
    if case.picture.is_none() {
        probe(global, args, &mut case).await;
    }
    Ok(Collected { case, shards, stored })
}

/// Inspects a data directory, and adds what its agent waits for if that is starting. Such an agent has no descriptor, and
/// locks the directory only during each attempt.
fn inspect_with_startup(data: &Path, certs: Option<&Path>, checks: InspectOptions) -> (LocalFacts, Option<Descriptor>) {
    let (mut local, holder) = inspect(data, certs, checks);
    if let Some(agent) = starting::agent_on(data).filter(|_| holder.is_none()) {
        local.troubles.retain(|trouble| trouble.word != "absent");
        local.troubles.push(LocalTrouble { word: "starting".into(), text: agent.reason.unwrap_or_default() });
    }
    (local, holder)
}

/// Returns whether a refusal of `--certs` says nothing about the agent. A healthy agent refuses a team's member its
/// diagnostics, and a certificate from `login` may have expired or been revoked.
fn is_client_at_fault(global: &Global) -> bool {
    let Some(dir) = &global.certs else { return false };
    (is_issued_by_cluster(dir) && !find::is_agent_dir(dir))
        || Identity::load(dir).is_ok_and(|identity| identity.principal().team().is_some())
}

/// Infers the kind of authority from the certificate of this command or of the inspected directory.
fn authority_kind(case: &Case) -> AuthorityKind {
    let is_own = |local: &LocalFacts| match &local.certificate {
        Some(certificate) => is_issued_by_cluster(Path::new(&certificate.dir)),
        None => {
            // An agent that has left has moved its identity into its archive.
            let data = Path::new(&local.data);
            let mut dirs = local.left.last().map(|archive| data.join(archive)).into_iter().chain([data.to_owned()]);
            dirs.any(|dir| is_issued_by_cluster(&dir.join(quorate_server::server::dev::IDENTITY_DIR)))
        }
    };
    if super::renewal::is_active() || case.local.as_ref().is_some_and(is_own) {
        AuthorityKind::Own
    } else {
        AuthorityKind::Outside
    }
}

/// Returns the published details (name, address and directories) of the local agent that this command is aimed at.
/// Returns `None` if the choice of agent is ambiguous.
fn local_agent(global: &Global) -> Option<Descriptor> {
    let mut alive = descriptor::find().alive;
    if let Some(addr) = &global.addr {
        return alive.into_iter().find(|agent| agent.addr == *addr || agent.advertise.as_ref() == Some(addr));
    }
    alive.retain(|agent| global.agent.as_ref().is_none_or(|name| agent.name == *name));
    if alive.len() == 1 { alive.pop() } else { None }
}

async fn request_diagnostics(global: &Global, ui: &Ui) -> Result<(ClusterDiagnostics, ShardCase), CliError> {
    let request_timeout = global.timeout.saturating_sub(INSPECTION_RESERVE).max(global.timeout / 2);
    let consumers_timeout = (global.timeout - request_timeout) * 2 / 3;
    let pins_deadline = tokio::time::Instant::from_std(global.begun) + request_timeout;
    let global = Global { timeout: request_timeout, ..global.clone() };
    let client = find::client(
        &global,
        if global.agent.is_some() || global.addr.is_some() { AgentTarget::One } else { AgentTarget::Any },
    )?;
    let mut examination = Examination::read(&client).await.map_err(|e| find::error(e, false));
    if let Ok(examination) = &mut examination {
        let count = examination.check_logs(&client, consumers_timeout, pins_deadline).await;
        if count > 0 {
            ui.warn(
                "consumers_unchecked",
                &format!("the consumers of {count} streams were not checked for deleted records"),
            );
        }
    }
    client.close().await;
    let Examination { picture, shards } = examination?;
    let warn =
        |error: &ClientError| ui.warn("shards_unchecked", &format!("the shards were not checked: {}", error.what()));
    Ok((picture, shards.inspect_err(warn).unwrap_or_default()))
}

/// Requests diagnostics from the agent that holds the lock on the `--data` directory. Returns what it knows about shards.
async fn query_lock_holder(global: &Global, agent: &Descriptor, case: &mut Case, ui: &Ui) -> ShardCase {
    let options = Global {
        addr: Some(agent.addr.clone()),
        certs: global.certs.clone().or_else(|| Some(agent.certs.clone())),
        agent: None,
        ..global.clone()
    };
    match request_diagnostics(&options, ui).await {
        Ok((picture, shards)) => {
            case.picture = Some(picture);
            shards
        }
        Err(error) => {
            case.unreachable =
                Some(ConnectFailure { text: error.message, word: "failed".into(), detail: String::new() });
            ShardCase::default()
        }
    }
}

/// Requests diagnostics from the other members when an agent does not respond. Uses that agent's last known member
/// list, and authenticates with that agent's certificate.
async fn probe(global: &Global, args: &DoctorArgs, case: &mut Case) {
    let Some(local) = &case.local else { return };
    let dir = global.certs.clone().or_else(|| local.certificate.as_ref().map(|own| PathBuf::from(&own.dir)));
    let mut peers: Vec<PeerDiagnostics> = local
        .known
        .iter()
        .map(|(name, node, addr)| PeerDiagnostics {
            node: Some(*node),
            name: name.clone(),
            addr: addr.clone(),
            ..PeerDiagnostics::default()
        })
        .collect();
    let joins = args.join.iter().flat_map(|list| &list.0).map(|addr| PeerDiagnostics {
        name: addr.clone(),
        addr: addr.clone(),
        ..PeerDiagnostics::default()
    });
    peers.truncate(PROBES_MAX.saturating_sub(joins.clone().count()));
    peers.extend(joins);
    peers.truncate(PROBES_MAX);
    let Some(rpc) = dir.as_deref().and_then(rpc_client).filter(|_| !peers.is_empty()) else { return };
    let addrs = peers.iter().map(|peers| peers.addr.clone()).collect();
    let responses = asking::fetch_all(&rpc, addrs, asking::PEER_QUERY_TIMEOUT).await;
    for (peers, response) in peers.iter_mut().zip(responses) {
        match response {
            Ok(diagnostics) => {
                peers.name.clone_from(&diagnostics.name);
                peers.facts = Some(diagnostics);
            }
            Err(trouble) => peers.trouble = Some(trouble),
        }
    }
    case.probes = peers;
}

fn rpc_client(dir: &Path) -> Option<RpcClient> {
    let identity = Arc::new(Identity::load(dir).ok()?);
    RpcClient::new(&identity, env!("CARGO_PKG_VERSION"), 0, Limits::default()).ok()
}

fn object<'a>(diagnosis: &'a Diagnosis, shards: Option<ShardCounts>, stored: &'a StoredShards) -> Report<'a> {
    let catalogs = stored.catalogs.iter().map(|(file, version)| CatalogObject {
        file,
        version: version.as_ref().ok().map(u64::to_string),
        error: version.as_ref().err(),
    });
    Report { diagnosis: DoctorObject::of(diagnosis, shards), catalogs: catalogs.collect() }
}

/// Returns the titles and the evidence of the further findings of `group`, as far as they fit.
fn repetition_lines(group: &FindingGroup<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for finding in &group.others {
        lines.push(finding.title.clone());
        lines.extend(finding.evidence.iter().map(|evidence| format!("  {evidence}")));
    }
    if lines.len() > REPETITION_LINES_MAX {
        return vec![format!("{} more, whose evidence and steps `--format json` shows", group.others.len())];
    }
    lines
}

/// Formats the report: a short summary of the state, then one block for each group of findings.
fn report_lines(diagnosis: &Diagnosis) -> Vec<String> {
    let mark = if diagnosis.is_healthy() { "✓" } else { "✗" };
    let mut lines = Vec::new();
    for (at, line) in diagnosis.headline.iter().enumerate() {
        lines.push(if at == 0 { format!("{mark} {}", printable(line)) } else { format!("  {}", printable(line)) });
    }
    if diagnosis.is_healthy() {
        lines.push("  no problem was found at the agents that answered".into());
    }
    for group in FindingGroup::all(&diagnosis.findings) {
        let finding = group.first;
        let title = finding.title.clone() + &group.suffix();
        if !lines.is_empty() {
            lines.push(String::new());
        }
        lines.push(format!("{}  {}   [{}]", finding.severity, printable(&title), finding.cause.code()));
        let block = |lead: &str, text: &[String], numbered: bool, lines: &mut Vec<String>| {
            for (at, item) in text.iter().enumerate() {
                let lead = if at == 0 { lead } else { LINE_CONTINUATION };
                let number = if numbered { format!("{}) ", at + 1) } else { String::new() };
                lines.push(format!("{lead}{number}{}", printable(item)));
            }
        };
        block(LINE_EVIDENCE, &finding.evidence, false, &mut lines);
        block(LINE_NEXT, &finding.next, true, &mut lines);
        block(LINE_LIKEWISE, &repetition_lines(&group), false, &mut lines);
    }
    lines
}
