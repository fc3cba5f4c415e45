//! Verifies a stopped log, and finds what besides damaged entries would keep an agent from opening it.

use super::access::stored_table;
use super::shards::ShardFolder;
use super::stopped_dir::checkpoint_store;
use super::survey::Survey;
use crate::server::data_dir::archive::{CHECKPOINTS, IDENTITY, LOG, NODE_KEY, NODE_KEY_COPY, RECOVERED_PREFIX, REJOIN};
use crate::server::data_dir::keys;
use crate::server::data_dir::rejoin_file;
use quorate_certs::{CertsError, Identity};
use quorate_node::checkpoint::RejectedCheckpoint;
use quorate_raft::NodeId;
use quorate_raft::wal::{self, Meta, OsDisk, Start, Verified, VerifyEvent};
use std::path::Path;

const COPY_AGAIN: &str = "copy it again from the original directory, if that still exists";
const FETCH_STATE: &str = "start the agent: it copies the state from another member; if there is none, restore a backup, or run `quorate recover --shard N` for a shard";

/// A missing or unusable file, without which an agent cannot start or serve a log.
#[derive(Clone, Debug)]
pub struct Obstacle {
    pub file: &'static str,
    pub what: String,
    pub next: &'static str,
}

/// The result of verifying one log and its checkpoints.
#[derive(Debug)]
pub struct VerifiedLog {
    /// For a compacted shard, it counts the records in the base, and not those that the base replaces.
    pub verified: Verified,
    pub unusable_checkpoints: Vec<RejectedCheckpoint>,
    pub obstacles: Vec<Obstacle>,
    /// Whether the entries belong to a shard.
    is_shard: bool,
}

/// Verifies `log`, the log in `folder`. `shard` describes that folder if the data directory lists it as a replica.
pub fn verify_log(
    log: &OsDisk,
    folder: &Path,
    shard: Option<&ShardFolder>,
    on_event: &mut dyn FnMut(VerifyEvent<'_>) -> Option<String>,
) -> Result<VerifiedLog, wal::Error> {
    // The verification reports damaged metadata.
    let mut survey = wal::peek(log).ok().map(|meta| Survey::new(folder, meta));
    let mut verified = wal::verify(log, &mut |event| {
        if let (Some(survey), VerifyEvent::Entry { entry, in_force: true, .. }) = (&mut survey, &event) {
            survey.observe(entry);
        }
        on_event(event)
    })?;
    let Some(survey) = survey else {
        return Ok(VerifiedLog { verified, unusable_checkpoints: Vec::new(), obstacles: Vec::new(), is_shard: false });
    };
    verified.records = survey.compacted_records().unwrap_or(verified.records);
    let foreign = shard.and_then(|shard| shard.mismatch(&survey.meta));
    let foreign = foreign.map(|what| Obstacle { file: LOG, what: what.into(), next: COPY_AGAIN });
    let lost_state = lost_state(folder, &survey, shard.is_some_and(|shard| shard.is_compacted));
    Ok(VerifiedLog {
        verified,
        unusable_checkpoints: survey.unusable_checkpoints(),
        obstacles: foreign.into_iter().chain(lost_state).collect(),
        is_shard: survey.last.is_some_and(|last| last.shard > 0),
    })
}

fn lost_state(folder: &Path, survey: &Survey, is_compacted: bool) -> Option<Obstacle> {
    let start = survey.meta.start;
    let what = match &survey.retention {
        _ if start == Start::default() => return None,
        None if survey.checkpoint.is_none() => "its log is trimmed, and none of its checkpoints is usable",
        Some(it) if is_compacted && !it.is_served_from(start.position.index) => {
            "it has not copied all its live records"
        }
        _ => return None,
    };
    no_checkpoint(folder, &survey.meta).or(Some(Obstacle { file: CHECKPOINTS, what: what.into(), next: FETCH_STATE }))
}

/// Finds a trimmed log without any checkpoint file. This reads neither the log nor a checkpoint.
pub(super) fn no_checkpoint(folder: &Path, meta: &Meta) -> Option<Obstacle> {
    let has_file = checkpoint_store(folder).is_some_and(|store| store.list().is_ok_and(|all| !all.is_empty()));
    let what = "its log is trimmed, and it has no checkpoint".into();
    (meta.start != Start::default() && !has_file).then_some(Obstacle { file: CHECKPOINTS, what, next: FETCH_STATE })
}

impl VerifiedLog {
    /// Adds the files in `data` without which the agent of this main log cannot start. Does nothing for the folder of a
    /// shard or an archived log, which have no such files.
    pub fn check_agent_files(&mut self, data: &Path) {
        let name = data.canonicalize().ok().and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
        let is_archive = name.is_some_and(|name| name.starts_with(RECOVERED_PREFIX));
        let Some(meta) = self.verified.meta.filter(|_| !self.is_shard && !is_archive) else { return };
        let key = match keys::stored_node(data) {
            None => Some(format!("{NODE_KEY} and {NODE_KEY_COPY} are missing or damaged")),
            Some(node) => (node != meta.node).then(|| format!("{NODE_KEY} is the key of another node")),
        };
        let found = [(NODE_KEY, key), (IDENTITY, unusable_certificate(data, &meta))];
        let obstacles =
            found.into_iter().filter_map(|(file, what)| Some(Obstacle { file, what: what?, next: COPY_AGAIN }));
        self.obstacles.extend(obstacles.chain(missing_files(data, meta.node)));
    }
}

fn unusable_certificate(data: &Path, meta: &Meta) -> Option<String> {
    let dir = data.join(IDENTITY);
    let identity = dir.join("cert.pem").exists().then(|| Identity::load_for_renewal(&dir))?;
    if identity.as_ref().is_ok_and(|it| it.cluster().to_bytes() != meta.cluster) {
        return Some("its certificate belongs to another cluster".into());
    }
    match Identity::load(&dir).err()? {
        // The agent corrects the permissions.
        CertsError::Loose { .. } | CertsError::LooseToOthers { .. } => None,
        // The agent renews its certificate, and the clock of this machine may be wrong.
        CertsError::Expired { .. } | CertsError::NotYetValid { .. } | CertsError::AuthorityExpired { .. } => None,
        error => error.what_and_next().into_iter().next(),
    }
}

/// Finds a lost certificate of the cluster's own authority, and a lost id of the log that the agent `node` must rejoin.
pub(super) fn missing_files(data: &Path, node: NodeId) -> Option<Obstacle> {
    let was_issued = || {
        let table = stored_table(data).filter(|table| table.authority().is_some());
        table.is_some_and(|table| table.credentials().any(|it| it.key().is_some_and(|key| key.node == Some(node))))
    };
    let (file, what) = match rejoin_file::read(data) {
        Err(error) => (REJOIN, error.what_and_next().into_iter().next()?),
        // An agent that rejoins may get its certificate with a token.
        Ok(None) if !data.join(IDENTITY).join("cert.pem").exists() && was_issued() => {
            (IDENTITY, format!("its certificate {IDENTITY}/cert.pem is missing"))
        }
        Ok(_) => return None,
    };
    Some(Obstacle { file, what, next: COPY_AGAIN })
}
