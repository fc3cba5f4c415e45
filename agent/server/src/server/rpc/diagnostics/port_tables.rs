//! Measures the bounded state of the agent's ports, which the node does not know.

use crate::server::rpc::context::Context;
use quorate_protocol::capacity::TableUsage;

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
