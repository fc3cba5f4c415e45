//! Serves the service list to clients and to the embedding program, either once or on every change.

use super::context::{Context, stopped, stopping};
use super::sink::{Closed, ResponseSink, finish_stream};
use super::unfold::PollAdapter;
use futures_core::Stream;
use quorate_protocol::api::Effect;
use quorate_protocol::events::Notification;
use quorate_protocol::services::{Offer, Service, ServiceRequest, own_port};
use quorate_protocol::wire::rpc::Response;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use tokio::sync::watch;

/// Maximum number of services per response frame.
const SERVICES_PER_FRAME: usize = 1024;
/// After a client changes a service, how long the response is delayed until the service list shows that change. An
/// agent that starts alone has no service list for the first 3 s.
const LIST_UPDATE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);

/// Receiver for the full service list that the node publishes.
pub(in crate::server) type ServiceListReceiver = watch::Receiver<Option<Arc<[Service]>>>;

/// Filters the service list by `name`, if one is given.
fn named(all: Option<&Arc<[Service]>>, name: Option<&str>) -> Option<Vec<Service>> {
    let is_match = |service: &&Service| name.is_none_or(|name| service.name == name);
    all.map(|all| all.iter().filter(is_match).cloned().collect())
}

/// Waits until the services called `name` differ from `last`, and returns them. Returns `None` if the agent has exited.
async fn next(
    listed: &mut ServiceListReceiver,
    name: Option<&str>,
    last: Option<&Vec<Service>>,
) -> Option<Vec<Service>> {
    loop {
        let current = named(listed.borrow_and_update().as_ref(), name);
        if current.is_some() && current.as_ref() != last {
            return current;
        }
        listed.changed().await.ok()?;
    }
}

/// Sends the service list to one client. If `follow` is set, also sends every later change.
pub(super) async fn serve(id: u64, name: Option<String>, follow: bool, mut send: impl ResponseSink, context: Context) {
    let (mut listed, mut stop) = (context.services.clone(), context.stop.clone());
    let mut last = None;
    loop {
        let next = tokio::select! {
            next = next(&mut listed, name.as_deref(), last.as_ref()) => next,
            () = stopped(&mut stop) => None,
            () = send.closed() => return,
        };
        let Some(services) = next else { break };
        if send_list(id, &services, &mut send).await.is_err() {
            return;
        }
        last = Some(services);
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
pub struct ServiceLists(PollAdapter<Source, Vec<Service>>);

/// The service list receiver, the name filter, and the last list returned.
type Source = (ServiceListReceiver, Option<String>, Option<Vec<Service>>);

impl std::fmt::Debug for ServiceLists {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceLists").finish_non_exhaustive()
    }
}

impl ServiceLists {
    pub(in crate::server) fn new(listed: ServiceListReceiver, name: Option<&str>) -> Self {
        Self(PollAdapter::new((listed, name.map(str::to_owned), None)))
    }

    /// Waits for the next version of the list. Returns `None` once the agent has exited.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<Vec<Service>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

/// Yields the same lists as [`ServiceLists::next`], for use with stream combinators.
impl Stream for ServiceLists {
    type Item = Vec<Service>;

    fn poll_next(self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Vec<Service>>> {
        self.get_mut().0.poll(context, |(mut listed, name, last): Source| async move {
            let next = next(&mut listed, name.as_deref(), last.as_ref()).await;
            ((listed, name, next.clone()), next)
        })
    }
}
