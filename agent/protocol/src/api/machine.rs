//! Commands and queries for a replicated state machine, as clients send them.

use crate::codec::{self, Malformed};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The maximum size of an encoded command, query or response, in bytes.
pub const MACHINE_BODY_BYTES_MAX: usize = 32 << 10;

/// Identifies the commands or queries of one part of the replicated state.
pub trait Protocol {
    /// The number on the wire and in the log. A number is never reused.
    const ID: u16;
}

/// The types of a request that changes the state. The client's certificate must grant the role `append`.
pub trait CommandProtocol: Protocol {
    /// The request.
    type Command: Serialize + DeserializeOwned;
    /// The result of a successful command.
    type Output: Serialize + DeserializeOwned;
    /// The reason why a command changed nothing.
    type Error: Serialize + DeserializeOwned;

    /// Encodes the result of a successful command that needed no log entry.
    fn encode_unwritten(output: Self::Output) -> Vec<u8> {
        codec::encode_named(&Ok::<_, Self::Error>(output))
    }

    /// Decodes the result of a command.
    ///
    /// # Errors
    /// Fails if `bytes` is not such a result.
    fn decode_result(bytes: &[u8]) -> Result<Result<Self::Output, Self::Error>, Malformed> {
        codec::decode(bytes, "response")
    }
}

/// The error of a command that cannot fail.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoError {}

/// The types of a linearizable request that changes nothing. The client's certificate must grant the role `read`.
pub trait QueryProtocol: Protocol {
    /// The request.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Response: Serialize + DeserializeOwned;

    /// Returns an upper bound for the encoded response to `query`. The agent reserves that much memory while the query
    /// is pending, so a query that waits should have a low bound.
    fn response_bytes_max(_query: &Self::Query) -> usize {
        MACHINE_BODY_BYTES_MAX
    }
}

/// An encoded command or query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineRequest {
    /// The [`Protocol::ID`] of the state machine.
    pub machine: u16,
    /// Whether `body` is a query. Otherwise it is a command.
    pub is_query: bool,
    /// The command or query, as MessagePack with field names.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The client's name. The agent fills it in from the certificate.
    #[serde(default)]
    pub client: String,
    /// The memory to reserve for the response, if it is less than the maximum.
    #[serde(default)]
    response_bytes_max: Option<u32>,
    /// Whether an admin sends the command in no client's name. The agent clears this and `client` before it passes the
    /// command on, so the leader need not know the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overrides_owner: bool,
}

impl MachineRequest {
    /// Returns the size of the largest response that the request accepts.
    pub fn response_bytes_max(&self) -> usize {
        MACHINE_BODY_BYTES_MAX.min(self.stated_response_bytes())
    }

    /// Returns the size that the client has stated for the response, which may exceed the maximum.
    pub fn stated_response_bytes(&self) -> usize {
        self.response_bytes_max.filter(|_| self.is_query).map_or(MACHINE_BODY_BYTES_MAX, |bytes| bytes as usize)
    }
}

impl MachineRequest {
    /// Wraps a command of the protocol `P`.
    pub fn command<P: CommandProtocol>(command: &P::Command) -> Self {
        Self {
            machine: P::ID,
            is_query: false,
            body: codec::encode_named(command),
            client: String::new(),
            response_bytes_max: None,
            overrides_owner: false,
        }
    }

    /// Wraps a query of the protocol `P`.
    pub fn query<P: QueryProtocol>(query: &P::Query) -> Self {
        let (body, response_bytes_max) = (codec::encode_named(query), Some(P::response_bytes_max(query) as u32));
        Self { machine: P::ID, is_query: true, body, client: String::new(), response_bytes_max, overrides_owner: false }
    }
}
