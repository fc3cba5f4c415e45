//! Every path that a release made public still resolves, including the old names of renamed items.

#![allow(unused_imports, reason = "the imports are the test")]

const _: () = {
    use quorate::{
        api, certs, checkpoint, cli, client, codec, config, consumers, descriptor, diagnosis, duration, events, facts,
        history, limits, machine, membership, node, offsets, pledge, raft, record, retention, server, services,
        shared_facts, streams, terms, wire,
    };
};
const _: () = {
    use quorate::api::{
        Answer, Append, AppendStages, Appended, Ask, AutopilotAnswer, AutopilotAsk, AutopilotDecision,
        AutopilotExplained, AutopilotMember, AutopilotState, CONSUMERS_TOLD_MAX, Code, Commit, Conflict, ConsumeAsk,
        ConsumerInfo, Counts, DamagedEntries, DiskHealth, DiskSpace, Effect, Expect, Failure, Histogram, Holder,
        HolderKind, KeepAsk, Kept, Latency, Member, Memory, Once, Only, Opened, Opening, Operated, Overview, Policy,
        QueueLoad, ReadLevel, ScrubState, Start, Status, StreamInfo, StreamsAsk, TagsChange, TagsOf, TailFrom, Terms,
        Transferred, Verb,
    };
};
const _: () = {
    use quorate::checkpoint::{
        CHUNK_BYTES_MAX, Checkpoint, FILE_BYTES_MAX, Invalid, Loaded, PassedOver, Store, Trouble, VERSION, Written,
        check, decode, encode, piece, seed, stands_in, verify,
    };
};
const _: () = {
    use quorate::cli::main;
};
const _: () = {
    use quorate::client::{
        AppendBuilder, Appended, AutopilotDecision, AutopilotExplained, AutopilotMember, AutopilotState, Client,
        ClientError, Code, Conflict, ConnectOptions, Consume, Consumer, ConsumerInfo, Effect, EntryTail, Expect,
        Failure, Item, KeepAsk, Kept, Member, Monitor, Once, Only, Operated, OrderedWriter, Pending, Policy, Producer,
        Query, ReadLevel, Replies, ServiceWatch, Start, StartError, Status, Stopped, TIMEOUT_DEFAULT, TagsChange,
        TagsOf, Tail, TailFrom, Terms, Transferred, Verb, Watch,
    };
};
const _: () = {
    use quorate::codec::{Malformed, decode, encode, encode_named};
};
const _: () = {
    use quorate::config::{
        AgentHooks, AgentOptions, CONFIG_BYTES_MAX, Check, CheckedService, Config, ConfigError, DISK_RESERVE_BYTES_MAX,
        ELECTION_TIMEOUT_MS_MAX, GossipProfile, HEARTBEAT_MS, HEARTBEATS_PER_ELECTION_MIN, Handler, HandlerFormat,
        LogFormat, PORT_DEFAULT, SEEDS_MAX, VOTERS_TARGET_MAX, host_and_port, is_loopback,
    };
};
const _: () = {
    use quorate::consumers::{CONSUMERS_TOLD_MAX, Commit, ConsumeAsk, ConsumerInfo};
};
const _: () = {
    use quorate::descriptor::{
        DESCRIPTOR_BYTES_MAX, DESCRIPTORS_MAX, Descriptor, DescriptorError, Found, Published, RUNTIME_DIR_VARIABLE,
        candidates, find, runtime_dir,
    };
};
const _: () = {
    use quorate::diagnosis::{
        Case, Cause, Diagnosis, Finding, LocalFacts, LocalTrouble, Severity, diagnose, nearest, page,
    };
};
const _: () = {
    use quorate::duration::{DURATION_MAX, DurationError, parse, written};
};
const _: () = {
    use quorate::events::{
        EVENTS_STREAM, Event, EventMember, EventObject, FactEvent, Filter, KINDS, LogLine, MemberChange,
        NAME_BYTES_MAX, PATHS_QUERY, PAYLOAD_BYTES_MAX, PathsSeen, PayloadObject, QueryEnd, QueryEvent, QueryFailure,
        QueryReply, RecordEvent, SeenFrom, SeenTo, ServiceChange, ServiceObject, Told, UserEvent, check,
    };
};
const _: () = {
    use quorate::facts::{
        AutopilotFacts, CertificateFacts, ClockFacts, DialFacts, DiskFacts, Facts, FormationFacts, Heard, KnockFacts,
        LevelFacts, MemberFacts, Picture, Problem, RaftFacts, RegistryFacts, StrangerFacts, Trouble,
    };
};
const _: () = {
    use quorate::history::{
        Anomaly, Append, History, Kind, Level, Outcome, Read, Replica, Seen, Span, Tail, Verdict, check, check_from,
        longest_silence,
    };
};
const _: () = {
    use quorate::limits::{
        BATCH_BYTES_MAX, BATCH_RECORDS_MAX, DISK_RESERVE_BYTES_DEFAULT, HEADER_NAME_BYTES_MAX, HEADER_VALUE_BYTES_MAX,
        HEADERS_MAX, Illegal, KEY_BYTES_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX, RECORD_BYTES_MAX_CEILING,
        RECORD_BYTES_MAX_DEFAULT, RECORD_OVERHEAD_MAX, STREAM_BYTES_MAX, STREAM_DEFAULT, STREAMS_MAX,
        TAG_KEY_BYTES_MAX, TAG_VALUE_BYTES_MAX, TAGS_BYTES_MAX, TAGS_MAX, check_header, check_id, check_key,
        check_label, check_name, check_stream, check_tags, printable, shown,
    };
};
const _: () = {
    use quorate::machine::{
        At, Machine, Sections, consumers, founding, hidden, keep, log, milestone, once, registry, service, settings,
        streams,
    };
};
const _: () = {
    use quorate::machine::consumers::Consumers;
};
const _: () = {
    use quorate::machine::founding::{Founding, Registration};
};
const _: () = {
    use quorate::machine::hidden::Hidden;
};
const _: () = {
    use quorate::machine::keep::{HOLDS_MAX, Keep, Place, STREAM_POLICIES_MAX};
};
const _: () = {
    use quorate::machine::log::{Given, InFlight, LogMachine, Mismatch, Refused, Stream};
};
const _: () = {
    use quorate::machine::milestone::{Milestone, PAYLOAD_BYTES_MAX, is_one};
};
const _: () = {
    use quorate::machine::once::Once;
};
const _: () = {
    use quorate::machine::registry::{Command, Fact, LEVEL_BASE, Registration, Registry, Seat};
};
const _: () = {
    use quorate::machine::service::{Committed, Hold, REQUESTS_MAX, Service, StreamKeep, decode, encode};
};
const _: () = {
    use quorate::machine::settings::{BadSetting, FLAPS_MAX, KEYS, Settings};
};
const _: () = {
    use quorate::machine::streams::StreamsOf;
};
const _: () = {
    use quorate::node::{
        Anew, Beginning, Boot, CHECKPOINT_BYTES_DEFAULT, CHECKPOINT_ENTRIES_DEFAULT, Caller, Carried, CarriedKind,
        Changes, Class, Denied, FetchFor, Formation, Founding, GROWTH_PATIENCE_DEFAULT, Gate, Input, Known,
        LOOK_FOR_DEFAULT, LeaderAnswer, LeaderAsk, Level, Life, MISSED_MAX, Mark, NAME_HOLD_DEFAULT, NewsMessage, Node,
        Offence, Options, Output, Peer, PeerMessage, Progress, Published, QueryId, REPLICAS_MAX_DEFAULT, RaftMessage,
        RepairFailed, Reply, Request, Spare, StateHash, StateMessage, Topic, View, What, level, log_seed, never_sent,
        others_in,
    };
};
const _: () = {
    use quorate::node::level::{
        EXPECTS, FEATURE_LEVEL, HEARS_NEWS, expects, features, hears_news, is_founder, supported,
    };
};
const _: () = {
    use quorate::offsets::{OffsetError, Place, parse};
};
const _: () = {
    use quorate::pledge::{
        Answer, Ballot, EXPECT_MAX, Founder, Heard, Input, Keys, Member, NoKeys, Options, Output, Pact, Pledge,
        Proposal, ProposalId, PublicKey, Record, Report, Said, Scene, Sight, Signature, Status, Verdict, Vote, Word,
        Words, is_expectable,
    };
};
const _: () = {
    use quorate::record::{
        BATCH_HEADER_BYTES, Malformed, Outline, Outlines, RECORD_HEADER_BYTES, Record, Stored, check_batch, count,
        decode_batch, encode_batch, join, outlines,
    };
};
const _: () = {
    use quorate::retention::{Holder, HolderKind, KeepAsk, Kept, Memory, Policy};
};
const _: () = {
    use quorate::server::{Agent, Changeable, CheckedServices, Error, Events, Extras, Handlers, ServiceLists, run};
};
const _: () = {
    use quorate::services::{
        ADDRESS_BYTES_MAX, Instances, Offer, REASON_BYTES_MAX, SERVICES_MAX, Service, ServiceDefinition, ServiceState,
        TAGS_BYTES_MAX, check_name, tags_bytes,
    };
};
const _: () = {
    use quorate::shared_facts::{
        FACTS_BYTES_MAX, Fact, FactValue, Facts, KEY_BYTES_MAX, VALUE_BYTES_MAX, check_key, is_legal,
    };
};
const _: () = {
    use quorate::streams::{STREAMS_TOLD_MAX, StreamInfo, StreamsAsk};
};
const _: () = {
    use quorate::terms::{Expect, Once, Opened, Opening, Terms};
};
const _: () = {
    use quorate::wire::{Malformed, found, peer, rpc};
};
const _: () = {
    use quorate::wire::found::{Found, Place, decode_found};
};
const _: () = {
    use quorate::wire::peer::{decode_peer, encode_peer};
};
const _: () = {
    use quorate::wire::rpc::{Request, Response};
};
const _: () = {
    use quorate_certs::{
        AgentName, Authority, CertsError, ClusterId, Date, Ending, Fault, Finding, Identity, Inspection, Issued, Kind,
        NAME_BYTES_MAX, NameError, Refusal, Role, Scope, Severity, Subject, SubjectError, Tls, VALIDITY_CA_DAYS,
        VALIDITY_LEAF_DAYS, Validity, Verdict, Who, chain_not_after, client_config, inspect, not_after, provider,
        server_config, valid_name, verify, warns_from,
    };
};
const _: () = {
    use quorate_membership::{
        Counters, Counts, Error, Event, HEALTH_MAX, Input, KEY_BYTES_MAX, Lie, Load, Loads, Local, Member, Membership,
        Mono, NAME_BYTES_MAX, Now, Options, Output, PACKET_BYTES_MAX, Phase, Pool, Queue, State, Status,
        TAGS_BYTES_MAX, TAGS_MAX, Tags, Text, VALUE_BYTES_MAX, VERSION_BYTES_MAX, is_only_news,
    };
};
const _: () = {
    use quorate_raft::{
        Configuration, EntryKind, EntryShape, Halt, HardState, Input, Message, Options, Outcome, Output, PeerStatus,
        Persist, Raft, Reject, Role, Saved, SendLimits, Status, Suspect, mutants, wal,
    };
};
const _: () = {
    use quorate_raft::mutants::{choose, is_chosen, reached};
};
const _: () = {
    use quorate_raft::wal::{
        Batch, CHAIN_GENESIS, DAMAGED_RANGES_MAX, DAMAGES_MAX, Damage, DamagedRange, Disk, ENTRY_BYTES_MAX,
        ENTRY_HEADER_BYTES, ENTRY_PAYLOAD_BYTES_MAX, Entry, EntryError, EntryFields, EntryHeader, EntryKind, Error,
        File, Given, Group, Held, Lock, META_BYTES, Meta, Opened, Options, OsDisk, Outdated, Proven, Queue, Reader,
        Recovered, Repaired, Repairer, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, ScrubCursor, Scrubbed, Seen, Space,
        Start, SuspectTail, Tail, TornTail, Verified, Writer, create, decode_header, encode_header, exists, open, peek,
        peek_at_rest, sim, verify,
    };
};
const _: () = {
    use quorate_raft::wal::sim::{Counters, Fault, Injection, Op, SimDisk, Unsynced};
};
const _: () = {
    use quorate_transport::{
        BindError, Code, DialError, Endpoint, Event, Events, ExchangeError, Gate, KeyError, Limits, LinkStats,
        LocalNode, LogId, NodeKey, OpenGate, Options, PeerHello, PeerInfo, Reason, Refused, Secrets, SendError, Stats,
        is_statement_of, node_id, rpc, runtime, sanitize,
    };
};
const _: () = {
    use quorate_transport::rpc::{ALPN, RpcClient, RpcConnection, RpcError, RpcRecv, RpcSend, RpcStream, RpcWelcome};
};
