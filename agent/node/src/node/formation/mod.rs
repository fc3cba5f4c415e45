//! Cluster formation: this agent bootstraps a log (alone or with others), joins an existing one, or resumes its own.
//!
//! An agent that is configured only to join never bootstraps. A bootstrapping agent with join addresses does so only
//! after all of them have answered without a log. An agent that has seen an existing cluster never bootstraps a new
//! one, even after a restart. The existing cluster may already have acknowledged records.

mod joint_bootstrap;
mod seeds;

use super::context::{Context, ReplicaSignal};
use super::denied::Denied;
use super::io::{Level, Output};
use super::options::Boot;
use crate::bootstrap::{Input, Proposal, Report};
use crate::node::host::Host;
use joint_bootstrap::JointBootstrap;
use quorate_protocol::diagnostics::{FormationDiagnostics, NOT_ADMITTED};
use quorate_raft::{Mono, NodeId, Now, mutant};
use seeds::{PresentAgents, Seeds};
use std::net::SocketAddr;
use std::time::Duration;

/// How long an agent waits for a connection to its last known leader before it tries its join addresses again. All agents
/// of a large cluster lose the leader together, and usually learn of the next one from their neighbours.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which an agent without a log re-evaluates why it is waiting.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An agent logs why it is waiting. This is the interval at which an unchanged reason is logged again. A changed reason
/// is logged after `WAIT_LOG_CHANGED_INTERVAL`.
const WAIT_LOG_REPEAT_INTERVAL: Duration = Duration::from_mins(1);
const WAIT_LOG_CHANGED_INTERVAL: Duration = Duration::from_secs(10);
/// The hint for a `--bootstrap` agent that is waiting for a cluster it has already seen.
const NO_SECOND_BOOTSTRAP_HINT: &str = "; this agent has met the cluster of the others, so it creates none of its own in spite of --bootstrap: start one of them, or, if they are gone for good, start this agent with an empty data directory";
/// Maximum number of join addresses in a diagnostics response.
const SEEDS_REPORTED_MAX: usize = 64;

/// Drives bootstrapping and joining until this agent belongs to a log, and dials the join addresses whenever members
/// are missing.
#[derive(Debug)]
pub(crate) struct Formation {
    seeds: Seeds,
    joint_bootstrap: JointBootstrap,
    /// The time at which this agent bootstraps a log, unless it discovers an existing one first.
    bootstrap_at: Option<Mono>,
    /// Whether the agent searches its join addresses for members before it bootstraps.
    searches_first: bool,
    /// The last logged reason for waiting, and the time at which it was logged.
    last_wait_logged: Option<(String, Mono)>,
    next_wait_check: Mono,
    /// Since when the last known leader has not been connected.
    leader_missing_since: Option<Mono>,
}

/// An operator-facing explanation of why an agent without a leader is waiting.
#[derive(Debug)]
pub(crate) struct WaitReason {
    pub(crate) text: String,
    /// The machine-readable reason, such as `name_held`, if the other agents reject this agent. See
    /// [`Denied::word_of`].
    pub(crate) refused: Option<&'static str>,
}

impl Formation {
    pub(crate) fn restore(host: &Host, boot: &Boot, now: Mono) -> Self {
        let (options, formation) = (&host.options, &host.options.formation);
        let known = boot.known.iter().map(|known| (known.addr, known.node, known.name.clone()));
        let seeds = Seeds::new(&formation.seeds, known, now);
        let is_interrupted = boot.is_interrupted_bootstrap();
        let has_met_log = host.has_seen_log && !mutant!(MetLogForgotten);
        let belongs = boot.record.bootstrap_vote.is_some() || boot.meta.log_id.is_some() || has_met_log;
        let bootstrap_at = if is_interrupted {
            // The agent had already decided to bootstrap before it crashed.
            Some(now)
        } else if belongs || !formation.bootstrap {
            None
        } else if seeds.is_empty() {
            Some(now)
        } else {
            Some(now.after(formation.look_for))
        };
        let searches_first = !is_interrupted && !seeds.is_empty() && !formation.look_for.is_zero();
        let joint_bootstrap = JointBootstrap::restore(options, boot, now);
        Self {
            seeds,
            joint_bootstrap,
            bootstrap_at,
            searches_first,
            last_wait_logged: None,
            leader_missing_since: None,
            next_wait_check: now.after(WAIT_CHECK_INTERVAL),
        }
    }

    /// Returns whether all join addresses refer to this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.seeds.are_local()
    }

    /// Returns whether this agent intends to bootstrap a log alone.
    pub(crate) fn will_bootstrap(&self) -> bool {
        self.bootstrap_at.is_some()
    }

    /// Returns the proposal that this agent has voted for, if any. The proposal is to bootstrap a log together with
    /// other agents.
    pub(crate) fn voted_proposal(&self) -> Option<&Proposal> {
        self.joint_bootstrap.protocol.proposal()
    }

    /// Returns whether this agent has voted to bootstrap a log together with other agents, and the outcome is still
    /// undecided. If so, this agent must not join any other log.
    pub(crate) fn is_bound(&self) -> bool {
        self.joint_bootstrap.protocol.is_bound()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Mono> {
        self.joint_bootstrap.protocol.poll_timeout()
    }

    pub(crate) fn timeout(&mut self, cx: &mut Context, now: Now) {
        self.joint_bootstrap.timeout(cx, now);
    }

    /// Handles the notification that a bootstrap vote is durable.
    pub(crate) fn on_bootstrap_vote_saved(&mut self, now: Now, change: u64) {
        self.joint_bootstrap.protocol.handle(now.mono, Input::Saved { change });
    }

    /// Handles a bootstrap protocol report from another agent.
    pub(crate) fn on_bootstrap_report(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        report: Box<Report>,
    ) {
        self.joint_bootstrap.on_report(host, cx, now, &self.seeds, node, report);
    }

    /// Cancels the pending bootstrap, because this agent now belongs to a log.
    pub(crate) fn joined_log(&mut self) {
        self.bootstrap_at = None;
    }

    // ---- join addresses ----

    /// Handles the result of resolving the host name of a join address.
    pub(crate) fn resolved(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        name: &str,
        result: Result<Vec<SocketAddr>, String>,
        missing: Vec<String>,
    ) {
        let is_first = self.seeds.has_pending_lookup();
        if let Some(text) = self.seeds.resolved(now.mono, name, result) {
            cx.note(Level::Warn, text);
        } else if let Some(at) = self.bootstrap_at.filter(|_| is_first && self.searches_first) {
            // Extend the search for an existing cluster, so that there is time to contact the newly resolved addresses
            // before bootstrapping.
            self.bootstrap_at = Some(at.max(now.mono.after(host.options.formation.look_for)));
        }
        if !missing.is_empty() {
            self.seeds.set_missing_targets(name, missing);
        }
        cx.request_tick(now);
    }

    pub(crate) fn seed_answered(&mut self, seed: &str, node: NodeId) {
        self.seeds.answered(seed, node);
    }

    pub(crate) fn seed_waits(&mut self, seed: &str) {
        self.seeds.waits(seed);
    }

    pub(crate) fn seed_failed(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        seed: &str,
        why: &str,
        refusal: Option<String>,
    ) {
        // An agent of this founder's own cluster would have proved the token, which ends the founding for good.
        if host.is_provisional && !mutant!(StrangerNeverForgotten) {
            self.seeds.forget_stranger(now.mono, seed);
        }
        if let Some(text) = self.seeds.failed(now.mono, seed, why, refusal) {
            cx.note(Level::Warn, text);
        }
    }

    /// Schedules an early retry of the join addresses, because gossip sees no other member.
    pub(crate) fn retry_seeds_soon(&mut self) {
        self.seeds.reset_backoff();
    }

    // ---- periodic tick ----

    pub(crate) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        if cx.leader(host).is_some() {
            // This agent has a leader, so the cluster has admitted this agent. Earlier rejections are obsolete, even if
            // that leader goes away later.
            self.seeds.forget_refusals();
        }
        let sees_log = cx.view.is_some() || host.peers.up().any(|peer| peer.log_id.is_some());
        host.has_seen_log |= sees_log;
        if let Some(at) = self.bootstrap_at {
            // If several bootstrapping agents see each other, the one with the lowest id bootstraps and the others join
            // it.
            let yields = host.peers.up().any(|p| p.founder && p.node < host.me);
            // A refusal is an answer too. After a lost disk, the cluster holds this agent's name for a while.
            let is_refused = self.seeds.refusal().is_some();
            // An agent that is too old to connect cannot report its log either.
            let may_have_log = self.seeds.has_old_agent() && !mutant!(OldClusterOverlooked);
            if sees_log {
                self.bootstrap_at = None;
                cx.note(
                    Level::Info,
                    "an agent at a join address belongs to a cluster; joining it instead of bootstrapping one",
                );
            } else if now.mono >= at && !yields && !is_refused && !may_have_log && self.unanswered(host).is_empty() {
                self.bootstrap_at = None;
                cx.signal(ReplicaSignal::Bootstrap);
            }
        }
        self.dial_seeds(host, cx, now);
        self.log_wait_reason(host, cx, now);
        self.joint_bootstrap.tick(host, cx, now, &self.seeds);
    }

    /// Describes the join addresses that keep this agent from bootstrapping alone, because a log may exist behind them.
    fn unanswered(&self, host: &Host) -> Vec<String> {
        if !self.searches_first
            || !self.seeds.has_join_addresses()
            || !self.will_bootstrap()
            || mutant!(BootstrapIgnoresSilence)
        {
            return Vec::new();
        }
        // A name may resolve to any number of machines.
        let present = PresentAgents { expect: usize::MAX, ..joint_bootstrap::present_agents(host) };
        self.seeds.unanswered(&present).into_iter().map(|it| it.text).collect()
    }

    /// Dials the join addresses until there is a leader and all Raft group members are connected. One connection is not
    /// enough, for two reasons. First, the agent at another join address may know the new address of an unresponsive
    /// member. Second, joining agents may have found only each other, and still need to find the agent that
    /// bootstrapped the log.
    fn dial_seeds(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if host.lifecycle.is_shut_out {
            return;
        }
        let configuration = cx.raft.configuration();
        let is_missing = configuration.members().into_iter().any(|m| m != host.me && !host.peers.is_up(m));
        let leader = cx.followed_leader(host);
        let is_leader_missing = leader.is_some_and(|leader| leader != host.me && !host.peers.is_up(leader));
        self.leader_missing_since = is_leader_missing.then(|| self.leader_missing_since.unwrap_or(now.mono));
        let timeout = LEADER_TIMEOUT + host.random_delay(host.dial_spread(), 0);
        let is_lost = self.leader_missing_since.is_some_and(|since| now.mono.since(since) >= timeout);
        let has_leader = leader.is_some() && (!is_lost || mutant!(LastLeaderDialledForEver));
        if has_leader && !is_missing && !host.peers.is_empty() {
            return;
        }
        let own = (!has_leader).then_some(host.me);
        let is_connected = |node| host.peers.is_up(node) || (node == host.me && has_leader);
        for seed in self.seeds.due(now.mono, own, is_connected) {
            cx.emit(Output::DialSeed { seed });
        }
    }

    /// Logs what an agent without a log is waiting for, and which flag would end the wait.
    fn log_wait_reason(&mut self, host: &Host, cx: &mut Context, now: Now) {
        // An admitted agent may stay outside a full Raft group indefinitely.
        let is_admitted = !host.peers.is_empty() && cx.view.as_ref().is_some_and(|view| view.waiting.is_none());
        let is_searching = self.bootstrap_at.is_some_and(|at| now.mono < at);
        if cx.log_id.is_some() || is_admitted || is_searching || now.mono < self.next_wait_check {
            return;
        }
        self.next_wait_check = now.mono.after(WAIT_CHECK_INTERVAL);
        let Some(WaitReason { text, .. }) = self.waiting(host, cx) else { return };
        let is_recently_logged = |(logged, at): &(String, Mono)| {
            now.mono.since(*at) < if *logged == text { WAIT_LOG_REPEAT_INTERVAL } else { WAIT_LOG_CHANGED_INTERVAL }
        };
        if self.last_wait_logged.as_ref().is_some_and(is_recently_logged) {
            return;
        }
        self.last_wait_logged = Some((text.clone(), now.mono));
        let hint = match host.options.formation.expect {
            _ if self.refusal(host, cx).is_some() || cx.view.is_some() || self.voted_proposal().is_some() => "",
            _ if self.will_bootstrap() => "",
            _ if host.is_provisional => "; start the others with the same token, --expect and --join",
            0 if self.seeds.is_empty() || host.knows_of_cluster() => "",
            0 => "; to create a new cluster instead, start one agent with --bootstrap",
            _ => {
                "; start the others with the same --expect and --join; to create a new cluster without them, start this agent with --bootstrap instead of --expect and --join"
            }
        };
        cx.note(Level::Info, format!("no log yet: {text}{hint}"));
    }

    // ---- status reporting ----

    /// Returns the reason why the other agents do not admit this agent. Different agents may briefly give different
    /// reasons, so the most recent is used.
    fn refusal(&self, host: &Host, cx: &Context) -> Option<String> {
        self.seeds.refusal().filter(|_| cx.leader(host).is_none()).map(quorate_protocol::limits::printable)
    }

    /// Returns whether this agent is being rejected and has no connected peer.
    pub(crate) fn is_refused(&self, host: &Host, cx: &Context) -> bool {
        self.refusal(host, cx).is_some() && host.peers.is_empty()
    }

    /// Returns what this agent is waiting for, if anything.
    pub(crate) fn waiting(&self, host: &Host, cx: &Context) -> Option<WaitReason> {
        if let Some(why) = self.refusal(host, cx) {
            let refused = Denied::word_of(&why);
            // If all voters were restored from backups, each is rejected as a copy, and none may be wiped.
            let is_copy = matches!(refused, Some("stale" | "copy"));
            let caution = if is_copy { "; run `quorate doctor` first: the others may need this disk" } else { "" };
            return Some(WaitReason { text: format!("{NOT_ADMITTED}: {why}{caution}"), refused });
        }
        if cx.log_id.is_some() {
            let text = "the cluster is being founded, and serves nothing until most of its first agents have stored a new signing key";
            return host.is_founding(&cx.state.access).then(|| WaitReason { text: text.into(), refused: None });
        }
        let text = if let Some(why) = cx.view.as_ref().and_then(|view| view.waiting.as_ref()) {
            format!("not in Raft yet: {}", quorate_protocol::limits::printable(why))
        } else if let Some(why) = self.possible_cluster(host) {
            why
        } else if let Some(protocol_reason) = self.joint_bootstrap.protocol.status().waits {
            let self_only_hint = self.seeds.self_only_names(host.me);
            std::iter::once(protocol_reason).chain(self_only_hint).collect::<Vec<_>>().join("; ")
        } else if let Some(first) = self.unanswered(host).first() {
            format!(
                "the agent creates no log while one may exist at a join address: {first}; start the other agents, or start this one once without --join"
            )
        } else if self.will_bootstrap() {
            "the agent looks for members before it bootstraps a log".into()
        } else if self.seeds.is_empty() && !host.options.formation.bootstrap {
            "the agent waits for a cluster: start one agent with --bootstrap, or this one with --join, or all with --expect"
                .into()
        } else if host.peers.is_empty() {
            let reasons = self.seeds.reasons(host.me).join("; ");
            let why =
                if cx.awaits_log(host) && host.options.formation.bootstrap { NO_SECOND_BOOTSTRAP_HINT } else { "" };
            format!("not connected with an agent at any join address ({reasons}){why}")
        } else if host.knows_of_cluster() && cx.view.is_none() && host.peers.up().all(|peer| peer.log_id.is_none()) {
            "connected only with agents that have no log; the agent waits for a server".into()
        } else {
            "connected; the agent waits for a leader to add it".into()
        };
        Some(WaitReason { text, refused: None })
    }

    pub(crate) fn diagnostics(&self, host: &Host, cx: &Context) -> FormationDiagnostics {
        let waiting = cx.outside_view(host).and_then(|view| view.waiting.clone());
        let possible_cluster = || self.possible_cluster(host).filter(|_| cx.log_id.is_none());
        let expect = u32::try_from(host.options.formation.expect).ok();
        FormationDiagnostics {
            bootstrap: host.options.formation.bootstrap,
            seeds: self.seeds.list().take(SEEDS_REPORTED_MAX).collect(),
            founding: self.will_bootstrap(),
            expect: expect.filter(|n| *n > 0 && cx.log_id.is_none()),
            seen: std::iter::once(host.me)
                .chain(host.peers.up().map(|p| p.node).filter(|node| !cx.boots.is_light(*node)))
                .map(|n| cx.name_of(host, n))
                .collect(),
            waiting: waiting.or_else(possible_cluster).or_else(|| self.joint_bootstrap.protocol.status().waits),
        }
    }

    fn possible_cluster(&self, host: &Host) -> Option<String> {
        let why = joint_bootstrap::possible_cluster(host, &self.seeds)?;
        Some(format!("the agent founds no cluster while one may run at a join address: {why}"))
    }
}
