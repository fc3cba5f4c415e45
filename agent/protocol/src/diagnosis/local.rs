//! Rules for a data directory whose agent does not respond. The rules report what prevents an agent from running with
//! that directory.
//! This module never opens the directory.

use super::advice::{Directory, local_agent, replace_if_safe};
use super::case::CaseView;
use super::humanize::{list, path};
use super::{Cause, Finding};
use std::path::Path;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(local) = view.case.local.as_ref() else {
        if let Some(trouble) = &view.case.unreachable {
            let finding = Finding::new(Cause::AgentSilent, "agent", "the agent does not answer");
            out.push(finding.evidence(trouble.text.clone()).next("on its machine: `quorate doctor --data DIR`"));
        }
        return;
    };
    let (data, quoted) = (&local.data, path(&local.data));
    let agent = local_agent(view);
    for trouble in &local.troubles {
        let (cause, next) = match trouble.word.as_str() {
            "starting" => continue,
            "permission" => (
                Cause::DirectoryRefused,
                format!(
                    "see who owns the files: `ls -ld {quoted} {quoted}/*`; run this command as the user that runs the agent"
                ),
            ),
            "loose" => (Cause::DirectoryRefused, format!("run: `chmod 700 {quoted}; chmod 600 {quoted}/*.key*`")),
            "foreign" => (
                Cause::DirectoryForeign,
                format!(
                    "put the matching node key back into {data}, or use the certificates of the cluster that its log belongs to"
                ),
            ),
            "restoring" => (
                Cause::DirectoryForeign,
                format!(
                    "repeat the restore: `quorate restore FILE --data {quoted}`; or, to start without the backup, move {data} away on this machine"
                ),
            ),
            "damaged" => (Cause::DamageLost, format!("list the damage: `quorate verify --data {quoted}`")),
            "absent" => (
                Cause::DirectoryRefused,
                "give the --data directory of an agent, or start an agent with this one first".into(),
            ),
            "newer" => (
                Cause::VersionGate,
                "use the version that wrote the directory, or a later one: `quorate --version`".into(),
            ),
            _ => (Cause::DirectoryRefused, format!("list the files: `ls -la {quoted}`")),
        };
        let title = match trouble.word.as_str() {
            "loose" => format!("other users can replace the files in {data}"),
            "restoring" => format!("a restore into {data} was interrupted"),
            _ => format!("{}: {data}", cause.title()),
        };
        let finding = Finding::new(cause, data.clone(), title);
        let finding = finding.evidence(trouble.text.clone()).next(next).isolates();
        let directory = Directory { agent: &agent, data, node: view.node() };
        out.push(match trouble.word.as_str() {
            "loose" => replace_if_safe(view, finding, "if another user may have read the keys, ", &directory),
            "foreign" => replace_if_safe(view, finding, "if they are lost, ", &directory),
            "damaged" => replace_if_safe(view, finding, "then, ", &directory),
            _ => finding,
        });
    }
    if view.own.is_some() || view.left_directory().is_some() {
        return;
    }
    // Until it is renewed, the agent opens no port, and locks its directory only during each attempt.
    let is_expired = local.certificate.as_ref().is_some_and(|it| it.not_after < view.case.now_us / 1_000_000);
    let awaits_renewal = is_expired && view.has_own_authority;
    let with_renewal = |finding: Finding| {
        finding
            .evidence("its certificate has expired; unless the agent has the signing key, it listens only once a leader has renewed that")
            .next("start the voters, and check that they have a leader; the agent then renews its certificate by itself")
            .next("if their addresses have changed, start the agent with --join and one of them")
    };
    let startup = local.troubles.iter().find(|trouble| trouble.word == "starting");
    if let Some(startup) = startup.filter(|_| !awaits_renewal) {
        return out.push(starting(view, &startup.text));
    }
    match (&local.holder, local.locked || startup.is_some()) {
        (None, true) if awaits_renewal => {
            let title = format!("{agent} waits for a new certificate");
            out.push(with_renewal(Finding::new(Cause::CertificateExpired, agent.clone(), title)));
        }
        (_, false) if awaits_renewal => out.push(with_renewal(agent_down(view))),
        (Some((name, pid, addr)), true) => out.push(silent(view, name, *pid, addr)),
        (None, true) => {
            let finding = Finding::new(Cause::DirectoryInUse, data.clone(), format!("another process uses {data}"));
            let finding = finding
                .evidence(format!("{data}/LOCK is locked, but none of your agents on this machine uses the directory"));
            out.push(finding.next(format!("find the process: `fuser -v {quoted}/LOCK`")).next(
                "if it is an agent of another user, or one with another QUORATE_RUNTIME_DIR, ask it with --addr and --certs",
            ));
        }
        (_, false) if local.troubles.iter().any(|t| t.word == "absent" || t.word == "restoring") => {}
        (_, false) => out.push(agent_down(view)),
    }
}

/// Describes an agent that does not listen yet. `reason` is empty during its first attempt to start.
fn starting(view: &CaseView<'_>, reason: &str) -> Finding {
    let name = view.name().unwrap_or_else(|| "the agent".into());
    let mut finding = Finding::new(Cause::AgentSilent, &name, format!("{name} is starting and does not listen yet"));
    finding.explains.extend(view.node());
    match reason {
        "" => finding.evidence("its first attempt to start is in progress").next("ask again in some seconds"),
        _ => finding.evidence(format!("it is waiting: {reason}")).next("resolve that; the agent retries by itself"),
    }
}

fn silent(view: &CaseView<'_>, name: &str, pid: u32, addr: &str) -> Finding {
    let finding = Finding::new(Cause::AgentSilent, name, format!("agent {name} runs but does not answer"))
        .evidence(format!("process {pid} uses the directory, and listens on {addr}"));
    let finding = view.case.unreachable.iter().fold(finding, |finding, trouble| finding.evidence(trouble.text.clone()));
    finding
        .next(format!(
            "look at the state of the process: `ps -o pid,stat,wchan:20,etime -p {pid}` (T: stopped, D: waiting for a disk)"
        ))
        .next(format!("if it is stopped: `kill -CONT {pid}`; if it waits for a disk: repair the disk, then restart the agent"))
}

fn agent_down(view: &CaseView<'_>) -> Finding {
    let Some(local) = view.case.local.as_ref() else {
        return Finding::new(Cause::AgentDown, "agent", "the agent does not run");
    };
    let (data, name) = (&local.data, view.name().unwrap_or_else(|| "the agent".into()));
    let mut finding = Finding::new(Cause::AgentDown, name.clone(), format!("{name} does not run"))
        .evidence(format!("no process has locked {data}/LOCK"));
    match (&local.log_id, local.node) {
        (Some(log), Some(node)) => {
            finding = finding.evidence(format!(
                "the directory belongs to node {node:016x}, log {log}, start number {}, term {}",
                local.boot, local.term
            ));
        }
        _ if local.troubles.iter().any(|trouble| trouble.word == "permission") => {}
        (None, Some(node)) => {
            finding = finding.evidence(format!("the directory belongs to node {node:016x}, which has no log yet"))
        }
        _ => finding = finding.evidence("no agent has used the directory yet, or its files were moved"),
    }
    let answering: Vec<String> = view.others.iter().map(|diagnostics| diagnostics.name.clone()).collect();
    let silent: Vec<String> =
        view.silent.iter().map(|response| format!("{} at {}", response.name, response.addr)).collect();
    if answering.is_empty() && silent.is_empty() && !local.known.is_empty() {
        let known: Vec<String> = local.known.iter().map(|(name, _, addr)| format!("{name} at {addr}")).collect();
        finding = finding.evidence(format!("it knew the members {}; give --certs DIR to ask them", list(&known)));
    } else if !local.known.is_empty() {
        let (answering, silent) = (list(&answering), list(&silent));
        finding = finding.evidence(format!("members that it knew: {answering} answered; {silent} did not answer"));
    }
    let certs = local.certificate.as_ref().map_or("", |own| own.dir.as_str());
    let start = match Path::new(certs).starts_with(data) && !certs.is_empty() {
        true if view.has_own_authority => format!("quorate agent --data {}", path(data)),
        // Any other certificate inside the data directory was generated by `--dev`, and is valid on this machine only.
        true => format!("quorate agent --dev --data {}", path(data)),
        false => format!("quorate agent --data {} --certs {}", path(data), path(certs)),
    };
    finding.next(format!("start the agent: `{start}`; its last log lines say why it ended"))
}
