//! Starts the parts of an agent that its event loop connects: the network, the node and the disks.

use super::boot::{self, Boot};
use super::stored_state::{StoredState, Stores};
use crate::config::local_address;
use crate::server::access::{Access, policy, signer};
use crate::server::data_dir::{DataDir, keys, log_folder};
use crate::server::disk::completion::Completions;
use crate::server::disk::workers::{Pace, Workers};
use crate::server::disk::{Disk, LogFiles};
use crate::server::error::Error;
use crate::server::event_loop::Clock;
use crate::server::network::SharedGate;
use crate::server::shards::{Shards, StorageEvent};
use quorate_node::node::{self, Node};
use quorate_transport::{Endpoint, Events, Limits, LocalNode, Options as TransportOptions};
use std::sync::Arc;
use std::{io, thread};
use tokio::sync::mpsc;

/// The QUIC endpoint, and what decides about its peers.
pub(super) struct Network {
    pub(super) endpoint: Endpoint,
    pub(super) events: Events,
    pub(super) gate: Arc<SharedGate>,
    pub(super) access: Access,
}

impl Network {
    /// Binds the endpoint. Its gate sends to the node through `inputs`.
    pub(super) fn bind(
        boot: &Boot,
        data: &DataDir,
        stored: &StoredState,
        inputs: mpsc::UnboundedSender<node::Input>,
    ) -> Result<Self, Error> {
        let gate = Arc::new(SharedGate::new(inputs));
        let local = LocalNode {
            key: data.node_key()?,
            name: boot.identity.subject().name().clone(),
            boot_epoch: stored.boot_epoch,
            boot_id: boot.entropy.boot_id,
            log_id: stored.log_id,
            advertise: boot.advertise,
            version: env!("CARGO_PKG_VERSION").into(),
            features: boot::features(boot, &stored.persisted.record),
        };
        let table = stored.access_table();
        // Without a policy, a team's member would be rejected for good. The dispatcher holds its requests instead.
        let policy = policy::of(&table.clone().unwrap_or_default(), boot.tokens.clone());
        let transport = TransportOptions {
            bind: boot.options.config.bind,
            identity: Arc::clone(&boot.identity),
            secrets: data.secrets,
            local,
            gate: Arc::clone(&gate) as Arc<dyn quorate_transport::Gate>,
            policy: Some(policy),
            limits: Limits::default(),
        };
        let (endpoint, events) = Endpoint::bind(transport)?;
        let access = Access::new(
            data.path().to_path_buf(),
            endpoint.clone(),
            table,
            boot.tokens.clone(),
            boot.founding.is_some(),
        );
        Ok(Self { endpoint, events, gate, access })
    }
}

/// The restored node, and the files that it writes through the disk threads.
pub(super) struct Core {
    pub(super) node: Node,
    pub(super) clock: Clock,
    pub(super) disks: Disks,
}

impl Core {
    /// Restores the node from `stored`, and starts the threads of its disks.
    pub(super) fn restore(boot: &Boot, data: &DataDir, stored: StoredState, network: &Network) -> Result<Self, Error> {
        let addr = network.endpoint.local_addr();
        let advertised = boot.advertise.unwrap_or(addr);
        let clock = Clock::start();
        let options = boot::node_options(boot, advertised, Arc::new(keys::BootstrapKeys(data.node_key()?)));
        let restored = stored.main_log.restore(stored.persisted, options, clock.now());
        let (mut node, writer, reader) = restored.map_err(|error| Error::Options(error.to_string()))?;
        let mut signing = signer::boot(data.path(), &boot.options.certs, &boot.identity);
        if let Some(((token, cert_ttl), tokens)) = boot.founding.as_ref().zip(boot.tokens.as_ref()) {
            signing = signer::founding(signing, token, &tokens.cluster_tokens(), *cert_ttl).map_err(Error::Options)?;
        }
        node.handle(clock.now(), node::Input::Signing(node::SigningInput::Start(Box::new(signing))));
        if let Some(table) = node.access_table() {
            network.access.publish(table.clone());
        }
        if advertised.ip().is_unspecified() {
            node.handle(clock.now(), node::Input::LocalAddress(local_address::primary_address(addr.is_ipv6())));
        }

        let Stores { checkpoints, catalog, shard_folders } = stored.stores;
        let (streams, paths) = (log_folder::stream_index(data.path()), log_folder::paths(data.path(), data.path()));
        let files = LogFiles { writer, reader, store: checkpoints, streams, paths };
        let (events, completions) = mpsc::unbounded_channel();
        let pace = Pace::new(u64::from(boot.options.config.scrub_mib_per_second) << 20);
        let (main, threads) = start_main_disk(files, &pace, events.clone()).map_err(thread_failed)?;
        let shards = Shards::new(shard_folders, catalog, main.clone(), pace, events);
        Ok(Self { node, clock, disks: Disks { main, shards, completions, threads } })
    }
}

/// The writers of the main log and of the shards.
pub(super) struct Disks {
    pub(super) main: Disk,
    pub(super) shards: Shards,
    pub(super) completions: mpsc::UnboundedReceiver<StorageEvent>,
    /// The threads of the main log.
    pub(super) threads: Vec<thread::JoinHandle<()>>,
}

fn start_main_disk(
    files: LogFiles,
    pace: &Arc<Pace>,
    events: mpsc::UnboundedSender<StorageEvent>,
) -> io::Result<(Disk, Vec<thread::JoinHandle<()>>)> {
    let (workers, mut threads) = Workers::start(pace, "")?;
    let done = Completions::new(move |event| drop(events.send(StorageEvent::Main(event))));
    let (disk, writer) = Disk::start(files, workers, done)?;
    threads.push(writer);
    Ok((disk, threads))
}

pub(super) fn thread_failed(source: io::Error) -> Error {
    Error::System { what: "a thread", source }
}
