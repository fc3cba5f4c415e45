//! The frames of the ALPN `quorate-join/1`, with which an agent or a client obtains or renews its certificate.
//!
//! ```text
//! request    u8 version (1), then `EnrolRequest` as MessagePack with field names; a joining agent adds `applicant`
//! response   u8 version (1), then `Result<Enrolled, Failure>` as MessagePack with field names
//! inquiry    u8 2; only the holder of a cluster token sends it
//! standing   u8 version (1), then `Standing` as MessagePack with field names
//! ```
//!
//! The request names no credential. The handshake has proven a key: that of a join token, or the requester's present
//! key. The access table says whom that key belongs to.
//!
//! Repeating a request with the same new key is safe, and costs no further use of a token. The code of a failure says
//! whether a repetition can succeed:
//!
//! | code | meaning |
//! |---|---|
//! | `NoQuorum`, `Unknown`, `Busy`, `Unavailable`, `NoSpace` | temporary: repeat the request, also at another agent |
//! | `Conflict` | the name belongs to an agent that is alive, has not been silent for long enough, or is on another machine |
//! | `NotAuthorised` | the token or key is unknown, expired, used up, revoked or already renewed |
//! | `Invalid`, `Refused` | the request is malformed, or the cluster cannot grant it |

use crate::api::Failure;
use crate::codec::{Malformed, decode, encode_named};
use bytes::Bytes;
use quorate_raft::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// The maximum size of a request frame. A CSR for an RSA key of 8,192 bits has less than 3 KiB.
const REQUEST_BYTES_MAX: usize = 4 << 10;
/// The maximum size of a response frame. Six certificates in PEM have less than 6 KiB.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// A request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolRequest {
    /// A PKCS #10 request for the new key, in DER. Only its public key is used.
    #[serde(with = "serde_bytes")]
    pub csr: Vec<u8>,
    /// The requester's name if it is an agent, and `None` if it is a client.
    pub agent_name: Option<String>,
}

/// The words by which a `Conflict` says that the applicant has run beside the holder of the name.
pub const NAMESAKE_PHRASE: &str = "on another machine";

/// What a joining agent says about itself, in the field `applicant` of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// The agent's node id.
    pub node: NodeId,
    /// Whether an earlier refusal has contained [`NAMESAKE_PHRASE`].
    pub is_namesake: bool,
}

/// An [`EnrolRequest`] with its optional field `applicant`.
#[derive(Serialize, Deserialize)]
struct Application {
    #[serde(with = "serde_bytes")]
    csr: Vec<u8>,
    agent_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    applicant: Option<Applicant>,
}

/// An issued certificate, as the contents of the requester's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolled {
    /// `cert.pem`: the new certificate, followed by the last four links between authorities, newest first.
    pub cert_pem: String,
    /// `ca.pem`: the certificate of the authority that has signed the new certificate.
    pub ca_pem: String,
}

/// The frame that asks an agent for its [`Standing`].
pub const INQUIRY: &[u8] = &[2];

/// Whether an agent belongs to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It waits to found one, and has no log.
    NotFounded,
    /// It belongs to a cluster.
    Member {
        /// The id of the cluster. It differs from the token's if the token was added later.
        cluster: [u8; 16],
        /// The id of the main log, if the agent stores that.
        log_id: Option<[u8; 16]>,
    },
}

impl Standing {
    /// Encodes the response to an [`INQUIRY`].
    pub fn encode(&self) -> Bytes {
        encode_frame(self)
    }

    /// Decodes the response to an [`INQUIRY`].
    pub fn decode(frame: &[u8]) -> Result<Self, Malformed> {
        decode_frame(frame, RESPONSE_BYTES_MAX, "response to an inquiry")
    }
}

/// Encodes a request frame, with the field of a joining agent.
#[must_use]
pub fn encode_application(EnrolRequest { csr, agent_name }: EnrolRequest, applicant: Option<Applicant>) -> Bytes {
    encode_frame(&Application { csr, agent_name, applicant })
}

/// Decodes a request frame, with the field of a joining agent.
pub fn decode_application(frame: &[u8]) -> Result<(EnrolRequest, Option<Applicant>), Malformed> {
    let Application { csr, agent_name, applicant } = decode_frame(frame, REQUEST_BYTES_MAX, "enrolment request")?;
    Ok((EnrolRequest { csr, agent_name }, applicant))
}

/// Encodes a response frame.
#[must_use]
pub fn encode_response(response: &Result<Enrolled, Failure>) -> Bytes {
    encode_frame(response)
}

/// Decodes a response frame.
pub fn decode_response(frame: &[u8]) -> Result<Result<Enrolled, Failure>, Malformed> {
    decode_frame(frame, RESPONSE_BYTES_MAX, "enrolment response")
}

fn encode_frame<T: Serialize>(body: &T) -> Bytes {
    [&[VERSION], &encode_named(body)[..]].concat().into()
}

fn decode_frame<T: DeserializeOwned>(frame: &[u8], bytes_max: usize, what: &'static str) -> Result<T, Malformed> {
    match frame.split_first() {
        Some((&VERSION, body)) if frame.len() <= bytes_max => decode(body, what),
        _ => Err(Malformed(what)),
    }
}
