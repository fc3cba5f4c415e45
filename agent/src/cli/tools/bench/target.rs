//! The cluster under test: its agents, its leader, and clients that connect to the leader first.
//!
//! Clients keep their normal failover. A client that cannot reach the leader uses another agent, and the report says
//! so.

use super::arguments::{BenchArgs, Via};
use crate::cli::find::{self, Route};
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::launcher::wait::has_vote;
use quorate_certs::Identity;
use quorate_cli::connect;
use quorate_cli::load::shards::Selection;
use quorate_client::client::Client;
use quorate_protocol::api::{Member, Status};
use quorate_protocol::limits::printable;
use quorate_server::descriptor::Descriptor;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The state of the cluster just before a run.
pub(super) struct RunTarget {
    /// Agent addresses as `HOST:PORT`, in order of preference.
    pub(super) addrs: Vec<String>,
    /// For the main log, or for each selected shard: a lower bound for the offset of the next record, and the status.
    pub(super) logs: Vec<(u64, Status)>,
}

/// The cluster under test.
pub(super) struct Target {
    via: Via,
    /// Agent addresses as `HOST:PORT`, in order of preference.
    addrs: Vec<String>,
    pub(super) certs: PathBuf,
    pub(super) identity: Arc<Identity>,
    pub(super) timeout: Duration,
    /// The shards to load, or `None` for the main log.
    pub(super) selection: Option<Selection>,
    /// The leader of the main log, or of the first selected shard.
    pub(super) leader: String,
    pub(super) version: String,
    /// Number of agents that vote in the main log, or in a selected shard.
    pub(super) voters: usize,
    /// The voters that run on this machine.
    pub(super) local: Vec<Descriptor>,
    /// Whether all voters listen on loopback.
    pub(super) loopback: bool,
    /// Median round trip between the queried agent and the other voters, as measured by that agent, in microseconds.
    pub(super) round_trip_us: Option<f64>,
}

impl Target {
    /// Inspects the cluster at `route`, which must have a leader. `running` lists the agents on this machine.
    pub(super) async fn inspect(
        route: Route,
        args: &BenchArgs,
        timeout: Duration,
        running: &[Descriptor],
    ) -> Result<Self, CliError> {
        let Route { mut addrs, certs, identity } = route;
        let identity = Arc::new(identity);
        let client = connect::failover(&addrs, 0, &identity, timeout)?;
        let failed = |e| find::error(e, false);
        let selection = match args.shards() {
            Some(filter) => Some(Selection::find(&client, filter).await?),
            None => None,
        };
        let Some((_, status)) = log_states(&client, selection.as_ref()).await?.into_iter().next() else {
            return Err(CliError::new(Exit::NotFound, "the topic has no shards", "see `quorate topic list`"));
        };
        let members = client.members().await.map_err(failed)?;
        client.close().await;
        let Some(leader) = status.leader else {
            let what = format!("{} has no leader (it may have just failed)", printable(&status.name));
            return Err(CliError::new(Exit::NoQuorum, what, "run it again"));
        };
        if args.via == Via::Leader {
            put_first(&mut addrs, &leader, &members);
        }
        let votes = |member: &&Member| match &selection {
            Some(selection) => selection.has_voter(&member.name),
            None => has_vote(&member.raft),
        };
        let voting: Vec<_> = members.iter().filter(votes).collect();
        let local_descriptor = |member: &&Member| {
            let node = format!("{:016x}", member.id);
            running.iter().find(|descriptor| descriptor.node == node && descriptor.cluster == status.cluster)
        };
        Ok(Self {
            local: voting.iter().filter_map(local_descriptor).cloned().collect(),
            loopback: voting.iter().all(|member| is_loopback(&member.addr)),
            round_trip_us: median_round_trip_us(&voting),
            voters: voting.len(),
            via: args.via,
            selection,
            addrs,
            certs,
            identity,
            timeout,
            leader,
            version: status.version,
        })
    }

    /// Queries the current leader, and the end and the status of each log.
    pub(super) async fn prepare_run(&self) -> Result<RunTarget, CliError> {
        let client = self.client()?;
        let failed = |e| find::error(e, false);
        let logs = log_states(&client, self.selection.as_ref()).await?;
        let members = client.members().await.map_err(failed)?;
        client.close().await;
        let mut addrs = self.addrs.clone();
        if let (Via::Leader, Some(leader)) = (self.via, logs.first().and_then(|(_, status)| status.leader.as_ref())) {
            put_first(&mut addrs, leader, &members);
        }
        Ok(RunTarget { addrs, logs })
    }

    /// Creates a client with its own connection.
    pub(super) fn client(&self) -> Result<Client, CliError> {
        connect::failover(&self.addrs, 0, &self.identity, self.timeout)
    }

    /// Returns whether all voters run on this machine.
    pub(super) fn is_local(&self) -> bool {
        self.local.len() == self.voters
    }
}

/// Returns the end offset and the status of each selected shard, or else of the main log. Fails without a leader,
/// because only the leader knows the end of a log.
async fn log_states(client: &Client, selection: Option<&Selection>) -> Result<Vec<(u64, Status)>, CliError> {
    if let Some(selection) = selection {
        return selection.states(client).await;
    }
    let failed = |e| find::error(e, false);
    Ok(vec![(client.barrier().await.map_err(failed)?, client.status().await.map_err(failed)?)])
}

/// Moves the address of the member called `name` to the front, so that clients try it first.
fn put_first(addrs: &mut Vec<String>, name: &str, members: &[Member]) {
    if let Some(member) = members.iter().find(|member| member.name == name) {
        addrs.retain(|addr| *addr != member.addr);
        addrs.insert(0, member.addr.clone());
    }
}

fn is_loopback(addr: &str) -> bool {
    addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().to_canonical().is_loopback())
}

fn median_round_trip_us(voting: &[&Member]) -> Option<f64> {
    let mut round_trips: Vec<_> = voting.iter().filter_map(|member| member.rtt_ms).filter(|ms| *ms > 0.0).collect();
    round_trips.sort_by(f64::total_cmp);
    round_trips.get(round_trips.len() / 2).map(|ms| ms * 1e3)
}
