//! Serves whole lists of services to clients below feature level 12.

use super::context::{Context, stopped};
use super::sink::{Closed, ResponseSink, finish_stream};
use quorate_protocol::events::Notification;
use quorate_protocol::services::{Offer, Service, own_port};
use quorate_protocol::wire::rpc::Response;
use std::sync::Arc;

/// Maximum number of services per response frame.
const SERVICES_PER_FRAME: usize = 1024;
/// After a client changes a service, how long the response is delayed until the service list shows that change. An
/// agent that starts alone has no service list for the first 3 s.
pub(super) const LIST_UPDATE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);

/// Returns the instances of the service `name`, or all. The list is sorted by name.
fn named<'a>(all: &'a [Service], name: Option<&str>) -> &'a [Service] {
    let Some(name) = name else { return all };
    &all[all.partition_point(|it| *it.name < *name)..all.partition_point(|it| *it.name <= *name)]
}

/// Sends the list to one client, and with `follow` each later version. A slow client holds no copy of it.
pub(super) async fn serve(
    id: u64,
    name: Option<String>,
    follow: bool,
    mut send: impl ResponseSink,
    mut context: Context,
) {
    let name = name.as_deref();
    let mut last: Option<Arc<[Service]>> = None;
    loop {
        let differs = |all: &Option<Arc<[Service]>>| {
            all.as_ref().map(|all| named(all, name)) != last.as_ref().map(|last| named(last, name))
        };
        last = tokio::select! {
            next = context.services.wait_for(differs) => next.ok().and_then(|all| all.clone()),
            () = stopped(&mut context.stop) => None,
            () = send.closed() => return,
        };
        let Some(all) = &last else { break };
        if send_list(id, named(all, name), &mut send).await.is_err() {
            return;
        }
        if !follow {
            return finish_stream(&mut send).await;
        }
    }
    let _ = send.send(id, Response::Failed(context.stop_reason())).await;
    finish_stream(&mut send).await;
}

/// Waits briefly until the list reflects `offers`, and so their events were emitted. Returns their instances.
pub(super) async fn await_listed(offers: &[Offer], context: &mut Context) -> Vec<Service> {
    let agent = Arc::clone(&context.name);
    let find_listed = |all: &[Service], offer: &Offer| {
        let port = own_port(&offer.address).map(|port| format!(":{port}"));
        let is_at =
            |candidate: &str| port.as_ref().map_or(candidate == offer.address, |port| candidate.ends_with(port));
        named(all, Some(&offer.name))
            .iter()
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
    offers.iter().filter_map(|offer| find_listed(&all, offer)).collect()
}

pub(super) async fn send_list(id: u64, services: &[Service], send: &mut impl ResponseSink) -> Result<(), Closed> {
    let frames = services.len().div_ceil(SERVICES_PER_FRAME).max(1);
    let mut parts = services.chunks(SERVICES_PER_FRAME);
    for number in 1..=frames {
        let services = parts.next().map(<[Service]>::to_vec).unwrap_or_default();
        send.send(id, Response::Told(Notification::Services { services, is_last: number == frames })).await?;
    }
    Ok(())
}
