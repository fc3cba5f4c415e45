//! The startup and shutdown sequences of an agent. One run of the agent, from startup to shutdown, is called a boot.

use super::certificate;
use super::descriptor;
use super::local_address;
use super::supervisor::Supervisor;
use crate::config::{AgentOptions, ConfigError, GossipProfile};
use crate::server::access::identity_renewal::Renewal;
use crate::server::access::{Access, policy, signer, signing_key};
#[cfg(feature = "gateway")]
use crate::server::api::{ApiPorts, CertificateFiles};
use crate::server::data_dir::DataDir;
use crate::server::data_dir::archive::{INIT, LOG};
use crate::server::data_dir::catalog_file::CatalogStore;
use crate::server::data_dir::shard_folders::ShardFolders;
use crate::server::data_dir::{access_file, gossip_state, keys, log_folder, recovered_shards, rejoin_file};
use crate::server::disk::completion::Completions;
use crate::server::disk::workers::{Pace, Workers};
use crate::server::disk::{Disk, LogFiles};
use crate::server::endpoints;
use crate::server::error::Error;
use crate::server::event_loop::{self, Clock, EventLoop, LoopExit, Sources};
use crate::server::extras::Extras;
use crate::server::handlers::DispatchHandle;
use crate::server::handlers::log_follower;
use crate::server::network::{self, SharedGate};
use crate::server::replica::Replica;
use crate::server::rpc::backlog;
use crate::server::rpc::context::{self, Context, TimedEvent};
use crate::server::rpc::diagnostics::facts;
use crate::server::rpc::diagnostics::leader_status;
use crate::server::rpc::diagnostics::path_probe;
use crate::server::rpc::peers::Peers;
use crate::server::shards::{Shards, StorageEvent, check_open_files, within_open_files};
use quorate_certs::Identity;
use quorate_node::bootstrap::{Keys, Record};
use quorate_node::machine::settings::Settings;
use quorate_node::node::{self, AccessFile, Formation, ShardBoot};
use quorate_node::start::PersistedState;
use quorate_protocol::api::{RequestKind, ResponseKind};
use quorate_protocol::listing::Completeness;
use quorate_protocol::log;
use quorate_protocol::services::Service;
use quorate_protocol::topics::{SHARD_REPLICAS_MAX_CEILING, SHARD_REPLICAS_MAX_DEFAULT};
use quorate_protocol::wire::rpc::Response;
use quorate_raft::BootId;
use quorate_transport::{Code, Endpoint, Limits, LocalNode, Options as TransportOptions, Refused};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use time::macros::format_description;
use tokio::sync::{broadcast, mpsc, watch};

/// Capacity of the queue of client requests to the event loop.
const REQUESTS_MAX: usize = 4096;
/// How long a stopping agent waits for clients to receive their final responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node is given to report all existing members and services, counted from its first contact with the
/// cluster. After this time, the report is assumed to be complete.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// How long a starting agent that cannot reach its cluster delays the report of the members and services that it misses.
const COMPLETENESS_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses and channels of a running agent that the embedding program can use.
#[derive(Clone, Debug)]
pub(in crate::server) struct AgentHandles {
    pub(in crate::server) addr: SocketAddr,
    pub(in crate::server) http: Option<SocketAddr>,
    pub(in crate::server) dns: Option<SocketAddr>,
    pub(in crate::server) api: Option<SocketAddr>,
    pub(in crate::server) kafka: Option<SocketAddr>,
    #[cfg(feature = "gateway")]
    pub(in crate::server) api_certs: Option<CertificateFiles>,
    pub(in crate::server) events: broadcast::WeakSender<Arc<TimedEvent>>,
    pub(in crate::server) services: crate::server::rpc::services::ServiceListReceiver,
    pub(in crate::server) completeness: watch::Receiver<Completeness>,
    /// The identity that the agent uses.
    pub(in crate::server) identity: watch::Receiver<Arc<Identity>>,
}

/// State that is shared with the embedding program. This state survives when the node restarts after a log reset.
pub(in crate::server) struct AcrossBoots {
    stop: watch::Receiver<bool>,
    /// The latest identity from a renewal or the embedding program. If `None`, it is loaded from the certificate files.
    identity: watch::Sender<Option<Arc<Identity>>>,
    /// The identity that the agent uses. It is `None` before the first boot.
    identity_in_use: Option<watch::Sender<Arc<Identity>>>,
    events: broadcast::Sender<Arc<TimedEvent>>,
    services: watch::Sender<Option<Arc<[Service]>>>,
    completeness: watch::Sender<Completeness>,
    /// The thread for event handlers and health checks. It is started with the agent, and keeps running when the node
    /// restarts.
    supervisor: Option<Supervisor>,
    /// The certificate of `--api-certs`. Only the first boot reads the files, because they may be replaced at any time.
    #[cfg(feature = "gateway")]
    api_certs: Option<CertificateFiles>,
}

impl AcrossBoots {
    pub(in crate::server) fn new(stop: watch::Receiver<bool>, identity: watch::Sender<Option<Arc<Identity>>>) -> Self {
        let events = broadcast::channel(context::EVENT_CHANNEL_CAPACITY).0;
        Self {
            stop,
            identity,
            identity_in_use: None,
            events,
            services: watch::channel(None).0,
            completeness: watch::Sender::new(Completeness::Incomplete),
            supervisor: None,
            #[cfg(feature = "gateway")]
            api_certs: None,
        }
    }
}

/// How one run of the agent ended: whether it must exit or start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum BootOutcome {
    /// The agent was asked to stop, or has left the cluster.
    Exit,
    /// The log was reset to a snapshot, and the agent must boot again.
    RestartAfterReset,
}

/// A started agent that is listening and ready to run its event loop.
pub(in crate::server) struct RunningAgent {
    data: DataDir,
    event_loop: EventLoop,
    sources: Sources,
    stopping: watch::Sender<bool>,
    identity: watch::Sender<Arc<Identity>>,
    identities: watch::Receiver<Option<Arc<Identity>>>,
    descriptor: descriptor::DescriptorPublisher,
    threads: Vec<thread::JoinHandle<()>>,
    api_thread: Option<thread::JoinHandle<()>>,
    follower: log_follower::RecordFollower,
    renewal: Renewal,
}

impl RunningAgent {
    /// Opens the data directory, binds the ports and restores the node.
    pub(in crate::server) fn start(
        options: AgentOptions,
        extras: &Extras,
        across_boots: &mut AcrossBoots,
    ) -> Result<(Self, AgentHandles), Error> {
        let mut identities = across_boots.identity.subscribe();
        let identity = identities.borrow_and_update().clone();
        let identity = identity.map_or_else(|| Identity::load(&options.certs).map(Arc::new), Ok)?;
        if let Some(objection) = identity.tls_objection() {
            if !options.data.join(LOG).exists() {
                let next = "issue the certificates with an authority for TLS, such as that of `quorate certs init`";
                return Err(ConfigError::new(objection, "a new data directory does not accept it", next).into());
            }
            log::warn!("{objection}; replace it");
        }
        let data = DataDir::open(&options.data)?;
        // Check for transient failures before opening the log, because each open increments the node's persistent count
        // of starts (its boot epoch).
        let advertise = network::resolve_advertised(options.advertise.as_deref())?;
        network::check_bindable(options.bind)?;
        let ports = endpoints::EndpointSockets::bind(extras)?;
        let replicas_max =
            extras.shard_replicas_max.unwrap_or(SHARD_REPLICAS_MAX_DEFAULT).min(SHARD_REPLICAS_MAX_CEILING);
        refuse_missing_features(extras)?;
        #[cfg(feature = "gateway")]
        let api_ports = ApiPorts::bind(extras, (&options, &identity), replicas_max, &mut across_boots.api_certs)?;
        #[cfg(feature = "gateway")]
        let ([api, kafka], api_files) =
            api_ports.as_ref().map_or(([None; 2], 0), |it| (it.addrs(), it.open_files_max()));
        #[cfg(not(feature = "gateway"))]
        let (api, kafka, api_files, api_thread, stop) = (None, None, 0, None, across_boots.stop.clone());
        #[cfg(feature = "kafka")]
        let options = {
            let tag = api_ports.as_ref().and_then(ApiPorts::kafka_tag);
            AgentOptions { tags: options.tags.into_iter().chain(tag).collect(), ..options }
        };
        let mut random = [0; 48];
        keys::fill_random(&mut random)?;
        let opened = data.open_log(identity.cluster(), u64_at(&random, 0))?;
        if opened.recovered.torn_bytes_cut > 0 {
            log::info!(
                bytes = opened.recovered.torn_bytes_cut,
                "removed {} bytes from the end of the log, which were never synced",
                opened.recovered.torn_bytes_cut
            );
        }
        for (file, what) in &opened.recovered.mended {
            log::warn!("{file} was damaged and has been repaired: {what}");
        }
        let (boot_epoch, log_id) = (opened.meta.boot_epoch, opened.meta.log_id);
        let record = data.bootstrap_record(opened.recovered.last.is_some())?;
        let (catalog_store, catalog) = CatalogStore::open(data.path(), opened.writer.has_shards())?;
        let store = log_folder::checkpoint_store(data.path());
        let persisted = data.read(opened, store.as_ref())?;
        data.refuse_unrepairable(&persisted)?;
        let shard_folders = ShardFolders::new(data.path(), identity.cluster().to_bytes(), data.node()?);
        let replicas_max = within_open_files(replicas_max, api_files);
        let folders = shard_folders.recover();
        check_open_files(folders.len())?;
        let offered = folders.iter().filter_map(|key| Some((*key, recovered_shards::offered_log(data.path(), *key)?)));
        let (offered, set_aside) = (offered.collect(), recovered_shards::list_superseded(data.path()));
        let rejoins = rejoin_file::read(data.path())?;
        let shards = ShardBoot { catalog, folders, replicas_max, offered, set_aside, rejoins };
        let access_file = access_file::read(data.path());
        let stored = if let AccessFile::Valid(copy) = &access_file { Some(copy.table.clone()) } else { None };
        let boot_id = u64_at(&random, 8).max(1);
        let level = extras.feature_level_max.unwrap_or(u32::MAX).min(node::level::FEATURE_LEVEL);
        let (inputs, input_queue) = mpsc::unbounded_channel();
        let gate = Arc::new(SharedGate::new(inputs.clone()));
        let local = LocalNode {
            key: data.node_key()?,
            name: identity.subject().name().clone(),
            boot_epoch,
            boot_id,
            log_id,
            advertise,
            version: env!("CARGO_PKG_VERSION").into(),
            features: features(&options, &record, level),
        };
        let transport = TransportOptions {
            bind: options.bind,
            identity: Arc::clone(&identity),
            secrets: data.secrets,
            local,
            gate: Arc::clone(&gate) as Arc<dyn quorate_transport::Gate>,
            limits: Limits::default(),
        };
        // Without a policy, a team's member would be rejected for good. The dispatcher holds its requests instead.
        let policy = policy::of(&stored.clone().unwrap_or_default());
        let (endpoint, events) = Endpoint::bind_with_policy(transport, Some(policy))?;
        let access = Access::new(data.path().to_path_buf(), endpoint.clone(), stored);
        let diagnostics = facts::DiagnosticsRecorder::default();
        diagnostics
            .set_identity(&identity, &std::path::absolute(&options.certs).unwrap_or_else(|_| options.certs.clone()));
        if let Some(token) = &extras.token {
            diagnostics.set_token(token);
        }
        let addr = endpoint.local_addr();
        let clock = Clock::start();
        let keys = Arc::new(keys::BootstrapKeys(data.node_key()?));
        let node_options = node_options(&options, advertise.unwrap_or(addr), &random, (boot_id, level), keys);
        let persisted_state = PersistedState {
            known: data.cached_peers(),
            tags: gossip_state::read_tags(data.path()),
            record,
            facts: gossip_state::read_facts(data.path()),
            shards,
            access: access_file,
        };
        let restored = persisted.restore(persisted_state, node_options, clock.now());
        let (mut node, writer, reader) = restored.map_err(|e| Error::Options(e.to_string()))?;
        let signing = signer::boot(data.path(), &options.certs, &identity);
        node.handle(clock.now(), node::Input::Signing(node::SigningInput::Start(Box::new(signing))));
        if let Some(table) = node.access_table() {
            access.publish(table.clone());
        }
        if advertise.unwrap_or(addr).ip().is_unspecified() {
            node.handle(clock.now(), node::Input::LocalAddress(local_address::primary_address(addr.is_ipv6())));
        }

        let (done_sender, done) = mpsc::unbounded_channel();
        let (requests, request_queue) = mpsc::channel(REQUESTS_MAX);
        let log_ids = watch::Sender::new(log_id);
        let (stopping, stop_streams) = watch::channel(false);
        let store = store.map_err(|rejected| rejected.why);
        let files = LogFiles { writer, reader, store, streams: log_folder::stream_index(data.path()) };
        let pace = Pace::new(options.scrub_bytes_per_second);
        let (disk, mut threads) = start_main_disk(files, &pace, done_sender.clone())
            .map_err(|source| Error::System { what: "a thread", source })?;
        let shards = Shards::new(shard_folders, catalog_store, disk.clone(), pace, done_sender);
        let main = Replica::new(disk.clone(), leader_status::LeaderStatusCache::default());
        let descriptor = descriptor::DescriptorPublisher::new(descriptor::descriptor(
            &options,
            &identity,
            addr,
            advertise,
            endpoint.node(),
            log_id,
        ));
        let directory = std::path::absolute(data.path()).unwrap_or_else(|_| data.path().into());
        log::info!("the data directory is {}", directory.display());
        log::info!(
            node = %hex::encode(endpoint.node().to_be_bytes()),
            cluster = %identity.cluster(),
            %addr,
            "agent {} (node {:016x}, cluster {}) listens on {addr}",
            options.name,
            endpoint.node(),
            identity.cluster()
        );
        let supervisor =
            across_boots.supervisor.take().map_or_else(|| Supervisor::start(&options, extras, &across_boots.stop), Ok);
        let supervisor =
            across_boots.supervisor.insert(supervisor.map_err(|source| Error::System { what: "a thread", source })?);
        supervisor.handlers.node_started();
        supervisor.checks.node_started(inputs.clone());
        let dispatch = supervisor.handlers.clone();
        // After a log reset, the new node has reached no peer yet.
        across_boots.completeness.send_replace(Completeness::Incomplete);
        let context = Context {
            requests,
            shard: None,
            shards: shards.table(),
            published: main.published.subscribe(),
            access: access.subscribe(),
            has_teams: access.has_teams(),
            access_has_caught_up: Arc::clone(&access.has_caught_up),
            disk,
            key_feed: Default::default(),
            peers: Peers::new(endpoint.clone()),
            backlog: backlog::Backlog::default(),
            stop: stop_streams,
            events: across_boots.events.clone(),
            services: across_boots.services.subscribe(),
            completeness: across_boots.completeness.subscribe(),
            stopped_services: watch::Sender::default(),
            name: options.name.as_str().into(),
            checks: supervisor.checks.clone(),
            watchers_changed: Arc::default(),
            #[cfg(feature = "kafka")]
            kafka: Arc::default(),
        };
        let follower = log_follower::RecordFollower::new(
            context.clone(),
            dispatch.clone(),
            &extras.handlers,
            log_ids.subscribe(),
            data.path().to_path_buf(),
        );
        let (http, dns) = (ports.http(), ports.dns());
        let endpoints_thread = ports.serve(context.clone());
        threads.push(endpoints_thread.map_err(|source| Error::System { what: "a thread", source })?);
        #[cfg(feature = "gateway")]
        let mut stop = across_boots.stop.clone();
        #[cfg(feature = "gateway")]
        let api_thread = api_ports
            .map(|ports| ports.serve((context.clone(), &endpoint), (&options, &identity), advertise, &mut stop))
            .transpose()
            .map_err(|source| Error::System { what: "a thread", source })?;
        let in_use = across_boots.identity_in_use.get_or_insert_with(|| watch::Sender::new(Arc::clone(&identity)));
        in_use.send_replace(Arc::clone(&identity));
        let handles = AgentHandles {
            identity: in_use.subscribe(),
            addr,
            http,
            dns,
            api,
            kafka,
            #[cfg(feature = "gateway")]
            api_certs: across_boots.api_certs.clone(),
            events: across_boots.events.downgrade(),
            services: context.services.clone(),
            completeness: context.completeness.clone(),
        };
        let renewal = Renewal {
            data: data.path().to_path_buf(),
            certs: options.certs.clone(),
            addr: descriptor::local_addr(addr),
            seeds: options.join.clone(),
            table: context.access.clone(),
            authority_rejections: endpoint.authority_rejections(),
            identity: Arc::clone(&identity),
            is_self_signed: false,
            renewed: across_boots.identity.clone(),
        };
        let event_loop = EventLoop {
            services: across_boots.services.clone(),
            completeness: across_boots.completeness.clone(),
            handlers: dispatch,
            paths: path_probe::PathProber::default(),
            node,
            clock,
            cluster: identity.cluster(),
            data: data.path().to_path_buf(),
            endpoint,
            main,
            shards,
            access,
            gate,
            log_id: log_ids,
            waiters: Default::default(),
            next_request: 0,
            exchanges: BTreeMap::new(),
            inputs,
            context,
            streams: tokio::task::JoinSet::new(),
            diagnostics,
            diagnostics_fanouts: Arc::new(tokio::sync::Semaphore::new(event_loop::DIAGNOSTICS_FANOUTS_MAX)),
            exit: None,
        };
        let sources = Sources { events, done, requests: request_queue, inputs: input_queue, stop };
        let running = Self {
            data,
            event_loop,
            sources,
            stopping,
            identity: in_use.clone(),
            identities,
            descriptor,
            threads,
            api_thread,
            follower,
            renewal,
        };
        Ok((running, handles))
    }

    /// Returns the context through which client requests reach this agent. [`run`](Self::run) does not return while a
    /// clone of the context exists.
    #[cfg(test)]
    pub(in crate::server) fn context(&self) -> Context {
        self.event_loop.context.clone()
    }

    /// Runs the event loop, shuts everything down, and returns whether to boot again.
    pub(in crate::server) async fn run(self) -> Result<BootOutcome, Error> {
        let Self { data, event_loop, sources, stopping, mut threads, api_thread, .. } = self;
        let (endpoint, diagnostics) = (event_loop.endpoint.clone(), event_loop.diagnostics.clone());
        let (handlers, checks) = (event_loop.handlers.clone(), event_loop.context.checks.clone());
        let mut follower = tokio::spawn(self.follower.run());
        let background_tasks = [
            tokio::spawn(certificate::maintain(endpoint.clone(), self.identity, self.identities, diagnostics)),
            tokio::spawn(self.renewal.run()),
            tokio::spawn(self.descriptor.run(event_loop.log_id.subscribe())),
            tokio::spawn(announce_settled(event_loop.context.clone(), handlers.clone())),
        ];
        let (exit, mut streams, shards) = event_loop.run(sources).await;
        stopping.send_replace(true);
        let drained = async { while streams.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
        // Requests of the HTTP API may still be relayed to other agents through the endpoint.
        if let Some(thread) = api_thread {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        endpoint.close(&Refused::new(Code::GoingAway, "the agent stops")).await;
        // Keep the data directory locked until the child processes have exited, so that none of them is still running
        // when the next agent starts.
        match exit {
            LoopExit::ResetLog(_) => {}
            LoopExit::Departed => checks.stop().await,
            LoopExit::Stopped | LoopExit::TransportFailed(_) | LoopExit::Revoked(_) => {
                tokio::join!(handlers.stop(), checks.stop());
            }
        }
        // A separate task delivers log records to handlers. Give that task time to save the position of the last
        // handled event.
        if tokio::time::timeout(DRAIN_TIMEOUT, &mut follower).await.is_err() {
            follower.abort();
            let _ = follower.await;
        }
        for task in background_tasks {
            task.abort();
            let _ = task.await;
        }
        drop(streams);
        threads.extend(shards.finish().await);
        // The disk threads exit once the event loop's handles are dropped. All queued writes are durable by then.
        for thread in threads {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        match exit {
            LoopExit::Stopped => Ok(BootOutcome::Exit),
            LoopExit::Departed => {
                let moved = archive_data(data);
                handlers.leave().await;
                moved.map(|()| BootOutcome::Exit)
            }
            LoopExit::ResetLog(reset) => data.reset_log(&reset).map(|()| BootOutcome::RestartAfterReset),
            LoopExit::TransportFailed(why) => Err(Error::Stopped(why)),
            LoopExit::Revoked(by) => Err(Error::Revoked { by }),
        }
    }
}

/// Fails if a port is enabled that this program was built without.
fn refuse_missing_features(extras: &Extras) -> Result<(), ConfigError> {
    let ports = [
        (extras.api.is_some() && !cfg!(feature = "gateway"), "api", "the HTTP API", "gateway"),
        (extras.kafka.is_some() && !cfg!(feature = "kafka"), "kafka", "the Kafka port", "kafka"),
    ];
    let Some((_, key, port, feature)) = ports.into_iter().find(|(is_missing, ..)| *is_missing) else { return Ok(()) };
    let why = format!("this program was built without {port}");
    Err(ConfigError::new(
        format!("`{key}` cannot be used"),
        why,
        format!("enable the cargo feature `{feature}` of quorate"),
    ))
}

fn start_main_disk(
    files: LogFiles,
    pace: &Arc<Pace>,
    events: mpsc::UnboundedSender<StorageEvent>,
) -> std::io::Result<(Disk, Vec<thread::JoinHandle<()>>)> {
    let (workers, mut threads) = Workers::start(pace, "")?;
    let done = Completions::new(move |event| drop(events.send(StorageEvent::Main(event))));
    let (disk, writer) = Disk::start(files, None, workers, done)?;
    threads.push(writer);
    Ok((disk, threads))
}

/// Notifies the handlers once the node has had time to report all members and services.
async fn announce_settled(mut context: Context, handlers: DispatchHandle) {
    let _ = context.services.wait_for(Option::is_some).await.map(drop);
    let is_synchronized = |completeness: &Completeness| *completeness != Completeness::Incomplete;
    let _ = tokio::time::timeout(COMPLETENESS_TIMEOUT, context.completeness.wait_for(is_synchronized)).await.map(drop);
    loop {
        tokio::time::sleep(SETTLE_DELAY).await;
        if let Some(Response::Answer(ResponseKind::Members(members))) =
            context.request(RequestKind::Members, SETTLE_DELAY).await
        {
            return handlers.node_settled(members);
        }
    }
}

fn archive_data(data: DataDir) -> Result<(), Error> {
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    let time = time::OffsetDateTime::now_utc().format(&format).unwrap_or_else(|_| "unknown".into());
    if let Err(error) = signing_key::remove(data.path()) {
        log::warn!("the signing key was not deleted: {error}");
    }
    let archive = data.archive(&time)?;
    log::info!("the agent has left the cluster; its data was moved to {}", archive.display());
    Ok(())
}

fn u64_at(random: &[u8; 48], at: usize) -> u64 {
    random.get(at..).and_then(|r| r.first_chunk()).map_or(0, |b| u64::from_le_bytes(*b))
}

/// Returns the feature bits that this agent sends in its handshake.
fn features(options: &AgentOptions, record: &Record, level: u32) -> u64 {
    let expects = if options.expect > 0 || !record.is_empty() { node::level::EXPECTS } else { 0 };
    node::level::features(options.bootstrap, level) | node::level::HEARS_NEWS | expects
}

fn node_options(
    options: &AgentOptions,
    advertise: SocketAddr,
    random: &[u8; 48],
    (boot, feature_level): (u64, u32),
    keys: Arc<dyn Keys>,
) -> node::Options {
    let membership = match options.gossip_profile {
        GossipProfile::Local => quorate_membership::Options::local(),
        GossipProfile::Lan => quorate_membership::Options::lan(),
        GossipProfile::Wan => quorate_membership::Options::wan(),
    };
    let mut fresh_log_id = [0; 16];
    fresh_log_id.copy_from_slice(&random[32..]);
    node::Options {
        name: options.name.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        tags: options.tags.clone(),
        advertise,
        formation: Formation {
            bootstrap: options.bootstrap,
            seeds: options.join.clone(),
            // No other agent can have a log under the authority that `--init` has just created.
            look_for: if options.data.join(INIT).exists() { Duration::ZERO } else { node::LOOK_FOR_DEFAULT },
            expect: options.expect as usize,
        },
        keys,
        fresh_log_id,
        boot: BootId(boot),
        seed: u64_at(random, 16),
        raft: quorate_raft::Options {
            heartbeat: options.heartbeat,
            election_timeout_min: options.election_timeout_min,
            election_timeout_max: options.election_timeout_max,
            ..quorate_raft::Options::default()
        },
        membership,
        record_bytes_max: options.record_bytes_max,
        voters_target: options.voters_target as usize,
        replicas_max: node::REPLICAS_MAX_DEFAULT,
        name_hold: node::NAME_HOLD_DEFAULT,
        growth_patience: node::GROWTH_DELAY_DEFAULT,
        autopilot: Settings::default(),
        feature_level,
        checkpoint_entries: node::CHECKPOINT_ENTRIES_DEFAULT,
        checkpoint_bytes: node::CHECKPOINT_BYTES_DEFAULT,
        disk_reserve_bytes: options.disk_reserve_bytes,
    }
}
