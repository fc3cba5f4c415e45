//! The types and methods that commit `9d7fa16c` added to the stable modules.

mod access {
    use quorate::access::*;
    use quorate::client::*;
    use std::time::Duration;

    held! {
        input OwnerRole { Read, Append, Admin, Agent }
        input CredentialKind { Key, JoinToken, ApiToken, Name }
        input CredentialState { Active, Renewed, Used, Expired, Revoked }
        input Right { Read, Write }
        input Resource { Stream, Key, Consumer, Lock }
        input RevokeTarget { Name(a), Id(a), Key { id, owner, expires } }
    }
    fields! {
        Owner { name: String, role: OwnerRole }
        CredentialInfo {
            id: Option<CredentialId>, kind: CredentialKind, name: String, role: Option<OwnerRole>,
            state: CredentialState, expires: Option<i64>, by: String, is_reused: bool,
        }
        Grant { team: String, resource: Resource, store: String, right: Right, prefix: String }
        AuthorityInfo {
            generation: u32, certificate: Vec<u8>, holders: Vec<String>, departed_holders: Vec<String>, is_linked: bool,
        }
        Revoked {
            revoked: Vec<CredentialInfo>, confirmed: Vec<String>, silent: Vec<String>, rotated: bool,
            is_rotation_due: bool, made: Vec<CredentialInfo>,
        }
        AccessList { grants: Vec<Grant>, credentials: Vec<CredentialInfo> }
        CreatedToken { id: CredentialId, expires: i64 }
    }
    functions! {
        CredentialId::short: fn(&CredentialId) -> [u8; 8];
        OwnerRole::as_str: fn(OwnerRole) -> &'static str;
        Owner::new: fn(&'static str, OwnerRole) -> Owner;
        Owner::is_agent: fn(&Owner) -> bool;
        Owner::check: fn(&Owner) -> Result<(), String>;
        Right::as_str: fn(Right) -> &'static str;
        Resource::as_str: fn(Resource) -> &'static str;
        Grant::new: fn(&'static str, Right, Resource, &'static str) -> Grant;
        Grant::in_store: fn(Grant, &'static str) -> Grant;
        Grant::check: fn(&Grant) -> Result<(), String>;
        RevokeTarget::check: fn(&RevokeTarget) -> Result<(), String>;
        JoinTokenOptions::agent: fn() -> JoinTokenOptions;
        JoinTokenOptions::client: fn(Owner) -> JoinTokenOptions;
        JoinTokenOptions::uses: fn(JoinTokenOptions, u32) -> JoinTokenOptions;
        JoinTokenOptions::ttl: fn(JoinTokenOptions, Duration) -> JoinTokenOptions;
        JoinTokenOptions::cert_ttl: fn(JoinTokenOptions, Duration) -> JoinTokenOptions;
        CreatedToken::secret: fn(&CreatedToken) -> &str;
        Client::renewing: fn(Client, &'static str) -> Client;
    }
    futures! {
        Client::access_list: fn(&Client) -> Result<AccessList, ClientError>;
        Client::authority: fn(&Client) -> Result<Option<AuthorityInfo>, ClientError>;
        Client::rotate_authority: fn(&Client, u32) -> Result<AuthorityInfo, ClientError>;
        Client::grant: fn(&Client, &Grant) -> Result<bool, ClientError>;
        Client::remove_grant: fn(&Client, &Grant) -> Result<bool, ClientError>;
        Client::team_share: fn(&Client) -> Result<u8, ClientError>;
        Client::set_team_share: fn(&Client, u8) -> Result<(), ClientError>;
        Client::revoke: fn(&Client, &RevokeTarget) -> Result<Revoked, ClientError>;
        Client::create_join_token: fn(&Client, JoinTokenOptions) -> Result<CreatedToken, ClientError>;
        Client::create_api_token: fn(&Client, Owner, Duration) -> Result<CreatedToken, ClientError>;
    }
}

mod keys {
    use bytes::Bytes;
    use quorate::client::*;
    use quorate::kv::*;
    use std::time::Duration;

    held! {
        input Compare { Revision { key, revision }, Value { key, value }, Absent { key }, Held { lock, token } }
        input OperationResult { Put(a), Delete(a), Get(a) }
        enum ChangeKind { Put, Delete, Expire, DeletePrefix }
    }
    fields! {
        KeyValue { key: String, value: Bytes, revision: u64, ttl: Option<Duration> }
        Page { keys: Vec<KeyValue>, next_revision: u64, more: bool }
        Compared { holds: bool, current: Option<KeyValue> }
        TxnResult { succeeded: bool, revision: u64, results: Vec<OperationResult>, compared: Vec<Compared> }
        Deleted { count: u64, revision: u64 }
        Change { kind: ChangeKind, key: String, value: Bytes, revision: u64 }
        LockInfo { name: String, holder: String, token: u64, value: Bytes, waiters: u64 }
        Usage { keys: u64, bytes: u64, bytes_max: u64, locks: u64, waiters: u64, next_revision: u64 }
    }
    functions! {
        Page::revision: fn(&Page) -> u64;
        Compare::revision: fn(&'static str, u64) -> Compare;
        Compare::value: fn(&'static str, &'static str) -> Compare;
        Compare::absent: fn(&'static str) -> Compare;
        Compare::held: fn(&'static str, u64) -> Compare;
        Usage::is_near_limit: fn(&Usage) -> bool;
        PutBuilder::ttl: fn(PutBuilder<'static>, Duration) -> PutBuilder<'static>;
        PutBuilder::if_revision: fn(PutBuilder<'static>, u64) -> PutBuilder<'static>;
        PutBuilder::if_absent: fn(PutBuilder<'static>) -> PutBuilder<'static>;
        PutBuilder::id: fn(PutBuilder<'static>, &'static str) -> PutBuilder<'static>;
        ListBuilder::after: fn(ListBuilder<'static>, &'static str) -> ListBuilder<'static>;
        ListBuilder::limit: fn(ListBuilder<'static>, u32) -> ListBuilder<'static>;
        ListBuilder::keys_only: fn(ListBuilder<'static>) -> ListBuilder<'static>;
        Txn::when: fn(Txn<'static>, Vec<Compare>) -> Txn<'static>;
        Txn::put: fn(Txn<'static>, &'static str, &'static str) -> Txn<'static>;
        Txn::put_with_ttl: fn(Txn<'static>, &'static str, &'static str, Duration) -> Txn<'static>;
        Txn::delete: fn(Txn<'static>, &'static str) -> Txn<'static>;
        Txn::get: fn(Txn<'static>, &'static str) -> Txn<'static>;
        Client::kv: fn(&Client, &str) -> Kv;
        Kv::store: fn(&Kv) -> &str;
        Kv::with_read_level: fn(&Kv, ReadLevel) -> Kv;
        Kv::put_builder: fn(&Kv, String, Bytes) -> PutBuilder<'_>;
        Kv::list_builder: fn(&Kv, String) -> ListBuilder<'_>;
        Kv::txn: fn(&Kv) -> Txn<'_>;
        Kv::lock_builder: fn(&Kv, &str, Duration) -> LockBuilder;
        KeyWatch::position: fn(&KeyWatch) -> Option<u64>;
        KeyWatch::is_ready: fn(&KeyWatch) -> bool;
        KeyWatch::trouble: fn(&KeyWatch) -> Option<ClientError>;
        LockBuilder::value: fn(LockBuilder, &'static str) -> LockBuilder;
        Lock::name: fn(&Lock) -> &str;
        Lock::token: fn(&Lock) -> u64;
        Lock::held: fn(&Lock) -> Compare;
        Lock::expect: fn(&Lock) -> Expect;
        Lock::is_lost: fn(&Lock) -> bool;
        Lock::remaining: fn(&Lock) -> Duration;
    }
    futures! {
        PutBuilder::send: fn(PutBuilder<'static>) -> Result<u64, ClientError>;
        ListBuilder::page: fn(ListBuilder<'static>) -> Result<Page, ClientError>;
        Txn::commit: fn(Txn<'static>) -> Result<TxnResult, ClientError>;
        Client::lock: fn(&Client, &str, Duration) -> Result<Lock, ClientError>;
        Client::try_lock: fn(&Client, &str, Duration) -> Result<Option<Lock>, ClientError>;
        Client::set_kv_limit: fn(&Client, u64) -> Result<(), ClientError>;
        Kv::get: fn(&Kv, &'static str) -> Result<Option<KeyValue>, ClientError>;
        Kv::put: fn(&Kv, &'static str, &'static str) -> Result<u64, ClientError>;
        Kv::create: fn(&Kv, &'static str, &'static str) -> Result<u64, ClientError>;
        Kv::update: fn(&Kv, &'static str, &'static str, u64) -> Result<u64, ClientError>;
        Kv::delete: fn(&Kv, &'static str) -> Result<Deleted, ClientError>;
        Kv::delete_if_revision: fn(&Kv, &'static str, u64) -> Result<Deleted, ClientError>;
        Kv::delete_prefix: fn(&Kv, &'static str) -> Result<Deleted, ClientError>;
        Kv::list: fn(&Kv, &'static str) -> Result<Page, ClientError>;
        Kv::watch: fn(&Kv, &'static str, Start) -> Result<KeyWatch, ClientError>;
        Kv::watch_with_initial: fn(&Kv, &'static str) -> Result<KeyWatch, ClientError>;
        Kv::usage: fn(&Kv) -> Result<Usage, ClientError>;
        Kv::lock: fn(&Kv, &str, Duration) -> Result<Lock, ClientError>;
        Kv::try_lock: fn(&Kv, &str, Duration) -> Result<Option<Lock>, ClientError>;
        Kv::locks: fn(&Kv, &str) -> Result<Vec<LockInfo>, ClientError>;
        Kv::holder: fn(&Kv, &str) -> Result<Option<LockInfo>, ClientError>;
        Kv::holder_changed: fn(&Kv, &str, Option<u64>) -> Result<Option<LockInfo>, ClientError>;
        KeyWatch::next: fn(&mut KeyWatch) -> Option<Result<Change, ClientError>>;
        LockBuilder::acquire: fn(LockBuilder) -> Result<Lock, ClientError>;
        LockBuilder::try_acquire: fn(LockBuilder) -> Result<Option<Lock>, ClientError>;
        Lock::lost: fn(&Lock) -> ClientError;
        Lock::release: fn(Lock) -> Result<(), ClientError>;
    }
}

mod topics {
    use quorate::client::*;
    use quorate::record::Record;
    use quorate::topics::*;
    use std::collections::BTreeMap;
    use std::time::Duration;

    held! {
        input TopicState { Ready, Degraded, Unavailable, Creating, Restoring, Deleting }
        input TopicProducerError {
            Shard(a), Invalid { why }, Changed { records }, Short { sent, expected }, Backlog { limit },
        }
    }
    fields! {
        TopicOptions { shards: u32, replicas: u32 }
        TopicInfo { name: String, state: TopicState, replicas: u32, shards: Vec<ShardInfo> }
        ShardInfo {
            shard: u32, log_id: [u8; 16], state: TopicState, leader: Option<String>, term: u64, voters: Vec<String>,
            learners: Vec<String>, target: Vec<String>, tolerates: u32, first: u64, next: u64, bytes: u64,
            moving: Option<MoveInfo>,
        }
        MoveInfo { from: Vec<String>, to: Vec<String>, percent: u8, stalled_secs: u32 }
        ShardAppended { shard: u32, appended: Appended }
        ShardError { shard: u32, cause: ClientError }
        CreatedTopic { info: TopicInfo, is_new: bool }
        Produced { appended: u64, skipped: u64 }
        ShardStopped { shard: u32, stopped: Stopped }
        TopicStopped { appended: u64, shards: Vec<ShardStopped> }
    }
    functions! {
        TopicOptions::new: fn(u32) -> TopicOptions;
        TopicOptions::replicas: fn(TopicOptions, u32) -> TopicOptions;
        Topic::name: fn(&Topic) -> &str;
        Topic::shards: fn(&Topic) -> &[Client];
        Topic::of_key: fn(&Topic, String) -> &Client;
        Topic::of_id: for<'a> fn(&'a Topic, &str) -> &'a Client;
        Topic::next_shard: fn(&Topic) -> &Client;
        TopicProducer::backlog_within: fn(TopicProducer, usize) -> TopicProducer;
        TopicProducer::resumes_after: fn(&TopicProducer) -> u64;
        Topic::tail: fn(&Topic, TailFrom) -> Result<TopicTail, ClientError>;
        Topic::tail_only: fn(&Topic, TailFrom, RecordFilter) -> Result<TopicTail, ClientError>;
        Topic::resume_tail: fn(&Topic, TailFrom, RecordFilter, &BTreeMap<u32, u64>) -> Result<TopicTail, ClientError>;
        TopicTail::persistent: fn(TopicTail) -> TopicTail;
        TopicTail::positions: fn(&TopicTail) -> BTreeMap<u32, u64>;
        TopicTail::trouble: fn(&TopicTail) -> Vec<ShardError>;
        TopicTail::is_ready: fn(&TopicTail) -> bool;
        ShardPending::shard: fn(&ShardPending) -> u32;
        Topic::writer: fn(&Topic) -> TopicWriter;
        Topic::writer_within: fn(&Topic, usize) -> TopicWriter;
        TopicWriter::would_wait: fn(&TopicWriter, &Record) -> bool;
        Topic::group: fn(&Topic, &str) -> WorkerGroup;
        WorkerGroup::stream: fn(WorkerGroup, &str) -> WorkerGroup;
        WorkerGroup::begin: fn(WorkerGroup, Start) -> WorkerGroup;
        WorkerGroup::hold_back: fn(WorkerGroup) -> WorkerGroup;
        WorkerGroup::until_end: fn(WorkerGroup) -> WorkerGroup;
        Worker::name: fn(&Worker) -> &str;
        Worker::id: fn(&Worker) -> u64;
        Worker::shards: fn(&Worker) -> Vec<u32>;
        Worker::token: fn(&Worker, u32) -> Option<u64>;
        Worker::done: fn(&Worker, &Item);
        Worker::pause: fn(&Worker, u32, Duration);
    }
    futures! {
        Topic::append: fn(&Topic, &[Record]) -> Result<ShardAppended, ClientError>;
        Topic::append_once: fn(&Topic, &str, &[Record]) -> Result<ShardAppended, ClientError>;
        Topic::describe: fn(&Topic) -> Result<TopicInfo, ClientError>;
        Client::create_topic: fn(&Client, &str, TopicOptions) -> Result<CreatedTopic, ClientError>;
        Client::delete_topic: fn(&Client, &str) -> Result<(), ClientError>;
        Client::topics: fn(&Client) -> Result<Vec<TopicInfo>, ClientError>;
        Client::topic: fn(&Client, &str) -> Result<Topic, ClientError>;
        Client::shard: fn(&Client, u32) -> Result<Client, ClientError>;
        Topic::producer: fn(&Topic, &str) -> Result<TopicProducer, ShardError>;
        TopicProducer::send: fn(&mut TopicProducer, &Record) -> Result<bool, TopicProducerError>;
        TopicProducer::flush: fn(&mut TopicProducer) -> Result<(), TopicProducerError>;
        TopicProducer::close: fn(TopicProducer) -> Result<Produced, TopicProducerError>;
        TopicTail::next: fn(&mut TopicTail) -> Option<Result<Item, ShardError>>;
        TopicWriter::send: fn(&mut TopicWriter, &Record) -> Result<ShardPending, ShardStopped>;
        TopicWriter::finish: fn(TopicWriter) -> Result<u64, TopicStopped>;
        TopicWriter::stop: fn(TopicWriter) -> Result<u64, TopicStopped>;
        WorkerGroup::join: fn(WorkerGroup) -> Result<Worker, ShardError>;
        Worker::next: fn(&mut Worker) -> Result<Item, ShardError>;
        Worker::next_if_any: fn(&mut Worker) -> Result<Option<Item>, ShardError>;
        Worker::next_batch: fn(&mut Worker, usize) -> Result<Vec<Item>, ShardError>;
        Worker::commit: fn(&mut Worker, &Item) -> Result<(), ShardError>;
        Worker::close: fn(Worker) -> Result<(), ShardError>;
    }
}

mod machines {
    use crate::released_api::level9::program::Sum;
    use quorate::client::{Client, ClientError, PinInfo};
    use quorate::state::*;
    use std::time::{Duration, SystemTime};

    held! {
        input FaultKind { Nondeterministic, LossySnapshot, Unencodable, Panicked }
        input Error {
            Client(a), Rejected { offset, reason }, OutputUnknown { offset }, Stopped(a), Interrupted(a),
            Snapshot { why },
        }
        input Rejection { Undecodable { why }, Inactive { needed, active }, TooManyIds }
        input StopReason {
            Panicked { offset, message }, Diverged { offset, detail }, TooOld { offset, active, supported },
            BadSnapshot { offset, why }, Gap { stream, expected }, Dropped, OtherLog, Unreadable(a),
        }
        struct IdLimits { retention, capacity }
    }
    fields! {
        MachineInfo {
            name: String, id: u64, pin: u64, first_command: u64, first_event: u64, commands: u64, events: u64,
            log_end: u64, event_bytes_max: u64, snapshot: Option<SnapshotInfo>, blocks_retention: bool,
            is_snapshot_requested: bool, divergence: Option<Divergence>, accepted_before: u64,
        }
        SnapshotInfo {
            id: u64, resume: u64, commands: u64, command_bytes: u64, version: u32, bytes: u64, checksum: u64,
            output_hash: u64, offset: u64, time: i64,
        }
        Divergence { offset: u64, client: String, detail: String }
        PinInfo { name: String, offset: u64, blocks_retention: bool }
        Fault { kind: FaultKind, version: u32, commands: usize, detail: String }
        IdLimits { retention: Duration, capacity: usize }
        Difference { offset: u64, detail: String }
        ReplicaStatus {
            commands: u64, position: u64, version: u32, skipped: u64, events: u64, published: u64, dropped_events: u64,
            snapshots_loaded: u64, snapshot_error: Option<Error>, trouble: Option<ClientError>,
            stopped: Option<StopReason>,
        }
    }
    functions! {
        Error::is_safe_to_repeat: fn(&Error) -> bool;
        Error::is_temporary: fn(&Error) -> bool;
        Machine::name: fn(&Machine<Sum>) -> &str;
        Machine::status: fn(&Machine<Sum>) -> ReplicaStatus;
        Context::offset: fn(&Context<i64>) -> u64;
        Context::time: fn(&Context<i64>) -> SystemTime;
        Context::seed: fn(&Context<i64>) -> u64;
        Context::version: fn(&Context<i64>) -> u32;
        Context::emit: fn(&mut Context<i64>, i64);
        Client::machine: fn(&Client, &str) -> Open<Sum>;
        Open::read_only: fn(Open<Sum>) -> Open<Sum>;
        Open::start_at_end: fn(Open<Sum>) -> Open<Sum>;
    }
    futures! {
        Client::pin: fn(&Client, &str, u64) -> Result<(), ClientError>;
        Client::unpin: fn(&Client, &str) -> Result<(), ClientError>;
        Client::pins: fn(&Client) -> Result<Vec<PinInfo>, ClientError>;
        Client::machines: fn(&Client) -> Result<Vec<MachineInfo>, ClientError>;
        Client::machine_info: fn(&Client, &str) -> Result<Option<MachineInfo>, ClientError>;
        Client::accept_machine: fn(&Client, &str) -> Result<MachineInfo, ClientError>;
        Client::request_snapshot: fn(&Client, &str) -> Result<MachineInfo, ClientError>;
        Client::drop_machine: fn(&Client, &str) -> Result<bool, ClientError>;
        Machine::submit: fn(&Machine<Sum>, &i64) -> Result<Applied<i64>, Error>;
        Machine::submit_once: fn(&Machine<Sum>, &str, &i64) -> Result<Applied<i64>, Error>;
        Machine::activate: fn(&Machine<Sum>, u32) -> Result<(), Error>;
        Machine::flush: fn(&Machine<Sum>) -> Result<(), Error>;
        Machine::snapshot: fn(&Machine<Sum>) -> Result<SnapshotInfo, Error>;
        Machine::stopped: fn(&Machine<Sum>) -> StopReason;
    }
}

mod views {
    use quorate::client::Client;
    use quorate::view::*;
    use std::collections::BTreeMap;

    held! {
        input ViewError {
            Invalid { why }, Client(a), Unavailable { cause }, Connect { cause }, Database { cause },
            Rejected { first, last, cause }, NotFound, OtherLog { expected, current }, OtherTopic { stored, requested },
            OtherStream { stored, requested }, AheadOfLog { offset }, Trimmed { offset, first }, Incomplete { first },
            Fenced, Rebuilt, Shard { shard, cause },
        }
        input Notice { Standby, Started { offset }, Retrying { why }, Skipped { from, to }, Shard { shard, notice } }
    }
    fields! {
        Position { offset: u64, number: u64 }
        Comparison { position: Position, tables: Vec<TableComparison> }
        TopicComparison { positions: BTreeMap<u32, Position>, tables: Vec<TableComparison> }
        TableComparison { name: String, has_same_columns: bool, rows: u64, missing: u64, unexpected: u64 }
    }
    functions! {
        ViewError::what_and_next: fn(&ViewError) -> [String; 2];
        View::new: fn(&Client, &str, Sqlite) -> Result<View, ViewError>;
        View::stream: fn(View, &str) -> View;
        View::pin: fn(View) -> View;
        View::hold_back: fn(View) -> View;
        View::take_over: fn(View) -> View;
        View::skip_trimmed: fn(View) -> View;
        View::on_notice: fn(View, fn(&Notice)) -> View;
        View::of_topic: fn(View, &str) -> TopicView;
        Comparison::is_equal: fn(&Comparison) -> bool;
        TopicComparison::is_equal: fn(&TopicComparison) -> bool;
        TableComparison::is_equal: fn(&TableComparison) -> bool;
        Postgres::new: fn(&str) -> Result<Postgres, ViewError>;
        Postgres::password: fn(Postgres, &'static str) -> Postgres;
        Postgres::mapping: fn(Postgres, &Mapping) -> Result<Postgres, ViewError>;
        Sqlite::new: fn(&'static str) -> Sqlite;
        Sqlite::mapping: fn(Sqlite, &Mapping) -> Result<Sqlite, ViewError>;
    }
    futures! {
        View::run: fn(&View) -> Result<(), ViewError>;
        View::run_until: fn(&View, std::future::Pending<()>) -> Result<(), ViewError>;
        View::catch_up: fn(&View) -> Result<Position, ViewError>;
        View::position: fn(&View) -> Result<Option<Position>, ViewError>;
        View::wait_for: fn(&View, u64) -> Result<Position, ViewError>;
        View::wait_for_number: fn(&View, u64) -> Result<Position, ViewError>;
        View::check: fn(&View) -> Result<Comparison, ViewError>;
        View::rebuild: fn(&View) -> Result<Position, ViewError>;
        TopicView::run: fn(&TopicView) -> Result<(), ViewError>;
        TopicView::run_until: fn(&TopicView, std::future::Pending<()>) -> Result<(), ViewError>;
        TopicView::catch_up: fn(&TopicView) -> Result<BTreeMap<u32, Position>, ViewError>;
        TopicView::positions: fn(&TopicView) -> Result<BTreeMap<u32, Position>, ViewError>;
        TopicView::wait_for: fn(&TopicView, u32, u64) -> Result<Position, ViewError>;
        TopicView::check: fn(&TopicView) -> Result<TopicComparison, ViewError>;
        TopicView::rebuild: fn(&TopicView) -> Result<BTreeMap<u32, Position>, ViewError>;
    }
}

mod client {
    use quorate::client::*;
    use quorate::record::Record;
    use quorate::services::{Service, ServiceDefinition};

    functions! {
        Client::shard_number: fn(&Client) -> u32;
        Client::read_your_writes: fn(&Client) -> Client;
        Client::append_builder: fn(&'static Client, &'static [Record]) -> AppendBuilder<'static>;
        AppendBuilder::id: fn(AppendBuilder<'static>, &'static str) -> AppendBuilder<'static>;
        AppendBuilder::expect: fn(AppendBuilder<'static>, Expect) -> AppendBuilder<'static>;
        ClientError::conflict: fn(&ClientError) -> Option<Conflict>;
        Conflict::current: fn(&Conflict) -> Option<u64>;
    }
    futures! {
        Consumer::next_batch: fn(&mut Consumer, usize) -> Result<Vec<Item>, ClientError>;
        Client::add_service: fn(&Client, ServiceDefinition) -> Result<Vec<Service>, ClientError>;
        Client::remove_service: fn(&Client, &str) -> Result<(), ClientError>;
        Client::set_maintenance: fn(&Client, &str, Option<&str>) -> Result<Vec<Service>, ClientError>;
        Client::renew_service: fn(&Client, &str) -> Result<Vec<Service>, ClientError>;
        Client::fail_service: fn(&Client, &str, &str) -> Result<Vec<Service>, ClientError>;
    }
}

mod server {
    use quorate::client::{Client, StartError};
    use quorate::config::Config;
    use quorate::server::{Agent, Error};
    use std::net::SocketAddr;

    functions! {
        Agent::dev: fn() -> Result<Agent, Error>;
        Agent::dev_in: fn(&'static str) -> Result<Agent, Error>;
        Agent::from_config: fn(&Config) -> Result<Agent, Error>;
        Agent::client: fn(&Agent) -> Result<Client, StartError>;
        Agent::api: fn(&Agent) -> Option<SocketAddr>;
        Agent::reload_api_certs: fn(&Agent) -> Result<(), Error>;
    }
}
