//! An agent under test, with its clients and its subscriptions.

use super::ways::Answer;
use crate::harness::api::Api;
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use quorate::client::Client;
use quorate::events::Event;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for a request, and the time that each one takes at a dead agent.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Subject {
    pub(super) name: String,
    /// Its role in the Raft group at the start of the test.
    pub(super) role: &'static str,
    pub(super) client: Client,
    pub(super) api: Api,
    pub(super) monitoring: Api,
    /// What a subscriber to the events of the leader, and one to the services, have concluded so far.
    pub(super) leader_events: watch::Receiver<Answer>,
    pub(super) followed_services: watch::Receiver<Answer>,
}

impl Subject {
    /// Subscribes at the running agent `name`. Events report only changes, so the caller says whether it `has_leader`.
    pub(super) fn new(
        cluster: &OwnCluster,
        (name, role): (String, &'static str),
        token: &str,
        has_leader: bool,
    ) -> Self {
        let client = cluster.pinned_with_timeout(&name, REQUEST_TIMEOUT);
        let monitoring = wait_until("the agent serves metrics", || {
            let log = cluster.log(&name);
            let last_run = log.rsplit_once(") listens on ")?.1;
            let addr = last_run.split_once("metrics and health are served at http://")?.1;
            addr.split_whitespace().next()?.parse().ok()
        });
        let (events, leader_events) = watch::channel(Answer::Leader(has_leader));
        let mut subscription = cluster.block_on(client.watch(&["leader"])).unwrap();
        cluster.spawn_task(async move {
            while let Some(Ok(event)) = subscription.next().await {
                if !matches!(event, Event::Missed { .. }) {
                    events.send_replace(Answer::Leader(event != Event::QuorumLost));
                }
            }
            events.send_replace(Answer::Nothing);
        });
        let (services, followed_services) = watch::channel(Answer::Nothing);
        // An agent that starts alone delays its first list.
        let mut subscription =
            wait_until("the agent lists services", || cluster.block_on(client.follow_services(None)).ok());
        cluster.spawn_task(async move {
            while let Some(Ok(listing)) = subscription.next_listing().await {
                services.send_replace(Answer::List(listing.completeness));
            }
            services.send_replace(Answer::Nothing);
        });
        let (api, monitoring) = (Api::at(cluster, &name, token), Api::new(monitoring, None));
        Self { name, role, client, api, monitoring, leader_events, followed_services }
    }
}
