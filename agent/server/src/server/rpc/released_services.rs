//! Serves whole lists of services to clients below feature level 12.

use super::context::{Context, stopped};
use super::sink::{Closed, ResponseSink, finish_stream};
use quorate_protocol::events::Notification;
use quorate_protocol::services::{Service, check_name};
use quorate_protocol::wire::rpc::Response;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of services per response frame.
const SERVICES_PER_FRAME: usize = 1024;

/// Returns the instances of the service `name`, or all. The list is sorted by name.
fn named<'a>(all: &'a [Service], name: Option<&str>) -> &'a [Service] {
    let Some(name) = name else { return all };
    &all[all.partition_point(|it| *it.name < *name)..all.partition_point(|it| *it.name <= *name)]
}

/// Iterates over the services whose names such a client accepts.
fn accepted<'a>(services: impl IntoIterator<Item = &'a Service>) -> impl Iterator<Item = &'a Service> {
    services.into_iter().filter(|it| check_name(&it.name).is_ok())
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
            let (Some(all), Some(last)) = (all, &last) else { return all.is_some() != last.is_some() };
            !accepted(named(all, name)).eq(accepted(named(last, name)))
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

/// Returns the entries of the list that show the `affected` instances.
pub(super) fn listed(affected: &[Service], context: &Context) -> Vec<Service> {
    let keys = BTreeSet::from_iter(affected.iter().map(|it| (&it.name, &it.agent, &it.address)));
    let all = context.services.borrow().clone().unwrap_or_default();
    all.iter().filter(|it| keys.contains(&(&it.name, &it.agent, &it.address))).cloned().collect()
}

/// Sends those of `services` whose names such a client accepts.
pub(super) async fn send_list(id: u64, services: &[Service], send: &mut impl ResponseSink) -> Result<(), Closed> {
    let mut remaining = services.iter();
    loop {
        let services = accepted(remaining.by_ref()).take(SERVICES_PER_FRAME).cloned().collect();
        let is_last = remaining.len() == 0;
        send.send(id, Response::Notification(Notification::Services { services, is_last })).await?;
        if is_last {
            return Ok(());
        }
    }
}
