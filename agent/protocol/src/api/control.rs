//! The requests of `quorate join` and `quorate reload`, which the receiving agent serves without its node.

use super::failure::Failure;
use serde::{Deserialize, Serialize};

/// A request about the receiving agent. The response is encoded with field names, in a `MACHINE` frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlRequest {
    /// Connects to the agents at these join addresses. The response is a list of [`Contact`].
    Join(Vec<String>),
    /// Reloads the configuration and the certificates. The response is a [`ReloadReport`].
    Reload,
}

/// The result of one attempt to connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The socket address, or the join address if it does not resolve.
    pub address: String,
    /// The name of the agent that is connected now.
    pub result: Result<String, Failure>,
}

/// The result of a reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReloadReport {
    /// The settings whose new values are in effect, and `certificate` if the agent has a new one.
    pub changed: Vec<String>,
    /// The settings that have changed since the start, and take effect only after a restart.
    pub needs_restart: Vec<String>,
    /// Probable mistakes in the configuration.
    pub warnings: Vec<String>,
    /// Why the agent keeps its old configuration, or an old certificate.
    pub errors: Vec<String>,
}
