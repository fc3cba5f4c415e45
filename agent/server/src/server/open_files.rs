//! Divides the process's limit on open files between the logs and the connections of the gateway.
//!
//! The gateway chooses its number of connections first, and assumes that every replica is being read. The number of
//! replicas is then chosen from the rest, with a lower estimate for each.

use crate::config::ConfigError;
use quorate_protocol::log;
use std::io;
use std::sync::Once;

/// The additional open files that the agent requests for shards. An empty replica needs 7, and one that is being read
/// up to 25.
const OPEN_FILES_FOR_SHARDS: u64 = 4096;
/// The open files that are set aside for the main log and the sockets, and for each replica, if the hard limit is low.
/// A limit of 1,024 then allows the default number of replicas.
const OPEN_FILES_FOR_AGENT: u64 = 128;
const OPEN_FILES_PER_REPLICA: u64 = 14;
/// The open files without which an agent, and each replica that it has, cannot run. An agent whose limit is between these
/// values and the ones above starts, but takes no further replicas.
const OPEN_FILES_FOR_AGENT_MIN: u64 = 64;
const OPEN_FILES_PER_REPLICA_MIN: u64 = 10;
/// The open files that the gateway sets aside for the main log, the other ports and health checks, and for each replica of a
/// shard that is being read.
#[cfg(feature = "gateway")]
const GATEWAY_LEAVES_FOR_AGENT: u64 = 512;
#[cfg(feature = "gateway")]
const GATEWAY_LEAVES_PER_REPLICA: u64 = 25;

/// Returns how many connections the hard limit on open files allows each of `ports`, and raises the soft limit, once.
///
/// The logs come first, but the API gets at least an eighth of the files. The agent then holds fewer replicas.
#[cfg(feature = "gateway")]
pub(super) fn reserve_connections(replicas_max: u32, ports: usize, connections_max: usize) -> usize {
    static RAISED: Once = Once::new();
    let files = open_files_hard_max().unwrap_or(u64::MAX);
    let spare = files.saturating_sub(GATEWAY_LEAVES_FOR_AGENT + GATEWAY_LEAVES_PER_REPLICA * u64::from(replicas_max));
    let connections = (usize::try_from(spare.max(files / 8)).unwrap_or(usize::MAX) / ports).clamp(2, connections_max);
    RAISED.call_once(|| {
        if let Err(error) = raise_open_files_max((ports * connections) as u64) {
            log::warn!("cannot raise the limit on open files for the HTTP API: {error}; raise it with `ulimit -n`");
        }
    });
    connections
}

/// Lowers `replicas_max` to what the hard limit on open files allows, so that a large topic is refused before it takes
/// the descriptors that the other logs need. `api_files` are set aside for the HTTP API.
pub(super) fn within_open_files(replicas_max: u32, api_files: u64) -> u32 {
    let files = open_files_hard_max().unwrap_or(u64::MAX).saturating_sub(OPEN_FILES_FOR_AGENT + api_files);
    // Zero would mean that the agent only relays, and topics would be created with fewer replicas.
    replicas_max.min(u32::try_from(files / OPEN_FILES_PER_REPLICA).unwrap_or(u32::MAX).max(1))
}

/// Fails if the hard limit on open files is too low for the `replicas` that the data directory has. A log that cannot
/// open its next file would terminate the agent.
pub(super) fn check_open_files(replicas: usize) -> Result<(), ConfigError> {
    let (replicas, limit) = (replicas as u64, open_files_hard_max().unwrap_or(u64::MAX));
    let needed = OPEN_FILES_FOR_AGENT_MIN + replicas * OPEN_FILES_PER_REPLICA_MIN;
    if replicas == 0 || limit >= needed {
        return Ok(());
    }
    let advised = OPEN_FILES_FOR_AGENT + replicas * OPEN_FILES_PER_REPLICA;
    Err(ConfigError::new(
        format!("the limit of {limit} open files is too low"),
        format!("this agent needs at least {needed} for its replicas of shards, of which it has {replicas}"),
        format!("raise it to {advised} or more: `ulimit -n`, or LimitNOFILE= in a systemd unit"),
    ))
}

/// Raises the process's limit on open files, once.
pub(super) fn reserve_open_files() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        if let Err(error) = raise_open_files_max(OPEN_FILES_FOR_SHARDS) {
            log::warn!("cannot raise the limit on open files for shards: {error}; raise it with `ulimit -n`");
        }
    });
}

/// Returns how many files this process may have open; `None` if there is no limit.
pub(super) fn open_files_max() -> Option<usize> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current?.try_into().ok();
    #[cfg(not(unix))]
    None
}

/// Returns how far this process may raise its limit on open files; `None` if there is no limit.
fn open_files_hard_max() -> Option<u64> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    #[cfg(not(unix))]
    None
}

/// Raises the soft limit on open files by `more`, as far as the hard limit allows. The limit is not simply set to the
/// hard limit, because child processes inherit it and some of them close every possible descriptor when they start.
#[cfg(unix)]
fn raise_open_files_max(more: u64) -> io::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return Ok(()) };
    let raised = current.saturating_add(more).min(maximum.unwrap_or(u64::MAX));
    if raised > current { Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum })?) } else { Ok(()) }
}

#[cfg(not(unix))]
fn raise_open_files_max(_more: u64) -> io::Result<()> {
    Ok(())
}
