//! Searches the join addresses for a running agent, or another searching one, before `--init` creates a cluster.
//!
//! An agent with an empty disk has no credentials. It begins the handshake for joining with a token that no cluster
//! knows, and takes any refusal as an answer.

use crate::config::{Config, ConfigError};
use crate::server::error::Error;
use crate::server::init_probe::{self, Kind, Responder, ResponderSlot, SearchId};
use crate::server::network::{check_bindable, resolve_advertised};
use bytes::Bytes;
use quorate_certs::{JoinToken, Joiner, KeyHash};
use quorate_client::resolver;
use quorate_protocol::log;
use quorate_transport::{BindError, DialError, join};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// How long the join addresses must be silent. It outlasts the restart of an agent, and lost packets.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// The shortest interval between two attempts to resolve and dial one join address.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A timer that is later than this shows that the process or its machine was paused.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The maximum number of addresses of one name that are dialled. Each needs two sockets.
const ADDRESSES_MAX: usize = 64;

/// What has answered at a join address.
enum Found {
    Agent(SocketAddr),
    /// An agent that searches too, or is about to create its cluster.
    Searcher(SocketAddr),
}

/// What the tasks of one search share.
struct Search {
    id: SearchId,
    own: BTreeSet<(IpAddr, u16)>,
    joiner: Joiner,
    found: mpsc::Sender<Found>,
}

/// Fails if an agent answers at a join address other than this agent's own. Writes nothing. After a success, `slot` goes
/// on answering the searches of other agents.
pub(super) async fn refuse(config: &Config, slot: &ResponderSlot) -> Result<(), Error> {
    // An earlier attempt to start may have failed after its search.
    slot.release_port();
    // Silence proves nothing until the network of this machine is configured.
    config.reject_loopback_advertise()?;
    check_bindable(config.bind)?;
    let own = own_addresses(config.bind, resolve_advertised(config.advertise.as_deref())?);
    let joiner = Joiner::with_token(&JoinToken::generate(KeyHash::from_bytes([0; 32]))?)?;
    let id = SearchId::random(Kind::Searching).map_err(|source| Error::System { what: "random bytes", source })?;
    let responder = respond(config.bind, id)?;
    let seconds = SEARCH_TIME.as_secs();
    log::info!("--init: looking for an existing cluster at the other --join addresses for up to {seconds} s");

    let (found, mut answers) = mpsc::channel(1);
    let search = Arc::new(Search { id, own, joiner, found });
    let _tasks: JoinSet<()> = config.join.iter().map(|host| Arc::clone(&search).follow(host.clone())).collect();
    drop(search);
    let mut period = pin!(uninterrupted_search_time());
    let mut searcher = None;
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.recv() => answer,
            () = &mut period => None,
        };
        let Some(answer) = answer else { break };
        match answer {
            Found::Agent(addr) => return Err(cluster_exists(addr).into()),
            // The search continues, so that the others find this agent too, and an existing cluster is still reported.
            Found::Searcher(addr) => searcher = Some(addr),
        }
    }
    if let Some(addr) = searcher {
        return Err(several_searchers(addr).into());
    }
    if !answers.is_closed() {
        log::warn!(
            "no other agent has answered at {} within {seconds} s, so this agent creates a new cluster; remove --init afterwards",
            config.join.join(", ")
        );
    }
    slot.keep(responder);
    Ok(())
}

/// Waits until this process has run for [`SEARCH_TIME`] without a pause. During one, it neither sends nor answers probes, so
/// another agent may create a cluster.
async fn uninterrupted_search_time() {
    let mut began = Instant::now();
    while began.elapsed() < SEARCH_TIME {
        let due = Instant::now() + RETRY_INTERVAL;
        sleep_until(due).await;
        if due.elapsed() > PAUSE_MIN {
            began = Instant::now();
        }
    }
}

fn respond(addr: SocketAddr, id: SearchId) -> Result<Responder, Error> {
    let socket = init_probe::bind(addr).map_err(|source| match source.kind() {
        std::io::ErrorKind::PermissionDenied => BindError::Forbidden { addr },
        _ => BindError::Io { addr, source },
    })?;
    Responder::start(socket, id).map_err(|source| Error::System { what: "a thread", source })
}

fn cluster_exists(addr: SocketAddr) -> ConfigError {
    let what = "--init is refused, because it would create a second cluster";
    let next = format!(
        "to join the existing one, remove --init (also QUORATE_INIT, and `init` in the configuration file), run \
         `quorate token create agent` on a member, and start this agent with QUORATE_TOKEN=TOKEN and --join {addr}; \
         for a separate cluster, omit --join"
    );
    ConfigError::new(what, format!("an agent answers at {addr}"), next)
}

fn several_searchers(addr: SocketAddr) -> ConfigError {
    let what = "--init is refused, because each machine would create a cluster of its own";
    let next = "use --init (also QUORATE_INIT, and `init` in the configuration file) on only one machine, run \
                `quorate token create agent --uses N` there, and start the other agents with QUORATE_TOKEN=TOKEN and --join";
    ConfigError::new(what, format!("the agent at {addr} is starting with --init too"), next)
}

/// Returns the addresses at which this agent will be reached.
fn own_addresses(bind: SocketAddr, advertise: Option<SocketAddr>) -> BTreeSet<(IpAddr, u16)> {
    let mut ips = vec![bind.ip().to_canonical()];
    if bind.ip().is_unspecified() {
        let local = if_addrs::get_if_addrs().unwrap_or_default().into_iter().map(|interface| interface.ip());
        ips.extend(local.filter(|ip| ip.is_ipv4() || bind.is_ipv6()));
    }
    ips.into_iter().map(|ip| (ip, bind.port())).chain(advertise.map(ip_and_port)).collect()
}

fn ip_and_port(addr: SocketAddr) -> (IpAddr, u16) {
    (addr.ip().to_canonical(), addr.port())
}

/// Returns whether `host` always has the same addresses. Any other name may gain those of machines that are starting.
fn is_constant(host: &str) -> bool {
    host.parse::<SocketAddr>().is_ok() || host.starts_with("localhost:")
}

impl Search {
    /// Resolves `host` repeatedly, and contacts each of its addresses. Returns only if it can name no other agent.
    async fn follow(self: Arc<Self>, host: String) {
        let mut contacted = BTreeSet::new();
        let mut contacts = JoinSet::new();
        let mut has_warned = false;
        loop {
            match resolver::resolve(&host).await {
                Ok(addrs) => {
                    for addr in addrs.into_iter().filter(|addr| !self.own.contains(&ip_and_port(*addr))) {
                        if contacted.len() < ADDRESSES_MAX && contacted.insert(addr) {
                            contacts.spawn(Arc::clone(&self).find_agent(addr));
                            contacts.spawn(Arc::clone(&self).find_searcher(addr));
                        }
                    }
                    if contacted.is_empty() && is_constant(&host) {
                        return;
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        log::warn!("join address {host} does not resolve ({error}); trying again");
                    }
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn find_agent(self: Arc<Self>, addr: SocketAddr) {
        use DialError::{Closed, NotTrusted, TheyRefused, Version};
        loop {
            let pause = sleep(RETRY_INTERVAL);
            match join::request(addr, &self.joiner, Bytes::new(), SEARCH_TIME).await {
                Ok(_) | Err(NotTrusted { .. } | TheyRefused { .. } | Closed { .. } | Version { .. }) => break,
                Err(_) => pause.await,
            }
        }
        let _ = self.found.send(Found::Agent(addr)).await;
    }

    async fn find_searcher(self: Arc<Self>, addr: SocketAddr) {
        while self.id.probe(addr, RETRY_INTERVAL).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        let _ = self.found.send(Found::Searcher(addr)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn probes_are_answered_after_the_search_until_the_port_is_released() {
        let slot = ResponderSlot::default();
        let addr = loop {
            let bind = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            match refuse(&Config { bind, join: vec![bind.to_string()], ..Config::default() }, &slot).await {
                // Another test has taken the port.
                Err(Error::Bind(_)) => {}
                result => break result.map(|()| bind).unwrap(),
            }
        };
        let probe = SearchId::random(Kind::Searching).unwrap().probe(addr, RETRY_INTERVAL);
        tokio::time::timeout(Duration::from_mins(1), probe).await.unwrap().unwrap();
        slot.release_port();
        assert!(!slot.has_port());
    }

    #[test]
    fn own_addresses_are_the_advertised_one_and_those_that_the_socket_covers() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let is_own =
            |bind, seed| own_addresses(addr(bind), Some(addr("192.0.2.1:9"))).contains(&ip_and_port(addr(seed)));
        for (bind, seed) in
            [("[::]:1", "127.0.0.1:1"), ("127.0.0.1:1", "[::ffff:127.0.0.1]:1"), ("[::]:1", "192.0.2.1:9")]
        {
            assert!(is_own(bind, seed), "{bind} {seed}");
        }
        // No interface has a multicast address.
        let others = [
            ("[::]:1", "127.0.0.1:2"),
            ("[::]:1", "233.252.0.1:1"),
            ("127.0.0.1:1", "127.0.0.2:1"),
            ("0.0.0.0:1", "[::1]:1"),
        ];
        for (bind, seed) in others {
            assert!(!is_own(bind, seed), "{bind} {seed}");
        }
    }
}
