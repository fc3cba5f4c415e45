//! Chooses the access table of a restored main log. A backup knows no later revocations, so its keys and tokens stay
//! valid only if a surviving data directory provides the newest table.

use crate::server::access::signing_key::{self, StoredKey};
use crate::server::data_dir::archive::ACCESS;
use crate::server::error::Error;
use crate::server::offline::access::{self, AuthorityOutcome, SoleVoter};
use crate::server::offline::recovery::plan_recovery;
use crate::server::offline::stopped_dir::OfflineDataDir;
use quorate_certs::{ClusterId, OwnAuthority};
use quorate_node::machine::access::AccessTable;
use quorate_raft::NodeId;
use std::path::{Path, PathBuf};

/// How a restore treats the access table.
#[derive(Debug, Default)]
pub struct AccessOptions {
    /// A surviving agent, whose access table may be newer than that of the backup.
    pub survivor: Option<Survivor>,
    /// The name of the restored agent, if the cluster has its own authority.
    pub name: Option<String>,
    /// Whether the operator has given certificates of an outside authority, which then replaces the cluster's own.
    pub is_outside: bool,
}

/// The newest access table in a data directory of the old cluster.
#[derive(Debug)]
pub struct Survivor {
    path: PathBuf,
    cluster: Option<ClusterId>,
    table: AccessTable,
    /// Read in advance, because the restore may continue as another user.
    keys: Vec<StoredKey>,
}

/// What a restore has done with the access table.
#[derive(Debug)]
pub struct RestoredAccess {
    /// What has become of the authority.
    pub authority: AuthorityOutcome,
    /// The name in the agent's new certificate, if the cluster has its own authority.
    pub name: Option<String>,
    /// The time of the last change that the table knows, in microseconds since the Unix epoch.
    pub last_change_us: i64,
    /// Whether the table is from a surviving directory. Otherwise its tokens are void.
    pub is_from_survivor: bool,
}

impl Survivor {
    /// Reads the table from the file `access` and from the log, and keeps the newer one. The log is ahead if the disk
    /// was too full for the file. `progress` receives the bytes of the log that were read, and their total.
    pub fn read(path: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<Self, Error> {
        let dir = OfflineDataDir::open(path)?;
        let cluster = dir.as_ref().and_then(|dir| dir.meta().ok()).map(|meta| ClusterId::from_bytes(meta.cluster));
        let stored = access::stored_table(path);
        // The log may be what was lost. Without the file, it proves nothing unless it is intact.
        let plan = dir.and_then(|dir| plan_recovery(&dir, progress).ok().flatten());
        let logged = plan.filter(|plan| stored.is_some() || plan.damage.is_none()).map(|plan| plan.access);
        let table =
            stored.into_iter().chain(logged).max_by_key(AccessTable::version).ok_or_else(|| Error::Foreign {
                path: path.into(),
                what: format!("has neither a valid file `{ACCESS}` nor an intact log"),
                next: "give the data directory of another agent of the old cluster, or omit --access-from",
            })?;
        Ok(Self { path: path.into(), cluster, table, keys: signing_key::read(path)? })
    }

    /// Returns whether the old cluster has ever used its access table.
    pub(super) fn is_used(&self) -> bool {
        self.table.version() > 0
    }

    /// Fails if the directory is not from `cluster`.
    pub(super) fn check_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        match self.cluster.filter(|own| *own != cluster) {
            Some(own) => Err(self.unusable(format!("belongs to the cluster {own}, but the backup to {cluster}"))),
            None => Ok(()),
        }
    }

    /// Replaces the backup's `table`, and returns its open authority if this directory has the key.
    fn replace(&self, table: &mut AccessTable) -> Result<Option<OwnAuthority>, Error> {
        if self.table.version() < table.version() {
            return Err(self.unusable("has an older access table than the backup".into()));
        }
        *table = self.table.clone();
        table.authority().map_or(Ok(None), |open| signing_key::select(&self.keys, &open.certificate))
    }

    fn unusable(&self, what: String) -> Error {
        let next = "give a data directory that was in use until the cluster was lost, or omit --access-from";
        Error::Foreign { path: self.path.clone(), what, next }
    }
}

/// Turns the backup's `table` into that of the log `log_id`, and writes the files that belong to it into `data`. Returns
/// `None` if the cluster has never used its table.
pub(super) fn restore(
    table: &mut AccessTable,
    options: &AccessOptions,
    (data, log_id): (&Path, [u8; 16]),
    (cluster, node): (ClusterId, NodeId),
    has_topics: bool,
) -> Result<Option<RestoredAccess>, Error> {
    let authority = options.survivor.as_ref().map(|survivor| survivor.replace(table)).transpose()?.flatten();
    let (last_change_us, is_from_survivor) = (table.version().cast_signed(), options.survivor.is_some());
    if last_change_us == 0 {
        return Ok(None);
    }
    if !is_from_survivor {
        table.void_tokens();
    }
    if options.is_outside {
        table.remove_authority();
    }
    let no_name = || Error::Options("the name of this host cannot be that of an agent; give one with --name".into());
    let name = table.authority().map(|_| options.name.clone().ok_or_else(no_name)).transpose()?;
    let voter = SoleVoter { data, cluster, node, name: name.as_deref().unwrap_or_default() };
    let authority = access::hand_over(table, authority, voter, has_topics)?;
    access::store_table(data, log_id, table)?;
    Ok(Some(RestoredAccess { authority, name, last_change_us, is_from_survivor }))
}
