//! Publishes the descriptor file, which local commands use to find this agent. Keeps the file current while the agent
//! runs.
//!
//! The file is rewritten if it disappears. A temp-file cleaner may delete it, and so may a service manager that removes
//! a runtime directory.

use crate::config::AgentOptions;
use crate::descriptor::{Descriptor, Published};
use quorate_certs::Identity;
use quorate_protocol::log;
use quorate_raft::NodeId;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks that the descriptor file, by which local commands find this agent, still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the descriptor file by which local commands find this agent, and rewrites it when it is outdated or missing.
pub(super) struct DescriptorPublisher {
    descriptor: Descriptor,
    published: Option<Published>,
    /// The last write error, remembered so that it is logged only once.
    last_error: Option<String>,
}

impl DescriptorPublisher {
    /// Creates a publisher and makes a first attempt to write the file by which local commands find this agent.
    pub(super) fn new(descriptor: Descriptor) -> Self {
        let mut publisher = Self { descriptor, published: None, last_error: None };
        publisher.publish();
        publisher
    }

    /// Keeps the file by which local commands find this agent present and up to date. Dropping the future removes the
    /// file.
    pub(super) async fn run(
        mut self,
        mut log_id: watch::Receiver<Option<[u8; 16]>>,
        advertised: watch::Receiver<Option<SocketAddr>>,
    ) {
        loop {
            tokio::select! {
                changed = log_id.changed() => if changed.is_err() {
                    return std::future::pending().await;
                },
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            self.descriptor.log_id = log_id.borrow_and_update().map(hex::encode);
            self.descriptor.advertise = advertised.borrow().map(|addr| addr.to_string());
            self.publish();
        }
    }

    fn publish(&mut self) {
        if self.published.as_ref().is_some_and(|p| *p.descriptor() == self.descriptor && p.is_there()) {
            return;
        }
        match Published::new(self.descriptor.clone()) {
            Ok(published) => {
                // Dropping the old value removes the old file. The new file is already written by then, so a reader
                // always sees at least one file.
                self.published = Some(published);
                self.last_error = None;
            }
            Err(error) => {
                let why = error.to_string();
                if self.last_error.as_ref() != Some(&why) {
                    log::warn!("commands on this machine need --addr and --certs to reach this agent: {why}");
                    self.last_error = Some(why);
                }
            }
        }
    }
}

/// Builds the descriptor from which the same user's other programs learn how to reach this agent.
pub(super) fn descriptor(
    options: &AgentOptions,
    identity: &Identity,
    addr: SocketAddr,
    advertise: Option<SocketAddr>,
    node: NodeId,
    log_id: Option<[u8; 16]>,
) -> Descriptor {
    let absolute = |path: &Path| -> PathBuf { std::path::absolute(path).unwrap_or_else(|_| path.into()) };
    Descriptor {
        v: 1,
        name: options.name.clone(),
        node: node.to_string(),
        cluster: identity.cluster().to_string(),
        log_id: log_id.map(hex::encode),
        addr: local_addr(addr).to_string(),
        advertise: advertise.map(|a| a.to_string()),
        data: absolute(&options.data),
        certs: absolute(&options.certs),
        pid: std::process::id(),
        dev: options.config.dev,
    }
}

/// Returns the address at which programs on this machine reach an agent that listens on `addr`.
pub(in crate::server) fn local_addr(addr: SocketAddr) -> SocketAddr {
    if addr.ip().is_unspecified() { SocketAddr::new(std::net::Ipv4Addr::LOCALHOST.into(), addr.port()) } else { addr }
}
