//! Inspects a data directory, whether or not an agent is using it. Reports what the directory contains, and what would
//! prevent an agent from running on it.
//!
//! The inspection changes nothing: files are opened read-only, and keys never leave this module. Only the optional
//! fsync benchmark writes, to an unnamed temporary file that disappears afterwards.
//!
//! The inspection does not block an agent either, because the log is read without a lock. To find out whether the
//! directory is in use, the inspection takes a shared lock and releases it within microseconds. A starting agent waits
//! longer than that for its lock (`data_dir/mod.rs`). This check is repeated after the log was read. If an agent has
//! started meanwhile, the results from the log are discarded.

use super::shards::{FolderState, ShardFolder, StoredShards};
use super::verification::{Obstacle, missing_files, no_checkpoint, verify_log};
use crate::descriptor::{self, Descriptor};
use crate::server::data_dir::archive::{IDENTITY, LOCK, NODE_KEY, is_vacated};
use crate::server::data_dir::gossip_state;
use crate::server::data_dir::keys;
use crate::server::rpc::diagnostics::facts;
use quorate_certs::{CertsError, ClusterId, Identity};
use quorate_node::node::ShardKey;
use quorate_protocol::api::{DamagedEntries, DiskSpace};
use quorate_protocol::diagnosis::shards::{DamagedReplica, ShardCase};
use quorate_protocol::diagnosis::{LocalFacts, LocalTrouble};
use quorate_protocol::diagnostics::{CertificateDiagnostics, ConnectFailure};
use quorate_protocol::topics::{ReplicaProblem, ReplicaProblemKind};
use quorate_raft::NodeId;
use quorate_raft::wal::{self, Meta, OsDisk, Verified};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// A log up to this size is fully verified by default, which takes a fraction of a second.
const AUTO_VERIFY_BYTES_MAX: u64 = 256 << 20;
/// By default, a node rejects appends when fewer than this many bytes are free. On a small file system, the limit is
/// `1 / RESERVE_SHARE` of the file system's size instead.
const RESERVE_BYTES: u64 = 256 << 20;
const RESERVE_SHARE: u64 = 10;
/// Maximum number of corrupt ranges reported.
const DAMAGE_MAX: usize = 64;
/// Number of fsyncs in the benchmark, and bytes written before each.
const SYNCS: usize = 32;
const SYNC_BYTES: usize = 4 << 10;

/// How long to wait for an agent's descriptor file, which local commands use to find the agent. An agent that has just
/// locked the directory may not have written that file yet. The next constant is the polling interval.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(1);
const DESCRIPTOR_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options for inspecting a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct InspectOptions {
    /// Verify every checksum, regardless of the log's size.
    pub verify: bool,
    /// Measure fsync latency.
    pub measure_fsync: bool,
}

/// Collects diagnostics for the directory `data` and the certificate in `certs`. If an agent is using the directory,
/// also returns its descriptor (its name, address and process id).
pub fn inspect(data: &Path, certs: Option<&Path>, options: InspectOptions) -> (LocalFacts, Option<Descriptor>) {
    let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let mut diagnostics = LocalFacts { data: data.display().to_string(), ..LocalFacts::default() };
    if check_exists(&data, &mut diagnostics) {
        check_permissions(&data, &mut diagnostics);
        locked(&data, &mut diagnostics);
        read_node_id(&data, &mut diagnostics);
        check_space(&data, &mut diagnostics);
        diagnostics.known =
            gossip_state::read_peers(&data).into_iter().map(|k| (k.name, k.node.get(), k.addr.to_string())).collect();
        if !diagnostics.locked {
            let before = diagnostics.clone();
            if crate::server::data_dir::archive::is_restore_unfinished(&data) {
                add_problem(
                    &mut diagnostics,
                    "restoring",
                    "the directory holds only part of the backup; no agent starts on it".into(),
                );
            }
            check_log(&data, options, &mut diagnostics);
            locked(&data, &mut diagnostics);
            if diagnostics.locked {
                diagnostics = LocalFacts { locked: true, ..before };
            }
        }
        if diagnostics.locked {
            check_log_in_use(&data, &mut diagnostics);
        } else if options.measure_fsync {
            diagnostics.fsync_us = measure_fsync(&data).ok();
        }
    }
    let holder = holder_of(&data, diagnostics.locked);
    diagnostics.holder = holder.as_ref().map(|agent| (agent.name.clone(), agent.pid, agent.addr.clone()));
    let certs = certs.or_else(|| holder.as_ref().map(|agent| agent.certs.as_path()));
    if let Some(dir) = certs {
        certificate(dir, &mut diagnostics);
    }
    // This comes last, because an agent that leaves may archive its files during the inspection.
    list_archives(&data, &mut diagnostics);
    if !diagnostics.left.is_empty() && is_vacated(&data) {
        (diagnostics.node, diagnostics.log_id) = (None, None);
        if certs.is_some_and(|dir| dir.ends_with(IDENTITY) && !dir.exists()) {
            diagnostics.certificate_trouble = None;
        }
    }
    if diagnostics.name.is_none() {
        diagnostics.name = holder.as_ref().map(|agent| agent.name.clone());
    }
    (diagnostics, holder)
}

/// Finds the problems of the replicas in the directory `data`, which belongs to the stopped agent `agent`. Returns none
/// if an agent has started meanwhile.
pub fn inspect_shards(data: &Path, stored: &StoredShards, agent: &str, options: InspectOptions) -> ShardCase {
    let mut case = ShardCase::default();
    let problem = |shard, kind, what| ReplicaProblem { agent: agent.into(), shard, kind, what };
    let missing = stored.missing.iter().map(|key| (key.number, format!("the folder shards/{key} is missing")));
    case.problems.extend(missing.map(|(shard, what)| problem(shard, ReplicaProblemKind::Lost, what)));
    let superseded = |key: &ShardKey| problem(key.number, ReplicaProblemKind::SetAside, key.describe_superseded());
    case.problems.extend(stored.superseded.iter().map(superseded));
    let mut budget = if options.verify { u64::MAX } else { AUTO_VERIFY_BYTES_MAX };
    for folder @ ShardFolder { key, state, .. } in &stored.folders {
        let (shard, name) = (key.number, format!("the folder shards/{key}"));
        let unused = match state {
            FolderState::Listed => None,
            FolderState::Unknown => Some((ReplicaProblemKind::UnknownFolder, "is not in the catalog")),
            FolderState::Offered => Some((ReplicaProblemKind::Offered, "is offered when the agent runs")),
        };
        if let Some((kind, what)) = unused {
            case.problems.push(problem(shard, kind, format!("{name} {what}")));
            continue;
        }
        match first_damage(folder, &mut budget) {
            Ok(damage) => case.damaged.extend(damage.map(|what| DamagedReplica { shard, what })),
            Err(why) => {
                case.problems.push(problem(shard, ReplicaProblemKind::Lost, format!("{name} does not open ({why})")))
            }
        }
    }
    if super::stopped_dir::is_in_use(data) { ShardCase::default() } else { case }
}

/// Opens the log in `folder`, and describes its first corruption or its lost state. Its checksums are verified only if
/// `budget` has enough bytes left.
fn first_damage(folder: &ShardFolder, budget: &mut u64) -> Result<Option<String>, String> {
    let path = folder.path.join(crate::server::data_dir::archive::LOG);
    let disk = OsDisk::open_to_look(&path).map_err(|error| error.to_string())?;
    let meta = wal::peek(&disk).map_err(|error| error.to_string())?;
    if let Some(why) = folder.mismatch(&meta) {
        return Err(why.into());
    }
    let Some(left) = budget.checked_sub(directory_bytes(&path)) else {
        return Ok(no_checkpoint(&folder.path, &meta).map(|obstacle| obstacle.what));
    };
    *budget = left;
    let log = verify_log(&disk, &folder.path, Some(folder), &mut |_| None).map_err(|error| error.to_string())?;
    let damage = log.verified.damaged.first().map(|it| format!("{} at byte {}: {}", it.file, it.offset, it.what));
    Ok(damage.or(log.obstacles.into_iter().next().map(|obstacle| obstacle.what)))
}

fn directory_bytes(path: &Path) -> u64 {
    fs::read_dir(path).into_iter().flatten().flatten().filter_map(|e| Some(e.metadata().ok()?.len())).sum()
}

/// Finds the agent that uses `data`, through the descriptor files that running agents publish. If the directory is
/// locked, waits briefly for a starting agent to publish its file.
fn holder_of(data: &Path, locked: bool) -> Option<Descriptor> {
    let started_at = Instant::now();
    loop {
        let holder = descriptor::find().alive.into_iter().find(|agent| agent.data == data);
        if holder.is_some() || !locked || started_at.elapsed() >= DESCRIPTOR_TIMEOUT {
            return holder;
        }
        std::thread::sleep(DESCRIPTOR_POLL_INTERVAL);
    }
}

fn add_problem(diagnostics: &mut LocalFacts, word: &str, text: String) {
    diagnostics.troubles.push(LocalTrouble { word: word.into(), text });
}

/// Records an I/O error, distinguishing permission problems from other failures.
fn add_io_error(diagnostics: &mut LocalFacts, path: &Path, error: &io::Error) {
    let word = if error.kind() == io::ErrorKind::PermissionDenied { "permission" } else { "failed" };
    add_problem(diagnostics, word, format!("{} cannot be read ({error})", path.display()));
}

fn check_exists(data: &Path, diagnostics: &mut LocalFacts) -> bool {
    match fs::read_dir(data) {
        Ok(_) => return true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            add_problem(diagnostics, "absent", format!("{} does not exist", data.display()));
        }
        Err(error) => add_io_error(diagnostics, data, &error),
    }
    false
}

/// Reports a world-writable directory, because its files may have been replaced. Excessive read permissions are not
/// reported, because the agent removes those permissions at its next start.
#[cfg(unix)]
fn check_permissions(data: &Path, diagnostics: &mut LocalFacts) {
    use std::os::unix::fs::PermissionsExt;
    let mode = fs::metadata(data).map(|meta| meta.permissions().mode() & 0o7777);
    if let Ok(mode) = mode
        && mode & 0o002 != 0
    {
        add_problem(
            diagnostics,
            "loose",
            format!("every user can replace the files in {} (mode {mode:04o})", data.display()),
        );
    }
}

#[cfg(not(unix))]
fn check_permissions(_data: &Path, _facts: &mut LocalFacts) {}

fn locked(data: &Path, diagnostics: &mut LocalFacts) {
    let path = data.join(LOCK);
    match File::open(&path) {
        // The shared lock is released when the file is closed.
        Ok(file) => diagnostics.locked = matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => add_io_error(diagnostics, &path, &error),
    }
}

/// Records the node id derived from the node key. The key itself is not reported.
fn read_node_id(data: &Path, diagnostics: &mut LocalFacts) {
    diagnostics.node = keys::stored_node(data).map(NodeId::get);
    let has_log = data.join(crate::server::data_dir::archive::LOG).exists();
    if diagnostics.node.is_none() && has_log {
        let path = data.join(NODE_KEY);
        if let Some(error) = File::open(&path).err().filter(|error| error.kind() == io::ErrorKind::PermissionDenied) {
            return add_io_error(diagnostics, &path, &error);
        }
        add_problem(
            diagnostics,
            "foreign",
            format!("the directory contains a log, but {} and its copy are missing or damaged", path.display()),
        );
    }
}

fn list_archives(data: &Path, diagnostics: &mut LocalFacts) {
    let names =
        fs::read_dir(data).into_iter().flatten().flatten().map(|e| e.file_name().to_string_lossy().into_owned());
    diagnostics.left = names.filter(|name| name.starts_with("left-")).collect();
    diagnostics.left.sort();
}

#[cfg(unix)]
fn check_space(data: &Path, diagnostics: &mut LocalFacts) {
    let Ok(stats) = rustix::fs::statvfs(data) else { return };
    let (free, total) = (stats.f_bavail.saturating_mul(stats.f_frsize), stats.f_blocks.saturating_mul(stats.f_frsize));
    let reserve = RESERVE_BYTES.min((total / RESERVE_SHARE).max(1));
    diagnostics.space = DiskSpace { free: Some(free), total: Some(total), reserve, full: free < reserve };
    diagnostics.read_only = stats.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
}

#[cfg(not(unix))]
fn check_space(_data: &Path, _facts: &mut LocalFacts) {}

fn check_log(data: &Path, options: InspectOptions, diagnostics: &mut LocalFacts) {
    let path = data.join(crate::server::data_dir::archive::LOG);
    let disk = match OsDisk::open_to_look(&path) {
        Ok(disk) => disk,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => return add_io_error(diagnostics, &path, &error),
    };
    let mut lost_state = None;
    match wal::peek(&disk) {
        Ok(meta) => {
            record_meta(&meta, diagnostics);
            lost_state = no_checkpoint(data, &meta);
            if let Some(missing) = missing_files(data, meta.node) {
                add_problem(diagnostics, "failed", missing.what);
            }
        }
        Err(wal::Error::Missing) => {}
        Err(error @ wal::Error::Newer { .. }) => return add_problem(diagnostics, "newer", error.to_string()),
        Err(error @ wal::Error::Corrupt { .. }) => add_problem(diagnostics, "damaged", error.to_string()),
        Err(wal::Error::Io { source, .. }) => return add_io_error(diagnostics, &path, &source),
        Err(error) => add_problem(diagnostics, "failed", error.to_string()),
    }
    if (options.verify || directory_bytes(&path) <= AUTO_VERIFY_BYTES_MAX)
        && let Ok(log) = verify_log(&disk, data, None, &mut |_| None)
    {
        damage(&log.verified, diagnostics);
        lost_state = log.obstacles.into_iter().next();
    }
    let entries = |Obstacle { file, what, .. }| DamagedEntries { file: file.into(), what, ..DamagedEntries::default() };
    diagnostics.damaged.extend(lost_state.map(entries));
}

/// Reads only the metadata of a log that is in use. Errors are ignored, because concurrent writes may cause spurious
/// errors. The running agent reports any real errors itself.
fn check_log_in_use(data: &Path, diagnostics: &mut LocalFacts) {
    let disk = OsDisk::open_to_look(data.join(crate::server::data_dir::archive::LOG));
    if let Ok(meta) = disk.map_err(|_| ()).and_then(|disk| wal::peek(&disk).map_err(|_| ())) {
        record_meta(&meta, diagnostics);
    }
}

fn record_meta(meta: &Meta, diagnostics: &mut LocalFacts) {
    if let Some(node) = diagnostics.node.and_then(NodeId::new).filter(|node| *node != meta.node) {
        add_problem(
            diagnostics,
            "foreign",
            format!("the log belongs to node {}, but the node key is the key of node {node}", meta.node),
        );
    }
    diagnostics.boot = meta.boot_epoch;
    diagnostics.cluster = Some(ClusterId::from_bytes(meta.cluster).to_string());
    diagnostics.log_id = meta.log_id.map(hex::encode);
    diagnostics.term = meta.hard_state.term.0;
}

fn damage(verified: &Verified, diagnostics: &mut LocalFacts) {
    diagnostics.verified = true;
    let range = |damage: &wal::Damage| DamagedEntries {
        file: damage.file.clone(),
        at: damage.offset,
        what: damage.what.clone(),
        first: damage.entries.map_or(0, |(first, _)| first.0),
        last: damage.entries.map_or(0, |(first, last)| last.unwrap_or(first).0),
        lost: false,
    };
    diagnostics.damaged = verified.damaged.iter().take(DAMAGE_MAX).map(range).collect();
}

/// Records the certificate's name and validity dates. If the certificate is unusable, also records the reason, with the
/// same codes that describe refused handshakes.
fn certificate(dir: &Path, diagnostics: &mut LocalFacts) {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let error = match Identity::load(&dir) {
        Ok(identity) => {
            diagnostics.name = Some(identity.subject().name().to_string());
            diagnostics.certificate = Some(facts::certificate(&identity, &dir));
            let cert_cluster = identity.cluster().to_string();
            if let Some(cluster) = diagnostics.cluster.clone().filter(|cluster| *cluster != cert_cluster) {
                let text = format!(
                    "the log in {} belongs to cluster {cluster}, but the certificate belongs to cluster {cert_cluster}",
                    diagnostics.data
                );
                diagnostics.certificate_trouble =
                    Some(ConnectFailure { word: "failed".into(), detail: "other_cluster".into(), text });
            }
            return;
        }
        Err(error) => error,
    };
    if let Ok(info) = quorate_certs::inspect(&dir) {
        diagnostics.name = info.name.clone();
        diagnostics.certificate = Some(CertificateDiagnostics {
            dir: dir.display().to_string(),
            subject: info.subject,
            not_before: info.not_before.unix(),
            not_after: info.not_after.unix(),
        });
    }
    let detail = match &error {
        // No separate problem is recorded for a certificate that is expired or not yet valid, because the recorded
        // dates already show that.
        CertsError::Expired { .. } | CertsError::NotYetValid { .. } => return,
        CertsError::AuthorityExpired { .. } => "authority_dates",
        CertsError::OtherAuthority { .. } => "other_authority",
        _ => "broken",
    };
    diagnostics.certificate_trouble =
        Some(ConnectFailure { word: "failed".into(), detail: detail.into(), text: error.to_string() });
}

/// Returns the median and maximum latency of 4 KiB appends with fsync, in microseconds.
fn measure_fsync(data: &Path) -> io::Result<(u64, u64)> {
    use std::io::Write;
    let mut file = tempfile::tempfile_in(data)?;
    let mut latencies: Vec<u64> = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let started_at = Instant::now();
        file.write_all(&[0x5a; SYNC_BYTES])?;
        file.sync_data()?;
        latencies.push(u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    latencies.sort_unstable();
    Ok((latencies[SYNCS / 2], latencies[SYNCS - 1]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::data_dir::DataDir;
    use quorate_protocol::diagnosis::{Case, Cause, diagnose};

    fn causes(data: &Path, certs: &Path) -> Vec<Cause> {
        let local = Some(inspect(data, Some(certs), InspectOptions::default()).0);
        let findings = diagnose(&Case { local, ..Case::default() }).findings;
        findings.into_iter().map(|finding| finding.cause).filter(|cause| *cause != Cause::DiskFull).collect()
    }

    /// The doctor knows the identity's directory from the agent, which then moves it into the archive.
    #[test]
    fn identity_of_an_agent_that_has_left_is_not_reported_as_unusable() {
        let dir = tempfile::tempdir().unwrap();
        let (data, identity) = (dir.path(), dir.path().join(IDENTITY));
        drop(DataDir::open(data).unwrap());
        assert!(causes(data, &identity).contains(&Cause::CertificateUnusable));
        DataDir::open(data).unwrap().archive("now").unwrap();
        assert_eq!(causes(data, &identity), [Cause::NodeLeft]);
        assert!(causes(data, &data.join("other")).contains(&Cause::CertificateUnusable));
    }

    #[test]
    fn agent_that_is_archiving_its_files_is_not_reported_as_another_process() {
        let dir = tempfile::tempdir().unwrap();
        let _agent = DataDir::open(dir.path()).unwrap();
        fs::write(dir.path().join("LEFT"), "now").unwrap();
        fs::create_dir(dir.path().join("left-now")).unwrap();
        assert_eq!(causes(dir.path(), &dir.path().join(IDENTITY)), [Cause::NodeLeft]);
    }
}
