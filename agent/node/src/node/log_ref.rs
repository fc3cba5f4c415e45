//! The address of an input, an output or a message that concerns one of an agent's logs.

/// Selects one of the logs of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogRef {
    /// The main log.
    Main,
    /// The shard with this seed: the first eight bytes of its log id.
    Shard(u64),
}
