//! Gathers the diagnostics that only the I/O layer has: unreachable peers, refused connections and the certificate.
//! Also fetches the diagnostics of other agents.
//!
//! This module only gathers data. It does not evaluate the data, and does not change the agent.

use super::{access, foreign_token};
use crate::config::token::TokenSource;
use crate::server::access::cluster_token::TokenFindings;
use crate::server::reload_refusals::ReloadRefusals;
use quorate_certs::{Date, Identity, Refusal};
use quorate_node::machine::access::AccessTable;
use quorate_node::node::Denied;
use quorate_protocol::access::CredentialId;
use quorate_protocol::api::{RequestKind, ResponseKind, Status};
use quorate_protocol::diagnosis::{Cause, cause_of_answered_join, list};
use quorate_protocol::diagnostics::{
    AgentDiagnostics, CertificateDiagnostics, ClusterDiagnostics, ConnectFailure, FailedInbound, FailedJoin, Problem,
};
use quorate_protocol::log;
use quorate_protocol::topics::LogProblem;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_raft::NodeId;
use quorate_transport::rpc::RpcClient;
use quorate_transport::{DialError, Endpoint, Refused};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Timeout for each other agent's diagnostics response. Short enough for interactive use.
pub const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The round trips of a request on a new connection: two for TLS, one for the Hello and one for the request.
const PEER_QUERY_ROUND_TRIPS: u64 = 4;
/// Maximum number of refused sources, and of failed join addresses, that are tracked.
const TRACKED_FAILURES_MAX: usize = 64;
/// How long a refused connection appears in diagnostics: three times the longest retry interval.
const REFUSAL_RETENTION: Duration = Duration::from_secs(30);
/// How long a handshake that began before a change of the authority may take to fail.
const HANDSHAKE_MARGIN: Duration = Duration::from_secs(1);
/// How often a revoked certificate must be refused to be reported. A removed agent makes a few attempts before it exits.
const REVOKED_ATTEMPTS_MIN: u64 = 4;

struct FailureRecord {
    trouble: ConnectFailure,
    count: u64,
    at: Instant,
    /// The address and port from which the last refused connection came. A failed dial has none.
    source: Option<SocketAddr>,
}

#[derive(Default)]
struct State {
    /// Refused incoming connections, by source IP address and reason.
    refusals: BTreeMap<(String, String), FailureRecord>,
    /// Failed dials by join address. An entry is removed once the address responds.
    dials: BTreeMap<String, FailureRecord>,
    /// Whether `--join` is set. Without it, only the addresses of former peers are dialled.
    has_join_addresses: bool,
    /// The identity in use and its certificate directory.
    identity: Option<(Arc<Identity>, PathBuf)>,
    token: Option<Arc<TokenSource>>,
    token_findings: TokenFindings,
    /// A file that the next start needs, and that is missing.
    file_problem: Option<Problem>,
    /// When the agent last learned of a rotation, or got a certificate from the new authority.
    rotated_at: Option<Instant>,
    reload_refusals: ReloadRefusals,
}

impl State {
    /// Returns whether a rotation explains `refusal`. An agent that has not renewed its certificate yet is rejected by
    /// new clients, and by new agents until they have the access table.
    fn is_due_to_rotation(&self, refusal: &FailureRecord) -> bool {
        refusal.trouble.detail == Refusal::OtherAuthority.code()
            && self.rotated_at.is_some_and(|at| refusal.at < at + HANDSHAKE_MARGIN)
    }
}

/// Records connection failures and the current certificate for diagnostics. Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::server) struct DiagnosticsRecorder(Arc<Mutex<State>>);

impl DiagnosticsRecorder {
    pub(in crate::server) fn new(reload_refusals: ReloadRefusals) -> Self {
        Self(Arc::new(Mutex::new(State { reload_refusals, ..State::default() })))
    }

    pub(in crate::server) fn reload_refusals(&self) -> ReloadRefusals {
        self.state().reload_refusals.clone()
    }

    /// Returns the notices about the agent's own files: a refused reload, and exposed tokens.
    pub(in crate::server) fn file_notices(&self) -> Vec<LogProblem> {
        let (agent, refused, token) = {
            let state = self.state();
            let Some((identity, _)) = &state.identity else { return Vec::new() };
            let agent = identity.subject().name().to_string();
            (agent.clone(), state.reload_refusals.describe(&agent), state.token.clone())
        };
        let exposed = token.iter().flat_map(|token| token.exposed_files());
        let exposed = exposed.map(|file| format!("all users of {agent} can read the token in {}", file.display()));
        let all = refused.map(|text| (Cause::ReloadRefused, text)).into_iter();
        let all = all.chain(exposed.map(|text| (Cause::TokenFileExposed, text)));
        all.map(|(cause, text)| LogProblem { shard: 0, agent: agent.clone(), code: Some(cause.code()), text }).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code panics while holding the lock, and the maps would remain consistent if it did.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the identity used for new handshakes, and its directory.
    pub(in crate::server) fn set_identity(&self, identity: &Arc<Identity>, dir: &Path) {
        self.state().identity = Some((Arc::clone(identity), dir.to_owned()));
    }

    /// Records an identity that was reloaded from the same directory.
    pub(in crate::server) fn identity_renewed(&self, identity: &Arc<Identity>) {
        let mut state = self.state();
        let Some((current, _)) = &mut state.identity else { return };
        // The certificate is followed by the links between authorities, newest first.
        let is_rotated = current.chain().get(1) != identity.chain().get(1);
        *current = Arc::clone(identity);
        if is_rotated {
            state.rotated_at = Some(Instant::now());
        }
        // These callers may have refused the previous certificate. Those of another cluster will call again.
        state.refusals.retain(|(_, detail), _| detail != Refusal::OtherAuthority.code());
    }

    /// Records that the access table has shown a rotation of the authority.
    pub(in crate::server) fn authority_rotated(&self) {
        self.state().rotated_at = Some(Instant::now());
    }

    /// Returns a problem report if the certificate has expired or expires soon, or else if it is not for TLS.
    fn certificate_problem(&self) -> Option<Problem> {
        let identity = Arc::clone(&self.state().identity.as_ref()?.0);
        let Some(expiry) = identity.ends_soon(Date::now()) else {
            return Some(Problem { code: Some(Cause::CertificateNotForTls.code()), text: identity.tls_objection()? });
        };
        let (cause, text) = if expiry.now > expiry.not_after {
            (Cause::CertificateExpired, expiry.to_string())
        } else if identity.renews_at().is_some() && !expiry.authority {
            (Cause::RenewalOverdue, format!("{expiry}, and its automatic renewal has not succeeded"))
        } else {
            (Cause::CertificateEndsSoon, expiry.to_string())
        };
        Some(Problem { code: Some(cause.code()), text })
    }

    /// Records the agent's join token, and logs a warning if it is of another cluster. Call it after `set_identity`.
    pub(in crate::server) fn set_token(&self, token: &Arc<TokenSource>) {
        token.read_if_available();
        self.state().token = Some(Arc::clone(token));
        if let Some(problem) = self.token_problem(None, false) {
            log::warn!("{}", problem.text);
        }
    }

    fn token_problem(&self, table: Option<&AccessTable>, has_leader: bool) -> Option<Problem> {
        // Without a leader, the table may lack the newest authority.
        let table = table.filter(|_| has_leader);
        let state = self.state();
        let of_join_token =
            || foreign_token::problem(&state.token.as_ref()?.get()?, &state.identity.as_ref()?.0, table);
        state.token_findings.problem().or_else(of_join_token)
    }

    pub(in crate::server) fn set_file_problem(&self, problem: Option<Problem>) {
        self.state().file_problem = problem;
    }

    pub(in crate::server) fn token_findings(&self) -> TokenFindings {
        self.state().token_findings.clone()
    }

    /// Returns whether the agent's present certificate is one that it has made from a cluster token.
    pub(in crate::server) fn is_provisional(&self) -> bool {
        self.state().identity.as_ref().is_some_and(|(identity, _)| identity.is_provisional())
    }

    pub(in crate::server) fn set_has_join_addresses(&self, has_join_addresses: bool) {
        self.state().has_join_addresses = has_join_addresses;
    }

    /// Returns a problem if this agent is its cluster's only member, and other clusters answer at its join addresses.
    fn second_cluster_problem(&self, status: &Status) -> Option<Problem> {
        let state = self.state();
        let is_sole_member = status.raft == "leader" && status.voters.len() == 1 && status.learners.is_empty();
        if !is_sole_member || !state.has_join_addresses {
            return None;
        }
        let recent = state.dials.iter().filter(|(_, dial)| dial.at.elapsed() < REFUSAL_RETENTION);
        let (addrs, causes): (Vec<String>, Vec<Cause>) = recent
            .filter_map(|(addr, dial)| Some((addr.clone(), cause_of_answered_join(&dial.trouble)?)))
            .filter(|(_, cause)| matches!(cause, Cause::OtherAuthority | Cause::OtherCluster))
            .unzip();
        let code = Some(causes.first()?.code());
        let text = format!(
            "{} is the only member of its cluster, and its join addresses lead to another cluster at {}",
            status.name,
            list(&addrs)
        );
        Some(Problem { code, text })
    }

    /// Returns an address that has recently refused this agent's data directory as a copy.
    pub(in crate::server) fn refuser_of_copy(&self) -> Option<String> {
        let is_refusal = |dial: &FailureRecord| {
            dial.at.elapsed() < REFUSAL_RETENTION
                && Cause::of_refusal(&dial.trouble.detail) == Some(Cause::DirectoryCopied)
        };
        self.state().dials.iter().find(|(_, dial)| is_refusal(dial)).map(|(addr, _)| addr.clone())
    }

    /// Returns a problem if this agent is the only voter, and a member refuses it as a copy. Such a copy elects itself, so
    /// it does not lack a leader as other refused agents do.
    fn refused_copy_problem(&self, status: &Status) -> Option<Problem> {
        if status.raft != "leader" || status.voters.len() != 1 {
            return None;
        }
        let addr = self.refuser_of_copy()?;
        let text = format!(
            "{} is the only voter, and {addr} refuses its data directory as a copy; the original may acknowledge other records",
            status.name
        );
        Some(Problem { code: Some(Cause::DirectoryCopied.code()), text })
    }

    /// Returns whether the certificate expires soon, or `None` if the agent does not renew it by itself.
    pub(in crate::server) fn is_renewal_overdue(&self) -> Option<bool> {
        let identity = Arc::clone(&self.state().identity.as_ref()?.0);
        identity.renews_at().map(|_| identity.ends_soon(Date::now()).is_some())
    }

    /// Returns the expiry time of the current certificate, in seconds since the Unix epoch.
    pub(in crate::server) fn certificate_expiry(&self) -> Option<i64> {
        self.state().identity.as_ref().map(|(identity, _)| identity.not_after().unix())
    }

    /// Adds a problem to `status` if the certificate has expired or expires soon, if the agent has no access `table`, and
    /// if its token or its join addresses are of another cluster, or it leads as a refused copy. Corrects the cause of
    /// a failed join, which only the I/O layer knows.
    pub(in crate::server) fn fill_status(&self, status: &mut Status, data: &Path, table: Option<&AccessTable>) {
        if let Some(code) = status.codes.iter_mut().flatten().find(|code| **code == Cause::NoJoinAddress.code())
            && let Some(cause) = self.state().dials.values().filter_map(|it| cause_of_answered_join(&it.trouble)).min()
        {
            *code = cause.code();
        }
        let is_leaderless = status.log_id.is_some() && status.leader.is_none();
        let missing =
            (table.is_none() && !self.is_provisional()).then(|| access::table_missing(data, is_leaderless)).flatten();
        let foreign = self.token_problem(table, status.leader.is_some());
        let second = self.second_cluster_problem(status).or_else(|| self.refused_copy_problem(status));
        let file = self.state().file_problem.clone();
        for Problem { code, text } in [self.certificate_problem(), missing, foreign, second, file].into_iter().flatten()
        {
            status.codes.resize(status.problems.len(), None);
            status.problems.push(text);
            status.codes.push(code);
            status.healthy = false;
        }
    }

    /// Records a refused incoming connection.
    pub(in crate::server) fn record_refusal(
        &self,
        from: SocketAddr,
        why: &Refused,
        refusal: Option<&Refusal>,
        times: u64,
    ) {
        let detail = refusal.map_or_else(|| why.code.word().to_owned(), |refusal| refusal.code().to_owned());
        let word = if refusal.is_some() { "not_trusted" } else { "we_refused" };
        let trouble = ConnectFailure { word: word.into(), detail: detail.clone(), text: why.to_string() };
        let key = (from.ip().to_canonical().to_string(), detail);
        record_failure(&mut self.state().refusals, key, trouble, times).source = Some(from);
    }

    /// Records that an agent of this cluster is connected at `addr`, and forgets that it has called with a certificate of
    /// another authority. A new machine does that if it begins to found a cluster before its join addresses answer.
    pub(in crate::server) fn peer_connected(&self, addr: SocketAddr) {
        let is_outdated = |refusal: &FailureRecord| {
            refusal.source == Some(addr) && refusal.trouble.detail == Refusal::OtherAuthority.code()
        };
        self.state().refusals.retain(|_, refusal| !is_outdated(refusal));
    }

    /// Records a failed dial of a join address.
    pub(in crate::server) fn dial_failed(&self, seed: &str, trouble: ConnectFailure) {
        record_failure(&mut self.state().dials, seed.to_owned(), trouble, 1);
    }

    /// Clears the recorded failure of a join address after a successful dial.
    pub(in crate::server) fn dial_succeeded(&self, seed: &str) {
        self.state().dials.remove(seed);
    }

    /// Adds the I/O layer's data to the node's diagnostics.
    pub(in crate::server) fn fill_diagnostics(
        &self,
        diagnostics: &mut AgentDiagnostics,
        endpoint: &Endpoint,
        data: &Path,
        table: Option<&AccessTable>,
    ) {
        diagnostics.bind = endpoint.local_addr().to_string();
        // Report an absolute path, because the client has a different working directory.
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        diagnostics.data = data.display().to_string();
        let stats = endpoint.stats();
        for member in &mut diagnostics.members {
            let Some(node) = NodeId::new(member.node) else { continue };
            member.rtt_us = endpoint.rtt(node).and_then(|rtt| u64::try_from(rtt.as_micros()).ok());
            member.trouble = endpoint.trouble(node).filter(|_| !member.connected).map(|e| trouble(&e));
            for link in stats.links.iter().filter(|link| link.node == node && !link.bulk) {
                member.sent_packets += link.sent_packets;
                member.lost_packets += link.lost_packets;
            }
        }
        if is_read_only(&data) {
            let text = read_only_message(&diagnostics.name);
            // The node misdiagnoses a read-only file system as a full disk, so replace its "disk full" problem.
            diagnostics.problems.retain(|problem| {
                problem.code != Some(Cause::DiskFull.code()) || !is_own_disk_problem(&problem.text, &diagnostics.name)
            });
            diagnostics.problems.push(Problem { code: Some(Cause::DiskReadOnly.code()), text });
        }
        diagnostics.problems.extend(self.certificate_problem());
        diagnostics.problems.extend(self.state().file_problem.clone());
        diagnostics.problems.extend(self.file_notices().into_iter().map(|it| Problem { code: it.code, text: it.text }));
        diagnostics.problems.extend(self.token_problem(table, diagnostics.raft.leader.is_some()));
        let held = self.state().token.as_deref().map(TokenSource::cluster_tokens).unwrap_or_default();
        let listed = table.into_iter().flat_map(AccessTable::cluster_tokens).map(|token| token.id);
        let lacking = listed.filter(|id| held.iter().all(|token| token.key_hash().to_bytes() != id.0));
        if diagnostics.raft.member {
            let code = || Some(Cause::TokenNotHeld.code());
            diagnostics.problems.extend(lacking.map(|id| Problem { code: code(), text: id.to_string() }));
        }
        let is_leaderless = diagnostics.log_id.is_some() && diagnostics.raft.leader.is_none();
        match table {
            Some(table) => diagnostics.problems.extend(access::reused_keys(table)),
            None if self.is_provisional() => {}
            None => diagnostics.problems.extend(access::table_missing(&data, is_leaderless)),
        }
        let ago = |at: Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let state = self.state();
        let refusals = state.refusals.iter().filter(|(_, event)| event.at.elapsed() < REFUSAL_RETENTION);
        let refusals = refusals.filter(|(_, event)| !state.is_due_to_rotation(event));
        let to_refusal = |((from, _), event): (&(String, String), &FailureRecord)| FailedInbound {
            from: from.clone(),
            trouble: event.trouble.clone(),
            count: event.count,
            ago_ms: ago(event.at),
        };
        let identity = state.identity.as_ref().map(|(identity, _)| identity);
        let is_outdated = identity.zip(table).is_some_and(|(identity, table)| predates_rotation(identity, table));
        let is_unexplained = |it: &FailedInbound| !may_follow_rotation(it, diagnostics, is_outdated);
        diagnostics.knocks =
            refusals.map(to_refusal).filter(is_unexplained).filter(|it| is_reportable(it, diagnostics)).collect();
        let dial = |(seed, event): (&String, &FailureRecord)| FailedJoin {
            seed: seed.clone(),
            trouble: event.trouble.clone(),
            ago_ms: ago(event.at),
            count: event.count,
        };
        diagnostics.dials = state.dials.iter().map(dial).collect();
        diagnostics.certificate = state.identity.as_ref().map(|(identity, dir)| certificate(identity, dir));
    }
}

/// Returns whether a failed incoming connection shows a lasting problem of its source. It does not if the revoked
/// certificate is that of this agent.
fn is_reportable(attempt: &FailedInbound, own: &AgentDiagnostics) -> bool {
    let mut troubles = own.members.iter().filter_map(|member| member.trouble.as_ref());
    let is_own = own.raft.departed || troubles.any(|it| it.word == "they_refused" && it.detail == "revoked");
    attempt.trouble.detail != "revoked" || attempt.count >= REVOKED_ATTEMPTS_MIN && !is_own
}

/// Returns whether the cluster has rotated its authority since it issued `identity`.
fn predates_rotation(identity: &Identity, table: &AccessTable) -> bool {
    let key = table.credential(&CredentialId(identity.key_hash().to_bytes())).and_then(|row| row.key());
    key.zip(table.authority()).is_some_and(|(key, open)| key.generation < open.generation)
}

/// Returns whether the caller may belong to this cluster, and trust only an authority that is newer than this agent's
/// certificate. An agent that was paused may not have learned of the rotation yet.
fn may_follow_rotation(attempt: &FailedInbound, own: &AgentDiagnostics, is_outdated: bool) -> bool {
    let was_paused = own.clock.stalled.is_some_and(|(_, ago_ms)| Duration::from_millis(ago_ms) < REFUSAL_RETENTION);
    attempt.trouble.detail == Refusal::OtherAuthority.code() && (is_outdated || was_paused)
}

/// Returns whether the disk problem `text` refers to the agent called `name`.
fn is_own_disk_problem(text: &str, name: &str) -> bool {
    text.starts_with(&format!("the disk of {} has ", quorate_protocol::limits::printable(name)))
}

fn read_only_message(name: &str) -> String {
    let name = quorate_protocol::limits::printable(name);
    format!("the file system of {name} is read-only: the agent accepts no entries, and ends at its next write")
}

#[cfg(unix)]
fn is_read_only(data: &Path) -> bool {
    let stats = rustix::fs::statvfs(data);
    stats.is_ok_and(|stats| stats.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
}

#[cfg(not(unix))]
fn is_read_only(_data: &Path) -> bool {
    false
}

/// Replaces a "disk full" problem in `status` if the real cause is a read-only file system.
pub(in crate::server) fn explain_read_only_disk(status: &mut Status, data: &Path) {
    if !status.space.full || !is_read_only(data) {
        return;
    }
    for (at, text) in status.problems.iter_mut().enumerate().filter(|(_, text)| is_own_disk_problem(text, &status.name))
    {
        *text = read_only_message(&status.name);
        if let Some(code) = status.codes.get_mut(at) {
            *code = Some(Cause::DiskReadOnly.code());
        }
    }
}

fn record_failure<K: Ord + Clone>(
    events: &mut BTreeMap<K, FailureRecord>,
    key: K,
    trouble: ConnectFailure,
    times: u64,
) -> &mut FailureRecord {
    let now = Instant::now();
    if !events.contains_key(&key) && events.len() >= TRACKED_FAILURES_MAX {
        let oldest = events.iter().min_by_key(|(_, event)| event.at).map(|(key, _)| key.clone());
        oldest.and_then(|key| events.remove(&key));
    }
    let first = || FailureRecord { trouble: ConnectFailure::default(), count: 0, at: now, source: None };
    let event = events.entry(key).or_insert_with(first);
    event.trouble = trouble;
    event.count = event.count.saturating_add(times);
    event.at = now;
    event
}

/// Returns the public details of a certificate for diagnostics. No key material is included.
pub(crate) fn certificate(identity: &Identity, dir: &Path) -> CertificateDiagnostics {
    CertificateDiagnostics {
        dir: dir.display().to_string(),
        subject: identity.subject().to_string(),
        not_before: identity.not_before().unix(),
        not_after: identity.not_after().unix(),
    }
}

/// Converts a dial error to its representation in diagnostics.
pub(crate) fn trouble(error: &DialError) -> ConnectFailure {
    let policy = |why: &Refused| Denied::word_of(&why.text).unwrap_or_else(|| why.code.word()).to_owned();
    let (word, detail) = match error {
        DialError::NoAnswer { .. } => ("no_answer", String::new()),
        DialError::NotTrusted { why, .. } => ("not_trusted", why.code().to_owned()),
        DialError::TheyRefused { why, .. } => ("they_refused", why.code().to_owned()),
        DialError::Closed { why, .. } => ("closed", policy(why)),
        DialError::WeRefused { why, .. } => ("we_refused", policy(why)),
        DialError::Version { .. } => ("version", String::new()),
        DialError::OtherNode { .. } => ("other_node", String::new()),
        DialError::Address { .. } => ("address", String::new()),
        DialError::Myself { .. } => ("myself", String::new()),
        _ => ("failed", String::new()),
    };
    ConnectFailure { word: word.into(), detail, text: error.to_string() }
}

/// Concurrently fetches the diagnostics of the other agents listed in `report`. Waits for [`PEER_QUERY_TIMEOUT`],
/// and on slow links up to twice as long.
pub(in crate::server) async fn fetch_from_peers(rpc: RpcClient, report: &mut ClusterDiagnostics) {
    let addrs: Vec<String> = report.others.iter().map(|peer| peer.addr.clone()).collect();
    let rtt_us = report.own.members.iter().filter_map(|member| member.rtt_us).max().unwrap_or(0);
    let transit = Duration::from_micros(rtt_us.saturating_mul(PEER_QUERY_ROUND_TRIPS));
    let results = fetch_all(&rpc, addrs, PEER_QUERY_TIMEOUT + transit.min(PEER_QUERY_TIMEOUT)).await;
    for (peer, result) in report.others.iter_mut().zip(results) {
        match result {
            Ok(diagnostics) => peer.facts = Some(diagnostics),
            Err(trouble) => peer.trouble = Some(trouble),
        }
    }
}

/// Fetches the diagnostics of the agents at `addrs`. The results are in the same order.
///
/// # Cancel safety
/// Cancel safe: it only reads.
pub async fn fetch_all(
    rpc: &RpcClient,
    addrs: Vec<String>,
    limit: Duration,
) -> Vec<Result<AgentDiagnostics, ConnectFailure>> {
    let mut all = JoinSet::new();
    let mut results = vec![Err(failure("the attempt was interrupted".into())); addrs.len()];
    for (at, addr) in addrs.into_iter().enumerate() {
        let rpc = rpc.clone();
        all.spawn(async move {
            let result = tokio::time::timeout(limit, request(&rpc, &addr, limit)).await;
            let text = || format!("no answer from {addr} within {} ms", limit.as_millis());
            let timed_out = || ConnectFailure { word: "no_answer".into(), detail: String::new(), text: text() };
            (at, result.unwrap_or_else(|_| Err(timed_out())))
        });
    }
    while let Some(joined) = all.join_next().await {
        if let Ok((at, result)) = joined {
            results[at] = result;
        }
    }
    results
}

fn failure(text: String) -> ConnectFailure {
    ConnectFailure { word: "failed".into(), detail: String::new(), text }
}

fn unresolved(addr: &str, why: &dyn std::fmt::Display) -> ConnectFailure {
    let text = match addr {
        "" => "its address is unknown".into(),
        _ => format!("{} does not resolve: {why}", quorate_protocol::limits::shown(addr)),
    };
    ConnectFailure { word: "unresolved".into(), detail: String::new(), text }
}

/// Resolves the address of a member. It is empty if this agent has never learned it.
async fn resolve(addr: &str) -> Result<impl Iterator<Item = SocketAddr>, ConnectFailure> {
    quorate_client::resolver::resolve(addr).await.map(Vec::into_iter).map_err(|error| unresolved(addr, &error))
}

/// Fetches the diagnostics of the agent at `addr`.
async fn request(rpc: &RpcClient, addr: &str, limit: Duration) -> Result<AgentDiagnostics, ConnectFailure> {
    let mut last = unresolved(addr, &"it has no address");
    for socket in resolve(addr).await?.take(2) {
        match rpc.connect(socket, limit).await {
            Ok(connection) => return request_diagnostics(&connection).await.map_err(failure),
            Err(error) => last = trouble(&error),
        }
    }
    Err(last)
}

async fn request_diagnostics(connection: &quorate_transport::rpc::RpcConnection) -> Result<AgentDiagnostics, String> {
    let mut stream = connection.open().await.map_err(|e| e.to_string())?;
    let request = Request::Ask(RequestKind::Facts { others: false });
    stream.send(request.encode(1)).await.map_err(|e| e.to_string())?;
    let frame = stream.recv().await.map_err(|e| e.to_string())?.ok_or("the agent closed the stream")?;
    match Response::decode(frame) {
        Ok((1, Response::Answer(ResponseKind::Facts(report)))) => Ok(report.own),
        Ok((_, Response::Failed(failure))) => Err(failure.what),
        _ => Err("the agent does not support this request; compare the versions".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_connections_of_a_removed_agent_are_not_reported() {
        let attempt = |detail: &str, count| {
            let trouble = ConnectFailure { word: "not_trusted".into(), detail: detail.into(), text: String::new() };
            FailedInbound { from: "10.0.0.4".into(), trouble, count, ago_ms: 0 }
        };
        let attempts = [attempt("expired", 1), attempt("revoked", 2), attempt("revoked", 9)];
        let mut own = AgentDiagnostics::default();
        assert_eq!(attempts.each_ref().map(|it| is_reportable(it, &own)), [true, false, true]);
        own.raft.departed = true;
        assert_eq!(attempts.each_ref().map(|it| is_reportable(it, &own)), [true, false, false]);
    }

    #[test]
    fn caller_with_a_newer_authority_is_not_reported_as_foreign() {
        let trouble = ConnectFailure { detail: "other_authority".into(), ..ConnectFailure::default() };
        let attempt = FailedInbound { trouble, ..FailedInbound::default() };
        let mut own = AgentDiagnostics::default();
        assert_eq!([false, true].map(|is_outdated| may_follow_rotation(&attempt, &own, is_outdated)), [false, true]);
        for (ago_ms, is_explained) in [(400, true), (60_000, false)] {
            own.clock.stalled = Some((16_000, ago_ms));
            assert_eq!(may_follow_rotation(&attempt, &own, false), is_explained);
        }
    }

    #[test]
    fn connected_peer_clears_only_its_own_calls_with_another_authority() {
        let recorder = DiagnosticsRecorder::default();
        let caller: SocketAddr = "10.0.0.4:7373".parse().unwrap();
        for refusal in [Refusal::OtherAuthority, Refusal::Revoked] {
            recorder.record_refusal(
                caller,
                &Refused::new(quorate_transport::Code::AuthRequired, ""),
                Some(&refusal),
                1,
            );
        }
        let details = || Vec::from_iter(recorder.state().refusals.values().map(|it| it.trouble.detail.clone()));
        recorder.peer_connected("10.0.0.4:7374".parse().unwrap());
        assert_eq!(details(), ["other_authority", "revoked"]);
        recorder.peer_connected(caller);
        assert_eq!(details(), ["revoked"]);
    }

    #[test]
    fn status_names_the_cause_if_a_join_address_answers() {
        for (word, detail, cause) in [
            ("no_answer", "", Cause::NoJoinAddress),
            ("closed", "busy", Cause::NotAdmitted),
            ("not_trusted", "other_authority", Cause::OtherAuthority),
            ("version", "", Cause::VersionGate),
        ] {
            let status = serde_json::json!({
                "cluster": "c", "log_id": null, "name": "n1", "node": 1, "version": "0", "leader": null, "term": 0,
                "raft": "none", "healthy": false, "voters": [], "learners": [], "tolerates": 0, "first": 0, "next": 0,
                "committed_index": 0, "applied_index": 0, "bytes": 0, "record_bytes_max": 1,
                "problems": ["not connected"], "codes": [Cause::NoJoinAddress.code()],
            });
            let mut status: Status = serde_json::from_value(status).unwrap();
            let recorder = DiagnosticsRecorder::default();
            recorder.dial_failed("a:1", ConnectFailure { word: word.into(), detail: detail.into(), text: "".into() });
            recorder.fill_status(&mut status, Path::new("/data"), Some(&AccessTable::default()));
            assert_eq!(status.codes, [Some(cause.code())], "{word}");
        }
    }

    #[tokio::test]
    async fn unknown_address_is_not_reported_as_dns_failure() {
        let text = async |addr| resolve(addr).await.err().unwrap().text;
        assert_eq!(text("").await, "its address is unknown");
        assert!(text("no-port").await.contains("does not resolve"));
    }
}
