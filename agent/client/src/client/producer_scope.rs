//! The namespaces of the names of producers.

use quorate_protocol::append_options::SHARED_SCOPE;

/// The callers for which the name of a producer means the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerScope {
    /// Those with the same name in their certificates.
    Own,
    /// All with an agent's certificate. For any other caller, this is the same as `Own`.
    Shared,
}

impl ProducerScope {
    /// Returns what a request has in place of the caller's name.
    pub(in crate::client) fn claim(self) -> &'static str {
        match self {
            Self::Own => "",
            Self::Shared => SHARED_SCOPE,
        }
    }
}
