//! Measures the bounded state of which the cluster or the agent has only one.

use crate::machine::kafka_names::CREATED_MAX;
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::access::{DNS_NAMES_MAX, REVOCATIONS_MAX, ROWS_MAX};
use quorate_protocol::capacity::{Table, TableUsage};
use quorate_protocol::services::SERVICES_MAX;
use quorate_protocol::shared_facts::{FACTS_BYTES_MAX, Facts};
use quorate_protocol::topics::{CLUSTER_SHARDS_MAX, TOMBSTONES_MAX};

/// Returns the use of each such table. `now_secs` is the Unix time.
pub(super) fn measure(
    host: &Host,
    main: &Context,
    facts: &Facts,
    own_services: usize,
    now_secs: i64,
) -> Vec<TableUsage> {
    let catalog = host.shards.content();
    let shards = catalog.live_shards().count();
    let mut tables = vec![
        Table::SHARDS.usage(shards as u64, CLUSTER_SHARDS_MAX.into()),
        Table::DELETED_SHARDS.usage((catalog.shards.len() - shards) as u64, TOMBSTONES_MAX as u64),
        Table::SHARD_NUMBERS.usage(catalog.last_shard.into(), u64::from(u32::MAX - 1)),
        Table::KAFKA_STREAMS.usage(main.state.kafka.created_count(), CREATED_MAX),
        Table::FACT_BYTES.usage(facts.bytes() as u64, FACTS_BYTES_MAX as u64),
        Table::SERVICES.usage(own_services as u64, SERVICES_MAX as u64),
    ];
    // Only the leader receives the capacity of every agent.
    if main.raft.is_leader() {
        let reports = &host.shards.reports;
        let held = catalog.live_shards().flat_map(|(_, shard)| &shard.target).filter(|node| reports.contains_key(node));
        let limit = reports.values().map(|report| u64::from(report.replicas_max)).sum();
        tables.push(Table::SHARD_REPLICAS.usage(held.count() as u64, limit));
    }
    if let Some(access) = &host.access {
        tables.extend([
            Table::CREDENTIALS.usage(access.row_count(now_secs) as u64, ROWS_MAX as u64),
            Table::REVOCATIONS.usage(access.revocation_count(now_secs) as u64, REVOCATIONS_MAX as u64),
            Table::DNS_NAMES.usage(access.head().dns_names.len() as u64, DNS_NAMES_MAX as u64),
        ]);
    }
    tables
}
