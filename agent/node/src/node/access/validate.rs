//! Validates the requests about tokens and grants, and answers queries.

use super::revocation;
use super::verdict::{Pending, Request, Verdict, change, check, rejected, unix_time, write};
use crate::machine::access::{AccessCommand, Rejection, Row};
use crate::node::failures::not_leading;
use crate::node::group::Group;
use quorate_protocol::access::{AccessRequest, AccessResponse, AuthorityInfo, CredentialId, Grant, ListPage, RowKey};
use quorate_protocol::limits::printable;
use std::collections::BTreeSet;

/// The approximate size of one page of the list.
const PAGE_BYTES: usize = 128 << 10;
/// An upper bound for the encoded size of a listed row, without the prefix of a grant.
const ROW_BYTES: usize = 512;

pub(super) fn validate(group: &Group<'_>, pending: &Pending) -> Verdict {
    let request = &pending.request;
    match &request.kind {
        AccessRequest::List { after } => Verdict::Done(AccessResponse::List(list(group, after.as_ref()))),
        AccessRequest::Authority => Verdict::Done(AccessResponse::Authority(authority(group))),
        AccessRequest::Share => Verdict::Done(AccessResponse::Share(group.state.access.team_share_percent())),
        &AccessRequest::SetShare(percent) => {
            let what = format!("setting the share of each team to {percent}%");
            apply(group, request, AccessCommand::SetShare(percent), &what, AccessResponse::Share(percent))
        }
        AccessRequest::DnsNames(change) => {
            let head = group.state.access.head();
            let oldest_authority = head.authorities.first().map(|it| it.certificate.clone()).unwrap_or_default();
            let response = AccessResponse::DnsNames { names: head.dns_names.clone(), oldest_authority };
            let what = format!("adding the DNS names {:?} and removing {:?}", change.add, change.remove);
            apply(group, request, AccessCommand::ChangeDnsNames(change.clone()), &what, response)
        }
        AccessRequest::CreateToken(token) => {
            add_token(group, request, token.id, AccessCommand::AddToken(token.clone()))
        }
        AccessRequest::AddClusterToken(token) => {
            add_token(group, request, token.id, AccessCommand::AddClusterToken(*token))
        }
        AccessRequest::Revoke(target) => revocation::revoke(group, pending, target),
        AccessRequest::Rotate { generation } => rotate(group, *generation),
        AccessRequest::ApiCertificate(_) => Verdict::Refused(not_leading()),
        AccessRequest::Grant(it) => grant(group, pending, AccessCommand::Grant(it.encoded()), describe("granting", it)),
        AccessRequest::RemoveGrant(it) => {
            grant(group, pending, AccessCommand::RemoveGrant(it.encoded()), describe("withdrawing from", it))
        }
    }
}

fn list(group: &Group<'_>, after: Option<&RowKey>) -> ListPage {
    let (mut page, mut bytes, now) = (ListPage::default(), 0, unix_time(group));
    for row in group.state.access.rows_after(after) {
        if matches!(&row, Row::Credential(it) if group.state.access.has_expired(it, now)) {
            continue;
        }
        bytes += ROW_BYTES;
        page.credentials.extend(match &row {
            Row::Credential(it) => Some(group.state.access.info_of(it, now)),
            other => other.info(now),
        });
        if let Row::Grant { grant, .. } = &row {
            bytes += grant.prefix.len();
            page.grants.push(grant.clone());
        }
        if bytes >= PAGE_BYTES {
            page.next = Some(row.key());
            break;
        }
    }
    page
}

pub(super) fn authority(group: &Group<'_>) -> Option<AuthorityInfo> {
    let table = &group.state.access;
    let holders: BTreeSet<_> = table.head().holders.values().cloned().collect();
    table.authority().map(|open| AuthorityInfo {
        generation: open.generation,
        certificate: open.certificate.clone(),
        holders: holders.into_iter().collect(),
        departed_holders: group.departed_holders(group.host, table).into_iter().collect(),
        oldest_generation: table.oldest_linked_generation(),
        is_linked: !open.link.is_empty(),
        awaits_second_copy: group.leading.signing_key.awaits_second_copy(&group.group(group.host).0),
    })
}

fn rotate(group: &Group<'_>, generation: u32) -> Verdict {
    match authority(group) {
        None => Verdict::Refused(rejected(&Rejection::OutsideAuthority)),
        Some(open) if open.generation < generation => Verdict::Refused(rejected(&Rejection::OtherAuthority)),
        Some(open) if open.generation == generation => Verdict::Delegated,
        open => Verdict::Done(AccessResponse::Authority(open)),
    }
}

fn add_token(group: &Group<'_>, request: &Request, id: CredentialId, command: AccessCommand) -> Verdict {
    let (table, change) = (&group.state.access, change(group, &request.caller, command));
    // An expired cluster token can be added again.
    let listed = table.credential(&id).filter(|it| !it.is_cluster_token() || it.expires >= change.now);
    match (check(group, &change), listed) {
        (Err(rejection), _) => Verdict::Refused(rejected(&rejection)),
        (Ok(_), Some(listed)) => Verdict::Done(AccessResponse::Token { expires: listed.expires }),
        // It has expired while the response waited for confirmations. Adding it again would restore its uses.
        (Ok(_), None) if request.applied.is_some() => Verdict::Refused(rejected(&Rejection::Expired)),
        (Ok(_), None) => write(change, format!("adding the token {id}, as {} asked", request.caller)),
    }
}

/// Proposes `command` unless it has no effect or was applied, and then answers with `response`.
fn apply(
    group: &Group<'_>,
    request: &Request,
    command: AccessCommand,
    what: &str,
    response: AccessResponse,
) -> Verdict {
    let change = change(group, &request.caller, command);
    match check(group, &change) {
        Err(rejection) if request.applied.is_none() => Verdict::Refused(rejected(&rejection)),
        Ok(true) if request.applied.is_none() => write(change, format!("{what}, as {} asked", request.caller)),
        _ => Verdict::Done(response),
    }
}

fn grant(group: &Group<'_>, pending: &Pending, command: AccessCommand, what: String) -> Verdict {
    apply(group, &pending.request, command, &what, AccessResponse::Granted { has_changed: pending.is_proposed })
}

fn describe(verb: &str, grant: &Grant) -> String {
    let grant = grant.clone().decoded();
    let (team, prefix) = (printable(&grant.team), printable(&grant.prefix));
    let (right, resource) = (grant.right.as_str(), grant.resource.as_str());
    format!("{verb} the team {team} the right to {right} each {resource} that starts with \"{prefix}\"")
}
