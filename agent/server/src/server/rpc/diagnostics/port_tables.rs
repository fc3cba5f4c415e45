//! Reports the bounded state and the notices of the agent's ports, which the node does not know.

use crate::server::rpc::context::Context;
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::topics::LogProblem;

/// Returns the use of each such table, and of the shares that are nearly full.
pub(in crate::server) fn measure(context: &Context) -> Vec<TableUsage> {
    let tables = context.backlog.reader_tables().into_iter();
    #[cfg(feature = "kafka")]
    let tables = {
        let port = context.kafka.get().and_then(std::sync::Weak::upgrade);
        tables.chain(port.into_iter().flat_map(|port| port.tables()))
    };
    tables.collect()
}

/// Returns the notice of the Kafka port, if it has one.
#[cfg(feature = "kafka")]
pub(in crate::server) fn notice(context: &Context) -> Option<LogProblem> {
    let text = context.kafka.get()?.upgrade()?.expansion_notice()?;
    let code = Some(quorate_protocol::diagnosis::Cause::LimitCountsExpanded.code());
    Some(LogProblem { shard: 0, agent: context.name.to_string(), code, text })
}

#[cfg(not(feature = "kafka"))]
pub(in crate::server) fn notice(_: &Context) -> Option<LogProblem> {
    None
}
