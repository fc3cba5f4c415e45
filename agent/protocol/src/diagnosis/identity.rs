//! Rules for node identity: copied data directories, removed nodes, and agent names that two nodes claim. A node is one
//! data directory. The rules never decide which of two copies of a data directory should be kept.

use super::advice::{Directory, join_as_new_node, local_agent, replace_if_safe};
use super::case::CaseView;
use super::humanize::{format_duration, list, path};
use super::{Cause, Finding, Severity};
use crate::diagnostics::{AgentDiagnostics, NOT_ADMITTED, RejectedAgent};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    if let Some(own) = view.own {
        check_own_rejections(view, own, out);
        if own.raft.departed {
            let finding =
                Finding::new(Cause::NodeRemoved, own.name.clone(), "this node was removed from the cluster").isolates();
            let finding = finding.evidence("its log, or another member, says that it left or was removed");
            out.push(add_remedies(view, finding, "", &machine_of(own), &own.data));
        }
    }
    check_peer_registries(view, out);
    check_rejected_peers(view, out);
    check_node_left(view, out);
}

/// Reports the reasons that peers give for rejecting this agent's connections.
fn check_own_rejections(view: &CaseView<'_>, own: &AgentDiagnostics, out: &mut Vec<Finding>) {
    let dials = own.dials.iter().map(|dial| (&dial.seed, &dial.trouble));
    let members = own.members.iter().filter_map(|m| Some((&m.addr, m.trouble.as_ref()?)));
    // Group by rejection reason, because most peers give the same one.
    let mut by_reason: BTreeMap<(Cause, &str, &str), BTreeSet<String>> = BTreeMap::new();
    for (peer, trouble) in dials.chain(members).filter(|(_, trouble)| trouble.word == "closed") {
        let Some(cause) = Cause::of_refusal(&trouble.detail) else { continue };
        let why = trouble.text.strip_prefix(&format!("{peer} refused: ")).unwrap_or(&trouble.text);
        by_reason.entry((cause, &trouble.detail, why)).or_default().insert(peer.clone());
    }
    for ((cause, detail, why), peer) in by_reason {
        let refuse = if peer.len() == 1 { "refuses" } else { "refuse" };
        let peer: Vec<String> = peer.into_iter().collect();
        let finding = Finding::new(cause, own.name.clone(), title(cause, detail, "this agent"))
            .evidence(format!("{} {refuse} it: {why}", list(&peer)))
            .isolates();
        out.push(add_remedies(view, finding, detail, &machine_of(own), &own.data));
    }
    for problem in &own.problems {
        let cause = problem.code.as_deref().and_then(Cause::of);
        if let Some(cause) = cause.filter(|_| view.leader().is_none() && problem.text.starts_with(NOT_ADMITTED))
            && cause.shuts_out()
        {
            let finding = Finding::new(cause, own.name.clone(), title(cause, "", "this agent"));
            let finding = finding.evidence(problem.text.clone()).isolates();
            out.push(add_remedies(view, finding, "", &machine_of(own), &own.data));
        }
    }
}

/// Reports identity conflicts that other agents have recorded for the diagnosed node.
fn check_peer_registries(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(me) = view.node() else { return };
    let name = view.name().unwrap_or_else(|| format!("{me:016x}"));
    let data = view.case.local.as_ref().map(|local| local.data.clone());
    let data = data.or_else(|| view.own.map(|own| own.data.clone())).unwrap_or_default();
    let machine = view.own.map_or_else(|| local_agent(view), machine_of);
    let remedied = |finding, detail: &str| add_remedies(view, finding, detail, &machine, &data);
    for diagnostics in &view.others {
        let reporter = &diagnostics.name;
        if diagnostics.registry.forgotten.contains(&me) {
            let finding =
                Finding::new(Cause::NodeRemoved, name.clone(), "this node was removed from the cluster").isolates();
            let evidence = format!("the log of {reporter} says that node {me:016x} was removed");
            out.push(remedied(finding.evidence(evidence), ""));
        }
        if let Some((_, holder)) = diagnostics.registry.superseded.iter().find(|(node, _)| *node == me) {
            let finding =
                Finding::new(Cause::NodeRemoved, name.clone(), "this node was removed from the cluster").isolates();
            let evidence = format!("the log of {reporter} says that node {holder:016x} has taken its name");
            out.push(remedied(finding.evidence(evidence), ""));
        }
        let boot = view.own.map(|own| own.boot).or_else(|| view.case.local.as_ref().map(|local| local.boot));
        let known = diagnostics.members.iter().find(|member| member.node == me).map_or(0, |member| member.boot);
        if let Some(boot) = boot.filter(|boot| *boot > 0 && known > *boot) {
            let finding = Finding::new(
                Cause::DirectoryCopied,
                name.clone(),
                title(Cause::DirectoryCopied, "stale", "this agent"),
            )
            .evidence(format!(
                "{reporter} has seen start number {known} of this node, but this directory has counted only {boot} starts"
            ))
            .isolates();
            out.push(remedied(finding, "stale"));
        }
        let holder = diagnostics.registry.holders.iter().find(|(held, node, _)| *held == name && *node != me);
        let is_new = view.log_id().is_none();
        if let Some((_, node, _)) = holder.filter(|_| is_new) {
            let finding = Finding::new(Cause::NameHeld, name.clone(), title(Cause::NameHeld, "", "this agent"))
                .evidence(format!("the log of {reporter} says that node {node:016x} has the name {name}"))
                .isolates();
            out.push(remedied(finding, ""));
        }
    }
}

/// Reports the peers that the responding agents have rejected.
fn check_rejected_peers(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    // Group by rejected peer and reason, because most agents reject a peer for the same reason.
    let mut by_reason: BTreeMap<(Cause, &str, &str), (&RejectedAgent, Vec<String>)> = BTreeMap::new();
    for diagnostics in view.all() {
        for rejected in &diagnostics.strangers {
            let Some(cause) = Cause::of_refusal(&rejected.detail) else { continue };
            let is_own = view.node() == Some(rejected.node) && view.name().as_ref() == Some(&rejected.name);
            // Skip cases in which the rejected peer is the diagnosed agent. The checks for that agent already cover
            // them.
            if is_own && (view.own.is_none() || out.iter().any(|f| f.cause == cause && f.about == rejected.name)) {
                continue;
            }
            let (newest, rejected_by) =
                by_reason.entry((cause, &rejected.name, &rejected.why)).or_insert_with(|| (rejected, Vec::new()));
            rejected_by.push(view.subject(diagnostics));
            if rejected.ago_ms < newest.ago_ms {
                *newest = rejected;
            }
        }
    }
    for ((cause, about, why), (rejected, rejected_by)) in by_reason {
        let RejectedAgent { addr, node, ago_ms, detail, .. } = rejected;
        let finding = Finding::new(cause, about, title(cause, detail, &format!("an agent {about}")))
            .severity(Severity::Error)
            .evidence(format!(
                "{} refused {about} at {addr} (node {node:016x}), last {} ago: {why}",
                list(&rejected_by),
                format_duration(*ago_ms)
            ))
            .explains(*node);
        out.push(add_remedies(view, finding, detail, &format!("{about} ({addr})"), ""));
    }
}

/// Reports an agent or a data directory whose node has left the cluster.
fn check_node_left(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    if let Some(own) = view.own
        && let Some(problem) = own.problems.iter().find(|problem| problem.code == Some(Cause::NodeLeft.code()))
    {
        let finding = Finding::new(Cause::NodeLeft, &own.name, Cause::NodeLeft.title()).evidence(problem.text.clone());
        return out.push(finding.next("to see the state of the cluster, ask another agent").isolates());
    }
    let Some(local) = view.left_directory() else { return };
    let last = local.left.last().cloned().unwrap_or_default();
    let (certs, token) = if view.has_own_authority { ("", ", with a new token") } else { (" --certs DIR", "") };
    out.push(
        Finding::new(Cause::NodeLeft, local.data.clone(), "this node has left the cluster")
            .evidence(format!("its data was moved to {}/{last}", local.data))
            .next(format!(
                "to join again as a new node{token}: `quorate agent --data {}{certs} --join HOST:PORT`",
                path(&local.data)
            )),
    );
}

fn title(cause: Cause, detail: &str, subject: &str) -> String {
    match (cause, detail) {
        (Cause::DirectoryCopied, "stale") => format!("the data directory of {subject} is a copy or an old backup"),
        (Cause::DirectoryCopied, _) => format!("another agent uses a copy of the data directory of {subject}"),
        (Cause::NodeRemoved, _) => format!("{subject} was removed from the cluster"),
        (Cause::NameHeld, "name_kept") => {
            format!("the name of {subject} belongs to a node that was recently active")
        }
        (Cause::NameHeld, _) => format!("the name of {subject} belongs to another node"),
        (Cause::ProgramTooOld, _) => format!("the program of {subject} is too old for the log"),
        (cause, _) => format!("{}: {subject}", cause.title()),
    }
}

/// Names an agent by its address too, because a copy or a successor has the same name.
fn machine_of(diagnostics: &AgentDiagnostics) -> String {
    format!("{} ({})", diagnostics.name, diagnostics.advertise)
}

/// Adds the steps for the rejected agent `agent`, whose data directory is `data`.
fn add_remedies(view: &CaseView<'_>, finding: Finding, detail: &str, agent: &str, data: &str) -> Finding {
    let name = finding.about.clone();
    match (finding.cause, detail) {
        (Cause::DirectoryCopied, _) => {
            let finding = finding.next(format!(
                "if the cluster has another agent with this node key, keep that one, and stop {agent}: `quorate members {name}` on a member shows the address in use"
            ));
            replace_if_safe(view, finding, "to let it join anyway, ", &Directory { agent, data, node: None })
        }
        (Cause::NameHeld, "name_kept") => finding
            .next("wait: the name is free when the other node has been silent for 30 s")
            .discards(
                &format!("the former {name}"),
                format!("or, if the former disk of {name} is lost for good, remove its node at once: `quorate forget {name}`"),
            ),
        (Cause::NameHeld, _) => {
            let rename = if view.has_own_authority {
                format!("if both should run, {agent} needs another --name, with a new --data and a new token")
            } else {
                format!("if both should run, give {agent} another name: `quorate certs issue agent OTHER-NAME --out OUT`, then start it with --certs OUT/OTHER-NAME")
            };
            finding
                .next(format!("stop one of the two agents: `quorate members {name}` on a member shows the address of the one that has the name"))
                .next(rename)
        }
        (Cause::ProgramTooOld, _) => super::levels::add_upgrade_steps(finding),
        // A removed node never returns, whatever its disk holds.
        _ => finding
            .discards(&name, join_as_new_node(view, agent, data))
            .next("keep the old directory until you have checked that the cluster has all records that you need"),
    }
}
