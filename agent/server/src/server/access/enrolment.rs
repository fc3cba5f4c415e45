//! Converts between the frames of `quorate-join/1` and the node's requests for certificates.

use bytes::Bytes;
use quorate_certs::{KeyHash, certificates_to_pem};
use quorate_node::node::{Certified, EnrolCall, JoiningAgent};
use quorate_protocol::access::CredentialId;
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::wire::enrol::{self, Applicant, EnrolRequest, Enrolled};
use quorate_protocol::wire::rpc::Response;
use std::net::SocketAddr;
use std::time::Duration;

/// How long the leader may take. The requester then repeats its request, possibly at another agent.
pub(in crate::server) const TIMEOUT: Duration = Duration::from_secs(5);

/// Decodes the request of a peer that has proven `key`. The error is the response frame.
pub(in crate::server) fn call(
    key: KeyHash,
    addr: SocketAddr,
    frame: &[u8],
) -> Result<(EnrolCall, Option<JoiningAgent>), Bytes> {
    let (EnrolRequest { csr, agent_name }, applicant) =
        enrol::decode_application(frame).map_err(|why| enrol::encode_response(&Err(malformed(why))))?;
    let agent = applicant.map(|Applicant { node, is_namesake }| JoiningAgent { node, is_namesake, addr });
    Ok((EnrolCall { proof: CredentialId(key.to_bytes()), csr, agent_name }, agent))
}

/// Encodes the node's response.
pub(in crate::server) fn response_frame(response: Response) -> Bytes {
    let certified = match response {
        Response::Machine(body) => codec::decode::<Certified>(&body, "certificate from the leader").map_err(malformed),
        Response::Failed(failure) => Err(failure),
        _ => Err(malformed(Malformed("response from the leader"))),
    };
    enrol::encode_response(&certified.map(|Certified { chain, authority }| Enrolled {
        cert_pem: certificates_to_pem(&chain),
        ca_pem: certificates_to_pem(&[authority]),
    }))
}

fn malformed(why: Malformed) -> Failure {
    not_applied(Code::Invalid, why.to_string(), "use the same version of quorate as the cluster")
}
