//! Measures the bounded state of the agent's ports, which the node does not know.

use crate::server::rpc::context::Context;
use quorate_protocol::capacity::TableUsage;

/// Returns the use of each such table, and of the shares that are nearly full.
#[cfg_attr(not(feature = "kafka"), expect(unused_variables, reason = "only the Kafka port has such tables"))]
pub(in crate::server) fn measure(context: &Context) -> Vec<TableUsage> {
    #[cfg(feature = "kafka")]
    if let Some(port) = context.kafka.get().and_then(std::sync::Weak::upgrade) {
        return port.coordinator.tables();
    }
    Vec::new()
}
