//! Connects the Kafka port to the agent.

use super::backend::{AgentBackend, DEV_NAME};
use crate::server::lifecycle::shutdown::stopped;
use crate::server::rpc::caller::Caller as RpcCaller;
use crate::server::rpc::local;
use quorate_certs::{Identity, Principal, Role};
use quorate_client::client::Client;
use quorate_gateway::gateway::caller::Caller;
use quorate_gateway::gateway::kafka::{self, KafkaBackend, Port, Privilege};
use quorate_gateway::gateway::listener::{Listener, Tls};
use quorate_node::machine::access::AccessTable;
use quorate_node::node::Published;
use quorate_protocol::access::TEAM_SHARE_PERCENT_DEFAULT;
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, LookupProtocol};
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::kafka_settings::KafkaTopics;
use quorate_protocol::log;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// How long a stopping agent waits until the locks of its groups are released. Otherwise they expire.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the port in a task. Delays `stop` until the agent's groups are released, because that needs the node.
pub(super) fn spawn(
    listener: Listener,
    tls: Option<Tls>,
    backend: Arc<AgentBackend>,
    identity: &Identity,
    topics: Option<KafkaTopics>,
    stop: &mut watch::Receiver<bool>,
) -> io::Result<JoinHandle<()>> {
    let own_client = backend.client(identity.principal().clone(), None).map_err(io::Error::other)?;
    let (cluster, name, node_stopped) =
        (backend.cluster.to_string(), backend.context.name.to_string(), backend.context.stop.clone());
    let port = Arc::new(Port::new(backend.clone(), cluster, name, &own_client));
    backend.context.kafka.get_or_init(|| Arc::downgrade(&port));
    if let Some(topics) = topics {
        tokio::spawn(warn_unless_set(own_client, topics));
    }
    let (resigned, delayed) = watch::channel(false);
    let (resigning, mut requested) = (Arc::clone(&port), std::mem::replace(stop, delayed));
    tokio::spawn(async move {
        stopped(&mut requested).await;
        let _ = timeout(RESIGN_TIMEOUT, resigning.resign()).await;
        resigned.send_replace(true);
    });
    Ok(tokio::spawn(kafka::serve(listener, tls, port, node_stopped)))
}

/// Warns if the cluster has another setting than `--kafka-topics`, once it has a leader.
async fn warn_unless_set(client: Client, wanted: KafkaTopics) {
    let actual = loop {
        match client.query_machine::<LookupProtocol>(&Vec::new()).await {
            Ok(lookup) => break lookup.settings.topics,
            Err(_) => sleep(LOOKUP_TTL).await,
        }
    };
    if actual != wanted {
        log::warn!(
            "--kafka-topics applies only to a cluster that this agent creates, and this one has topics={actual}; \
             change that with `quorate kafka config --set topics={wanted}`"
        );
    }
}

impl KafkaBackend for AgentBackend {
    fn authorize(&self, caller: &Caller, privilege: Privilege<'_>) -> Result<(), Failure> {
        let principal = Principal::client(self.cluster, caller.role, &caller.name).map_err(|error| Failure {
            code: Code::NotAuthorised,
            effect: Effect::NotApplied,
            what: error.to_string(),
            hint: String::new(),
        })?;
        local::authorize(&RpcCaller::new(principal, None, 0), &self.context, privilege)
    }

    fn team_share_percent(&self) -> u8 {
        self.context.access.borrow().as_ref().map_or(TEAM_SHARE_PERCENT_DEFAULT, AccessTable::team_share_percent)
    }

    fn first_offset(&self, shard: u32) -> Option<u64> {
        let first_of = |it: &Published| (it.has_log && it.current && it.hidden.1.is_empty()).then_some(it.first);
        match shard {
            0 => first_of(&self.context.published.borrow()),
            _ => first_of(&*self.context.shards.borrow().published(shard)?),
        }
    }

    fn anonymous_admin(&self) -> Option<Client> {
        let admin = Principal::client(self.cluster, Role::Admin, DEV_NAME).ok().filter(|_| self.is_dev)?;
        self.client(admin, None).ok()
    }
}
