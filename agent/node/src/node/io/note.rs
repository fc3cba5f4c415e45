//! The severity and the fields of a log message for the operator.

/// The structured fields of a log message, for programs that parse the agent's output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// The name of the member that the message is about.
    pub member: Option<String>,
    /// The name of the leader.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: Option<u64>,
}

/// The severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// A normal but infrequent event.
    Info,
    /// A problem that is not urgent.
    Warn,
    /// A problem that needs immediate attention.
    Error,
}
