//! The interface between the Kafka port and the agent.

use crate::gateway::backend::Backend;
use crate::gateway::caller::Caller;
use quorate_client::client::{Client, Failure};
use quorate_protocol::api::RequestKind;

/// What the Kafka port needs from the agent, in addition to what the HTTP API needs.
pub(crate) trait KafkaBackend: Backend {
    /// Decides whether `caller` may make `request`, without making it.
    fn authorize(&self, caller: &Caller, request: RequestKind) -> Result<(), Failure>;

    /// Returns the client through which callers without a token create topics, if there are such callers.
    fn anonymous_admin(&self) -> Option<Client>;
}
