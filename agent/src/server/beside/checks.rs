//! Checks the services beside this agent again and again, and tells the node what has changed.

use super::probe::probe;
use crate::config::CheckedService;
use crate::duration::DURATION_MAX;
use crate::node::Input;
use crate::services::{Offer, REASON_BYTES_MAX, ServiceState};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

/// After a failure it is checked again so soon, until enough failures came in a row.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Follows the list of services, as long as the agent runs.
pub(super) async fn run(mut services: watch::Receiver<Vec<CheckedService>>, inputs: mpsc::UnboundedSender<Input>) {
    let mut running: Vec<(CheckedService, JoinHandle<()>)> = Vec::new();
    loop {
        let wanted = services.borrow_and_update().clone();
        for (former, task) in running.extract_if(.., |(former, _)| !wanted.contains(former)) {
            task.abort();
            if !wanted.iter().any(|service| (&service.name, &service.address) == (&former.name, &former.address)) {
                let _ = inputs.send(Input::Offered(offer(&former, None, "")));
            }
        }
        let (count, held) = (wanted.len(), running.len());
        for (at, service) in wanted.into_iter().enumerate() {
            if !running.iter().take(held).any(|(its, _)| *its == service) {
                // Many checks are spread over the time between two of them.
                let second = service.every.min(DURATION_MAX).mul_f64((at + 1) as f64 / count as f64);
                running.push((service.clone(), tokio::spawn(follow(service, second, inputs.clone()))));
            }
        }
        if services.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn follow(service: CheckedService, second: Duration, inputs: mpsc::UnboundedSender<Input>) {
    let (mut state, mut failures) = (ServiceState::Starting, 0);
    let _ = inputs.send(Input::Offered(offer(&service, Some(state), "")));
    let mut every = second;
    loop {
        let begun = Instant::now();
        let result = probe(&service).await;
        failures = if result.is_ok() { 0 } else { failures + 1 };
        let next = match &result {
            Ok(()) => ServiceState::Healthy,
            Err(_) if failures >= service.failures => ServiceState::Failing,
            Err(_) => state,
        };
        if next != state {
            state = next;
            let why = result.err().unwrap_or_default();
            if inputs.send(Input::Offered(offer(&service, Some(state), &why))).is_err() {
                return;
            }
        }
        let is_in_doubt = failures > 0 && state != ServiceState::Failing;
        let pause = if is_in_doubt { AGAIN_AFTER.min(service.every) } else { every };
        every = service.every.min(DURATION_MAX);
        sleep_until(begun + pause).await;
    }
}

fn offer(service: &CheckedService, state: Option<ServiceState>, why: &str) -> Offer {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |passed| passed.as_micros());
    let reason = crate::limits::printable(why.trim());
    let ends = reason.char_indices().map(|(at, c)| at + c.len_utf8());
    let reason = reason[..ends.take_while(|end| *end <= REASON_BYTES_MAX).last().unwrap_or(0)].to_owned();
    Offer {
        name: service.name.clone(),
        address: service.address.clone(),
        tags: service.tags.clone(),
        state,
        since: i64::try_from(since).unwrap_or(i64::MAX),
        reason,
    }
}
