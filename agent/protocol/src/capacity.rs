//! The list of the stored state that refuses requests when it is full: tables, budgets and id spaces.

use serde::{Deserialize, Serialize};

/// The use from which a table is nearly full.
pub const NEARLY_FULL_PERCENT: u64 = 80;

/// One kind of bounded state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table {
    /// The name in metrics, in findings and on the wire. It never changes.
    pub name: &'static str,
    /// What the table counts, in the plural.
    pub rows: &'static str,
    /// How an operator makes room.
    pub remedy: &'static str,
}

macro_rules! tables {
    ($($table:ident = $name:literal, $rows:literal, $remedy:literal;)+) => {
        impl Table {
            $(
                #[doc = concat!("The ", $rows, ".")]
                pub const $table: Self = Self { name: $name, rows: $rows, remedy: $remedy };
            )+
            /// All tables.
            pub const ALL: &[Self] = &[$(Self::$table),+];
        }
    };
}

tables! {
    // Each log has these.
    CONSUMERS = "consumers", "consumers",
        "drop abandoned consumers and Kafka groups: `quorate consumer drop --idle 7d`";
    PRODUCERS = "producers", "producers",
        "use one producer for each program, not for each run, or forget them sooner: `quorate log remember --producers 1h`";
    IDS = "ids", "idempotency keys",
        "append through a producer, or forget the keys sooner: `quorate log remember --ids 1h`";
    SHORT_LIVED_IDS = "short_lived_ids", "idempotency keys that clients choose for their retries",
        "append in larger batches, or through a producer";
    STREAMS = "streams", "stream names",
        "give short-lived entities a key in a shared stream";
    STREAM_POLICIES = "stream_policies", "retention policies of streams",
        "remove policies: `quorate stream keep NAME --off`";
    KEY_BYTES = "key_bytes", "bytes of keys",
        "delete keys, drop Kafka groups with `quorate consumer drop --idle 7d`, or raise the limit: `quorate kv limit SIZE`";
    LOCKS = "locks", "holders and waiters of locks",
        "release locks, which `quorate locks` lists, or stop Kafka groups, which `quorate locks --store kafka` lists";
    MACHINES = "machines", "state machines",
        "drop unused machines: `quorate machine drop NAME`";
    PINS = "pins", "named pins",
        "remove unused pins: `quorate log unpin NAME`";
    HOLDS = "holds", "retention holds of backups",
        "run fewer backups at a time";
    // Only teams are limited in this.
    STORE_STREAMS = "store_streams", "streams of key-value stores",
        "use existing stores, with a prefix for each purpose";
    // The cluster has one of each.
    CREDENTIALS = "credentials", "keys, tokens and grants",
        "revoke those that `quorate access list` shows and that are no longer needed, and give tokens shorter lifetimes";
    REVOCATIONS = "revocations", "revocations",
        "give tokens and certificates shorter lifetimes: a revocation counts until they expire";
    DNS_NAMES = "dns_names", "DNS names in API certificates",
        "replace names with a wildcard: `quorate ca names`";
    SHARDS = "shards", "shards",
        "delete unused topics: `quorate topic delete NAME`";
    SHARD_REPLICAS = "shard_replicas", "shard replicas",
        "add agents, raise their `shard_replicas_max`, or delete unused topics";
    DELETED_SHARDS = "deleted_shards", "deleted shards that still have a replica",
        "start the agents that are down, or remove them: `quorate remove NAME`";
    SHARD_NUMBERS = "shard_numbers", "shard numbers",
        "create fewer topics: a number is never reused";
    KAFKA_STREAMS = "kafka_streams", "streams that Kafka clients have created as topics",
        "delete unused topics with a Kafka admin client";
    FACT_BYTES = "fact_bytes", "bytes of facts",
        "delete facts: `quorate facts delete KEY`";
    // Each agent has these.
    SERVICES = "services", "services of this agent",
        "remove services with `quorate service remove NAME`, or register them at other agents";
    KAFKA_GROUPS = "kafka_groups", "Kafka groups of this agent",
        "use fewer groups at a time, or serve Kafka's port on more agents";
    KAFKA_MEMBER_BYTES = "kafka_member_bytes", "bytes for members of Kafka groups at this agent",
        "run fewer consumers, subscribe them to fewer topics, or serve Kafka's port on more agents";
    READERS = "readers", "readers of this agent",
        "close readers, or spread them over more agents";
    CLIENT_READERS = "client_readers", "readers that one identity may have at this agent",
        "close readers, spread them over more agents, or give each application a certificate or token with its own name";
}

impl Table {
    /// The tables of which each agent has its own.
    pub const PER_AGENT: &[Self] =
        &[Self::SERVICES, Self::KAFKA_GROUPS, Self::KAFKA_MEMBER_BYTES, Self::READERS, Self::CLIENT_READERS];

    /// Returns the table `name`, unless only a later version has it.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|table| table.name == name)
    }

    /// Describes the use of this table in the main log, by all clients together.
    pub fn usage(self, used: u64, limit: u64) -> TableUsage {
        TableUsage { table: self.name.into(), shard: 0, team: None, used, limit }
    }
}

/// How much of one table, or of one team's share of it, is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableUsage {
    /// The [`Table::name`].
    pub table: String,
    /// The shard's number, or 0 for the main log and for the state outside the logs.
    pub shard: u32,
    /// The team, if this describes a share.
    pub team: Option<String>,
    /// The rows that cannot be evicted.
    pub used: u64,
    /// The use at which requests are refused.
    pub limit: u64,
}

impl TableUsage {
    /// Returns whether the use has reached [`NEARLY_FULL_PERCENT`].
    pub fn is_nearly_full(&self) -> bool {
        is_nearly_full(self.used, self.limit)
    }
}

/// Returns whether `used` has reached [`NEARLY_FULL_PERCENT`] of `limit`. An empty table is never nearly full.
pub fn is_nearly_full(used: u64, limit: u64) -> bool {
    used > 0 && used.saturating_mul(100) >= limit.saturating_mul(NEARLY_FULL_PERCENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_nearly_full_from_four_fifths_on() {
        let cases = [(79, 100), (80, 100), (101, 100), (0, 0), (1, 0)];
        assert_eq!(cases.map(|(used, limit)| is_nearly_full(used, limit)), [false, true, true, false, true]);
    }
}
