//! Routes the requests of one stream to the code that serves them, whatever transport carries the stream.
//!
//! The first request decides how the stream is used. A request with a streamed response uses the stream exclusively.
//! Any other request starts a [`pipeline`] of requests. A `BIND` may precede it, and directs the stream at a shard.

use super::authorize::{Verdict, authorize, authorize_relay, bound_caller, decode_service_request};
use super::bind::{self, Target};
use super::caller::Caller;
use super::context::{Context, stopped};
use super::permissions::{Permissions, PermissionsWatch};
use super::services::Selection;
use super::sink::{ResponseSink, refuse};
use super::source::{DecodedRequest, RequestSource};
use super::tail::request::TailRequest;
use super::{control, hold, monitor, pipeline, relay, saved_state, services, tail, watch};
use quorate_protocol::api::control::ControlRequest;
use quorate_protocol::api::{Failure, RequestKind};
use quorate_protocol::services::ServiceRequest;
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::rpc::{Request, Response};
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A request that needs exclusive use of its RPC stream.
enum Exclusive {
    Tail(Box<TailRequest>),
    Watch { kinds: Vec<String> },
    Services { selection: Selection, follow: bool },
    ChangeServices(ServiceRequest),
    SavedState,
    Monitor { level: String },
    Control { request: ControlRequest, timeout: Duration },
}

impl Exclusive {
    /// Converts `request` if it needs exclusive use of its RPC stream. Returns `None` if the request can be pipelined
    /// with others.
    fn of(request: &Request) -> Result<Option<Self>, Failure> {
        Ok(match request {
            Request::Ask(RequestKind::Watch { kinds }) => Some(Self::Watch { kinds: kinds.clone() }),
            Request::Ask(RequestKind::ServiceListing { name, follow, is_whole }) => {
                let selection = if *is_whole { Selection::Whole } else { Selection::Services(name.clone()) };
                Some(Self::Services { selection, follow: *follow })
            }
            Request::Ask(RequestKind::ChangeInstances { request }) => {
                Some(Self::ChangeServices(decode_service_request(request)?))
            }
            Request::Ask(RequestKind::SavedState) => Some(Self::SavedState),
            Request::Ask(RequestKind::Monitor { level }) => Some(Self::Monitor { level: level.clone() }),
            Request::Ask(RequestKind::Control { request, timeout_ms }) => {
                Some(Self::Control { request: request.clone(), timeout: Duration::from_millis((*timeout_ms).into()) })
            }
            request => TailRequest::from_request(request).map(Box::new).map(Self::Tail),
        })
    }
}

/// The rest of the work on a stream, once its use is known. It replaces the future that has routed the stream, so that a
/// waiting reader needs no memory for the other uses.
type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Serves one RPC stream until the client closes it or the agent stops.
pub(in crate::server) fn serve(
    client: Caller,
    recv: impl RequestSource,
    send: impl ResponseSink,
    context: Context,
) -> impl Future<Output = ()> + Send {
    let routing = Box::pin(route(client, recv, send, context));
    async move {
        if let Some(serving) = routing.await {
            serving.await;
        }
    }
}

fn refusal(mut send: impl ResponseSink, id: u64, failure: Failure) -> Option<Serving> {
    Some(Box::pin(async move { refuse(&mut send, id, failure).await }))
}

/// Reads the first request of a stream. Returns `None` if nothing is left to do.
async fn route(
    client: Caller,
    mut recv: impl RequestSource,
    send: impl ResponseSink,
    context: Context,
) -> Option<Serving> {
    match recv.next().await? {
        Ok(DecodedRequest { id, body: Request::Bind(bind), .. }) => {
            Box::pin(route_bound(client, (id, bind), recv, send, context)).await
        }
        Ok(first) => route_requests(client, first, recv, send, context).await,
        Err(failure) => refusal(send, 0, failure),
    }
}

/// Routes a stream whose first frame was the `BIND` request `id`.
async fn route_bound(
    caller: Caller,
    (id, bind): (u64, Bind),
    mut recv: impl RequestSource,
    mut send: impl ResponseSink,
    context: Context,
) -> Option<Serving> {
    let client = match bound_caller(caller, &bind) {
        Ok(client) => client,
        Err(failure) => return refusal(send, id, failure),
    };
    let mut context = match bind::resolve(&bind, &context).await {
        Ok(Target::Local(shard)) => context.bound_to(shard),
        Ok(Target::Holders(holders)) => {
            let decide = |permissions: &mut Permissions| authorize_relay(&client, permissions);
            if let Err(failure) = await_verdict(&client, &Request::Bind(bind.clone()), &context, decide).await {
                return refusal(send, id, failure);
            }
            return Some(Box::pin(
                async move { relay::serve(&client, (id, bind), &holders, recv, send, &context).await },
            ));
        }
        Err(failure) => return refusal(send, id, failure),
    };
    let first_request = async {
        send.send(id, Response::Bound { is_relayed: false }).await.ok()?;
        recv.next().await
    };
    let first = tokio::select! {
        first = first_request => first?,
        () = stopped(&mut context.stop) => Err(context.stop_reason()),
    };
    match first {
        Ok(first) => route_requests(client, first, recv, send, context).await,
        Err(failure) => refusal(send, 0, failure),
    }
}

/// Routes the request `first` and those that follow it, for the log of `context`.
async fn route_requests(
    client: Caller,
    first: DecodedRequest,
    recv: impl RequestSource,
    send: impl ResponseSink,
    context: Context,
) -> Option<Serving> {
    let request = match Exclusive::of(&first.body) {
        Ok(Some(request)) => request,
        Ok(None) => {
            return Some(Box::pin(async move { pipeline::serve_pipelined(&client, first, recv, send, context).await }));
        }
        Err(failure) => return refusal(send, 0, failure),
    };
    let decide = |permissions: &mut Permissions| authorize(&client, permissions, &first.body);
    let rights = match await_verdict(&client, &first.body, &context, decide).await {
        Ok(Verdict::Report | Verdict::Allowed) => None,
        Ok(Verdict::FilterTail(rights) | Verdict::CheckServices(rights)) => Some(rights),
        // These do not occur here. Serving the request would ignore them.
        Ok(Verdict::Wait | Verdict::FilterList(..) | Verdict::CheckConsumer { .. }) => {
            let mut send = send;
            send.abort();
            return None;
        }
        Err(failure) => return refusal(send, 0, failure),
    };
    // Until the permit is dropped, the request counts against the limit on readers.
    let is_proxied = client.is_agent() && matches!(&request, Exclusive::Tail(tail) if tail.is_proxied());
    let permit = match context.backlog.reader(&client.principal, is_proxied) {
        Ok(permit) => permit,
        Err(failure) => return refusal(send, 0, failure),
    };
    let id = first.id;
    let serving: Serving = match request {
        Exclusive::Tail(request) => Box::pin(tail::serve(id, request, client, rights, send, context)),
        Exclusive::Watch { kinds } => Box::pin(watch::serve(id, kinds, send, context)),
        Exclusive::Services { selection, follow } => Box::pin(services::serve(id, selection, follow, send, context)),
        Exclusive::ChangeServices(request) => Box::pin(services::change(id, request, client, rights, send, context)),
        Exclusive::SavedState => {
            let quota = context.backlog.state_quota(&client.principal);
            Box::pin(async move { saved_state::serve(id, &quota, send, context).await })
        }
        Exclusive::Monitor { level } => Box::pin(async move { monitor::serve(id, &level, send, context).await }),
        Exclusive::Control { request, timeout } => Box::pin(control::serve(id, request, timeout, send, context)),
    };
    let held = (permit, recv.into_idle());
    Some(Box::pin(async move {
        serving.await;
        drop(held);
    }))
}

/// Returns the verdict of `decide` about `request`. Holds the request while that is [`Verdict::Wait`].
async fn await_verdict(
    client: &Caller,
    request: &Request,
    context: &Context,
    decide: impl Fn(&mut Permissions) -> Result<Verdict, Failure>,
) -> Result<Verdict, Failure> {
    let (mut watch, arrived_at) = (PermissionsWatch::new(client, context), Instant::now());
    loop {
        let permissions = watch.current();
        match decide(permissions)? {
            Verdict::Wait => {}
            verdict => return Ok(verdict),
        }
        let deadline = hold::deadline(context, request, arrived_at)?;
        let mut stop = context.stop.clone();
        tokio::select! {
            () = watch.changed() => {}
            () = sleep_until(deadline) => {}
            () = stopped(&mut stop) => {}
        }
    }
}
