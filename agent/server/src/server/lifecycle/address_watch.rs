//! Polls the addresses of this machine and of the host name or interface in `--advertise`, and passes them to the node.

use crate::config::interface::Selector;
use crate::config::local_address::MachineAddresses;
use crate::server::error::Error;
use crate::server::network;
use quorate_client::resolver;
use quorate_node::node::{AddressInput, Input};
use quorate_protocol::log;
use quorate_transport::BindError;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;

/// About the time that an agent needs to replace the connections that a new address has broken.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A value of `--advertise` whose address may change.
pub(super) enum Advertised {
    Host(String),
    Interface(String),
}

impl Advertised {
    /// Returns `None` if the address is constant, or learned from peers.
    pub(super) fn new(address: Option<&String>, interface: Option<&String>) -> Option<Self> {
        let host = address.filter(|text| text.parse::<SocketAddr>().is_err());
        interface.cloned().map(Self::Interface).or(host.cloned().map(Self::Host))
    }

    /// Returns the present addresses, or else what to warn about.
    async fn addresses(&self, bind: SocketAddr) -> Result<Vec<SocketAddr>, String> {
        match self {
            Self::Host(name) => {
                resolver::resolve(name).await.map_err(|error| format!("{name} does not resolve ({error})"))
            }
            Self::Interface(text) => {
                let selector = Selector::parse(text)?;
                let found = tokio::task::spawn_blocking(move || selector.addresses(bind)).await;
                found.map_err(|error| error.to_string())?.map_err(|why| format!("{text} has no address ({why})"))
            }
        }
    }
}

/// Watches the addresses of an agent that listens on `bind`. Runs until it is aborted.
pub(super) async fn run(bind: SocketAddr, advertised: Option<Advertised>, inputs: UnboundedSender<Input>) {
    if advertised.is_none() && bind.ip().is_loopback() {
        return;
    }
    let mut known = MachineAddresses::default();
    let mut was_resolved = true;
    let mut was_bindable = true;
    loop {
        let listed = tokio::task::spawn_blocking(move || MachineAddresses::list(bind.is_ipv6())).await;
        if let Ok(Ok(listed)) = listed
            && listed != known
        {
            known = listed.clone();
            let MachineAddresses { stable, transient } = listed;
            let _ = inputs.send(Input::Address(AddressInput::Machine { stable, transient }));
            was_bindable = check_bound(bind, was_bindable);
        }
        if let Some(advertised) = &advertised {
            let resolved = advertised.addresses(bind).await;
            if let Some(error) = resolved.as_ref().err().filter(|_| was_resolved) {
                log::warn!("--advertise {error}; the agent keeps its last address");
            }
            was_resolved = resolved.is_ok();
            if let Ok(mut found) = resolved {
                found.retain(|addr| addr.is_ipv4() || bind.is_ipv6());
                let _ = inputs.send(Input::Address(AddressInput::Resolved(found)));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether this machine has the address `bind`, and warns when it has lost it.
fn check_bound(mut bind: SocketAddr, was_bindable: bool) -> bool {
    bind.set_port(0);
    let is_lost = matches!(network::check_bindable(bind), Err(Error::Bind(BindError::NotOurs { .. })));
    if is_lost && was_bindable {
        log::warn!(
            "this machine has lost {}, the address of --bind, so the agent is unreachable; restore the address, or restart the agent with another --bind",
            bind.ip()
        );
    }
    !is_lost
}
