//! Signs the certificates with which agents serve the HTTP API. They identify no member, so the table does not list them.

use super::keyring::Keyring;
use crate::node::access::verdict::unix_time;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::signing_io::{Certified, Signer};
use quorate_protocol::access::ApiCertificateRequest;
use quorate_protocol::api::{Code, Failure};
use serde_bytes::ByteBuf;

/// The longest lifetime. Browsers reject server certificates that are valid for much more than a year.
const LIFETIME_SECS_MAX: u64 = 365 * 86_400;

/// Signs a certificate for the agent `name`, with the lifetime of agents' certificates. Its DNS names come from the
/// table, never from the request.
pub(super) fn sign(
    group: &Group<'_>,
    (keyring, signer): (&Keyring, &dyn Signer),
    name: &str,
    request: &ApiCertificateRequest,
) -> Result<Certified, Failure> {
    if !(1..=ApiCertificateRequest::IPS_MAX).contains(&request.ips.len()) {
        let what = format!("a certificate needs 1 to {} IP addresses", ApiCertificateRequest::IPS_MAX);
        return Err(not_applied(Code::Invalid, what, "give --api an address"));
    }
    let table = &group.state.access;
    let issuer = table.authority().and_then(|open| Some((open, keyring.secret_of(open)?)));
    let lacks_key = || not_applied(Code::Unavailable, "the leader does not have the signing key", "see its log");
    let (open, secret) = issuer.ok_or_else(lacks_key)?;
    let time = unix_time(group);
    let validity = time..=time.saturating_add_unsigned(table.head().cert_ttl_secs.min(LIFETIME_SECS_MAX));
    let certificate = signer.sign_for_api((open, secret), name, request, &table.head().dns_names, validity);
    let certificate = certificate.map_err(|why| not_applied(Code::Invalid, why, ""))?;
    let chain = [certificate.as_slice()].into_iter().chain(table.links()).map(ByteBuf::from).collect();
    Ok(Certified { chain, authority: open.certificate.clone() })
}
