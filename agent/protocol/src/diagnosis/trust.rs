//! Rules for certificates that are expired, not valid yet, unusable, or from another CA or cluster. The rules check the
//! certificates at both ends of each connection.
//! This module never sees a private key.

use super::advice::{Directory, local_agent, replace_if_safe};
use super::case::CaseView;
use super::foreign::{self, Contact, is_foreign};
use super::humanize::{date, format_duration, path};
use super::{Cause, Finding, Severity};
use crate::diagnostics::{AgentDiagnostics, CertificateDiagnostics, ConnectFailure, MemberDiagnostics, Problem};

/// If a certificate becomes valid more than this many seconds in the future, the local clock is reported as probably
/// wrong. New certificates are backdated by one hour.
const CLOCK_SUSPECT_S: i64 = 3_600;
/// How long before its expiry a certificate causes a warning, in seconds. The warning period is capped at a third of
/// the certificate's lifetime. The same rule exists in `quorate_certs::warns_from`, but that function is not available
/// in every build.
const EXPIRY_WARNING_S: i64 = 30 * 24 * 3_600;

/// How long a certificate error at a join address is reported after the last attempt to connect, in milliseconds.
const SEED_REPORT_MS: u64 = 30_000;

/// Maps the keyword of a certificate rejection to its cause.
pub(super) fn cause_of(detail: &str) -> Option<Cause> {
    Some(match detail {
        "expired" | "cert_expired" => Cause::CertificateExpired,
        "not_yet_valid" => Cause::CertificateNotYetValid,
        "clocks_differ" => Cause::ClockOff,
        "other_authority" => Cause::OtherAuthority,
        "other_cluster" | "cluster_mismatch" => Cause::OtherCluster,
        "revoked" => Cause::CertificateRevoked,
        "no_certificate" | "wrong_role" | "nameless" | "authority_dates" | "broken" => Cause::CertificateUnusable,
        unfit if unfit.starts_with("unfit_") => Cause::CertificateUnusable,
        _ => return None,
    })
}

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let now = view.case.now_us / 1_000_000;
    for diagnostics in view.all() {
        if let Some(certificate) = &diagnostics.certificate {
            let at = diagnostics.clock.wall_us / 1_000_000;
            check_validity_period(
                view,
                &diagnostics.name,
                Some(diagnostics.node),
                certificate,
                at,
                is_own(view, diagnostics),
                out,
            );
            check_expires_soon(view, &diagnostics.name, certificate, at, &diagnostics.problems, out);
        }
    }
    if let Some(local) = view.case.local.as_ref() {
        let name = local.name.clone().unwrap_or_else(|| local.data.clone());
        // An agent that renews its certificate does so when it starts, even after the expiry.
        if let Some(certificate) =
            local.certificate.as_ref().filter(|it| !view.has_own_authority || now < it.not_before)
        {
            check_validity_period(view, &name, local.node, certificate, now, true, out);
            check_expires_soon(view, &name, certificate, now, &[], out);
        }
        let is_expired = |trouble: &&ConnectFailure| view.has_own_authority && trouble.detail == "authority_dates";
        if let Some(trouble) = local.certificate_trouble.as_ref().filter(is_expired) {
            // Every connection fails for this reason, so the other rules would only report its effects.
            return out.push(expired_authority(&name, &local.data, trouble));
        }
        if let Some(trouble) = &local.certificate_trouble {
            let cause = cause_of(&trouble.detail).unwrap_or(Cause::CertificateUnusable);
            let dir = local.certificate.as_ref().map(|certificate| certificate.dir.as_str()).unwrap_or_default();
            let finding = Finding::new(cause, name.clone(), format!("{}: {name}", cause.title()));
            let (owner, agent) = (local.name.as_deref().unwrap_or("this agent"), local_agent(view));
            let finding = add_remedies(view, finding.evidence(trouble.text.clone()).isolates(), cause, owner, dir);
            let finding = add_new_identity(view, finding, &Directory { agent: &agent, data: &local.data, node: None });
            // Without a certificate, the doctor cannot ask the other voters, so the operator must.
            let is_undecided = view.has_own_authority && view.known_leader().is_none();
            out.push(if is_undecided && cause == Cause::CertificateUnusable {
                finding
                    .next("if the files cannot be repaired and `quorate status` on another voter shows a leader: start the agent on this machine with a new data directory, --join and a cluster token, or a token from `quorate token create agent`")
                    .next(format!("if they cannot be repaired and this is the only voter: on this machine, move its directory `identity` away and run `quorate recover --data {}`", path(&local.data)))
            } else {
                finding
            });
        }
    }
    for diagnostics in view.all() {
        check_connections(view, diagnostics, out);
    }
    check_probes(view, out);
}

fn expired_authority(name: &str, data: &str, trouble: &ConnectFailure) -> Finding {
    Finding::new(Cause::CertificateExpired, name, format!("the certificate authority has expired, so {name} cannot connect"))
        .evidence(trouble.text.split(';').next().unwrap_or_default())
        .isolates()
        .next("check the clock: `date -u`; correct it with NTP if it is wrong")
        .next(format!(
            "if it is right: stop all agents, and run `quorate recover --data {}` on one voter, which creates a new authority; the others then join again",
            path(data)
        ))
}

fn is_own(view: &CaseView<'_>, diagnostics: &AgentDiagnostics) -> bool {
    view.own.is_some_and(|own| std::ptr::eq(own, diagnostics))
}

/// Checks a certificate's validity period against the clock of the machine that uses the certificate.
fn check_validity_period(
    view: &CaseView<'_>,
    name: &str,
    node: Option<u64>,
    own: &CertificateDiagnostics,
    now: i64,
    isolates: bool,
    out: &mut Vec<Finding>,
) {
    let until = |at: i64| format_duration(now.abs_diff(at).saturating_mul(1_000));
    let (cause, validity) = if now > own.not_after {
        (Cause::CertificateExpired, format!("expired at {}, {} ago", date(own.not_after), until(own.not_after)))
    } else if now < own.not_before {
        (
            Cause::CertificateNotYetValid,
            format!("is not valid before {}, in {}", date(own.not_before), until(own.not_before)),
        )
    } else {
        return;
    };
    let mut finding = Finding::new(cause, name, format!("the certificate of {name} {validity}"))
        .evidence(format!("{} in {}", own.subject, own.dir))
        .evidence(format!("the clock of {name} shows {}", date(now)));
    if cause == Cause::CertificateNotYetValid && own.not_before.saturating_sub(now) > CLOCK_SUSPECT_S {
        finding = finding
            .evidence("a new certificate is valid from one hour before it was made, so that clock is probably wrong");
    }
    finding.explains.extend(node);
    finding.isolates = isolates;
    out.push(add_remedies(view, finding, cause, name, &own.dir));
}

/// Reports a valid certificate that expires soon. The agent's own warning is used too, because only the agent knows
/// whether the issuing CA is about to expire.
fn check_expires_soon(
    view: &CaseView<'_>,
    name: &str,
    own: &CertificateDiagnostics,
    now: i64,
    reported: &[Problem],
    out: &mut Vec<Finding>,
) {
    let code = Some(Cause::CertificateEndsSoon.code());
    let reported = reported.iter().find(|problem| problem.code == code);
    let lifetime = own.not_after.saturating_sub(own.not_before);
    let warns_from = own.not_after.saturating_sub(EXPIRY_WARNING_S.min(lifetime / 3));
    let is_due = now >= warns_from && !view.has_own_authority;
    if !(own.not_before..=own.not_after).contains(&now) || (reported.is_none() && !is_due) {
        return;
    }
    let left = format_duration(own.not_after.abs_diff(now).saturating_mul(1_000));
    let mut finding =
        Finding::new(Cause::CertificateEndsSoon, name, format!("the certificate of {name} expires in {left}"))
            .evidence(format!("{} in {}: valid until {}", own.subject, own.dir, date(own.not_after)));
    if let Some(problem) = reported {
        finding = finding.evidence(format!("{name} says: {}", problem.text));
    }
    out.push(add_remedies(view, finding, Cause::CertificateEndsSoon, name, &own.dir));
}

/// Checks one agent's outgoing and incoming connection failures for certificate errors.
fn check_connections(view: &CaseView<'_>, diagnostics: &AgentDiagnostics, out: &mut Vec<Finding>) {
    // An agent that has left loses its certificate, and its last connections end with that reason.
    let has_left = |member: &MemberDiagnostics| member.state == "left" && !member.connected;
    for member in diagnostics.members.iter().filter(|member| !has_left(member)) {
        let Some(trouble) = &member.trouble else { continue };
        check_rejection(view, diagnostics, (&member.addr, Some(member)), trouble, out);
    }
    for dial in &diagnostics.dials {
        // A complete cluster stops dialing its join addresses, so no success would clear the failure.
        if dial.ago_ms <= SEED_REPORT_MS || diagnostics.raft.leader.is_none() {
            let at_seed = || diagnostics.members.iter().filter(|m| m.addr == dial.seed);
            let is_revoked = dial.trouble.word == "not_trusted" && dial.trouble.detail == "revoked";
            if !at_seed().any(|m| m.connected || is_revoked && has_left(m)) {
                check_rejection(view, diagnostics, (&dial.seed, at_seed().next()), &dial.trouble, out);
            }
        }
    }
    for attempt in &diagnostics.knocks {
        let Some(cause) = cause_of(&attempt.trouble.detail).filter(|_| attempt.trouble.word == "not_trusted") else {
            continue;
        };
        if is_foreign(cause) {
            out.push(add_lockout(view, foreign::calls(view, diagnostics, cause, attempt)));
            continue;
        }
        let known = |m: &&MemberDiagnostics| {
            !m.connected
                && !super::links::is_undialled(diagnostics, m)
                && m.addr.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == attempt.from)
        };
        if cause == Cause::CertificateRevoked && diagnostics.members.iter().filter(known).any(has_left) {
            continue;
        }
        // If exactly one unreachable member has this address, that member probably made the failed connection attempts.
        let mut likely = diagnostics.members.iter().filter(known).filter(|member| !has_left(member));
        let source = likely.next().filter(|_| likely.next().is_none());
        let about = source.map_or_else(|| attempt.from.clone(), |m| m.name.clone());
        // The connection attempts may come from a client with a bad certificate. Such a client does not affect the
        // cluster, so report only a warning.
        let severity = if source.is_some() { cause.severity() } else { Severity::Warning };
        let mut finding = Finding::new(cause, about.clone(), format!("{}: {about}", cause.title()))
            .severity(severity)
            .evidence(format!(
                "{} refused connections from {}: {} times, last {} ago: {}",
                view.subject(diagnostics),
                attempt.from,
                attempt.count,
                format_duration(attempt.ago_ms),
                attempt.trouble.text
            ));
        finding.explains.extend(source.map(|m| m.node));
        out.push(add_remedies(view, finding, cause, &about, ""));
    }
}

/// Adds the other explanation for calls that seem foreign. A locked-out client ends the handshake before it sends its
/// certificate, so the agent cannot distinguish the two.
fn add_lockout(view: &CaseView<'_>, mut finding: Finding) -> Finding {
    if view.has_own_authority && finding.cause == Cause::OtherAuthority {
        finding.title = format!("a client that rotations have locked out, or {}", finding.title);
        let step = "if `quorate access list` marks a client as locked_out, it needs `quorate login` with a new token";
        finding.next.insert(0, step.into());
    }
    finding
}

/// Reports a certificate rejection on an outgoing connection.
fn check_rejection(
    view: &CaseView<'_>,
    diagnostics: &AgentDiagnostics,
    (addr, member): (&str, Option<&MemberDiagnostics>),
    trouble: &ConnectFailure,
    out: &mut Vec<Finding>,
) {
    let (peer, node) = (member.map_or(addr, |m| m.name.as_str()), member.map(|m| m.node));
    let Some(cause) = cause_of(&trouble.detail) else { return };
    let is_own_certificate = match trouble.word.as_str() {
        "they_refused" => true,
        "not_trusted" => false,
        // The peer closed the connection when this agent's certificate expired or was revoked.
        "closed" if matches!(trouble.detail.as_str(), "cert_expired" | "revoked") => true,
        _ => return,
    };
    // Members of one cluster refuse each other after a rotation, if one has not received the new authority in time.
    if cause == Cause::OtherAuthority && view.has_own_authority && view.facts_at(addr).is_some() {
        return;
    }
    let me = &diagnostics.name;
    let about = if is_own_certificate { me.as_str() } else { peer };
    let is_mismatch = is_foreign(cause) || cause == Cause::ClockOff;
    let title = match cause {
        Cause::OtherAuthority => format!("{me} and {peer} have certificates of different authorities (CA)"),
        Cause::OtherCluster => format!("{me} and {peer} have certificates of different clusters"),
        Cause::ClockOff => format!("the clocks of {me} and {peer} differ so much that a certificate counts as invalid"),
        cause => format!("{}: {about}", cause.title()),
    };
    // If the two agents differ in CA, cluster or clock, make the unreachable peer the subject of the finding, so that
    // the mismatch is reported only once.
    let about = if is_mismatch { peer } else { about };
    let mut finding = Finding::new(cause, about, title).evidence(format!(
        "{} connects to {peer}: {}",
        view.subject(diagnostics),
        trouble.text
    ));
    if cause == Cause::OtherCluster && !diagnostics.cluster.is_empty() {
        finding = finding.evidence(format!("{me} belongs to cluster {}", diagnostics.cluster));
    }
    finding.explains.extend(if is_own_certificate && !is_mismatch { Some(diagnostics.node) } else { node });
    if is_mismatch {
        finding.explains.extend(node);
    }
    let has_no_connections = !diagnostics.members.iter().any(|member| member.connected);
    finding.isolates =
        is_own(view, diagnostics) && has_no_connections && (is_own_certificate || is_mismatch || node.is_none());
    let certs = diagnostics.certificate.as_ref().map(|own| own.dir.as_str()).unwrap_or_default();
    if is_foreign(cause) {
        let raft = &diagnostics.raft;
        let member = member.filter(|m| raft.voters.contains(&m.node) || raft.learners.contains(&m.node));
        if raft.leader.is_some() {
            // The cluster works, and lacks at most this member.
            finding.severity = member.map_or(Severity::Warning, |_| Severity::Error);
        }
        // One foreign address does not explain why the other members are missing.
        finding.isolates &= !raft.member;
        let (has_log, member) = (diagnostics.log_id.is_some(), member.map(|m| m.name.as_str()));
        let contact = Contact { me, certs, data: &diagnostics.data, has_log, member, addr };
        return out.push(foreign::add_steps(view, finding, &contact));
    }
    let finding = add_remedies(view, finding, cause, about, if is_own_certificate { certs } else { "" });
    out.push(match (is_own_certificate, member) {
        (true, _) => {
            let directory = Directory { agent: me, data: &diagnostics.data, node: Some(diagnostics.node) };
            add_new_identity(view, finding, &directory)
        }
        (false, Some(_)) => add_new_identity(view, finding, &Directory { agent: peer, data: "", node }),
        (false, None) => finding,
    });
}

/// Reports certificate errors from direct requests to peers. When the diagnosed agent is not running, its peers are
/// queried directly, with the certificate that the agent would use.
fn check_probes(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(local) = view.case.local.as_ref() else { return };
    let me = local.name.clone().unwrap_or_else(|| local.data.clone());
    let dir = local.certificate.as_ref().map(|own| own.dir.as_str()).unwrap_or_default();
    for response in &view.case.probes {
        let Some(trouble) = response.trouble.as_ref().filter(|t| t.word == "not_trusted" || t.word == "they_refused")
        else {
            continue;
        };
        let Some(cause) = cause_of(&trouble.detail) else { continue };
        let is_own_certificate = trouble.word == "they_refused" && !is_foreign(cause);
        let about = if is_own_certificate { me.clone() } else { response.name.clone() };
        let mut finding =
            Finding::new(cause, about.clone(), format!("{}: between {me} and {}", cause.title(), response.name))
                .evidence(format!(
                    "this command connected to {} with the certificate of {me}: {}",
                    response.addr, trouble.text
                ));
        finding.explains.extend(response.node);
        out.push(if is_foreign(cause) {
            let (has_log, member) = (local.log_id.is_some(), response.node.map(|_| response.name.as_str()));
            let contact = Contact { me: &me, certs: dir, data: &local.data, has_log, member, addr: &response.addr };
            foreign::add_steps(view, finding, &contact)
        } else {
            add_remedies(view, finding, cause, &about, if is_own_certificate { dir } else { "" })
        });
    }
}

/// Adds the last resort for an unusable certificate of the cluster's own authority, which is part of `directory`.
fn add_new_identity(view: &CaseView<'_>, finding: Finding, directory: &Directory<'_>) -> Finding {
    if view.has_own_authority && (finding.cause == Cause::CertificateUnusable || is_foreign(finding.cause)) {
        return replace_if_safe(view, finding, "if the files cannot be repaired, ", directory);
    }
    finding
}

fn add_remedies(view: &CaseView<'_>, finding: Finding, cause: Cause, name: &str, dir: &str) -> Finding {
    let (is_managed, dir) = (view.has_own_authority, path(dir));
    // The owner of a rejected certificate may be known only by its address.
    let is_address = name.contains(':') || name.parse::<std::net::IpAddr>().is_ok();
    let owner = if is_address || name.contains(' ') { "NAME" } else { name };
    let renew = format!("on the machine that keeps the authority: `quorate certs renew {owner} --out PKI`");
    let replace = format!(
        "copy the files in PKI/{owner} over those in {dir} on the machine of {name}, then run `kill -HUP PID` there (no restart is needed)"
    );
    match cause {
        Cause::CertificateRevoked => finding
            .next("see who revoked it: `quorate access list`")
            .next(format!("stop {name}, or give it a new identity: `quorate explain {}`", cause.code())),
        Cause::CertificateExpired if is_managed => {
            let finding = finding.next(format!(
                "an agent renews it by itself once it reaches a leader: the log of {name} says why it has not"
            ));
            if is_address { finding.next("a client needs `quorate login` with a new token") } else { finding }
        }
        // The agent reports the expiry of its own certificate as an overdue renewal, so this is that of the authority.
        Cause::CertificateEndsSoon if is_managed => {
            finding.next("replace the authority: `quorate ca rotate`; then give HTTP and Kafka clients the new ca.pem")
        }
        Cause::CertificateNotYetValid if is_managed => finding
            .next("compare the clocks: `date -u` on both machines; correct the wrong one with NTP")
            .next(format!("if they are right, keep {name} running: it replaces the certificate after a minute")),
        Cause::CertificateUnusable | Cause::OtherAuthority | Cause::OtherCluster if is_managed => {
            let finding =
                finding.next(format!("list the faults: `quorate certs verify {dir}` on the machine of {name}"));
            if is_address { finding.next("a client needs `quorate login` with a new token") } else { finding }
        }
        Cause::CertificateExpired | Cause::CertificateEndsSoon => {
            finding.next(renew).next(replace).next(format!("to see the certificate: `quorate certs inspect {dir}`"))
        }
        Cause::CertificateNotYetValid => finding
            .next("compare the clocks: `date -u` on both machines; correct the wrong one with NTP")
            .next(renew)
            .next(replace),
        Cause::ClockOff => {
            finding.next("compare the clocks: `date -u` on both machines; correct the wrong one with NTP")
        }
        _ => finding.next(format!("list the faults: `quorate certs verify {dir}`")).next(renew).next(replace),
    }
}
