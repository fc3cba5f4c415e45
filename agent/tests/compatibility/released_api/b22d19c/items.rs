//! The types, functions and constants that commit `b22d19c` added to the stable modules.

mod api {
    use quorate::api::*;
    use quorate::record::Record;
    use quorate::services::Service;

    held! {
        input Ask {
            Event { name, payload, coalesce }, Query { name, payload, members, timeout_ms }, SharedFacts { change },
            Monitor { level }, Watch { kinds }, Services { name, follow }, Overview, SavedState,
            Keep { ask, timeout_ms }, Consume { ask, timeout_ms }, Open { opening, timeout_ms }, Streams(a),
        }
        struct Histogram { count, sum_us, buckets }
    }
    fields! {
        Only { kind: Option<String>, correlation: Option<String>, headers: Vec<(String, String)> }
        Overview {
            status: Status, members: Vec<Member>, services: Vec<Service>, counts: Counts, queue: Histogram,
            replicate: Histogram, total: Histogram, fsync: Histogram, certificate_ends: Option<i64>,
        }
        Counts {
            up_ms: u64, appends_acked: u64, appends_refused: u64, appends_unknown: u64, leader_changes: u64,
            suspicions: u64, failures: u64, events: u64,
        }
        Histogram { count: u64, sum_us: u64, buckets: Vec<u64> }
    }
    functions! {
        Only::new: fn(Option<String>, Option<String>, Vec<(String, String)>) -> Only;
        Only::is_all: fn(&Only) -> bool;
        Only::takes: fn(&Only, &Record) -> bool;
        Histogram::add: fn(&mut Histogram, u64);
        quorate::limits::check_id: fn(&'static str, &str) -> Result<(), quorate::limits::Illegal>;
    }
    constants! {
        &str: QueueLoad::UNCONFIRMED;
        [u64; 16]: Histogram::BOUNDS_US;
        usize: CONSUMERS_TOLD_MAX;
    }
    same_types! {
        quorate::api = quorate::consumers: Commit, ConsumeAsk, ConsumerInfo;
        quorate::api = quorate::retention: Holder, HolderKind, KeepAsk, Kept, Memory, Policy;
        quorate::api = quorate::streams: StreamInfo, StreamsAsk;
        quorate::api = quorate::terms: Expect, Once, Opened, Opening, Terms;
        quorate::client = quorate::api: ConsumerInfo, Expect, KeepAsk, Kept, Once, Only, Policy, Terms;
    }
}

mod terms {
    use quorate::consumers::Commit;
    use quorate::terms::*;

    held! {
        input Once { Id { id, is_brief }, Producer { name, token, at } }
        input Expect { Next(a), NextIn { stream, number }, Untouched { stream, key, since } }
        struct Opening { who, name, claim }
    }
    fields! {
        Terms { once: Option<Once>, expect: Vec<Expect>, commit: Option<Commit> }
        Opening { who: String, name: String, claim: u64 }
        Opened { token: u64, appended: u64 }
    }
    functions! {
        Terms::new: fn(Option<Once>, Vec<Expect>) -> Terms;
        Terms::with_commit: fn(Terms, Commit) -> Terms;
        Terms::default: fn() -> Terms;
        Opened::new: fn(u64, u64) -> Opened;
    }
}

mod retention {
    use quorate::retention::*;

    held! {
        input KeepAsk {
            Show, Keep(a), Stream { stream, policy }, Trim { before }, Hold { name, from, lasts_us }, Release { name },
            Remember(a),
        }
        input HolderKind { Consumer, Backup, Member }
    }
    fields! {
        Policy { age_us: Option<u64>, bytes: Option<u64>, records: Option<u64> }
        Memory { id_s: u32, producer_s: u32, producers: u32 }
        Holder { kind: HolderKind, name: String, from: Option<u64> }
        Kept { policy: Policy, first: u64, next: u64, held_by: Vec<Holder>, memory: Memory }
    }
    functions! {
        Policy::new: fn(Option<u64>, Option<u64>, Option<u64>) -> Policy;
        Policy::default: fn() -> Policy;
        Policy::is_off: fn(&Policy) -> bool;
        Memory::default: fn() -> Memory;
        KeepAsk::level: fn(&KeepAsk) -> u32;
        Holder::to_string: fn(&Holder) -> String;
    }
    constants! {
        u32: Memory::PRODUCERS_MAX;
    }
}

mod consumers {
    use quorate::consumers::*;

    held! {
        struct Commit { consumer, token, position, number }
        input ConsumeAsk {
            List { from }, Open { name, stream, begin, claim, takes_over, holds_back, number, who },
            Commit { commit, releases }, Seek { name, position, number },
            Move { name, token, claim, position, number }, Drop { name },
        }
    }
    fields! {
        Commit { consumer: String, token: u64, position: u64, number: u64 }
        ConsumerInfo {
            name: String, stream: Option<String>, position: u64, lag: Option<u64>, token: u64, is_owned: bool,
            holds_back: bool, holds_bytes: u64, owner: Option<String>, number: Option<u64>,
        }
    }
    functions! {
        ConsumeAsk::name: fn(&ConsumeAsk) -> Option<&str>;
    }
    constants! {
        usize: CONSUMERS_TOLD_MAX;
    }
}

mod streams {
    use quorate::retention::Policy;
    use quorate::streams::*;

    held! {
        struct StreamsAsk { prefix, after, limit }
    }
    fields! {
        StreamsAsk { prefix: String, after: String, limit: u32 }
        StreamInfo {
            name: String, records: u64, first: u64, last_offset: Option<u64>, last_time: Option<i64>, bytes: u64,
            policy: Policy,
        }
    }
    constants! {
        u32: STREAMS_TOLD_MAX;
    }
}

mod services {
    use quorate::limits::Illegal;
    use quorate::services::*;
    use std::collections::BTreeMap;

    held! {
        input ServiceState { Starting, Healthy, Failing, Lost }
        struct Offer { name, address, tags, state, since, reason }
    }
    fields! {
        Service {
            name: String, address: String, agent: String, state: ServiceState, since: i64, reason: String,
            tags: BTreeMap<String, String>,
        }
        Offer {
            name: String, address: String, tags: BTreeMap<String, String>, state: Option<ServiceState>, since: i64,
            reason: String,
        }
    }
    functions! {
        ServiceState::word: fn(ServiceState) -> &'static str;
        Offer::is_legal: fn(&Offer) -> bool;
        Offer::bytes: fn(&Offer) -> usize;
        tags_bytes: fn(&BTreeMap<String, String>) -> usize;
        check_name: fn(&str) -> Result<(), Illegal>;
    }
    constants! {
        usize: SERVICES_MAX, ADDRESS_BYTES_MAX, TAGS_BYTES_MAX, REASON_BYTES_MAX;
    }
}

mod shared_facts {
    use quorate::limits::Illegal;
    use quorate::shared_facts::*;

    held! {
        struct FactValue { node, write, ltime, writer, time, value }
    }
    fields! {
        FactValue { node: u64, write: u64, ltime: u64, writer: String, time: i64, value: Option<String> }
    }
    functions! {
        Fact::value: fn(&Fact) -> Option<&str>;
        Fact::values: fn(&Fact) -> &[FactValue];
        Fact::is_conflict: fn(&Fact) -> bool;
        Facts::get: for<'a> fn(&'a Facts, &str) -> Option<&'a Fact>;
        Facts::bytes: fn(&Facts) -> usize;
        Facts::ltime: fn(&Facts) -> u64;
        Facts::write: fn(&mut Facts, &str, FactValue);
        Facts::merge: fn(&mut Facts, &str, &Fact) -> bool;
        Facts::forget: fn(&mut Facts, i64) -> bool;
        check_key: fn(&str) -> Result<(), Illegal>;
        is_legal: fn(&str, &Fact) -> bool;
    }
    const _: fn(&Facts) -> Option<(&str, &Fact)> = |facts| facts.iter().next();
    const _: fn(&Facts) -> Option<(&String, &Fact)> = |facts| facts.all().next();
    constants! {
        usize: KEY_BYTES_MAX, VALUE_BYTES_MAX, FACTS_BYTES_MAX;
    }
}

mod events {
    use quorate::events::*;
    use quorate::services::Service;
    use std::collections::BTreeMap;

    held! {
        input Event {
            Member { change, member }, User(a), Query(a), LeaderChanged { leader, term }, QuorumLost,
            QuorumBack { leader }, Service { change, service }, Record(a), Missed { count },
        }
        input MemberChange { Joined, Left, Failed, Updated, Reaped }
        input ServiceChange { Failed, Back }
        input Told {
            Sent { ltime }, Reply(a), Asked(a), Services { services, is_last }, Facts(a), Line(a), LinesMissed(a),
            Watching, Happened { time, event },
        }
    }
    fields! {
        EventMember { name: String, id: u64, addr: String, version: String, tags: BTreeMap<String, String> }
        UserEvent { name: String, payload: Vec<u8>, ltime: u64, from: String, coalesce: bool, offset: Option<u64> }
        QueryEvent { name: String, payload: Vec<u8>, ltime: u64, from: String, timeout_ms: u32 }
        RecordEvent { offset: u64, stream: String, key: String, kind: String, time: i64, value: Vec<u8> }
        QueryReply { from: String, payload: Vec<u8> }
        QueryEnd { answered: u32, silent: Vec<String>, unhandled: Vec<String> }
        PathsSeen { to: Vec<SeenTo>, from: Vec<SeenFrom> }
        SeenTo { name: String, rtt_ms: Option<f64> }
        SeenFrom { name: String, small: f64, large: f64 }
        LogLine { time: i64, level: String, target: String, text: String }
    }
    functions! {
        MemberChange::word: fn(MemberChange) -> &'static str;
        ServiceChange::word: fn(ServiceChange) -> &'static str;
        Event::kind: fn(&Event) -> &'static str;
        Event::name: fn(&Event) -> Option<&str>;
        check: fn(&str, &[u8]) -> Result<(), String>;
        Filter::wants: fn(&Filter, &Event) -> bool;
        Filter::wants_such: fn(&Filter, &str, Option<&str>) -> bool;
        Filter::wants_kind: fn(&Filter, &str) -> bool;
        Filter::kinds: fn(&Filter) -> Vec<&str>;
        Filter::to_string: fn(&Filter) -> String;
        EventObject::new: fn(Option<i64>, &'static Event) -> EventObject<'static>;
        EventObject::of_services: fn(&'static str, &'static [Service]) -> EventObject<'static>;
        EventObject::of_members: fn(&'static str, &'static [EventMember]) -> EventObject<'static>;
        ServiceObject::from: fn(&'static Service) -> ServiceObject<'static>;
        PayloadObject::from: fn(&'static [u8]) -> PayloadObject<'static>;
    }
    const _: fn(&Filter) -> Option<&str> = |filter| filter.names_of("user").next();
    const _: fn(&str) -> Option<Filter> = |text| text.parse().ok();
    constants! {
        usize: NAME_BYTES_MAX, PAYLOAD_BYTES_MAX;
        &str: EVENTS_STREAM, PATHS_QUERY;
        [&str; 13]: KINDS;
    }
}

mod config {
    use quorate::config::*;
    use quorate::events::Filter;
    use std::collections::BTreeMap;
    use std::net::SocketAddr;
    use std::time::Duration;

    held! {
        enum HandlerFormat { Serf, Json }
        input Check { Tcp, Http(a), Command(a) }
    }
    fields! {
        Handler { on: Filter, command: String, format: HandlerFormat, timeout: Duration }
        CheckedService {
            name: String, address: String, check: Check, every: Duration, timeout: Duration, failures: u32,
            tags: BTreeMap<String, String>,
        }
    }
    fields! {
        Config {
            feature_level_max: Option<u32>, handler: Vec<Handler>, service: Vec<CheckedService>,
            http: Option<SocketAddr>, dns: Option<SocketAddr>,
        }
    }
    functions! {
        Handler::new: fn(&str, &str) -> Result<Handler, String>;
        ConfigError::what_and_next: fn(&ConfigError) -> [String; 2];
    }
    const _: fn(&str) -> Option<(Handler, CheckedService)> = |text| text.parse().ok().zip(text.parse().ok());
}

mod client {
    use quorate::certs::Identity;
    use quorate::client::*;
    use std::sync::Arc;

    held! {
        input ClientError {
            Unreachable { why }, NotAuthorised { why }, Invalid { why }, Failed(a), Unknown { why }, TimedOut { why },
            Conflict { what }, Fenced { what, effect }, Expired { what, effect }, Trimmed { position, first },
            Corrupt { why }, Protocol { why },
        }
        input StartError { NoAddress, Identity(a), Socket(a) }
        struct Query { name, payload, members }
    }
    fields! {
        Query { name: String, payload: Vec<u8>, members: Vec<String> }
        Stopped { appended: u64, unknown: u64, refused: Option<u64>, cause: ClientError }
    }
    functions! {
        ClientError::is_safe_to_repeat: fn(&ClientError) -> bool;
        ClientError::is_temporary: fn(&ClientError) -> bool;
        StartError::what_and_next: fn(&StartError) -> [String; 2];
        Client::set_identity: fn(&Client, Identity) -> Result<(), StartError>;
        Client::set_identity: fn(&Client, Arc<Identity>) -> Result<(), StartError>;
        Client::of_log: fn(&Client, &str) -> Client;
        Client::tail_only: fn(&Client, TailFrom, Only) -> Tail;
        Client::writer: fn(&Client) -> OrderedWriter;
        Client::writer_within: fn(&Client, usize) -> OrderedWriter;
        Client::consumer: fn(&Client, &str) -> Consume;
        Tail::persistent: fn(Tail) -> Tail;
        Tail::trouble: fn(&Tail) -> Option<ClientError>;
        Tail::position: fn(&Tail) -> Option<u64>;
        EntryTail::persistent: fn(EntryTail) -> EntryTail;
        EntryTail::trouble: fn(&EntryTail) -> Option<ClientError>;
        Producer::token: fn(&Producer) -> u64;
        Producer::appended: fn(&Producer) -> u64;
        Consume::stream: fn(Consume, &str) -> Consume;
        Consume::begin: fn(Consume, Start) -> Consume;
        Consume::hold_back: fn(Consume) -> Consume;
        Consumer::name: fn(&Consumer) -> &str;
        Consumer::token: fn(&Consumer) -> u64;
        Consumer::done: fn(&Consumer, &Item);
        Monitor::missed: fn(&Monitor) -> u64;
        Replies::end: fn(&Replies) -> Option<&quorate::events::QueryEnd>;
    }
}

mod server {
    use quorate::config::{AgentOptions, CheckedService, Handler};
    use quorate::server::*;
    use std::net::SocketAddr;

    fields! {
        Extras {
            handlers: Handlers, services: CheckedServices, http: Option<SocketAddr>, dns: Option<SocketAddr>,
            feature_level_max: Option<u32>,
        }
    }
    held! {
        input Error { StateLost { path, why }, Backup { path, why } }
    }
    functions! {
        Extras::default: fn() -> Extras;
        Handlers::new: fn(Vec<Handler>) -> Changeable<Handler>;
        CheckedServices::set: fn(&Changeable<CheckedService>, Vec<CheckedService>);
        Agent::start_with: fn(AgentOptions, &Extras) -> Result<Agent, Error>;
        Agent::http: fn(&Agent) -> Option<SocketAddr>;
        Agent::dns: fn(&Agent) -> Option<SocketAddr>;
        Agent::services: fn(&Agent, Option<&str>) -> ServiceLists;
        Agent::events: fn(&Agent) -> Events;
        Error::what_and_next: fn(&Error) -> [String; 2];
        Error::is_passing: fn(&Error) -> bool;
    }
}

mod history {
    use quorate::history::*;

    functions! {
        check_from: fn(&History<u8>, u64, &[Replica<u8>]) -> Verdict;
    }
}

mod certs {
    use quorate::certs::*;
    use std::path::{Path, PathBuf};

    fields! {
        Ending { subject: Subject, authority: bool, not_after: Date, now: Date }
    }
    functions! {
        Authority::validity: fn(&Authority) -> Validity;
        Authority::renew: fn(&Authority, &str, Validity, &Path) -> Result<PathBuf, CertsError>;
        Authority::renew_authority: fn(&Authority, &Path) -> Result<Authority, CertsError>;
        Identity::ends_soon: fn(&Identity, Date) -> Option<Ending>;
        Ending::next: fn(&Ending) -> String;
        warns_from: fn(Date, Date) -> Date;
        CertsError::what_and_next: fn(&CertsError) -> [String; 2];
    }
    const _: fn(Date) -> Option<Date> = |now| chain_not_after(&[], now);
}

mod raft {
    use quorate::raft::*;

    held! {
        input Input { Begin { after } }
    }
    functions! {
        Raft::has_output: fn(&Raft) -> bool;
        Raft::settled_configuration: fn(&Raft) -> Configuration;
    }
    const _: fn(&Raft) -> Option<NodeId> = |raft| raft.behind().next();
}

mod wal {
    use quorate::raft::wal::*;
    use quorate::raft::{HardState, LogIndex, PersistTicket};

    held! {
        struct Group { written, held, ahead }
        enum Held { Room(a), Unreadable(a), Refused(a), Failed(a) }
    }
    fields! {
        Group { written: Vec<(PersistTicket, Batch)>, held: Option<Held>, ahead: Option<(PersistTicket, HardState)> }
    }
    functions! {
        Outdated::remove_next: fn(&mut Outdated) -> Result<bool, Error>;
        Outdated::remove_next_slowly: fn(&mut Outdated, u64, fn() -> bool) -> Result<bool, Error>;
        Writer::begin: fn(&mut Writer, Start) -> Result<Outdated, Error>;
        Writer::forbid_older: fn(&mut Writer) -> Result<(), Error>;
        Writer::keep_ballast: fn(&Writer, u64, bool) -> std::io::Result<bool>;
        Error::what_and_next: fn(&Error) -> [String; 2];
        Held::may_pass: fn(&Held) -> bool;
        Group::newest: fn(&Group) -> Option<PersistTicket>;
        Group::has_truncated: fn(&Group) -> bool;
        Queue::write_group: fn(&mut Queue, &mut Writer) -> Group;
        Meta::begun_anew: fn(&Meta, [u8; 16], Start) -> Meta;
        peek_at_rest: fn(&dyn Disk) -> Result<Meta, Error>;
        OsDisk::guarded_otherwise: fn(OsDisk) -> OsDisk;
        Reader::each: fn(&Reader, LogIndex, LogIndex, usize, fn(Entry) -> bool) -> Result<(), Error>;
        Repairer::with_pause: fn(Repairer, fn(u64)) -> Repairer;
    }
    const _: fn(&dyn File) -> bool = |file| file.is_unlinked();
}

mod network {
    use quorate_membership::Membership;
    use quorate_transport::rpc::RpcSend;
    use quorate_transport::{BindError, DialError};

    functions! {
        Membership::has_output: fn(&Membership) -> bool;
        BindError::what_and_next: fn(&BindError) -> [String; 2];
        DialError::what_and_next: fn(&DialError) -> [String; 2];
        RpcSend::in_background: fn(&mut RpcSend);
    }
}
