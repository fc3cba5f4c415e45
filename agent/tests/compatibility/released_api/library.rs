//! Pins the released API of the stable modules of the `quorate` crate. The crate's other modules may gain fields and
//! variants.

mod api {
    use quorate::api::*;

    held! {
        struct Append { timeout_ms, hops, on_behalf_of, batch }
        input Ask {
            Members, Status, Leave { timeout_ms }, Barrier, Await { next }, Transfer { to, timeout_ms },
            Forget { name, timeout_ms }, Operate { name, verb, timeout_ms }, Autopilot { ask, timeout_ms },
            Tags { name, change, timeout_ms }, Facts { others },
        }
        struct TagsChange { set, delete }
        struct TagsOf { name, tags, notes }
        input Verb { Drain, Undrain, Remove { replace_with }, Promote { allow_even }, Demote { allow_even }, Unpin }
        input AutopilotAsk { Config { set }, State, Explain { name } }
        enum AutopilotAnswer { Config { settings }, State(a), Explained(a) }
        struct AutopilotState { leader, term, leads_ms, level, supports, voters_target, step, members, decisions }
        struct AutopilotMember {
            name, id, raft, healthy, stable_ms, gone_ms, flaps, zone, version, supports, should, why,
        }
        struct AutopilotDecision { number, time_us, rule, what, inputs, outcome }
        struct AutopilotExplained { member, decisions }
        struct TailFrom { start, until, follow, stream, key, read, hops }
        enum Start { First, End, Offset(a), AfterFirst(a), BeforeEnd(a), Time(a) }
        enum ReadLevel { Committed, Linear, After(a) }
        enum Answer {
            Members(a), Status(a), Removed, Readable { next }, Transferred(a), Forgotten { name, nodes }, Operated(a),
            Autopilot(a), Tags(a), Facts(a),
        }
        struct Operated { name, node, raft, changed, present, heir, voters, tolerates, ms }
        struct Transferred { from, to, ms }
        struct Member { name, id, addr, state, raft, lag, rtt_ms, version, tags, draining, pinned }
        struct Status {
            cluster, log_id, name, node, version, leader, term, raft, healthy, voters, learners, tolerates, first, next,
            committed_index, applied_index, bytes, problems, record_bytes_max, append, disk, space, draining, codes,
            queues,
        }
        enum Code {
            NoQuorum, Unknown, NotAuthorised, Invalid, Busy, NotFound, Refused, Conflict, Unavailable, Corrupt, NoSpace,
            Late,
        }
        enum Effect { NotApplied, Unknown, None }
        struct Failure { code, effect, what, hint }
        struct Appended { first, last, term, time, lamport, deduped }
        struct DiskSpace { free, total, reserve, full }
        struct QueueLoad { name, depth, depth_max, bytes, bytes_max, dropped }
        struct DiskHealth { damaged, damaged_ranges, suspect, repaired_entries, repaired_bytes, scrub }
        struct DamagedEntries { file, at, what, first, last, lost }
        struct ScrubState { cycles, bytes, bytes_total, errors, bytes_per_second }
        struct AppendStages { queue, fsync, replicate, total }
        struct Latency { count, p50_us, p90_us, p99_us, max_us }
    }
    functions! {
        TagsChange::is_empty: fn(&TagsChange) -> bool;
        Verb::word: fn(&Verb) -> &'static str;
        AutopilotAsk::changes: fn(&AutopilotAsk) -> bool;
        QueueLoad::is_backlog: fn(&QueueLoad) -> bool;
    }
}

mod record {
    use bytes::{Bytes, BytesMut};
    use quorate::limits::Illegal;
    use quorate::record::*;

    held! {
        struct Record { stream, key, kind, headers, correlation, causation, value }
        struct Stored { seq, record }
        enum Malformed { Length, Version(a), Count, Text, Limit }
    }
    functions! {
        Record::check: fn(&Record, usize) -> Result<(), Illegal>;
        Record::encoded_len: fn(&Record) -> usize;
        outlines: fn(&[u8]) -> Result<Outlines<'_>, Malformed>;
        count: fn(&[u8]) -> Result<u32, Malformed>;
        Outline::seq: fn(&Outline<'static>) -> u64;
        Outline::key: for<'a> fn(&'a Outline<'static>) -> Result<&'a str, Malformed>;
        Outline::read: fn(&Outline<'static>, &Bytes) -> Result<Stored, Malformed>;
        decode_batch: fn(&Bytes) -> Result<Vec<Stored>, Malformed>;
        join: fn(&mut BytesMut, &[u8]) -> Result<u32, Malformed>;
        check_batch: fn(&Bytes, usize) -> Result<u32, Malformed>;
    }
    constants! {
        usize: BATCH_HEADER_BYTES, RECORD_HEADER_BYTES;
    }
}

mod limits {
    use quorate::limits::*;
    use std::collections::BTreeMap;

    held! {
        struct Illegal { what, shown, why }
    }
    functions! {
        shown: fn(&str) -> String;
        printable: fn(&str) -> String;
        check_name: fn(&str) -> Result<(), Illegal>;
        check_stream: fn(&str) -> Result<(), Illegal>;
        check_key: fn(&str) -> Result<(), Illegal>;
        check_label: fn(&'static str, &str) -> Result<(), Illegal>;
        check_header: fn(&str, &str) -> Result<(), Illegal>;
        check_tags: fn(&BTreeMap<String, String>) -> Result<(), Illegal>;
    }
    constants! {
        usize: RECORD_BYTES_MAX_DEFAULT, RECORD_BYTES_MAX_CEILING, RECORD_OVERHEAD_MAX, BATCH_BYTES_MAX, BATCH_RECORDS_MAX;
        usize: STREAM_BYTES_MAX, KEY_BYTES_MAX, LABEL_BYTES_MAX, HEADERS_MAX, HEADER_NAME_BYTES_MAX, HEADER_VALUE_BYTES_MAX;
        usize: NAME_BYTES_MAX, TAGS_MAX, TAG_KEY_BYTES_MAX, TAG_VALUE_BYTES_MAX, TAGS_BYTES_MAX, STREAMS_MAX;
        u64: DISK_RESERVE_BYTES_DEFAULT;
        &str: STREAM_DEFAULT;
    }
}

mod offsets {
    use quorate::offsets::*;

    held! {
        struct Place { start, until }
        enum OffsetError { Form(a), Number(a), Backwards { from, to }, Time(a), Ago { text, why } }
    }
    functions! {
        parse: fn(&str, i64) -> Result<Place, OffsetError>;
    }
}

mod config {
    use quorate::config::*;
    use std::path::Path;

    held! {
        enum GossipProfile { Local, Lan, Wan }
        enum LogFormat { Text, Json }
        struct ConfigError { message, next }
        struct AgentOptions {
            name, data, bind, advertise, join, bootstrap, expect, certs, tags, dev, record_bytes_max, heartbeat,
            election_timeout_min, election_timeout_max, voters_target, scrub_bytes_per_second, disk_reserve_bytes,
            gossip_profile,
        }
        struct AgentHooks { reload }
    }
    functions! {
        Config::load: fn(&Path) -> Result<Config, ConfigError>;
        Config::parse: fn(&str, &str) -> Result<Config, ConfigError>;
        Config::check: fn(&Config) -> Result<(), ConfigError>;
        host_and_port: fn(&str) -> Result<(), String>;
        AgentOptions::resolve: fn(&Config) -> Result<AgentOptions, ConfigError>;
        is_loopback: fn(&str) -> bool;
    }
    constants! {
        u16: PORT_DEFAULT;
        usize: SEEDS_MAX;
        u32: VOTERS_TARGET_MAX;
        u64: CONFIG_BYTES_MAX, DISK_RESERVE_BYTES_MAX, ELECTION_TIMEOUT_MS_MAX, HEARTBEATS_PER_ELECTION_MIN;
        std::ops::RangeInclusive<u64>: HEARTBEAT_MS;
    }
}

mod client {
    use quorate::api::Effect;
    use quorate::client::*;
    use std::time::Duration;

    held! {
        struct ConnectOptions { addrs, identity, timeout, record_bytes_max, pinned }
        struct Item { offset, term, time, lamport, shard, producer, stored }
    }
    functions! {
        ClientError::effect: fn(&ClientError) -> Effect;
        ConnectOptions::timeout: fn(ConnectOptions, Duration) -> ConnectOptions;
        ConnectOptions::pinned: fn(ConnectOptions) -> ConnectOptions;
        Client::new: fn(ConnectOptions) -> Result<Client, StartError>;
        Client::tail: fn(&Client, TailFrom) -> Tail;
        Client::entries: fn(&Client, TailFrom) -> EntryTail;
        EntryTail::is_ready: fn(&EntryTail) -> bool;
        EntryTail::position: fn(&EntryTail) -> Option<u64>;
        Tail::is_ready: fn(&Tail) -> bool;
    }
    constants! {
        Duration: TIMEOUT_DEFAULT;
    }
}

mod history {
    use quorate::history::*;
    use std::time::Duration;

    held! {
        enum Kind {
            Lost, Moved, Doubled, FailedButThere, Torn, Phantom, OutOfOrder, StaleRead, ReadVanished, WentBack, Gap,
            Repeated, Disagrees, ReplicasDiffer, Reused,
        }
        struct Anomaly { kind, what }
        struct Verdict { acked, not_applied, unknown, unknown_applied, records, reads, seen, anomalies, by_kind }
        struct Span { asked, ended }
        enum Outcome { Acked(a), NotApplied, Unknown }
        struct Append<u8> { values, span, outcome }
        enum Level { Committed, After(a), Linear }
        struct Read { session, span, level, next }
        struct Seen<u8> { offset, value, at }
        struct Tail<u8> { asked, level, from, seen, ended }
        struct History<u8> { appends, reads, tails, is_closed }
        struct Replica<u8> { name, values, digest }
    }
    functions! {
        Kind::code: fn(Kind) -> &'static str;
        Verdict::is_good: fn(&Verdict) -> bool;
        Verdict::count: fn(&Verdict, Kind) -> u64;
        Append::is_acked: fn(&Append<u8>) -> bool;
        Append::next: fn(&Append<u8>) -> Option<u64>;
        longest_silence: fn(&[Append<u8>], Duration, Duration) -> (Duration, Duration);
    }
}

mod server {
    use quorate::certs::Identity;
    use quorate::config::{AgentHooks, AgentOptions};
    use quorate::server::*;
    use std::net::SocketAddr;
    use std::sync::Arc;

    functions! {
        Agent::start: fn(AgentOptions) -> Result<Agent, Error>;
        Agent::addr: fn(&Agent) -> SocketAddr;
        Agent::name: fn(&Agent) -> &str;
        Agent::stop: fn(&Agent);
        Agent::set_identity: fn(&Agent, Arc<Identity>);
        run: fn(AgentOptions, AgentHooks) -> Result<(), Error>;
        Error::exit_code: fn(&Error) -> u8;
    }
}
