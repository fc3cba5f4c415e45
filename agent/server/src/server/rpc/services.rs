//! Serves the service list to clients and to the embedding program, either once or on every change.

use super::context::{Context, stopped, stopping};
use super::sink::{Closed, ResponseSink, finish_stream};
use super::unfold::PollAdapter;
use futures_core::Stream;
use quorate_protocol::api::Effect;
use quorate_protocol::events::Notification;
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::services::{Offer, Service, ServiceRequest, own_port};
use quorate_protocol::wire::rpc::Response;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use tokio::sync::watch;

/// Maximum number of services per response frame.
const SERVICES_PER_FRAME: usize = 1024;
/// After a client changes a service, how long the response is delayed until the service list shows that change. An
/// agent that starts alone has no service list for the first 3 s.
const LIST_UPDATE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);

/// Receiver for the full service list that the node publishes.
pub(in crate::server) type ServiceListReceiver = watch::Receiver<Option<Arc<[Service]>>>;

/// A client's request for the service list.
pub(super) struct ListRequest {
    pub(super) name: Option<String>,
    /// Whether to send every later change too.
    pub(super) follow: bool,
    /// Whether the client can decode `Notification::Completeness`.
    pub(super) with_completeness: bool,
}

/// One version of the services that a client has asked for. It shares the node's list, so a slow client holds no copy.
#[derive(Clone)]
struct Selected {
    all: Arc<[Service]>,
    range: Range<usize>,
    completeness: Completeness,
}

impl Selected {
    fn items(&self) -> &[Service] {
        &self.all[self.range.clone()]
    }
}

/// Yields each version of the services with one name, or of all services.
struct Follower {
    listed: ServiceListReceiver,
    completeness: watch::Receiver<Completeness>,
    name: Option<String>,
    last: Option<Selected>,
}

impl Follower {
    /// Waits until the services have changed or, `with_completeness`, that has. Returns `None` if the agent has exited.
    async fn next(&mut self, with_completeness: bool) -> Option<Selected> {
        loop {
            if let Some(current) = self.current() {
                let differs = |last: Selected| {
                    last.items() != current.items() || with_completeness && last.completeness != current.completeness
                };
                if self.last.replace(current.clone()).is_none_or(differs) {
                    return Some(current);
                }
            }
            tokio::select! {
                biased;
                changed = self.listed.changed() => changed.ok()?,
                Ok(()) = self.completeness.changed() => {}
            }
        }
    }

    fn current(&mut self) -> Option<Selected> {
        // The node publishes a list before it calls it complete, so the completeness must be read first.
        let mut completeness = *self.completeness.borrow_and_update();
        let has_exited = self.completeness.has_changed().is_err();
        if has_exited && completeness == Completeness::Complete {
            completeness = Completeness::Stale;
        }
        let all = self.listed.borrow_and_update().clone()?;
        // The list is sorted by name.
        let range = match &self.name {
            Some(name) => all.partition_point(|it| it.name < *name)..all.partition_point(|it| it.name <= *name),
            None => 0..all.len(),
        };
        Some(Selected { all, range, completeness })
    }
}

/// Sends the service list to one client.
pub(super) async fn serve(id: u64, request: ListRequest, mut send: impl ResponseSink, context: Context) {
    let ListRequest { name, follow, with_completeness } = request;
    let (listed, completeness) = (context.services.clone(), context.completeness.clone());
    let mut follower = Follower { listed, completeness, name, last: None };
    let mut stop = context.stop.clone();
    loop {
        let next = tokio::select! {
            next = follower.next(with_completeness) => next,
            () = stopped(&mut stop) => None,
            () = send.closed() => return,
        };
        let Some(listing) = next else { break };
        let completeness = Response::Told(Notification::Completeness(listing.completeness));
        if with_completeness && send.send(id, completeness).await.is_err() {
            return;
        }
        if send_list(id, listing.items(), &mut send).await.is_err() {
            return;
        }
        if !follow {
            return finish_stream(&mut send).await;
        }
    }
    let _ = send.send(id, Response::Failed(context.stop_reason())).await;
    finish_stream(&mut send).await;
}

/// Changes this agent's services, and responds with the affected ones once the service list reflects the change.
pub(super) async fn change(id: u64, request: ServiceRequest, mut send: impl ResponseSink, mut context: Context) {
    match context.checks.request(request).await.unwrap_or_else(|| Err(stopping(Effect::NotApplied))) {
        Ok(offers) => {
            let agent = context.name;
            let find_listed = |all: &[Service], offer: &Offer| {
                let port = own_port(&offer.address).map(|port| format!(":{port}"));
                let is_at = |candidate: &str| {
                    port.as_ref().map_or(candidate == offer.address, |port| candidate.ends_with(port))
                };
                let named = all.iter().skip(all.partition_point(|candidate| candidate.name < offer.name));
                named
                    .take_while(|candidate| candidate.name == offer.name)
                    .find(|candidate| *candidate.agent == *agent && is_at(&candidate.address))
                    .cloned()
            };
            let is_reflected = |all: &[Service], offer: &Offer| match find_listed(all, offer) {
                Some(candidate) => {
                    candidate.tags == offer.tags
                        && (candidate.since > offer.since
                            || (Some(candidate.state), &candidate.reason) == (offer.state, &offer.reason))
                }
                None => offer.state.is_none(),
            };
            let reflected = context
                .services
                .wait_for(|all| all.as_ref().is_some_and(|all| offers.iter().all(|offer| is_reflected(all, offer))));
            let _ = tokio::time::timeout(LIST_UPDATE_TIMEOUT, reflected).await.map(drop);
            let all = context.services.borrow().clone().unwrap_or_default();
            let affected: Vec<Service> = offers.iter().filter_map(|offer| find_listed(&all, offer)).collect();
            let _ = send_list(id, &affected, &mut send).await;
        }
        Err(failure) => drop(send.send(id, Response::Failed(failure)).await),
    }
    finish_stream(&mut send).await;
}

async fn send_list(id: u64, services: &[Service], send: &mut impl ResponseSink) -> Result<(), Closed> {
    let frames = services.len().div_ceil(SERVICES_PER_FRAME).max(1);
    let mut parts = services.chunks(SERVICES_PER_FRAME);
    for number in 1..=frames {
        let services = parts.next().map(<[Service]>::to_vec).unwrap_or_default();
        send.send(id, Response::Told(Notification::Services { services, is_last: number == frames })).await?;
    }
    Ok(())
}

/// A subscription to an embedded agent's service list. It yields the full current list, then a new list after each
/// change. Use [`next`](Self::next) or the [`Stream`] implementation.
pub struct ServiceLists {
    listings: PollAdapter<Follower, Listing<Service>>,
    /// The services that were returned last.
    last: Option<Vec<Service>>,
}

impl std::fmt::Debug for ServiceLists {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceLists").finish_non_exhaustive()
    }
}

impl ServiceLists {
    pub(in crate::server) fn new(
        listed: ServiceListReceiver,
        completeness: watch::Receiver<Completeness>,
        name: Option<&str>,
    ) -> Self {
        let follower = Follower { listed, completeness, name: name.map(str::to_owned), last: None };
        Self { listings: PollAdapter::new(follower), last: None }
    }

    /// Waits for the next version of the list. Returns `None` once the agent has exited.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<Vec<Service>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Like [`next`](Self::next), but also returns whether the list is complete, and also returns when only that has
    /// changed.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no change is lost.
    pub async fn next_listing(&mut self) -> Option<Listing<Service>> {
        let listing = std::future::poll_fn(|context| self.poll_listing(context)).await?;
        self.last = Some(listing.items.clone());
        Some(listing)
    }

    fn poll_listing(&mut self, context: &mut task::Context<'_>) -> Poll<Option<Listing<Service>>> {
        self.listings.poll(context, |mut follower| async move {
            let next = follower.next(true).await;
            (follower, next.map(|next| Listing::new(next.items().to_vec(), next.completeness)))
        })
    }
}

/// Yields the same lists as [`ServiceLists::next`], for use with stream combinators.
impl Stream for ServiceLists {
    type Item = Vec<Service>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Vec<Service>>> {
        while let Some(Listing { items, .. }) = ready!(self.poll_listing(context)) {
            if self.last.as_ref() != Some(&items) {
                self.last = Some(items.clone());
                return Poll::Ready(Some(items));
            }
        }
        Poll::Ready(None)
    }
}
