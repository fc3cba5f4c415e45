//! The settings of one boot of an agent, and the options of the node and of the transport that follow from them.

use crate::config::token::TokenSource;
use crate::config::{AgentOptions, ConfigError, GossipProfile};
use crate::server::data_dir::archive::{INIT, LOG};
use crate::server::data_dir::keys;
use crate::server::error::Error;
use quorate_certs::{ClusterToken, Identity};
use quorate_node::bootstrap::{Keys, Record};
use quorate_node::machine::settings::Settings;
use quorate_node::node::{self, Formation};
use quorate_protocol::log;
use quorate_raft::BootId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// What stays the same from the start of a boot to its end.
pub(super) struct Boot {
    pub(super) options: AgentOptions,
    pub(super) identity: Arc<Identity>,
    /// The address of `--advertise` at the start of the boot.
    pub(super) advertise: Option<SocketAddr>,
    /// The highest feature level that the agent offers.
    pub(super) feature_level: u32,
    pub(super) entropy: Entropy,
    pub(super) tokens: Option<Arc<TokenSource>>,
    /// The token with which the agent founds a cluster, and the lifetime of certificates in that cluster.
    pub(super) founding: Option<(ClusterToken, Duration)>,
}

/// The random values that the cores cannot choose themselves.
pub(super) struct Entropy {
    /// The seed of the checksums in a new log.
    pub(super) log_seed: u64,
    /// Identifies this boot. It is never zero.
    pub(super) boot_id: u64,
    node_seed: u64,
    /// The id of the log, if this agent creates the cluster.
    fresh_log_id: [u8; 16],
}

impl Entropy {
    pub(super) fn new() -> Result<Self, Error> {
        Ok(Self {
            log_seed: u64::from_le_bytes(random()?),
            boot_id: u64::from_le_bytes(random()?).max(1),
            node_seed: u64::from_le_bytes(random()?),
            fresh_log_id: random()?,
        })
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    keys::fill_random(&mut bytes)?;
    Ok(bytes)
}

/// Returns the `latest` identity of an earlier boot or of the embedding program, or else that of the certificate files.
pub(super) fn load_identity(options: &AgentOptions, latest: Option<Arc<Identity>>) -> Result<Arc<Identity>, Error> {
    let identity = latest.map_or_else(|| Identity::load(&options.certs).map(Arc::new), Ok)?;
    if let Some(objection) = identity.tls_objection() {
        if !options.data.join(LOG).exists() {
            let next = "issue the certificates with an authority for TLS, such as that of `quorate certs init`";
            return Err(ConfigError::new(objection, "a new data directory does not accept it", next).into());
        }
        log::warn!("{objection}; replace it");
    }
    Ok(identity)
}

/// Returns the feature bits that this agent sends in its handshake.
pub(super) fn features(boot: &Boot, record: &Record) -> u64 {
    let expects = if boot.options.config.expect > 0 || !record.is_empty() { node::level::EXPECTS } else { 0 };
    node::level::features(boot.options.config.bootstrap, boot.feature_level) | node::level::HEARS_NEWS | expects
}

pub(super) fn node_options(boot: &Boot, advertise: SocketAddr, keys: Arc<dyn Keys>) -> node::Options {
    let AgentOptions { name, data, config, .. } = &boot.options;
    let membership = match config.profile {
        GossipProfile::Local => quorate_membership::Options::local(),
        GossipProfile::Lan => quorate_membership::Options::lan(),
        GossipProfile::Wan => quorate_membership::Options::wan(),
    };
    node::Options {
        name: name.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        tags: config.tags.clone(),
        advertise,
        formation: Formation {
            bootstrap: config.bootstrap,
            seeds: config.join.clone(),
            // No other agent can have a log under the authority that `--init` has just created.
            look_for: if data.join(INIT).exists() { Duration::ZERO } else { node::LOOK_FOR_DEFAULT },
            expect: config.expect as usize,
        },
        keys,
        fresh_log_id: boot.entropy.fresh_log_id,
        boot: BootId(boot.entropy.boot_id),
        seed: boot.entropy.node_seed,
        raft: quorate_raft::Options {
            heartbeat: Duration::from_millis(config.heartbeat_ms),
            election_timeout_min: Duration::from_millis(config.election_timeout_ms_min),
            election_timeout_max: Duration::from_millis(config.election_timeout_ms_max),
            window_bytes: node::WINDOW_BYTES_MAX,
            ..quorate_raft::Options::default()
        },
        membership,
        record_bytes_max: config.record_bytes_max,
        voters_target: config.voters_target as usize,
        replicas_max: node::REPLICAS_MAX_DEFAULT,
        name_hold: node::NAME_HOLD_DEFAULT,
        growth_patience: node::GROWTH_DELAY_DEFAULT,
        autopilot: Settings::default(),
        feature_level: boot.feature_level,
        checkpoint_entries: node::CHECKPOINT_ENTRIES_DEFAULT,
        checkpoint_bytes: node::CHECKPOINT_BYTES_DEFAULT,
        disk_reserve_bytes: config.disk_reserve_bytes,
    }
}
