//! The event loop: the task that owns the node, feeds it inputs, executes its outputs and wakes it at its next
//! deadline. All decisions are made by the node.

use super::access::{Access, enrolment};
use super::data_dir::archive::FORMATION;
use super::data_dir::files;
use super::data_dir::{gossip_state, lineage_files};
use super::disk::fatal::fatal;
use super::handlers::DispatchHandle;
use super::network::{self, SharedGate};
use super::overload::Overload;
use super::packet_counts::PacketCounts;
use super::replica::Replica;
use super::round_trips::RoundTrips;
use super::rpc::context::{self, Context, Replies, RequestBatch, TimedEvent};
use super::rpc::diagnostics::facts::{self, DiagnosticsRecorder};
use super::rpc::diagnostics::path_probe::PathProber;
use super::rpc::diagnostics::port_tables;
use super::rpc::{quic, remote_streams};
use super::shards::{Shards, StoppedShards, StorageEvent};
use bytes::Bytes;
use quorate_certs::{ClusterId, KeyHash};
use quorate_client::id_map::IdMap;
use quorate_node::node::{
    Input, Level, LineageOutput, LogRef, LogReset, Node, Output, Peer, QueryResponse, Reply, Request, RequestBody,
    SigningInput, Topic,
};
use quorate_protocol::access::CredentialId;
use quorate_protocol::api::{Failure, Member, Overview, RequestKind, ResponseKind, Status};
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::diagnostics::ClusterDiagnostics;
use quorate_protocol::diagnostics::Problem;
use quorate_protocol::events::{Event, PATHS_QUERY};
use quorate_protocol::listing::Completeness;
use quorate_protocol::log;
use quorate_protocol::services::Service;
use quorate_protocol::services::directory::Directory;
use quorate_protocol::shared_facts::Facts;
use quorate_protocol::wire::enrol::{INQUIRY, Standing};
use quorate_protocol::wire::rpc::Response;
use quorate_raft::{Mono, NodeId, Now, Wall};
use quorate_transport::{Endpoint, Event as Heard, Events, PeerInfo};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// Maximum number of passes over the input sources before the node's outputs are processed.
const INPUT_PASSES_MAX: usize = 256;
/// Maximum time spent on inputs before the node's outputs are processed. Heartbeats are outputs, so without this limit
/// a burst of client requests could delay them for a second.
const INPUT_BATCH_TIME_MAX: Duration = Duration::from_millis(5);

/// The timer is not postponed by less than this.
const TIMER_SLACK: Duration = Duration::from_millis(10);
/// A timer that fires this late means that the process was suspended or starved of CPU.
const STALL_THRESHOLD: Duration = Duration::from_millis(20);
/// After a stall of at least `STALL_THRESHOLD`, the event loop waits this long for network input before it handles
/// timeouts. Packets that arrived during the stall are still in the socket. The transport tasks need far less than this
/// time to read them.
const STALL_GRACE_PERIOD: Duration = Duration::from_millis(2);

/// Maximum number of concurrent diagnostics requests that query other agents. Each costs one handshake per agent.
pub(super) const DIAGNOSTICS_FANOUTS_MAX: usize = 4;

/// Supplies the node with monotonic and wall-clock time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    origin: Instant,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self { origin: Instant::now() }
    }

    pub(super) fn now(self) -> Now {
        Now { mono: self.mono(), wall: Wall(super::wall_clock::now_us()) }
    }

    fn mono(self) -> Mono {
        Mono(u64::try_from(self.origin.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    fn instant(self, mono: Mono) -> tokio::time::Instant {
        // Cap the deadline at one day from now. The node is polled again at that point.
        let micros = mono.0.min(self.mono().0.saturating_add(86_400_000_000));
        (self.origin + Duration::from_micros(micros)).into()
    }
}

/// Lets every task run once that is ready on this thread.
///
/// The event loop is the runtime's main future, so after `yield_now` alone it would continue after five tasks. With a
/// thousand client streams, the tasks of the connections would then wait for seconds, and peers would appear to fail.
async fn yield_to_all_tasks() {
    tokio::task::yield_now().await;
    let _ = tokio::spawn(async {}).await;
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum LoopExit {
    /// A shutdown was requested.
    Stopped,
    /// The agent has left the cluster.
    Departed,
    /// The agent must restart with its log reset to the given snapshot position.
    ResetLog(LogReset),
    /// The transport has failed.
    TransportFailed(String),
    /// The agents with these names refuse this agent's certificate as revoked.
    Revoked(Vec<String>),
}

/// A client request that waits for the node's response.
pub(super) struct Waiter {
    replies: Replies,
    /// The request id chosen by the client.
    id: u64,
    /// The request's cost, which counts toward the client's backlog limit.
    cost: usize,
    /// The log that the request's stream is bound to.
    log: LogRef,
}

/// The node and the I/O handles that execute its outputs.
pub(super) struct EventLoop {
    pub(super) node: Node,
    pub(super) clock: Clock,
    pub(super) cluster: ClusterId,
    pub(super) data: PathBuf,
    pub(super) endpoint: Endpoint,
    pub(super) main: Replica,
    pub(super) shards: Shards,
    pub(super) access: Access,
    pub(super) gate: Arc<SharedGate>,
    /// The id of the main log, once this agent belongs to one.
    pub(super) log_id: watch::Sender<Option<[u8; 16]>>,
    /// The current address of `--advertise`.
    pub(super) advertised: watch::Sender<Option<SocketAddr>>,
    /// Pending client requests by internal id.
    pub(super) waiters: IdMap<Waiter>,
    pub(super) next_request: u64,
    pub(super) exchanges: BTreeMap<u64, oneshot::Sender<Bytes>>,
    pub(super) inputs: mpsc::UnboundedSender<Input>,
    pub(super) context: Context,
    pub(super) handlers: DispatchHandle,
    pub(super) services: watch::Sender<Option<Arc<[Service]>>>,
    pub(super) directory: watch::Sender<Option<Arc<Directory>>>,
    pub(super) completeness: watch::Sender<Completeness>,
    pub(super) paths: PathProber,
    pub(super) round_trips: RoundTrips,
    pub(super) packet_counts: PacketCounts,
    pub(super) overload: Overload,
    pub(super) streams: JoinSet<()>,
    /// Connection failures and certificate details, recorded for diagnostics.
    pub(super) diagnostics: DiagnosticsRecorder,
    /// Limits the number of concurrent diagnostics requests that query other agents.
    pub(super) diagnostics_fanouts: Arc<Semaphore>,
    /// The reason to exit the event loop. Set when the node has emitted its final output.
    pub(super) exit: Option<LoopExit>,
}

/// The channels from which the event loop receives its inputs.
pub(super) struct Sources {
    pub(super) events: Events,
    pub(super) done: mpsc::UnboundedReceiver<StorageEvent>,
    pub(super) requests: mpsc::Receiver<RequestBatch>,
    pub(super) inputs: mpsc::UnboundedReceiver<Input>,
    pub(super) stop: watch::Receiver<bool>,
}

impl EventLoop {
    /// Runs the event loop until the agent stops. Also returns the client stream tasks, so that they can send their
    /// final responses, and the remaining work on shards.
    pub(super) async fn run(mut self, mut sources: Sources) -> (LoopExit, JoinSet<()>, StoppedShards) {
        self.drain_outputs();
        let mut stopping = false;
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut fires_at = Instant::now();
        // The end of the previous pass, and since when inputs have been waiting if it has left any.
        let (mut passed_at, mut backlog_since) = (self.clock.mono(), None);
        let exit = loop {
            let deadline = self.node.poll_timeout().unwrap_or(Mono(u64::MAX));
            // Replicas wait to run. The timer would fire at once, and the connections on this thread would starve.
            // Under overload, the other tasks go first too, so that one pass handles all their inputs together.
            let mut yielded = Duration::ZERO;
            if deadline == Mono(0) || self.overload.is_active() {
                yield_to_all_tasks().await;
                yielded = self.clock.mono().since(passed_at);
            }
            if let Some(at) = self.arm_timer(timer.as_mut(), deadline) {
                fires_at = at;
            }
            tokio::select! {
                biased;
                _ = context::stopped(&mut sources.stop), if !stopping => {
                    stopping = true;
                    self.input(Input::Stop);
                }
                Some(disk_event) = sources.done.recv() => self.handle_disk_event(disk_event),
                event = sources.events.recv() => match event {
                    Some(event) => if let Some(broken) = self.handle_transport_event(event) { break broken },
                    None => break LoopExit::TransportFailed("the transport has shut down".into()),
                },
                Some(input) = sources.inputs.recv() => self.input(input),
                Some(batch) = sources.requests.recv() => self.handle_requests(batch),
                () = timer.as_mut() => {
                    if !self.is_due() {
                        passed_at = self.clock.mono();
                        continue;
                    }
                    // After a stall, read the pending packets first. Otherwise unread heartbeats or acknowledgements
                    // would look like a lost leader or quorum.
                    if fires_at.elapsed() >= STALL_THRESHOLD {
                        tokio::time::sleep(STALL_GRACE_PERIOD).await;
                    }
                    self.input(Input::Timeout);
                }
            }
            let woke_at = self.clock.mono();
            let has_backlog = match self.drain_inputs(&mut sources, woke_at) {
                Ok(has_backlog) => has_backlog,
                Err(broken) => break broken,
            };
            self.drain_outputs();
            let ready_at = Mono(woke_at.0.saturating_sub(yielded.as_micros() as u64)).min(deadline.max(passed_at));
            let waiting_since = backlog_since.unwrap_or(ready_at);
            (passed_at, backlog_since) = (self.clock.mono(), has_backlog.then_some(waiting_since));
            if let Some(delay) = self.overload.record(passed_at, waiting_since) {
                log::debug!("waiting for the CPU adds {delay:?} to a round trip");
                self.input(Input::Overload { delay });
            }
            while self.streams.try_join_next().is_some() {}
            if let Some(exit) = self.exit.take() {
                break exit;
            }
        };
        self.main.disk.stop();
        (exit, self.streams, self.shards.stop())
    }

    /// Arms the timer for the node's next deadline. If this call resets the timer, returns the earliest time at which
    /// the timer can fire.
    ///
    /// A timer that would fire too early is reset only if the deadline has moved far, as it does on an idle agent. Under
    /// load it moves with nearly every message, and resetting the timer costs more than an occasional spurious wakeup.
    fn arm_timer(&self, mut timer: Pin<&mut tokio::time::Sleep>, deadline: Mono) -> Option<Instant> {
        let at = self.clock.instant(deadline);
        if !timer.is_elapsed() && (timer.deadline()..timer.deadline() + TIMER_SLACK).contains(&at) {
            return None;
        }
        // After `reset`, the runtime would still wake at the old deadline.
        timer.set(tokio::time::sleep_until(at));
        Some(Instant::now().max(at.into()))
    }

    /// Returns whether the node's deadline has passed. The timer may fire before that.
    fn is_due(&self) -> bool {
        self.node.poll_timeout().is_some_and(|at| at <= self.clock.mono())
    }

    /// Handles the inputs that are already queued, so that one pass over the outputs serves them all. Returns whether
    /// some may be left.
    fn drain_inputs(&mut self, sources: &mut Sources, started_at: Mono) -> Result<bool, LoopExit> {
        for _ in 0..INPUT_PASSES_MAX {
            // Poll each source once per pass, so that no source can starve another.
            let mut idle = true;
            if let Ok(disk_event) = sources.done.try_recv() {
                idle = false;
                self.handle_disk_event(disk_event);
            }
            if let Some(event) = sources.events.try_recv() {
                idle = false;
                if let Some(exit) = self.handle_transport_event(event) {
                    return Err(exit);
                }
            }
            if let Ok(batch) = sources.requests.try_recv() {
                idle = false;
                self.handle_requests(batch);
            }
            if let Ok(input) = sources.inputs.try_recv() {
                idle = false;
                self.input(input);
            }
            if idle || self.clock.mono().since(started_at) >= INPUT_BATCH_TIME_MAX {
                return Ok(!idle);
            }
        }
        Ok(true)
    }

    fn input(&mut self, input: Input) {
        self.node.handle(self.clock.now(), input);
    }

    fn handle_disk_event(&mut self, event: StorageEvent) {
        let input = match event {
            StorageEvent::Main(event) => event.into_input().map(|input| Input::Storage(LogRef::Main, input)),
            StorageEvent::Shard(event) => self.shards.handle_event(event),
        };
        if let Some(input) = input {
            self.input(input);
        }
    }

    fn handle_requests(&mut self, RequestBatch { client, shard, replies, requests }: RequestBatch) {
        if let Some(failure) = shard.as_ref().and_then(|shard| shard.close_reason()) {
            for request in requests {
                replies.send(request.id, request.cost, Response::Failed(failure.clone()));
            }
            return;
        }
        let now = self.clock.now();
        let log = shard.map_or(LogRef::Main, |shard| LogRef::Shard(shard.key.seed));
        for request in requests {
            if let RequestBody::Ask(RequestKind::Streams(ask)) = &request.operation
                && let Some(addr) = self.main.upstream().filter(|_| log == LogRef::Main)
            {
                let (context, ask, replies, id, cost) =
                    (self.context.clone(), ask.clone(), replies.clone(), request.id, request.cost);
                tokio::spawn(async move {
                    replies.send(id, cost, remote_streams::page(&context, addr, ask, &replies).await)
                });
                continue;
            }
            self.next_request += 1;
            let id = self.next_request;
            self.waiters.insert(id, Waiter { replies: replies.clone(), id: request.id, cost: request.cost, log });
            let deadline = now.mono.after(request.timeout);
            self.node.handle(
                now,
                Input::Request(log, Request { id, who: client.clone(), deadline, what: request.operation }),
            );
        }
    }

    fn handle_transport_event(&mut self, event: Heard) -> Option<LoopExit> {
        match event {
            Heard::PeerUp(info) => {
                self.update_peer_key(info.node);
                self.diagnostics.peer_connected(info.remote);
                let peer = self.describe_peer(&info);
                let addresses = network::connection_addresses(&info, &peer);
                self.input(Input::PeerUp(peer));
                self.input(addresses);
            }
            Heard::PeerAnswered { node, answer } => self.input(network::answered(node, &answer)),
            Heard::PeerRenewed { node } => self.update_peer_key(node),
            Heard::PeerDown { node, reason } => {
                log::debug!("connection to node {node} ended: {reason}");
                self.round_trips.forget(node);
                self.packet_counts.forget(node);
                self.input(Input::PeerDown { node });
            }
            Heard::FramesLost { node, bulk } => {
                self.update_peer_key(node);
                if !bulk && let Some(info) = self.endpoint.peer(node) {
                    let peer = self.describe_peer(&info);
                    self.input(network::connection_addresses(&info, &peer));
                }
                self.input(Input::FramesLost { node });
            }
            Heard::PeerFrame { node, bytes } | Heard::BulkFrame { node, bytes } => {
                if let Some(input) = self.round_trips.on_frame(&self.endpoint, node) {
                    self.input(input);
                }
                self.count_packets(node);
                self.input(network::frame(node, bytes));
            }
            Heard::Datagram { node, bytes } if self.paths.handle_probe(node, &bytes) => {}
            Heard::Datagram { node, bytes } => {
                self.count_packets(node);
                self.input(Input::Datagram { node, bytes: bytes.to_vec() });
            }
            Heard::Exchange { node, request, reply } => {
                self.next_request += 1;
                let token = self.next_request;
                self.exchanges.insert(token, reply);
                self.input(Input::Exchange { node, token, bytes: request.to_vec() });
            }
            Heard::Join { key, from, request, reply, .. } => self.enrol(key, from, &request, reply),
            Heard::Rpc(stream) => drop(self.streams.spawn(quic::serve(*stream, self.context.clone()))),
            Heard::Refused { from, why, suppressed: 0, .. } if network::is_reported_by_node(why.code) => {
                log::debug!("refused {from}: {why}");
            }
            Heard::Refused { from, why, refusal, suppressed } => {
                self.diagnostics.record_refusal(from, &why, refusal.as_ref(), suppressed.saturating_add(1));
                let more = if suppressed > 0 { format!(" ({suppressed} more like it)") } else { String::new() };
                let times = suppressed.saturating_add(1);
                log::warn!(peer = %from, code = %why.code, times, "refused {from}: {why}{more}");
            }
            Heard::Revoked { by } => return Some(LoopExit::Revoked(by.iter().map(ToString::to_string).collect())),
            Heard::Broken { why } => return Some(LoopExit::TransportFailed(why)),
            _ => {}
        }
        None
    }

    /// Converts `info`, and passes this machine's address to the node if the peer cannot see it.
    fn describe_peer(&mut self, info: &PeerInfo) -> Peer {
        let peer = network::peer(info);
        // Behind a proxy, the interface that leads to it is a better guess than that of the default route.
        if peer.observed.is_none()
            && let Some(ip) = info.observed_self.and_then(network::source_address)
        {
            self.input(Input::LocalAddress(ip));
        }
        peer
    }

    fn update_peer_key(&mut self, node: NodeId) {
        if let Some(key) = self.endpoint.peer_key(node) {
            self.input(Input::Signing(SigningInput::PeerKey { node, key: CredentialId(key.to_bytes()) }));
        }
    }

    fn count_packets(&mut self, node: NodeId) {
        let (now, is_overloaded) = (self.clock.now().mono, self.overload.is_active());
        if let Some(input) = self.packet_counts.on_heard(&self.endpoint, now, node, is_overloaded) {
            self.input(input);
        }
    }

    /// Passes a request to join or to renew to the node. Its sender has proven `key`.
    fn enrol(&mut self, key: KeyHash, from: SocketAddr, frame: &[u8], reply: oneshot::Sender<Bytes>) {
        if frame == INQUIRY {
            let log_id = *self.log_id.borrow();
            let is_member = log_id.is_some() || !self.context.is_provisional;
            let member = Standing::Member { cluster: self.cluster.to_bytes(), log_id };
            return drop(reply.send(if is_member { member } else { Standing::NotFounded }.encode()));
        }
        let (call, agent) = match enrolment::call(key, from, frame) {
            Ok(call) => call,
            Err(refusal) => return drop(reply.send(refusal)),
        };
        let (replies, mut responses) = Replies::new(None);
        self.next_request += 1;
        let (id, deadline) = (self.next_request, self.clock.now().mono.after(enrolment::TIMEOUT));
        self.waiters.insert(id, Waiter { replies, id, cost: 0, log: LogRef::Main });
        self.input(Input::Signing(SigningInput::Enrol { id, deadline, call, agent }));
        tokio::spawn(async move {
            if let Some(last) = responses.recv().await {
                let _ = reply.send(enrolment::response_frame(last.response));
            }
        });
    }

    /// Executes all pending outputs of the node, in order except that responses to clients overtake heartbeats. A commit
    /// produces both, and a client should not wait while the followers are notified.
    fn drain_outputs(&mut self) {
        let mut heartbeats = Vec::new();
        while let Some(output) = self.node.poll_output() {
            match &output {
                Output::Send { message, .. } if network::is_heartbeat(message) => {
                    heartbeats.push(output);
                    continue;
                }
                Output::Answer { .. } => {}
                _ => heartbeats.drain(..).for_each(|heartbeat| self.handle_output(heartbeat)),
            }
            self.handle_output(output);
        }
        heartbeats.into_iter().for_each(|heartbeat| self.handle_output(heartbeat));
    }

    fn handle_output(&mut self, output: Output) {
        match output {
            Output::Storage(log, output) => {
                network::count_written_records(&self.endpoint, &output);
                if let Some(replica) = self.replica(log) {
                    replica.execute(output);
                }
            }
            Output::SaveSigningKeys(keys) => self.access.save_signing_keys(keys, &self.main.disk, &self.inputs),
            Output::Access(output) => {
                if self.access.is_rotation(&output) {
                    self.diagnostics.authority_rotated();
                }
                self.access.execute(output, &self.main.disk, &self.inputs);
            }
            Output::Shards(output) => self.shards.execute(output),
            Output::SaveBootstrapVote { change, record } => self.save_bootstrap_record(change, &record),
            Output::Send { node, class, message } => {
                if let Some(input) = network::send(&self.endpoint, node, class, &message) {
                    let _ = self.inputs.send(input);
                }
            }
            Output::SendSecret { node, key, message } => network::send_secret(&self.endpoint, node, key, &message),
            Output::Datagram { node, bytes, .. } => {
                if let Err(error) = self.endpoint.datagram(node, bytes.into()) {
                    log::trace!("gossip to node {node} dropped: {error}");
                }
            }
            Output::Exchange { node, bytes, .. } => {
                tokio::spawn(network::exchange(self.endpoint.clone(), node, bytes, self.inputs.clone()));
            }
            Output::ExchangeReply { token, bytes } => {
                if let Some(reply) = self.exchanges.remove(&token) {
                    let _ = reply.send(bytes.into());
                }
            }
            Output::DialSeed { seed } => {
                tokio::spawn(network::dial_seed(
                    self.endpoint.clone(),
                    seed,
                    self.inputs.clone(),
                    self.diagnostics.clone(),
                ));
            }
            Output::Keep { node, addr } => self.endpoint.keep(node, addr),
            Output::Unkeep { node } => self.endpoint.unkeep(node),
            Output::StopRedialling { node } => self.endpoint.stop_redialling(node),
            Output::Dial { node, addr } => {
                tokio::spawn(network::dial(self.endpoint.clone(), node, addr, self.inputs.clone()));
            }
            Output::Release { node } => self.endpoint.disconnect(node, &quorate_transport::Code::Ok.into()),
            Output::CutOff { node, offence } => self.endpoint.disconnect(node, &network::close_reason(offence)),
            Output::Free(garbage) => drop(tokio::task::spawn_blocking(move || drop(garbage))),
            Output::ResetLog(reset) => self.exit = Some(LoopExit::ResetLog(reset)),
            Output::Answer { request, result } => self.respond(request, result),
            Output::Notification { request, notification } => {
                if let Some(Waiter { replies, id, .. }) = self.waiters.get_mut(request)
                    && let Err(failure) = replies.send_part(*id, Response::Notification(notification))
                {
                    self.respond(request, Err(failure));
                }
            }
            Output::Event(event) => {
                self.publish_event(event.clone());
                self.handlers.handle_event(event);
            }
            // The agent answers the built-in path measurement itself.
            Output::Asked { id, query } if query.name == PATHS_QUERY => {
                let (inputs, measure) =
                    (self.inputs.clone(), self.paths.clone().measure(self.endpoint.clone(), query.payload));
                tokio::spawn(async move {
                    let response = QueryResponse::Complete(measure.await);
                    let _ = inputs.send(Input::QueryAnswered { id, response });
                });
            }
            Output::Asked { id, query } => {
                self.publish_event(Event::Query(query.clone()));
                self.handlers.handle_query(id, query, self.inputs.clone());
            }
            Output::Directory(directory) => drop(self.directory.send_replace(Some(directory))),
            Output::Services(services) => drop(self.services.send_replace(Some(services))),
            Output::Completeness(completeness) => drop(self.completeness.send_replace(completeness)),
            Output::ServiceAddress(ip) => self.context.checks.set_address(ip),
            Output::Advertise(addr) => {
                self.endpoint.set_advertised(addr);
                self.advertised.send_replace(Some(addr));
            }
            Output::StoppedServices(names) => drop(self.context.stopped_services.send_replace(names)),
            Output::Published(log, published) => {
                if log == LogRef::Main {
                    self.gate.set(&published);
                }
                if let Some(replica) = self.replica(log) {
                    replica.publish(published);
                }
            }
            Output::JoinedLog { log_id } => {
                self.endpoint.set_log_id(log_id);
                self.log_id.send_replace(Some(log_id));
            }
            Output::Lineage(output) => self.execute_lineage(output),
            Output::Remember(peers) => self.save_peers(peers),
            Output::SaveTags { id, tags } => self.save_tags(id, tags),
            Output::SaveFacts { id, facts, is_partial } => self.save_facts(id, facts, is_partial),
            Output::Departed => self.exit = Some(LoopExit::Departed),
            Output::Stopped => self.exit = Some(LoopExit::Stopped),
            Output::Note { level, text, topic: Topic { member, leader, term } } => match level {
                Level::Info => log::info!(member, leader, term, "{text}"),
                Level::Warn => log::warn!(member, leader, term, "{text}"),
                Level::Error => log::error!(member, leader, term, "{text}"),
            },
        }
    }

    /// Publishes an event to this agent's subscribers, if there are any.
    fn publish_event(&self, event: Event) {
        let _ = self.context.events.send(Arc::new(TimedEvent { time: self.clock.now().wall.0, event }));
    }

    fn respond(&mut self, request: u64, result: Result<Reply, Failure>) {
        let Some(Waiter { replies, id, cost, log }) = self.waiters.remove(request) else { return };
        let response = match result {
            Ok(Reply::Answer(ResponseKind::Facts(report))) => {
                return self.respond_diagnostics(report, (replies, id, cost));
            }
            Ok(Reply::Answer(ResponseKind::Status(status))) => {
                return self.respond_status(status, log, (replies, id, cost));
            }
            Ok(Reply::Streams(streams)) => {
                let page =
                    move || replies.send(id, cost, Response::Streams(streams.page_of(|name| replies.may_list(name))));
                return drop(tokio::task::spawn_blocking(page));
            }
            Ok(Reply::State(state)) => {
                let encode = move || replies.send(id, cost, super::rpc::saved_state::encoded(&state));
                return drop(tokio::task::spawn_blocking(encode));
            }
            Ok(Reply::Notification(notification)) => Response::Notification(notification),
            Ok(Reply::Kept(retention)) => Response::Kept(retention),
            Ok(Reply::Opened(opened)) => Response::Opened(opened),
            Ok(Reply::Producers(states)) => Response::Producers(states),
            Ok(Reply::Machine(body)) => Response::Machine(body.into()),
            Ok(Reply::Topics(mut topics)) => {
                let of_ports = port_tables::measure(&self.context);
                topics.nearly_full.extend(of_ports.into_iter().filter(TableUsage::is_nearly_full));
                topics.access_notices.extend(self.diagnostics.file_notices());
                topics.access_notices.extend(port_tables::notice(&self.context));
                Response::Topics(topics)
            }
            Ok(Reply::Consumers(consumers)) => Response::Consumers(consumers),
            Ok(Reply::Overview(overview)) => {
                return self.respond_overview(overview, log, (replies, id, cost));
            }
            Ok(Reply::Appended(appended)) => Response::Appended(appended),
            Ok(Reply::Answer(ResponseKind::Members(mut members))) => {
                self.fill_rtts(&mut members);
                Response::Answer(ResponseKind::Members(members))
            }
            Ok(Reply::Members(mut listing)) => {
                self.fill_rtts(&mut listing.items);
                Response::Members(listing)
            }
            Ok(Reply::Answer(answer)) => Response::Answer(answer),
            Err(failure) => Response::Failed(failure),
        };
        replies.send(id, cost, response);
    }

    /// Responds to a diagnostics request. Adds the I/O layer's data and, if requested, the diagnostics of other agents.
    fn respond_diagnostics(&self, mut report: Box<ClusterDiagnostics>, (replies, id, cost): (Replies, u64, usize)) {
        report.own.cluster = self.cluster.to_string();
        report.own.disk.health.scrub = self.main.disk.scrub_state();
        self.diagnostics.fill_diagnostics(&mut report.own, &self.endpoint, &self.data, self.node.access_table());
        report
            .own
            .problems
            .extend(port_tables::notice(&self.context).map(|it| Problem { code: it.code, text: it.text }));
        let permit =
            Arc::clone(&self.diagnostics_fanouts).try_acquire_owned().ok().filter(|_| !report.others.is_empty());
        let Some(permit) = permit else {
            report.others.clear();
            return replies.send(id, cost, Response::Answer(ResponseKind::Facts(report)));
        };
        let rpc = self.endpoint.rpc_client();
        tokio::spawn(async move {
            facts::fetch_from_peers(rpc, &mut report).await;
            drop(permit);
            replies.send(id, cost, Response::Answer(ResponseKind::Facts(report)));
        });
    }

    /// Responds to an overview request, adding the I/O layer's data. Overviews are frequent and must be fast, so other
    /// agents are normally not queried. An agent that has no log fetches the log's offsets from a replica, and one that
    /// misses the reports of a running voter fetches the fault tolerance from the leader.
    fn respond_overview(&self, mut overview: Box<Overview>, log: LogRef, (replies, id, cost): (Replies, u64, usize)) {
        self.fill_status(&mut overview.status, log);
        self.main.leader_status.set_large(self.node.is_in_large_cluster());
        self.fill_rtts(&mut overview.members);
        overview.tables.extend(port_tables::measure(&self.context));
        overview.certificate_ends = self.diagnostics.certificate_expiry();
        overview.is_renewal_overdue = self.diagnostics.is_renewal_overdue();
        let Overview { status, members, .. } = &*overview;
        let is_unheard =
            |it: &Member| it.raft == "voter" && it.state == "alive" && it.id != status.node && it.rtt_ms.is_none();
        let leader = self.other_leader(status, log).filter(|_| members.iter().any(is_unheard));
        let upstream = self.replica(log).and_then(Replica::upstream);
        let Some(replica) = self.replica(log).filter(|_| upstream.or(leader).is_some()) else {
            return replies.send(id, cost, Response::Overview(overview));
        };
        let (rpc, leader_status) = (self.endpoint.rpc_client(), replica.leader_status.clone());
        tokio::spawn(async move {
            leader_status.fill_overview(&rpc, upstream, leader, &mut overview.status).await;
            replies.send(id, cost, Response::Overview(overview));
        });
    }

    /// Returns the replica of `log`, unless that is a shard that is not open.
    fn replica(&self, log: LogRef) -> Option<&Replica> {
        match log {
            LogRef::Main => Some(&self.main),
            LogRef::Shard(seed) => self.shards.replica(seed),
        }
    }

    /// Returns the address of the leader, if that is another agent.
    fn other_leader(&self, status: &Status, log: LogRef) -> Option<SocketAddr> {
        status.leader.as_ref().filter(|leader| **leader != status.name)?;
        // The leader is listed first among the replicas.
        self.replica(log)?.published.borrow().replicas.first().copied()
    }

    fn fill_status(&self, status: &mut Status, log: LogRef) {
        status.cluster = self.cluster.to_string();
        if let Some(replica) = self.replica(log) {
            status.bytes = replica.disk.bytes();
            status.disk.scrub = replica.disk.scrub_state();
        }
        facts::explain_read_only_disk(status, &self.data);
        // A shard's problems concern only its replica.
        if log == LogRef::Main {
            self.diagnostics.fill_status(status, &self.data, self.node.access_table());
        }
    }

    fn fill_rtts(&self, members: &mut [Member]) {
        for member in members {
            member.rtt_ms =
                NodeId::new(member.id).and_then(|node| self.endpoint.rtt(node)).map(|d| d.as_secs_f64() * 1e3);
        }
    }

    /// Responds to a status request. Adds the I/O layer's data and, on a follower, the leader's view of the Raft group.
    fn respond_status(&self, mut status: Box<Status>, log: LogRef, (replies, id, cost): (Replies, u64, usize)) {
        self.fill_status(&mut status, log);
        self.main.leader_status.set_large(self.node.is_in_large_cluster());
        let Some((replica, leader)) = self.replica(log).zip(self.other_leader(&status, log)) else {
            return replies.send(id, cost, Response::Answer(ResponseKind::Status(status)));
        };
        let (rpc, leader_status, upstream) =
            (self.endpoint.rpc_client(), replica.leader_status.clone(), replica.upstream());
        tokio::spawn(async move {
            if let Some(replica) = upstream {
                leader_status.fill_offsets(&rpc, replica, &mut status).await;
            }
            leader_status.merge_into(&rpc, leader, &mut status).await;
            replies.send(id, cost, Response::Answer(ResponseKind::Status(status)));
        });
    }

    /// Persists the promises that the node has made to other agents in the protocol by which they agree on how to
    /// bootstrap the log.
    ///
    /// The write runs on the disk reader thread. That thread keeps such writes in order, and does not delay log writes.
    /// A promise must be durable before it is sent, so a failed write aborts the agent, as a failed log write does.
    fn save_bootstrap_record(&self, change: u64, record: &quorate_node::bootstrap::Record) {
        let (path, bytes, inputs) = (self.data.clone(), record.encode(self.endpoint.node()), self.inputs.clone());
        self.main.disk.run_in_order(move || match files::write(&path, FORMATION, &bytes) {
            Ok(()) => drop(inputs.send(Input::BootstrapVoteSaved { change })),
            Err(error) => fatal("store its bootstrap vote", &error),
        });
    }

    fn save_tags(&self, id: u64, tags: BTreeMap<String, String>) {
        let (path, inputs) = (self.data.clone(), self.inputs.clone());
        // Write the file on the disk reader thread, which keeps such writes in order and does not delay log writes.
        self.main.disk.run_in_order(move || {
            let result = gossip_state::write_tags(&path, &tags).map_err(|error| error.to_string());
            let _ = inputs.send(Input::TagsSaved { id, result });
        });
    }

    fn save_facts(&self, id: u64, facts: Box<Facts>, is_partial: bool) {
        let (path, inputs) = (self.data.clone(), self.inputs.clone());
        self.main.disk.run_in_order(move || {
            let save = if is_partial { gossip_state::append_facts } else { gossip_state::write_facts };
            let result = save(&path, *facts).map_err(|error| error.to_string());
            let _ = inputs.send(Input::FactsSaved { id, result });
        });
    }

    fn execute_lineage(&self, output: LineageOutput) {
        let path = self.data.clone();
        let disk = &self.main.disk;
        match output {
            LineageOutput::SaveStarts(starts) => disk.run_in_order(move || lineage_files::write_starts(&path, &starts)),
            LineageOutput::SaveKnown(known) => disk.run_in_order(move || lineage_files::write_known(&path, &known)),
            LineageOutput::SaveNamesake => {
                let node = self.endpoint.node();
                let name = self.context.name.clone();
                disk.run_in_order(move || lineage_files::write_namesake(&path, node, &name));
            }
            LineageOutput::SaveSecondLog(id) => disk.run_in_order(move || lineage_files::write_second_log(&path, id)),
            LineageOutput::Disconnect { node, boot } => {
                self.endpoint.disconnect_process(node, boot, &quorate_transport::Code::Superseded.into());
            }
        }
    }

    fn save_peers(&self, peers: Vec<quorate_node::node::KnownPeer>) {
        let path = self.data.clone();
        // Write the file on the disk reader thread, which keeps such writes in order and does not delay log writes.
        self.main.disk.run_in_order(move || {
            if let Err(error) = gossip_state::write_peers(&path, &peers) {
                log::warn!("cannot store the addresses of the members: {error}");
            }
        });
    }
}
