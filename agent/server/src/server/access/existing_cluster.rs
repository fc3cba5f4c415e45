//! Searches the join addresses for a running agent before `--init` creates a cluster.
//!
//! An agent with an empty disk has no credentials. It begins the handshake for joining with a token that no cluster
//! knows, and takes any refusal as an answer.

use crate::config::addresses::resolve_host;
use crate::config::{Config, ConfigError};
use crate::server::error::Error;
use crate::server::network::{check_bindable, resolve_advertised};
use bytes::Bytes;
use quorate_certs::{JoinToken, Joiner, KeyHash};
use quorate_protocol::log;
use quorate_transport::{DialError, join};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

/// How long the join addresses must be silent. It outlasts the restart of an agent, and lost packets.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// The shortest interval between two attempts to resolve and dial one join address.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of addresses of one name that are dialled. Each attempt needs a socket.
const ADDRESSES_MAX: usize = 64;

/// Fails if an agent answers at a join address other than this agent's own. Writes nothing.
pub(super) async fn refuse(config: &Config) -> Result<(), Error> {
    // Silence proves nothing until the network of this machine is configured.
    config.reject_loopback_advertise()?;
    check_bindable(config.bind)?;
    let own = Arc::new(own_addresses(config.bind, resolve_advertised(config.advertise.as_deref())?));
    let joiner = Joiner::with_token(&JoinToken::generate(KeyHash::from_bytes([0; 32]))?)?;
    let seconds = SEARCH_TIME.as_secs();
    log::info!("--init: looking for an existing cluster at the other --join addresses for up to {seconds} s");
    let (deadline, mut searches) = (Instant::now() + SEARCH_TIME, JoinSet::new());
    for host in &config.join {
        searches.spawn(search(host.clone(), Arc::clone(&own), joiner.clone()));
    }
    while let Ok(Some(result)) = timeout_at(deadline, searches.join_next()).await {
        if let Ok(Some(addr)) = result {
            let what = "--init is refused, because it would create a second cluster";
            let next = format!(
                "to join the existing one, remove --init (also QUORATE_INIT, and `init` in the configuration file), run \
                 `quorate token create agent` on a member, and start this agent with QUORATE_TOKEN=TOKEN and --join {addr}; \
                 for a separate cluster, omit --join"
            );
            return Err(ConfigError::new(what, format!("an agent answers at {addr}"), next).into());
        }
    }
    if !searches.is_empty() {
        log::warn!(
            "no other agent has answered at {} within {seconds} s, so this agent creates a new cluster; remove --init afterwards",
            config.join.join(", ")
        );
    }
    Ok(())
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

/// Dials `host` until an agent answers, and returns that agent's address. Returns `None` if `host` names only this agent.
async fn search(host: String, own: Arc<BTreeSet<(IpAddr, u16)>>, joiner: Joiner) -> Option<SocketAddr> {
    let (mut attempts, mut has_warned) = (interval(RETRY_INTERVAL), false);
    attempts.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        attempts.tick().await;
        let name = host.clone();
        let addrs = match tokio::task::spawn_blocking(move || resolve_host(&name)).await.ok()? {
            Ok(addrs) => addrs,
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    log::warn!("join address {host} does not resolve ({error}); trying again");
                }
                continue;
            }
        };
        let mut dials = JoinSet::new();
        for addr in addrs.filter(|addr| !own.contains(&ip_and_port(*addr))).take(ADDRESSES_MAX) {
            dials.spawn(answer_of(addr, joiner.clone()));
        }
        if dials.is_empty() {
            return None;
        }
        while let Some(result) = dials.join_next().await {
            if let Ok(Some(addr)) = result {
                return Some(addr);
            }
        }
    }
}

/// Returns `addr` if an agent answers there.
async fn answer_of(addr: SocketAddr, joiner: Joiner) -> Option<SocketAddr> {
    use DialError::{Closed, NotTrusted, TheyRefused, Version};
    let result = join::request(addr, &joiner, Bytes::new(), SEARCH_TIME).await;
    matches!(result, Ok(_) | Err(NotTrusted { .. } | TheyRefused { .. } | Closed { .. } | Version { .. }))
        .then_some(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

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
