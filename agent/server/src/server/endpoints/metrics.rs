//! Defines the agent's metrics and renders them in the Prometheus or OpenMetrics text format.

use crate::server::rpc::context::Context;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use quorate_certs::Date;
use quorate_node::machine::access::AccessTable;
use quorate_protocol::api::{Counts, Histogram, KeyMetrics, Member, Overview, PinMetrics, RequestKind, ShardMetrics};
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::diagnosis::reported::NOTICES;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::ServiceState;
use quorate_protocol::topics::{TopicFilter, TopicRequest};
use quorate_protocol::wire::rpc::Response;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for fetching the metrics from the node. Scrapers also time out after a few seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the list of topics, which an agent of a large cluster may have to request from the leader.
const TOPICS_TIMEOUT_MS: u32 = 1_000;
/// The maximum number of API tokens that have a series.
const TOKENS_MAX: usize = 100;
/// All member states, so that every state has a series even when its count is zero.
const STATES: [&str; 6] = ["alive", "suspect", "leaving", "left", "failed", "unseen"];

/// The exposition format of the metrics page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Prometheus,
    OpenMetrics,
}

impl Format {
    /// Picks the format from the `Accept` headers: OpenMetrics if the client supports it, otherwise Prometheus.
    pub(super) fn negotiate<'a>(accepts: impl IntoIterator<Item = &'a str>) -> Self {
        let is_open = accepts.into_iter().any(|accept| accept.contains("application/openmetrics-text"));
        if is_open { Self::OpenMetrics } else { Self::Prometheus }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Renders the current metrics. Returns `None` if the node does not respond.
pub(super) async fn scrape(context: &Context, format: Format) -> Option<String> {
    // Read it before the lists, which may become complete in between.
    let completeness = *context.completeness.borrow();
    let request = TopicRequest::List { filter: TopicFilter::All, from_leader: false };
    let (overview, topics) = tokio::join!(
        context.request(RequestKind::Overview, REQUEST_TIMEOUT),
        context.request(RequestKind::Topics { request, timeout_ms: TOPICS_TIMEOUT_MS }, REQUEST_TIMEOUT),
    );
    let Response::Overview(mut overview) = overview? else { return None };
    let mut shards = ShardCase::default();
    match topics {
        Some(Response::Topics(listed)) => shards = listed.into(),
        // Like `status --check`, the agent does not call shards healthy that it could not check.
        _ => overview.status.healthy = false,
    }
    shards.count_agents(&overview.members);
    shards.add_problems(&mut overview.status);
    let directory = context.directory.borrow().clone();
    overview.services = directory.unwrap_or_default().listing().items;
    let stopped = Arc::clone(&context.stopped_services.borrow());
    let expiring_tokens = context.access.borrow().as_ref().map(expiring_tokens).unwrap_or_default();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Metrics {
        overview: *overview,
        shards,
        stopped,
        completeness,
        expiring_tokens,
    }));
    #[cfg(feature = "kafka")]
    if let Some(port) = context.kafka.get().and_then(std::sync::Weak::upgrade) {
        registry.register_collector(Box::new(KafkaMetrics(port.metrics())));
    }
    #[cfg(feature = "gateway")]
    if let Some(port) = context.consul.get() {
        registry.register_collector(Box::new(ConsulMetrics(Arc::clone(port))));
    }
    let mut page = String::new();
    // Writing to a string cannot fail.
    let _ = match format {
        Format::Prometheus => prometheus_text::encode(&mut page, &registry),
        Format::OpenMetrics => text::encode(&mut page, &registry),
    };
    Some(page)
}

#[derive(Debug)]
struct Metrics {
    /// Its status includes the problems of `shards`.
    overview: Overview,
    shards: ShardCase,
    /// Names of the services that were withdrawn because their agents stopped.
    stopped: Arc<[String]>,
    completeness: Completeness,
    /// The Unix time at which each API token expires that must be replaced soon, by its name.
    expiring_tokens: BTreeMap<String, i64>,
}

fn expiring_tokens(table: &AccessTable) -> BTreeMap<String, i64> {
    let mut by_name = BTreeMap::new();
    for token in table.expiring_tokens(Date::now().unix()).into_iter().take(TOKENS_MAX) {
        by_name.entry(token.owner.name.clone()).or_insert(token.expires);
    }
    by_name
}

/// A helper that encodes metrics one after another.
struct Page<'a>(DescriptorEncoder<'a>);

type Labels = Vec<(&'static str, String)>;

impl Page<'_> {
    fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.0.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        metric.encode_counter::<NoLabelSet, _, u64>(&value, None)
    }

    /// Encodes a metric family with one series per label set. An empty family is omitted.
    fn family<T>(
        &mut self,
        (name, help, kind): (&str, &str, MetricType),
        all: impl IntoIterator<Item = (T, Labels)>,
        mut write: impl FnMut(&mut prometheus_client::encoding::MetricEncoder<'_>, &T) -> fmt::Result,
    ) -> fmt::Result {
        let mut all = all.into_iter().peekable();
        if all.peek().is_none() {
            return Ok(());
        }
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        for (value, labels) in all {
            write(&mut metric.encode_family(&labels)?, &value)?;
        }
        Ok(())
    }

    fn gauges(&mut self, name: &str, help: &str, all: impl IntoIterator<Item = (f64, Labels)>) -> fmt::Result {
        self.family((name, help, MetricType::Gauge), all, |metric, value| metric.encode_gauge(value))
    }

    fn counters(&mut self, name: &str, help: &str, all: impl IntoIterator<Item = (u64, Labels)>) -> fmt::Result {
        let write = |metric: &mut prometheus_client::encoding::MetricEncoder<'_>, value: &u64| {
            metric.encode_counter::<NoLabelSet, _, u64>(value, None)
        };
        self.family((name, help, MetricType::Counter), all, write)
    }

    fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        all: impl IntoIterator<Item = (&'a Histogram, Labels)>,
    ) -> fmt::Result {
        self.family((name, help, MetricType::Histogram), all, |metric, histogram| {
            let bounds = Histogram::BOUNDS_US.iter().map(|bound| seconds(*bound));
            let counts = histogram.buckets.iter().copied().chain(std::iter::repeat(0));
            let mut buckets: Vec<(f64, u64)> = bounds.zip(counts).collect();
            let within: u64 = buckets.iter().map(|(_, count)| count).sum();
            buckets.push((f64::INFINITY, histogram.count.saturating_sub(within)));
            metric.encode_histogram::<NoLabelSet>(seconds(histogram.sum_us), histogram.count, &buckets, None)
        })
    }
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

/// Returns a series for each result of appends, with `labels` in addition.
fn appends_by_result(counts: &Counts, labels: &[(&'static str, String)]) -> [(u64, Labels); 3] {
    let all =
        [("acked", counts.appends_acked), ("refused", counts.appends_refused), ("unknown", counts.appends_unknown)];
    all.map(|(result, count)| (count, [labels, &[("result", result.to_owned())]].concat()))
}

fn shard_labels(topic: &str, shard: u32) -> Labels {
    vec![("topic", topic.to_owned()), ("shard", shard.to_string())]
}

/// Encodes what the agent knows of all logs, also of those that it has no replica of.
fn encode_all_logs(page: &mut Page<'_>, case: &ShardCase) -> fmt::Result {
    let leaderless = case.shards().filter(|(_, shard)| shard.leader.is_none());
    let leaderless = leaderless.map(|(topic, shard)| (1.0, shard_labels(topic, shard.shard)));
    page.gauges("quorate_shard_unavailable", "1 for each shard whose leader this agent does not know", leaderless)?;
    let notices = case.notices(None);
    let count = |cause| notices.iter().filter(|notice| notice.cause == cause).count() as f64;
    page.gauges(
        "quorate_notices",
        "Topics, and the main log, that have a notice, by its code",
        NOTICES.map(|cause| (count(cause), vec![("code", cause.code())])),
    )
}

fn encode_lags(page: &mut Page<'_>, overview: &Overview) -> fmt::Result {
    let shards = overview.shards.iter().map(|shard| (&*shard.topic, shard.shard, &shard.lags));
    let lags = [("", 0, &overview.lags)].into_iter().chain(shards).flat_map(|(topic, shard, lags)| {
        let labels = move |name: &String| [vec![("consumer", name.clone())], shard_labels(topic, shard)].concat();
        lags.iter().map(move |(name, lag)| (*lag as f64, labels(name)))
    });
    let help = "Records that a consumer has not processed; reported by each leader, for its 100 largest lags";
    page.gauges("quorate_consumer_lag_records", help, lags)
}

fn encode_tables(page: &mut Page<'_>, overview: &Overview) -> fmt::Result {
    let topics: BTreeMap<u32, &str> = overview.shards.iter().map(|shard| (shard.shard, &*shard.topic)).collect();
    let labels = |usage: &TableUsage| {
        let table = vec![("table", usage.table.clone()), ("team", usage.team.clone().unwrap_or_default())];
        [table, shard_labels(topics.get(&usage.shard).unwrap_or(&""), usage.shard)].concat()
    };
    let used = overview.tables.iter().map(|usage| (usage.used as f64, labels(usage)));
    page.gauges("quorate_table_used", "Rows or bytes that cannot be evicted from a table, or a team's share", used)?;
    let limits = overview.tables.iter().map(|usage| (usage.limit as f64, labels(usage)));
    page.gauges("quorate_table_limit", "The use at which a table, or a team's share, refuses requests", limits)
}

fn encode_shards(page: &mut Page<'_>, shards: &[ShardMetrics]) -> fmt::Result {
    let labels = |shard: &ShardMetrics| shard_labels(&shard.topic, shard.shard);
    let mut gauges = |name: &str, help: &str, value: fn(&ShardMetrics) -> Option<f64>| {
        page.gauges(name, help, shards.iter().filter_map(|shard| Some((value(shard)?, labels(shard)))))
    };
    gauges("quorate_shard_is_leader", "1 if this agent leads the shard", |shard| {
        Some(flag(shard.tolerates.is_some()))
    })?;
    gauges(
        "quorate_shard_tolerates",
        "Voters of the shard that may still fail; reported only by its leader",
        |shard| shard.tolerates.map(f64::from),
    )?;
    gauges("quorate_shard_committed_offset", "The offset after the last committed record of the shard", |shard| {
        Some(shard.next as f64)
    })?;
    gauges("quorate_shard_bytes", "Bytes of the shard on the disk of this agent", |shard| Some(shard.bytes as f64))?;
    gauges(
        "quorate_shard_move_stalled_seconds",
        "Time for which a move of the shard has made no progress; reported only by its leader, during a move",
        |shard| shard.move_stalled_secs.map(f64::from),
    )?;
    gauges("quorate_shard_live_bytes", "Bytes of the records that the last round of compaction found live", |shard| {
        Some(shard.compaction?.live_bytes as f64)
    })?;
    gauges("quorate_shard_last_compaction_timestamp_seconds", "When the last round of compaction ended", |shard| {
        Some(shard.compaction?.last_round? as f64 / 1e6)
    })?;
    let changes = shards.iter().map(|shard| (shard.counts.leader_changes, labels(shard)));
    page.counters("quorate_shard_leader_changes", "Leader changes that this replica has observed", changes)?;
    let appends = shards.iter().flat_map(|shard| appends_by_result(&shard.counts, &labels(shard)));
    page.counters("quorate_shard_appends", "Appends to the shard by clients of this agent, by result", appends)
}

fn encode_pins(page: &mut Page<'_>, pins: PinMetrics) -> fmt::Result {
    page.gauge("quorate_machines", "State machines in the log", pins.machines as f64)?;
    page.gauge("quorate_machines_diverged", "State machines whose replicas disagree", pins.diverged_machines as f64)?;
    page.gauge(
        "quorate_machines_stopped",
        "State machines whose program cannot continue",
        pins.stopped_machines as f64,
    )?;
    page.gauge("quorate_log_pinned_records", "Records from the lowest pin on", pins.pinned_records as f64)
}

fn encode_keys(page: &mut Page<'_>, keys: &KeyMetrics) -> fmt::Result {
    if let Some(usage) = keys.usage {
        page.gauge("quorate_kv_keys", "Keys in all stores", usage.keys as f64)?;
        page.gauge("quorate_kv_bytes", "Size of all keys, as it counts towards the limit", usage.bytes as f64)?;
        page.gauge("quorate_kv_limit_bytes", "The limit on the size of all keys", usage.bytes_max as f64)?;
        page.gauge("quorate_locks_held", "Locks that have a holder", usage.locks as f64)?;
        page.gauge("quorate_locks_waiters", "Clients that wait for a lock", usage.waiters as f64)?;
    }
    page.counter("quorate_kv_reads", "Gets and pages of lists that this agent has answered", keys.reads)?;
    let writes = [
        ("acked", keys.writes_acked),
        ("conflict", keys.writes_conflicting),
        ("refused", keys.writes_refused),
        ("unknown", keys.writes_unknown),
    ];
    let writes = writes.map(|(result, count)| (count, vec![("result", result.to_owned())]));
    page.counters("quorate_kv_writes", "Attempts to write keys, by result; counted by the leader", writes)?;
    page.counter("quorate_kv_expiries", "Keys whose time to live has ended; counted by the leader", keys.expired_keys)?;
    page.counter(
        "quorate_locks_expiries",
        "Holders and waiters that stopped renewing; counted by the leader",
        keys.expired_leases,
    )
}

#[cfg(feature = "kafka")]
#[derive(Debug)]
struct KafkaMetrics(quorate_gateway::gateway::kafka::PortMetrics);

#[cfg(feature = "kafka")]
impl Collector for KafkaMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(port) = self;
        let mut page = Page(encoder);
        page.gauge("quorate_kafka_connections", "Open connections to the Kafka port", port.connections as f64)?;
        let help = "Kafka connections that this agent closed because of an error";
        page.counter("quorate_kafka_connection_errors", help, port.connection_errors)?;
        page.gauge("quorate_kafka_groups", "Kafka groups that this agent coordinates", port.groups as f64)?;
        let requests = port.requests().map(|((request, error), count)| {
            let error = error.unwrap_or_else(|| "none".into());
            (count, vec![("request", request.to_owned()), ("error", error)])
        });
        page.counters("quorate_kafka_requests", "Kafka requests, by their kind and their first error", requests)
    }
}

#[cfg(feature = "gateway")]
#[derive(Debug)]
struct ConsulMetrics(Arc<quorate_gateway::gateway::consul::PortMetrics>);

#[cfg(feature = "gateway")]
impl Collector for ConsulMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(port) = self;
        let mut page = Page(encoder);
        page.gauge("quorate_consul_connections", "Open connections to the Consul port", port.connections.get())?;
        page.gauge("quorate_consul_blocked_queries", "Consul queries that wait for a change", port.blocked.get())?;
        let requests = port
            .requests()
            .into_iter()
            .map(|((route, status), count)| (count, vec![("route", route.to_owned()), ("status", status.to_string())]));
        page.counters("quorate_consul_requests", "Consul requests, by their route and status", requests)
    }
}

impl Collector for Metrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Overview { status, members, services, counts, .. } = &self.overview;
        let mut page = Page(encoder);
        let mut agent_labels = vec![("agent", status.name.clone()), ("version", status.version.clone())];
        // The alerts do not miss a light agent, which may vanish at any time.
        if members.iter().any(|member| member.name == status.name && member.state == "alive" && member.is_light()) {
            agent_labels.push(("light", true.to_string()));
        }
        page.gauges("quorate_agent_info", "The agent and its version", [(1.0, agent_labels)])?;
        page.gauge("quorate_up_seconds", "Uptime of the agent", counts.up_ms as f64 / 1e3)?;
        page.gauge("quorate_healthy", "1 if the agent sees no problem", flag(status.healthy))?;
        let mut problems: BTreeMap<&str, u32> = BTreeMap::new();
        for code in status.codes.iter().map(|code| code.as_deref().unwrap_or("none")) {
            *problems.entry(code).or_default() += 1;
        }
        let problems = problems.into_iter().map(|(code, count)| (count.into(), vec![("code", code.to_owned())]));
        page.gauges(
            "quorate_problems",
            "Problems that the agent sees, by the code that `quorate explain` explains",
            problems,
        )?;

        page.gauge("quorate_raft_term", "The current Raft term", status.term as f64)?;
        page.gauge("quorate_raft_is_leader", "1 if this agent is the leader", flag(status.raft == "leader"))?;
        page.gauge("quorate_raft_has_leader", "1 if this agent knows a leader", flag(status.leader.is_some()))?;
        page.gauge("quorate_raft_voters", "Agents that vote", status.voters.len() as f64)?;
        page.gauge(
            "quorate_raft_tolerates",
            "Voters that may still fail without an interruption",
            status.tolerates.into(),
        )?;
        page.counter(
            "quorate_raft_leader_changes",
            "Leader changes that the agent has observed",
            counts.leader_changes,
        )?;

        page.gauge("quorate_log_first_offset", "The first offset that can be read", status.first as f64)?;
        page.gauge("quorate_log_committed_offset", "The offset after the last committed record", status.next as f64)?;
        page.gauge("quorate_log_committed_index", "The last committed entry", status.committed_index as f64)?;
        page.gauge("quorate_log_applied_index", "The last applied entry", status.applied_index as f64)?;
        page.gauge("quorate_log_bytes", "Bytes of the log on the disk of this agent", status.bytes as f64)?;
        let disk = &status.disk;
        page.gauge(
            "quorate_log_damaged_ranges",
            "Ranges of entries that this disk cannot read",
            disk.damaged_ranges as f64,
        )?;
        page.counter(
            "quorate_log_repaired_entries",
            "Entries repaired with copies from other members",
            disk.repaired_entries,
        )?;

        let appends = appends_by_result(counts, &Labels::new());
        page.counters("quorate_appends", "Appends by clients of this agent, by result", appends)?;
        let stages =
            [("queue", &self.overview.queue), ("replicate", &self.overview.replicate), ("total", &self.overview.total)];
        let stages = stages.map(|(stage, histogram)| (histogram, vec![("stage", stage.to_owned())]));
        page.histograms("quorate_append_seconds", "Append latency; reported only by the leader", stages)?;
        page.histograms(
            "quorate_fsync_seconds",
            "Time until a write to the log is durable",
            [(&self.overview.fsync, Vec::new())],
        )?;

        encode_keys(&mut page, &self.overview.keys)?;
        self.overview.pins.map_or(Ok(()), |pins| encode_pins(&mut page, pins))?;
        encode_shards(&mut page, &self.overview.shards)?;
        encode_all_logs(&mut page, &self.shards)?;
        encode_lags(&mut page, &self.overview)?;
        encode_tables(&mut page, &self.overview)?;
        let tokens = self.expiring_tokens.iter().map(|(name, expires)| (*expires as f64, vec![("name", name.clone())]));
        let help = "Expiry time of an API token that must be replaced soon, since the Unix epoch; the first 100";
        page.gauges("quorate_api_token_not_after_seconds", help, tokens)?;

        let spaces = || self.overview.shards.iter().map(|shard| &shard.space).chain([&status.space]);
        let known = status.space.free.zip(status.space.total);
        if let Some((free, total)) = known {
            page.gauge("quorate_disk_free_bytes", "Free disk space available to the agent", free as f64)?;
            page.gauge("quorate_disk_bytes", "The size of the file system of the log", total as f64)?;
        }
        page.gauge(
            "quorate_disk_reserve_bytes",
            "A log of the agent accepts no appends with less free space than this",
            spaces().map(|space| space.reserve).max().unwrap_or(0) as f64,
        )?;
        page.gauge(
            "quorate_disk_full",
            "1 if a log of the agent accepts no appends because the disk is full",
            flag(spaces().any(|space| space.full)),
        )?;

        page.gauge(
            "quorate_lists_complete",
            "0 if the lists of members and services are incomplete or stale, because this agent is starting or cut off",
            flag(self.completeness == Completeness::Complete),
        )?;
        let by_state = |is_counted: fn(&Member) -> bool| {
            let count = |state: &str| members.iter().filter(|it| it.state == state && is_counted(it)).count();
            STATES.map(|state| (count(state) as f64, vec![("state", state.to_owned())]))
        };
        // Light agents vanish whenever a fleet scales down, which must not fire the alerts on failed members.
        let states = by_state(|member| !member.is_light() || member.state != "failed");
        page.gauges(
            "quorate_members",
            "Members by their state, as this agent sees them, except failed light agents",
            states,
        )?;
        page.gauges(
            "quorate_light_members",
            "Light agents by their state, as this agent sees them",
            by_state(Member::is_light),
        )?;
        page.counter("quorate_gossip_suspicions", "How often the agent suspected a member", counts.suspicions)?;
        page.counter("quorate_gossip_failures", "How often the agent declared a member failed", counts.failures)?;
        page.counter("quorate_events", "Events that the agent has received", counts.events)?;
        let others = || members.iter().filter(|member| member.id != status.node);
        let peer_labels = |name: &str| vec![("peer", name.to_owned())];
        let lags = others().filter_map(|member| Some((member.lag? as f64, peer_labels(&member.name))));
        page.gauges("quorate_peer_lag_entries", "Entries by which a member lags; reported only by the leader", lags)?;
        let rtts = others().filter_map(|member| Some((member.rtt_ms? / 1e3, peer_labels(&member.name))));
        page.gauges("quorate_peer_rtt_seconds", "Round-trip time to a member", rtts)?;

        // Keep a series with the value 0 for a service whose only agent has stopped. Alerts need the series to exist.
        let stopped = self.stopped.iter().map(|name| ((name.as_str(), ServiceState::Healthy.word()), 0));
        let mut by_name: BTreeMap<(&str, &str), u32> = stopped.collect();
        for service in services {
            by_name.entry((&service.name, ServiceState::Healthy.word())).or_default();
            *by_name.entry((&service.name, service.state.word())).or_default() += 1;
        }
        let labelled = |((name, state), count): ((&str, &str), u32)| {
            (f64::from(count), vec![("service", name.to_owned()), ("state", state.to_owned())])
        };
        page.gauges("quorate_services", "Instances of services by their state", by_name.into_iter().map(labelled))?;
        if let Some(expiry) = self.overview.certificate_ends {
            page.gauge(
                "quorate_tls_not_after_seconds",
                "Expiry time of the certificate of the agent, since the Unix epoch",
                expiry as f64,
            )?;
        }
        if let Some(is_overdue) = self.overview.is_renewal_overdue {
            let help = "Whether the agent has failed to renew its certificate in time";
            page.gauge("quorate_tls_renewal_overdue", help, f64::from(u8::from(is_overdue)))?;
        }
        Ok(())
    }
}
