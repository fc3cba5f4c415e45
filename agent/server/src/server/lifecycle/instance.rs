//! The startup and shutdown sequences of an agent. One run of the agent, from startup to shutdown, is called a boot.

use super::address_watch;
use super::boot::{self, Boot, Entropy};
use super::certificate;
use super::descriptor::{self, DescriptorPublisher};
use super::light;
use super::needed_files::NeededFiles;
use super::parts::{Core, Network, thread_failed};
use super::ports::{PortState, Ports};
use super::shutdown::stopped;
use super::stored_state::StoredState;
use super::supervisor::Supervisor;
use super::tag_watch::TagWatch;
use crate::config::{AgentOptions, CERT_TTL_DEFAULT};
use crate::server::access::identity_renewal::Renewal;
use crate::server::access::{cluster_token, signing_key};
use crate::server::data_dir::DataDir;
use crate::server::error::Error;
use crate::server::event_loop::{self, EventLoop, LoopExit, Sources};
use crate::server::handlers::DispatchHandle;
use crate::server::handlers::log_follower::RecordFollower;
use crate::server::network;
use crate::server::overload::Overload;
use crate::server::packet_counts::PacketCounts;
use crate::server::port_kind::PortAddrs;
use crate::server::process_state::ProcessState;
use crate::server::replica::Replica;
use crate::server::round_trips::RoundTrips;
use crate::server::rpc::backlog;
use crate::server::rpc::context::{self, Context, TimedEvent};
use crate::server::rpc::diagnostics::facts::DiagnosticsRecorder;
use crate::server::rpc::diagnostics::leader_status;
use crate::server::rpc::diagnostics::path_probe;
use crate::server::rpc::peers::Peers;
use quorate_certs::Identity;
use quorate_node::entry::Survey;
use quorate_node::node::level::FEATURE_LEVEL;
use quorate_protocol::api::{RequestKind, ResponseKind};
use quorate_protocol::listing::Completeness;
use quorate_protocol::log;
use quorate_protocol::services::Service;
use quorate_protocol::services::directory::Directory;
use quorate_protocol::wire::rpc::Response;
use quorate_transport::{Code, Endpoint, Refused};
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
    pub(in crate::server) ports: PortAddrs,
    #[cfg_attr(not(feature = "gateway"), expect(dead_code))]
    pub(in crate::server) port_state: PortState,
    pub(in crate::server) events: broadcast::WeakSender<Arc<TimedEvent>>,
    pub(in crate::server) directory: watch::Receiver<Option<Arc<Directory>>>,
    pub(in crate::server) services: crate::server::rpc::services::ListReceiver,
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
    directory: watch::Sender<Option<Arc<Directory>>>,
    /// The thread for event handlers and health checks. It is started with the agent, and keeps running when the node
    /// restarts.
    supervisor: Option<Supervisor>,
    port_state: PortState,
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
            directory: watch::Sender::default(),
            completeness: watch::Sender::new(Completeness::Incomplete),
            supervisor: None,
            port_state: PortState::default(),
        }
    }

    /// Returns the thread for handlers and checks, which the first boot starts.
    fn supervisor(&mut self, options: &AgentOptions, process: &ProcessState) -> Result<&Supervisor, Error> {
        let supervisor = self.supervisor.take().map_or_else(|| Supervisor::start(options, process, &self.stop), Ok);
        Ok(self.supervisor.insert(supervisor.map_err(thread_failed)?))
    }

    /// Publishes the identity of a new boot, and returns the channel for its successors.
    fn use_identity(&mut self, identity: &Arc<Identity>) -> watch::Sender<Arc<Identity>> {
        let in_use = self.identity_in_use.get_or_insert_with(|| watch::Sender::new(Arc::clone(identity)));
        in_use.send_replace(Arc::clone(identity));
        in_use.clone()
    }
}

/// How one run of the agent ended: whether it must exit or start again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) enum BootOutcome {
    /// The agent was asked to stop, or has left the cluster.
    Exit,
    /// The log was reset to a snapshot, and the agent must boot again.
    RestartAfterReset,
    /// The agent was waiting to found a cluster, and must enter again, for example because it has met one.
    EnterAgain(Survey),
}

/// A started agent that is listening and ready to run its event loop.
pub(in crate::server) struct RunningAgent {
    data: DataDir,
    event_loop: EventLoop,
    sources: Sources,
    stopping: watch::Sender<bool>,
    identity: watch::Sender<Arc<Identity>>,
    identities: watch::Receiver<Option<Arc<Identity>>>,
    descriptor: DescriptorPublisher,
    threads: Vec<thread::JoinHandle<()>>,
    api_thread: Option<thread::JoinHandle<()>>,
    follower: RecordFollower,
    renewal: Renewal,
    /// Passes on the request to stop. It also makes that request itself, and then returns what the join addresses answered.
    stop_relay: tokio::task::JoinHandle<Option<Survey>>,
    /// The value of `--advertise`.
    advertise: Option<address_watch::Advertised>,
    tags: TagWatch,
    needed_files: NeededFiles,
}

impl RunningAgent {
    /// Opens the data directory, binds the ports and restores the node.
    pub(in crate::server) fn start(
        mut options: AgentOptions,
        process: &ProcessState,
        across_boots: &mut AcrossBoots,
    ) -> Result<(Self, AgentHandles), Error> {
        let mut identities = across_boots.identity.subscribe();
        let identity = boot::load_identity(&options, identities.borrow_and_update().clone())?;
        let data = DataDir::open(&options.data)?;
        light::check(data.path(), &options.config)?;

        let founding = cluster_token::founding_token(data.path(), &identity, process.token.as_deref())?;

        // Check for transient failures before opening the log, because each open increments the node's persistent count
        // of starts (its boot epoch).
        let advertise = network::resolve_advertised(options.config.advertise.as_deref())?;
        if !process.init_responder.has_port() {
            network::check_bindable(options.config.bind)?;
        }
        let replicas_max = if options.config.light { 0 } else { options.config.shard_replicas_max };
        let ports = Ports::bind(&options.config, &identity, replicas_max, &mut across_boots.port_state)?;
        // The options are those of the process's start, and a reload may have changed the tags since.
        let tags = TagWatch { configured: process.tags.subscribe(), of_ports: ports.tags.clone() };
        options.config.tags = tags.configured.borrow().iter().chain(&tags.of_ports).cloned().collect();

        let feature_level = options.config.feature_level_max.map_or(FEATURE_LEVEL, |max| max.min(FEATURE_LEVEL));
        let cert_ttl = options.config.cert_ttl.unwrap_or(CERT_TTL_DEFAULT);
        let boot = Boot {
            options,
            identity,
            advertise,
            feature_level,
            entropy: Entropy::new()?,
            tokens: process.token.clone(),
            founding: founding.map(|token| (token, cert_ttl)),
        };
        let stored = StoredState::open(&data, &boot, replicas_max, ports.gateway_files)?;
        let wired = wire(&boot, &data, stored, process, across_boots)?;
        let Wired { event_loop, mut sources, stopping, descriptor, mut threads } = wired;

        let stop_relay = relay_stop(&mut sources.stop, token_watch(&boot, &event_loop));
        let port_addrs = ports.addrs.clone();
        event_loop.context.checks.set_listeners(port_addrs.values().copied().collect());
        let port_threads = ports.serve(&event_loop, &boot.options, &boot.identity, &mut sources.stop);
        let port_threads = port_threads.map_err(thread_failed)?;
        threads.push(port_threads.endpoints);

        let identity = across_boots.use_identity(&boot.identity);
        let handles = AgentHandles {
            addr: event_loop.endpoint.local_addr(),
            ports: port_addrs,
            port_state: across_boots.port_state.clone(),
            events: across_boots.events.downgrade(),
            services: across_boots.services.subscribe(),
            directory: across_boots.directory.subscribe(),
            identity: identity.subscribe(),
        };
        let running = Self {
            descriptor,
            advertise: address_watch::Advertised::new(
                boot.options.config.advertise.as_ref(),
                process.advertise_interface.as_ref(),
            ),
            tags,
            needed_files: needed_files(&boot.options, process),
            follower: record_follower(&event_loop, process),
            renewal: renewal(&boot, &event_loop, across_boots),
            stop_relay,
            data,
            event_loop,
            sources,
            stopping,
            identity,
            identities,
            threads,
            api_thread: port_threads.gateway,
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
            tokio::spawn(self.needed_files.run(self.identity.subscribe(), diagnostics.clone())),
            tokio::spawn(certificate::maintain(endpoint.clone(), self.identity, self.identities, diagnostics)),
            tokio::spawn(self.renewal.run()),
            tokio::spawn(self.descriptor.run(event_loop.log_id.subscribe(), event_loop.advertised.subscribe())),
            tokio::spawn(address_watch::run(endpoint.local_addr(), self.advertise, event_loop.inputs.clone())),
            tokio::spawn(self.tags.run(event_loop.inputs.clone())),
            tokio::spawn(announce_settled(event_loop.context.clone(), handlers.clone())),
        ];
        let (exit, mut streams, shards) = event_loop.run(sources).await;
        stopping.send_replace(true);
        self.stop_relay.abort();
        let survey = self.stop_relay.await.ok().flatten();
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
            LoopExit::Stopped if survey.is_some() => {}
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
            LoopExit::Stopped => Ok(survey.map_or(BootOutcome::Exit, BootOutcome::EnterAgain)),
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

/// An event loop that is ready to run.
struct Wired {
    event_loop: EventLoop,
    sources: Sources,
    /// Ends the streams of clients.
    stopping: watch::Sender<bool>,
    descriptor: DescriptorPublisher,
    /// The threads of the main log.
    threads: Vec<thread::JoinHandle<()>>,
}

/// Starts the network, the node, the disks and the handlers, and connects them through an event loop.
fn wire(
    boot: &Boot,
    data: &DataDir,
    stored: StoredState,
    process: &ProcessState,
    across_boots: &mut AcrossBoots,
) -> Result<Wired, Error> {
    let log_id = watch::Sender::new(stored.log_id);
    let (inputs, input_queue) = mpsc::unbounded_channel();
    process.init_responder.release_port();
    let network = Network::bind(boot, data, &stored, inputs.clone())?;
    let Core { node, clock, disks } = Core::restore(boot, data, stored, &network)?;
    let Network { endpoint, events, gate, access } = network;
    // Scripts wait for the next lines of the log, and then look for the agent.
    let descriptor = publish_descriptor(boot, &endpoint, *log_id.borrow());
    log_start(boot, data, &endpoint);

    let supervisor = across_boots.supervisor(&boot.options, process)?;
    let handlers = supervisor.handlers.clone();
    let checks = supervisor.checks.clone();
    handlers.node_started();
    checks.node_started(inputs.clone());
    // After a log reset, the new node has reached no peer yet.
    across_boots.completeness.send_replace(Completeness::Incomplete);
    across_boots.directory.send_modify(|directory| {
        if let Some(Directory { status, .. }) = directory.as_mut().map(Arc::make_mut) {
            status.completeness = Some(Completeness::Incomplete);
            status.is_synchronized = false;
        }
    });

    let (requests, request_queue) = mpsc::channel(REQUESTS_MAX);
    let (stopping, stop_streams) = watch::channel(false);
    let main = Replica::new(disks.main.clone(), leader_status::LeaderStatusCache::default());
    let context = Context {
        requests,
        shard: None,
        shards: disks.shards.table(),
        published: main.published.subscribe(),
        access: access.subscribe(),
        is_provisional: access.is_provisional(),
        access_has_caught_up: Arc::clone(&access.has_caught_up),
        disk: disks.main,
        feed: main.feeder.feed(),
        peers: Peers::new(endpoint.clone()),
        backlog: backlog::Backlog::default(),
        stop: stop_streams,
        events: across_boots.events.clone(),
        services: across_boots.services.subscribe(),
        directory: across_boots.directory.subscribe(),
        completeness: across_boots.completeness.subscribe(),
        stopped_services: watch::Sender::default(),
        name: boot.options.name.as_str().into(),
        checks,
        reload_requests: process.reload_requests.clone(),
        watchers_changed: Arc::default(),
        #[cfg(feature = "kafka")]
        kafka: Arc::default(),
        #[cfg(feature = "gateway")]
        consul: Arc::default(),
    };
    let event_loop = EventLoop {
        services: across_boots.services.clone(),
        directory: across_boots.directory.clone(),
        completeness: across_boots.completeness.clone(),
        handlers,
        paths: path_probe::PathProber::default(),
        round_trips: RoundTrips::default(),
        packet_counts: PacketCounts::default(),
        overload: Overload::default(),
        node,
        clock,
        cluster: boot.identity.cluster(),
        data: data.path().to_path_buf(),
        endpoint,
        main,
        shards: disks.shards,
        access,
        gate,
        log_id,
        advertised: watch::Sender::new(boot.advertise),
        waiters: Default::default(),
        next_request: 0,
        exchanges: BTreeMap::new(),
        inputs,
        context,
        streams: tokio::task::JoinSet::new(),
        diagnostics: diagnostics_recorder(boot, process),
        diagnostics_fanouts: Arc::new(tokio::sync::Semaphore::new(event_loop::DIAGNOSTICS_FANOUTS_MAX)),
        exit: None,
    };
    let stop = across_boots.stop.clone();
    let sources = Sources { events, done: disks.completions, requests: request_queue, inputs: input_queue, stop };
    Ok(Wired { event_loop, sources, stopping, descriptor, threads: disks.threads })
}

fn log_start(boot: &Boot, data: &DataDir, endpoint: &Endpoint) {
    let directory = std::path::absolute(data.path()).unwrap_or_else(|_| data.path().into());
    log::info!("the data directory is {}", directory.display());
    let name = &boot.options.name;
    let node = endpoint.node().to_string();
    let cluster = boot.identity.cluster();
    let addr = endpoint.local_addr();
    log::info!(%node, %cluster, %addr, "agent {name} (node {node}, cluster {cluster}) listens on {addr}");
}

fn diagnostics_recorder(boot: &Boot, process: &ProcessState) -> DiagnosticsRecorder {
    let diagnostics = DiagnosticsRecorder::new(process.reload_refusals.clone());
    let certs = &boot.options.certs;
    diagnostics.set_identity(&boot.identity, &std::path::absolute(certs).unwrap_or_else(|_| certs.clone()));
    diagnostics.set_has_join_addresses(!boot.options.config.join.is_empty());
    if let Some(token) = &process.token {
        diagnostics.set_token(token);
    }
    diagnostics
}

fn publish_descriptor(boot: &Boot, endpoint: &Endpoint, log_id: Option<[u8; 16]>) -> DescriptorPublisher {
    let Boot { options, identity, advertise, .. } = boot;
    let addr = endpoint.local_addr();
    DescriptorPublisher::new(descriptor::descriptor(options, identity, addr, *advertise, endpoint.node(), log_id))
}

fn needed_files(AgentOptions { data, certs, config, .. }: &AgentOptions, process: &ProcessState) -> NeededFiles {
    let (api_certs, config_file) = (config.api_certs.clone(), process.config_file.clone());
    NeededFiles { data: data.clone(), certs: certs.clone(), api_certs, config_file }
}

fn record_follower(event_loop: &EventLoop, process: &ProcessState) -> RecordFollower {
    let EventLoop { context, handlers, log_id, data, .. } = event_loop;
    RecordFollower::new(context.clone(), handlers.clone(), &process.handlers, log_id.subscribe(), data.clone())
}

fn token_watch(boot: &Boot, event_loop: &EventLoop) -> Option<cluster_token::Watch> {
    Some(cluster_token::Watch {
        data: event_loop.data.clone(),
        cluster: event_loop.cluster,
        config: boot.options.config.clone(),
        inputs: event_loop.inputs.clone(),
        tokens: boot.tokens.clone().filter(|tokens| tokens.is_given() && tokens.get().is_none())?,
        endpoint: event_loop.endpoint.clone(),
        is_founding: boot.founding.is_some(),
        log_id: event_loop.log_id.subscribe(),
        findings: event_loop.diagnostics.token_findings(),
    })
}

/// Replaces `stop` by a channel that also stops this boot once `watch` has found that the agent must enter again.
/// The task then returns what the join addresses answered.
fn relay_stop(
    stop: &mut watch::Receiver<bool>,
    watch: Option<cluster_token::Watch>,
) -> tokio::task::JoinHandle<Option<Survey>> {
    let Some(watch) = watch else { return tokio::spawn(async { None }) };
    let (relay, relayed) = watch::channel(false);
    let mut requested = std::mem::replace(stop, relayed);
    tokio::spawn(async move {
        let survey = tokio::select! {
            biased;
            () = stopped(&mut requested) => None,
            survey = watch.run() => Some(survey),
        };
        relay.send_replace(true);
        survey
    })
}

fn renewal(boot: &Boot, event_loop: &EventLoop, across_boots: &AcrossBoots) -> Renewal {
    let diagnostics = event_loop.diagnostics.clone();
    Renewal {
        data: event_loop.data.clone(),
        certs: boot.options.certs.clone(),
        addr: descriptor::local_addr(event_loop.endpoint.local_addr()),
        seeds: boot.options.config.join.clone(),
        tokens: boot.tokens.clone(),
        table: event_loop.context.access.clone(),
        authority_rejections: event_loop.endpoint.authority_rejections(),
        identity: Arc::clone(&boot.identity),
        is_refused_as_copy: Box::new(move || diagnostics.refuser_of_copy().is_some()),
        is_self_signed: false,
        renewed: across_boots.identity.clone(),
    }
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
