//! The leader's queue of operations that operators, clients and leaving agents have requested.
//!
//! Each operation is validated once per tick. The operation's command is written to the log. The autopilot, which
//! manages the Raft group's membership, then executes that command even if the leader changes. The requester gets a
//! response once the operation is complete.

use super::operation::{Operation, OperationKind};
use super::validators::{drain, forget, kafka, leave, rebuild, remove, roles, settings, topics};
use crate::machine::catalog::{Phase, Shard};
use crate::machine::registry::Command;
use crate::node::context::{Context, Requester, Timer};
use crate::node::failures::{
    REJOIN_HINT, REPEAT_HINT, departure_cancelled, not_applied, not_committed, not_leading, still_pending,
    unknown_outcome,
};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use crate::node::queue::{Pending, Queue, Verdict};
use crate::node::report;
use quorate_protocol::api::{Code, Effect, Failure, Operated, Verb};
use quorate_protocol::kafka_names;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{KafkaCreation, KafkaRequest, TopicRequest};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;

/// The maximum number of pending operations on the leader, and that of Kafka clients' requests. Leave requests are exempt.
const PENDING_MAX: usize = 64;
/// The maximum number of settings that one request may change.
const SET_MAX: usize = 64;

type PendingOperation = Pending<Operation>;

#[derive(Debug, Default)]
pub(crate) struct PendingOperations {
    queue: Queue<Operation>,
    /// The drained agents that have finished all their client requests.
    idle_nodes: BTreeSet<NodeId>,
}

impl PendingOperations {
    fn add(&mut self, cx: &mut Context, now: Now, from: (Requester, Mono), kind: Result<OperationKind, Failure>) {
        self.queue.add(cx, now, from, |queue, cx| {
            let kind = kind?;
            // Creations may wait for an agent that is down, and must not keep an operator from removing it.
            let is_kafka = |kind: &OperationKind| {
                matches!(kind, OperationKind::AlterTopic { .. })
                    || matches!(kind, OperationKind::Kafka(request) if !matches!(request, KafkaRequest::Configure(_)))
            };
            let similar = queue.iter().filter(|other| is_kafka(&other.request.kind) == is_kafka(&kind));
            if similar.count() >= PENDING_MAX && !matches!(kind, OperationKind::Leave { .. }) {
                return Err(not_applied(
                    Code::Busy,
                    "too many operator commands are pending at the leader",
                    "retry later",
                ));
            }
            Ok(Operation { kind, voters_before: cx.raft.configuration().voters.clone() })
        });
    }

    /// Queues an operator's command that changes an agent's role. `node` is the node id to which the forwarding agent
    /// resolved `name`.
    pub(super) fn operate(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        (name, node): (String, Option<NodeId>),
        verb: Verb,
    ) {
        let checked = resolve_target(host, cx, &name, node, &verb);
        if let (Ok(node), Verb::Undrain) = (&checked, &verb)
            && cx.state.catalog.content().retiring.contains_key(node)
        {
            self.cancel_departure(cx, *node);
        }
        self.add(cx, now, from, checked.map(|node| OperationKind::Operate { name, node, verb }));
    }

    /// Fails the pending `remove` and `leave` of `node`, which would otherwise start again.
    fn cancel_departure(&mut self, cx: &mut Context, node: NodeId) {
        self.queue.answer(cx, |_, operation| match operation.request.kind {
            OperationKind::Leave { node: it } | OperationKind::Operate { node: it, verb: Verb::Remove { .. }, .. } => {
                (it == node).then(|| Err(departure_cancelled()))
            }
            _ => None,
        });
    }

    /// Queues an agent's request to leave. A leaving agent retries repeatedly, so the new request replaces any earlier
    /// one from the same agent.
    pub(super) fn leave(&mut self, cx: &mut Context, now: Now, from: (Requester, Mono), node: NodeId) {
        self.queue.discard(|it| matches!(it.kind, OperationKind::Leave { node: other } if other == node));
        self.add(cx, now, from, Ok(OperationKind::Leave { node }));
    }

    /// Queues an operator's request to permanently remove all failed nodes with this name.
    pub(super) fn forget(&mut self, host: &Host, cx: &mut Context, now: Now, from: (Requester, Mono), name: String) {
        let group = Group::new(host, cx, now);
        let nodes = forget::nodes_named(&group, &name);
        if nodes.is_empty() {
            let answer = forget::forgotten(&group, &name);
            return cx.respond(from.0, answer);
        }
        self.add(cx, now, from, Ok(OperationKind::Forget { name, nodes }));
    }

    /// Queues a change of autopilot settings, or returns the current settings if `set` is empty.
    pub(super) fn configure(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        set: Vec<(String, String)>,
    ) {
        if set.is_empty() {
            let answer = settings::answer(host, cx);
            return cx.respond(from.0, Ok(answer));
        }
        let checked = if set.len() > SET_MAX {
            Err(not_applied(Code::Busy, "too many settings are being changed", "retry later"))
        } else {
            settings::with_changes(host, cx, &set).map(drop)
        };
        self.add(cx, now, from, checked.map(|()| OperationKind::Configure { set }));
    }

    /// Queues the creation, change or deletion of a topic, or lists topics at once.
    pub(super) fn topics(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        from: (Requester, Mono),
        request: TopicRequest,
    ) {
        let kind = match request {
            TopicRequest::List { filter, .. } => {
                let listed = report::topics(host, cx.state.catalog.content(), &filter);
                return cx.respond(from.0, listed.map(LeaderResponse::from));
            }
            TopicRequest::Create { name, options, nonce } => {
                let checked = options.check(&kafka_names::native(&name));
                checked.map(|()| OperationKind::CreateTopic { name, options, nonce })
            }
            TopicRequest::Delete { name, first_shard } => Ok(OperationKind::DeleteTopic { name, first_shard }),
            TopicRequest::Alter { name, first_shard, change } => {
                Ok(OperationKind::AlterTopic { name, first_shard, change })
            }
            TopicRequest::Kafka(request) => kafka::precheck(&request).map(|()| OperationKind::Kafka(request)),
            TopicRequest::Rebuild { agent: name, shard } => {
                let node = cx.node_named(host, &name).ok_or_else(|| cx.unknown_name(host, &name));
                node.map(|node| OperationKind::Rebuild { name, node, shard })
            }
        };
        self.add(cx, now, from, kind);
    }

    /// Records that a drained agent has finished all its client requests.
    pub(super) fn drained(&mut self, cx: &mut Context, now: Now, node: NodeId) {
        if cx.raft.is_leader() && cx.state.registry.is_draining(node) && self.idle_nodes.insert(node) {
            cx.request_tick(now);
        }
    }

    /// Validates all pending operations, and answers those that are complete, rejected or timed out.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.idle_nodes.retain(|node| cx.state.registry.is_draining(*node));
        if self.queue.is_empty() {
            return;
        }
        if !cx.raft.is_leader() {
            return self.leadership_lost(host, cx);
        }
        let is_ready = cx.is_ready_leader() && cx.is_applied();
        let verdicts: Vec<Verdict> = {
            let group = Group::new(host, cx, now);
            (0..self.queue.len()).filter(|_| is_ready).map(|at| self.validate(&group, at)).collect()
        };
        let mut verdicts = verdicts.into_iter();
        let advance = |cx: &mut Context, operation: &mut PendingOperation| match verdicts.next()? {
            // A command in the log cannot be withdrawn, and is executed once that is safe.
            Verdict::Refused(failure) if operation.is_proposed => operation.follow(cx, Verdict::Wait(failure.what)),
            verdict => operation.follow(cx, verdict),
        };
        self.queue.tick(cx, (now, Timer::Operations), advance, timeout_failure);
    }

    /// Returns the next member registry command to propose, with a description for operators.
    pub(super) fn next_command(&mut self) -> Option<(Command, String)> {
        self.queue.next_command()
    }

    fn validate(&self, group: &Group<'_>, at: usize) -> Verdict {
        let operation = &self.queue[at];
        let (name, node, verb) = match &operation.request.kind {
            OperationKind::Leave { node } => return leave::leave(group, *node, &leaving(&self.queue[..at])),
            OperationKind::Forget { name, nodes } => return forget::forget(group, name, nodes),
            OperationKind::Configure { set } => return settings::configure(group, set),
            OperationKind::CreateTopic { name, options, nonce } => {
                return topics::create(group, (name, *options, *nonce), operation.since);
            }
            OperationKind::DeleteTopic { name, first_shard } => return topics::delete(group, name, *first_shard),
            OperationKind::AlterTopic { name, first_shard, change } => {
                return topics::alter(group, name, *first_shard, change);
            }
            OperationKind::Kafka(request) => return kafka::validate(group, request, operation.since),
            OperationKind::Rebuild { name, node, shard } => {
                return rebuild::rebuild(group, (name, *node), *shard, (operation.since, operation.is_proposed));
            }
            OperationKind::Operate { name, node, verb } => (name.as_str(), *node, verb),
        };
        // An operation that may remove a voter needs up-to-date health information: each voter must have responded
        // since the request arrived, or be known to be unreachable.
        let removes_vote = matches!(verb, Verb::Drain | Verb::Remove { .. } | Verb::Demote { .. });
        if removes_vote && !operation.is_proposed && !group.is_health_known_since(operation.since) {
            return Verdict::wait("the voters to respond");
        }
        let done = || LeaderResponse::Operated(operated(group, operation, name, node));
        let (target, has_transferred) = ((name, node), operation.has_transferred);
        match verb {
            Verb::Drain => drain::drain(group, target, self.idle_nodes.contains(&node), done),
            Verb::Undrain => drain::undrain(group, target, done),
            Verb::Remove { replace_with } => {
                remove::remove(group, target, replace_with.as_deref(), has_transferred, done)
            }
            Verb::Promote { allow_even } => roles::promote(group, target, *allow_even, done),
            Verb::Demote { allow_even } => roles::demote(group, target, *allow_even, has_transferred, done),
            Verb::Unpin => roles::unpin(group, target, done),
        }
    }

    /// Returns the nodes that have requested to leave through this leader.
    pub(super) fn leaving(&self) -> BTreeSet<NodeId> {
        leaving(&self.queue)
    }

    /// Answers all pending operations after this node has lost leadership. The next leader executes the commands that
    /// are in the log. The other operations are dropped.
    pub(super) fn leadership_lost(&mut self, host: &Host, cx: &mut Context) {
        self.idle_nodes.clear();
        let has_left = cx.is_out_of_group(host) && cx.state.registry.has_departed(host.me);
        self.queue.answer(cx, |_, operation| match operation.request.kind {
            OperationKind::Leave { .. } if operation.requester == Requester::Leave && has_left => {
                Some(Ok(LeaderResponse::Removed))
            }
            OperationKind::Forget { .. } => {
                Some(Err(unknown_outcome("the leader changed before the command was finished", REPEAT_HINT)))
            }
            OperationKind::Configure { .. } => Some(Err(unknown_outcome(
                "the leader changed before the settings were committed",
                "check them with `quorate autopilot config`, and set them again if needed",
            ))),
            _ => None,
        });
        self.queue.leadership_lost(cx, |operation| match operation.kind {
            OperationKind::CreateTopic { .. }
            | OperationKind::AlterTopic { .. }
            | OperationKind::DeleteTopic { .. }
            | OperationKind::Rebuild { .. }
            | OperationKind::Kafka(_) => {
                unknown_outcome("the main log lost its leader before the command was finished", REPEAT_HINT)
            }
            _ => Failure { effect: Effect::Unknown, ..not_leading() },
        });
    }
}

fn leaving(operations: &[PendingOperation]) -> BTreeSet<NodeId> {
    let node = |operation: &PendingOperation| match operation.request.kind {
        OperationKind::Leave { node } => Some(node),
        _ => None,
    };
    operations.iter().filter_map(node).collect()
}

/// Resolves the name in an operator's command to a node id. `expected` is the id that the forwarding agent found for
/// the name. Fails if the name now belongs to another node, that is, to another data directory.
fn resolve_target(
    host: &Host,
    cx: &Context,
    name: &str,
    expected: Option<NodeId>,
    verb: &Verb,
) -> Result<NodeId, Failure> {
    let (shown, registry) = (printable(name), &cx.state.registry);
    let removes = matches!(verb, Verb::Remove { .. });
    if let Some(gone) = expected.filter(|node| registry.is_removed(*node)) {
        let what = format!("{shown} was removed from the cluster");
        return if removes { Ok(gone) } else { Err(not_applied(Code::NotFound, what, REJOIN_HINT)) };
    }
    match (cx.node_named(host, name).filter(|node| !registry.has_departed(*node)), expected) {
        (Some(node), Some(expected)) if node != expected => {
            let what = format!("{shown} is node {node} now, but was node {expected} when the command began");
            Err(not_applied(Code::Conflict, what, "check `quorate members`, then repeat the command"))
        }
        (Some(node), _) => Ok(node),
        (None, _) => {
            let removed = registry.forgotten().find(|(node, n)| *n == name && registry.is_removed(*node));
            removed.filter(|_| removes).map(|(gone, _)| gone).ok_or_else(|| cx.unknown_name(host, name))
        }
    }
}

/// Builds the operator's response for a completed operation: the target agent's new role, and the resulting voters.
fn operated(group: &Group<'_>, operation: &PendingOperation, name: &str, node: NodeId) -> Operated {
    let (voters, before) = (&group.status().configuration.voters, &operation.request.voters_before);
    let has_lost_vote = before.contains(&node) && !voters.contains(&node);
    let successor = voters.iter().find(|v| !before.contains(v)).filter(|_| has_lost_vote);
    Operated {
        name: name.to_owned(),
        node: node.get(),
        raft: group.role_name(group.host, node).into(),
        changed: operation.is_proposed,
        present: group.is_present(node),
        heir: successor.map(|n| group.name_of(*n)),
        voters: group.names_of(voters),
        tolerates: group.failures_tolerated(),
        ms: 0,
    }
}

fn timeout_failure(cx: &Context, operation: &PendingOperation) -> Failure {
    let name = match &operation.request.kind {
        OperationKind::Operate { name, .. } => name,
        OperationKind::CreateTopic { name, .. }
        | OperationKind::DeleteTopic { name, .. }
        | OperationKind::Kafka(KafkaRequest::Create(KafkaCreation { name, .. }) | KafkaRequest::Delete { name, .. }) => {
            return topic_timeout(cx, operation, &kafka_names::native(name));
        }
        OperationKind::Rebuild { node, .. } => {
            let is_rebuilt = |(_, shard): (u32, &Shard)| shard.rebuilds.contains_key(node);
            return progress_timeout(operation, cx.state.catalog.content().live_shards().any(is_rebuilt));
        }
        OperationKind::Leave { .. } | OperationKind::Forget { .. } => return still_pending(),
        OperationKind::Configure { .. }
        | OperationKind::AlterTopic { .. }
        | OperationKind::Kafka(KafkaRequest::Configure(_) | KafkaRequest::AlterStream { .. }) => {
            return not_committed(cx.leading.no_space.as_ref(), "the change of the settings");
        }
    };
    let what = match operation.waiting_for.as_str() {
        "" => "the leader did not start it in time".to_owned(),
        waits => format!("still waiting for {waits}"),
    };
    // An earlier request may have begun a removal, which continues once the agent's replicas have moved.
    let is_retiring = matches!(&operation.request.kind, OperationKind::Operate { node, verb: Verb::Remove { .. }, .. }
        if cx.state.catalog.content().retiring.contains_key(node));
    if operation.is_proposed || is_retiring {
        unfinished(name, &what)
    } else {
        not_applied(Code::Late, what, "wait longer with --timeout")
    }
}

fn topic_timeout(cx: &Context, operation: &PendingOperation, name: &str) -> Failure {
    let topic = cx.state.catalog.content().topics.get(name);
    progress_timeout(operation, topic.is_some_and(|topic| topic.phase != Phase::Ready))
}

/// Builds the timeout failure for work on shards. `has_begun` says whether an earlier attempt has begun it.
fn progress_timeout(operation: &PendingOperation, has_begun: bool) -> Failure {
    let waits =
        Some(operation.waiting_for.as_str()).filter(|waits| !waits.is_empty()).unwrap_or("the leader to start it");
    if !operation.is_proposed && !has_begun {
        return not_applied(Code::Late, format!("still waiting for {waits}"), "wait longer with --timeout");
    }
    let hint = "it continues by itself; repeat the command to wait for it, and start or remove any of those agents that are down";
    Failure { code: Code::Unknown, ..unknown_outcome(&format!("it has begun, but is still waiting for {waits}"), hint) }
}

/// Builds the timeout failure for an operation whose command may already be in the log.
pub(super) fn unfinished(name: &str, what: &str) -> Failure {
    let hint = format!(
        "it continues by itself; repeat the command to wait for it, or check {} in `quorate members`",
        printable(name)
    );
    unknown_outcome(&format!("it has begun, but did not finish in time: {what}"), &hint)
}
