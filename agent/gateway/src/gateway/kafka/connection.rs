//! Serves one connection: TLS, authentication, and then its requests, whose responses keep their order.
//!
//! Batches are appended as soon as they are read, in tasks that outlive the connection: a producer with `acks=0` closes
//! it without waiting. Any other request is served once all earlier ones are answered.

use super::codec::request::{Head, Request, key};
use super::codec::response::Response;
use super::commit_run::CommitRun;
use super::fetch::Followers;
use super::frame::{Close, read_body, read_head, write, write_frame};
use super::offset_retries::OffsetRetries;
use super::pauses::Backlog;
use super::pipeline::{Pipeline, Slot, elements_max, memory_of, memory_of_lists};
use super::port::Port;
use super::produce::Lanes;
use super::redirect::Redirect;
use super::reserved;
use super::sasl::{self, Authentication};
use super::session::Session;
use crate::gateway::caller::Caller;
use crate::gateway::listener::{Accepted, Handshake, Socket};
use crate::gateway::quota::{Permit, UNCOUNTED_BYTES_MAX};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// How long a client may take to authenticate.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open between requests. Clients close theirs after nine minutes.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// Requests up to this size need no quota, so that heartbeats do not wait behind the batches of other connections.
const FREE_REQUEST_BYTES: usize = 512;
/// The memory of a small commit and its response, as a multiple of its size.
const DECODED_COMMIT_FACTOR: usize = 8;

/// A request that waits for its turn to be answered.
enum Job {
    Waiting(Head, Box<Request>, Option<Permit>),
    Appending { head: Head, response: JoinHandle<(Response, Option<Permit>)>, is_awaited: bool },
    Commits(Arc<CommitRun>),
    Close(Close),
}

/// A job with its slot in the [`Pipeline`], which bounds their number.
type Queued = (Job, Option<Slot>);

struct Connection<'a> {
    port: &'a Arc<Port>,
    accepted: &'a Accepted,
    peer: SocketAddr,
}

/// Serves a connection until it is closed.
pub(super) async fn serve(port: Arc<Port>, mut socket: Socket, accepted: Accepted) {
    let Ok(peer) = socket.peer_addr() else { return };
    let _open = Arc::clone(&port.connections);
    let connection = Connection { port: &port, accepted: &accepted, peer };
    let serving = async {
        match accepted.handshake(&mut socket).await {
            Handshake::Plain(socket) => Box::pin(connection.serve(socket)).await,
            Handshake::Tls(stream) => Box::pin(connection.serve(stream)).await,
            Handshake::NotTls(_) => {
                Close::because("the port uses TLS, but the client does not; set security.protocol=SASL_SSL")
            }
            Handshake::Failed => Close::Quietly,
        }
    };
    let closed = tokio::select! {
        closed = serving => closed,
        () = accepted.stopped() => Close::Quietly,
    };
    if let Close::Because(why, detail) = closed {
        port.log_close(peer, why, &detail);
    }
    accepted.close(socket).await;
}

impl Connection<'_> {
    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Close {
        let (mut stream, backend) = (BufReader::new(stream), &*self.port.backend);
        // Clients open spare connections, on which they send nothing if they have no token.
        let limit = if backend.authenticate(None).is_ok() { IDLE_TIMEOUT } else { AUTHENTICATION_TIMEOUT };
        let Authentication { caller, first_request } =
            match timeout(limit, sasl::authenticate(&mut stream, self.port)).await {
                Ok(Ok(authentication)) => authentication,
                Ok(Err(close)) => return close,
                Err(_) => return Close::Quietly,
            };
        self.accepted.authenticated.set();
        let ((mut from, mut to), (jobs, queue)) = (tokio::io::split(stream), mpsc::unbounded_channel());
        let session = Session {
            port: self.port,
            caller: &caller,
            peer: self.peer,
            has_token: first_request.is_none(),
            followers: Followers::default(),
        };
        let read = async {
            let Err(close) = self.read_requests(&mut from, &caller, first_request, &jobs).await;
            if matches!(close, Close::Quietly) {
                return close;
            }
            // The requests before the faulty one are still answered.
            let _ = jobs.send((Job::Close(close), None));
            std::future::pending().await
        };
        tokio::select! {
            close = read => close,
            Err(close) = self.respond(&mut to, &session, queue) => close,
            never = session.followers.close_unused(&caller) => never,
            why = caller.ended() => Close::Because("its token has ended", format!(": {why}")),
        }
    }

    async fn read_requests(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        caller: &Arc<Caller>,
        mut first_request: Option<Head>,
        jobs: &mpsc::UnboundedSender<Queued>,
    ) -> Result<!, Close> {
        let (mut lanes, mut backlog) = (Lanes::default(), Backlog::new(&self.port.pauses, Instant::now()));
        let mut last_run: Option<Arc<CommitRun>> = None;
        let pipeline = Pipeline::new();
        loop {
            let idle_since = Instant::now();
            let head = match first_request.take() {
                Some(head) => head,
                None => read_head(from).await?,
            };
            let (awaited, mut permit) = (idle_since..Instant::now(), None);
            let mut slot = pipeline.reserve(head, &caller.quota).await;
            let pool = match head.key {
                key::OFFSET_COMMIT | key::HEARTBEAT => &caller.quota.commits,
                _ => &caller.quota.bodies,
            };
            if head.body_bytes > FREE_REQUEST_BYTES || head.key == key::PRODUCE {
                permit = Some(pool.wait_for(memory_of(head, elements_max(head))).await);
            }
            let (request, elements) = read_body(from, head).await?;
            permit.iter_mut().for_each(|permit| permit.shrink_to(memory_of(head, elements)));
            slot.shrink_to(head, elements);
            let delay = backlog.delay(awaited, Instant::now());
            let open_run = last_run.take();
            let job = match request {
                Request::OffsetCommit { group, sender, offsets } => {
                    // A run takes one slot of the pipeline, so even its small requests need quota.
                    let permit = permit.or_else(|| pool.try_acquire(head.body_bytes * DECODED_COMMIT_FACTOR));
                    last_run = open_run.filter(|_| permit.is_some());
                    let mut commit = (offsets, (head, permit));
                    if let Some(run) = &last_run {
                        let Some(refused) = run.add(&group, &sender, commit) else { continue };
                        commit = refused;
                    }
                    Job::Commits(Arc::clone(last_run.insert(Arc::new(CommitRun::new(group, sender, commit)))))
                }
                Request::Produce(request) => {
                    let (port, peer, is_awaited) = (Arc::clone(self.port), self.peer, request.acks != 0);
                    let appended = lanes.queue(caller, (request, head.version), delay, &port);
                    let response = tokio::spawn(async move {
                        let response = Response::Produce(appended.await);
                        port.observe(peer, head, &response);
                        // The results for many partitions stay reserved while they wait for their turn.
                        let result_bytes = memory_of_lists(elements);
                        permit.iter_mut().for_each(|permit| permit.shrink_to(result_bytes));
                        (response, permit.filter(|_| result_bytes > UNCOUNTED_BYTES_MAX))
                    });
                    Job::Appending { head, response, is_awaited }
                }
                request => Job::Waiting(head, Box::new(request), permit),
            };
            jobs.send((job, Some(slot))).map_err(|_| Close::Quietly)?;
        }
    }

    async fn respond(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        session: &Session<'_>,
        mut queue: mpsc::UnboundedReceiver<Queued>,
    ) -> Result<!, Close> {
        let mut redirect = Redirect::default();
        let mut offset_retries = OffsetRetries::default();
        loop {
            let idle_since = Instant::now();
            let next = tokio::select! {
                biased;
                next = timeout(IDLE_TIMEOUT, queue.recv()) => next.ok().flatten(),
                () = redirect.due() => None,
                () = self.accepted.displaced(|idle_time| idle_since.elapsed() >= idle_time) => None,
            };
            match next.map(|(job, _slot)| job).ok_or(Close::Quietly)? {
                Job::Close(close) => return Err(close),
                Job::Commits(run) => {
                    let (requests, heads): (_, Vec<_>) = run.take().into_iter().unzip();
                    let responses = Box::pin(session.commit(&run.group, &run.sender, requests)).await;
                    for (response, (head, _memory)) in responses.into_iter().zip(heads) {
                        self.port.observe(self.peer, head, &response);
                        write(to, head, response).await?;
                    }
                }
                Job::Waiting(head, request, memory) => {
                    let requires_stable = matches!(*request, Request::OffsetFetch { requires_stable: true, .. });
                    let observe = |response: &mut Response| {
                        self.port.observe(self.peer, head, response);
                        redirect.observe(response);
                        offset_retries.adjust(response, requires_stable, Instant::now())
                    };
                    let reserved = Box::pin(reserved::serve(session, head, *request, memory, observe)).await?;
                    write_frame(to, &reserved.frame).await?;
                }
                Job::Appending { head, response, is_awaited } => {
                    let (response, memory) = response.await.map_err(|_| Close::Quietly)?;
                    redirect.observe(&response);
                    if is_awaited {
                        let reserved = reserved::result(&session.caller.quota, head, response, memory).await?;
                        write_frame(to, &reserved.frame).await?;
                    } else if !response.errors().is_empty() {
                        // As in Kafka, this is the only sign of a failure that a producer with `acks=0` gets.
                        return Err(Close::because("a batch with acks=0 has failed"));
                    }
                }
            }
        }
    }
}
