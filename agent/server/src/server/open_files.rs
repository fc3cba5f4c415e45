//! Divides the process's limit on open files between the logs and the connections of the gateway.
//!
//! The gateway chooses its number of connections first. The number of replicas is then chosen from the rest.

use crate::config::ConfigError;
use quorate_protocol::log;
use std::io;
use std::sync::Once;

/// The open files that are set aside for the main log and the sockets.
const OPEN_FILES_FOR_AGENT: u64 = 128;
/// The open files without which an agent cannot run. One whose limit is between the two values starts, but takes no further
/// replicas.
const OPEN_FILES_FOR_AGENT_MIN: u64 = 64;
/// The files that a replica keeps open: its active segment, and two copies of its metadata.
const OPEN_FILES_PER_REPLICA: u64 = 3;
/// The files that are added for each replica, up to a total. They are for the cache of segments that are being read, and
/// for the files that the writer threads open briefly.
const SHARED_FILES_PER_REPLICA: u64 = 3;
const SHARED_FILES_MAX: u64 = 320;
/// The bounds of the cache of segments, which otherwise has one file for each replica.
const OPEN_SEGMENTS_MIN: usize = 4;
const OPEN_SEGMENTS_MAX: usize = 128;
/// The open files that the gateway sets aside for the main log, the other ports and health checks.
#[cfg(feature = "gateway")]
const GATEWAY_LEAVES_FOR_AGENT: u64 = 512;
/// Up to this number, the connections of a port take precedence over all but [`PREFERRED_REPLICAS`] replicas.
#[cfg(feature = "gateway")]
const PREFERRED_CONNECTIONS_MAX: u64 = 4096;
/// The replicas that take precedence over connections. If `shard_replicas_max` is at most twice as high, all of them do.
#[cfg(feature = "gateway")]
const PREFERRED_REPLICAS: u32 = 64;

/// Returns the number of files that `replicas` replicas of shards may have open.
fn for_replicas(replicas: u64) -> u64 {
    replicas * OPEN_FILES_PER_REPLICA + (replicas * SHARED_FILES_PER_REPLICA).min(SHARED_FILES_MAX)
}

/// Returns the number of replicas that `files` open files suffice for.
fn replicas_within(files: u64) -> u64 {
    let few = files / (OPEN_FILES_PER_REPLICA + SHARED_FILES_PER_REPLICA);
    few.max(files.saturating_sub(SHARED_FILES_MAX) / OPEN_FILES_PER_REPLICA)
}

/// Returns the size of the cache of open segments that `replicas_max` replicas share.
pub(super) fn open_segments_max(replicas_max: u32) -> usize {
    (replicas_max as usize).clamp(OPEN_SEGMENTS_MIN, OPEN_SEGMENTS_MAX)
}

/// Returns how many connections the hard limit on open files allows each of `ports`, and raises the soft limit, once.
#[cfg(feature = "gateway")]
pub(super) fn reserve_connections(replicas_max: u32, ports: usize, connections_max: usize) -> usize {
    static RAISED: Once = Once::new();
    let each = connections_within(open_files_hard_max().unwrap_or(u64::MAX), replicas_max, ports as u64);
    let connections = usize::try_from(each).unwrap_or(usize::MAX).clamp(2, connections_max);
    RAISED.call_once(|| {
        if let Err(error) = raise_open_files_max((ports * connections) as u64) {
            log::warn!("cannot raise the limit on open files for the HTTP API: {error}; raise it with `ulimit -n`");
        }
    });
    connections
}

/// Returns the connections for each of `ports` under a limit of `files`. Together they get at least an eighth of the files.
#[cfg(feature = "gateway")]
fn connections_within(files: u64, replicas_max: u32, ports: u64) -> u64 {
    let beside = |replicas: u32| {
        files.saturating_sub(GATEWAY_LEAVES_FOR_AGENT + for_replicas(replicas.into())).max(files / 8) / ports
    };
    let replicas = if replicas_max <= 2 * PREFERRED_REPLICAS { replicas_max } else { PREFERRED_REPLICAS };
    let preferred = beside(replicas).min(PREFERRED_CONNECTIONS_MAX);
    preferred.max(beside(replicas_max))
}

/// Lowers `replicas_max` to what the hard limit on open files allows, so that a large topic is refused before it takes
/// the descriptors that the other logs need. `api_files` are set aside for the HTTP API.
pub(super) fn within_open_files(replicas_max: u32, api_files: u64) -> u32 {
    let files = open_files_hard_max().unwrap_or(u64::MAX).saturating_sub(OPEN_FILES_FOR_AGENT + api_files);
    // Zero would mean that the agent only relays, and topics would be created with fewer replicas.
    replicas_max.min(u32::try_from(replicas_within(files)).unwrap_or(u32::MAX).max(1))
}

/// Fails if the hard limit on open files is too low for the `replicas` that the data directory has. A log that cannot
/// open its next file would terminate the agent.
pub(super) fn check_open_files(replicas: usize) -> Result<(), ConfigError> {
    let (replicas, limit) = (replicas as u64, open_files_hard_max().unwrap_or(u64::MAX));
    let needed = OPEN_FILES_FOR_AGENT_MIN + for_replicas(replicas);
    if replicas == 0 || limit >= needed {
        return Ok(());
    }
    let advised = OPEN_FILES_FOR_AGENT + for_replicas(replicas);
    Err(ConfigError::new(
        format!("the limit of {limit} open files is too low"),
        format!("this agent needs at least {needed} for its replicas of shards, of which it has {replicas}"),
        format!("raise it to {advised} or more: `ulimit -n`, or LimitNOFILE= in a systemd unit"),
    ))
}

/// Raises the process's limit on open files for `replicas_max` replicas, once.
pub(super) fn reserve_open_files(replicas_max: u32) {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        if let Err(error) = raise_open_files_max(OPEN_FILES_FOR_AGENT + for_replicas(replicas_max.into())) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_fit_into_the_files_that_they_are_chosen_from() {
        for files in 0..20_000 {
            let replicas = replicas_within(files);
            assert!(for_replicas(replicas) <= files && for_replicas(replicas + 1) > files, "{files}");
        }
    }

    /// Version 0.1.3 allowed 64 replicas by default, and set 25 files aside for each.
    #[cfg(feature = "gateway")]
    #[test]
    fn higher_default_of_replicas_costs_no_port_a_connection() {
        for (files, ports) in [256_u64, 1_024, 2_500, 4_096, 8_192, 20_000].into_iter().flat_map(|n| [(n, 1), (n, 2)]) {
            let released = (files.saturating_sub(512 + 25 * 64).max(files / 8) / ports).min(4_096);
            assert!(connections_within(files, 1_024, ports) >= released, "{files} files, {ports} ports");
        }
        assert!(replicas_within(20_000 - OPEN_FILES_FOR_AGENT - 2 * connections_within(20_000, 1_024, 2)) >= 1_024);
    }
}
