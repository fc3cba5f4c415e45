//! The keys in a data directory: the node key, which identifies the node, and the QUIC keys, which let peers detect a
//! restart.
//!
//! A directory that contains a log is never given a new node key.

use super::archive::{LOG, NODE_KEY, NODE_KEY_COPY, QUIC_KEY};
use super::files::{read, write};
use crate::server::error::Error;
use quorate_node::bootstrap::{Keys, PublicKey, Signature};
use quorate_protocol::log;
use quorate_raft::NodeId;
use quorate_transport::{NodeKey, Secrets};
use std::io;
use std::path::{Path, PathBuf};

const QUIC_KEY_BYTES: usize = 40;

/// Loads the node key. A corrupt key is restored from its copy, and a missing copy is recreated. A directory with
/// neither key nor log gets a new key.
pub(in crate::server) fn node_key(dir: &Path, has_log: bool) -> Result<NodeKey, Error> {
    let stored = read(&dir.join(NODE_KEY));
    if let Ok(Some(pkcs8)) = &stored
        && let Ok(key) = NodeKey::load(pkcs8)
    {
        if read(&dir.join(NODE_KEY_COPY)).ok().flatten().as_ref() != Some(pkcs8) {
            // The copy is corrupt, or an older version never wrote it. Rewrite it on a best-effort basis, so that a
            // full disk does not prevent startup.
            write_best_effort(dir, NODE_KEY_COPY, pkcs8);
        }
        return Ok(key);
    }
    if matches!(stored, Ok(None)) && !has_log {
        // Generate a new key even if the backup copy of an old key is left over. The old key identifies a node whose
        // log is gone, so that key must not be reused.
        let (key, pkcs8) = NodeKey::generate()?;
        write(dir, NODE_KEY, &pkcs8)?;
        write_best_effort(dir, NODE_KEY_COPY, &pkcs8);
        return Ok(key);
    }
    let copy = read(&dir.join(NODE_KEY_COPY)).ok().flatten();
    if let Some((pkcs8, Ok(key))) = copy.map(|pkcs8| (NodeKey::load(&pkcs8), pkcs8)).map(|(key, pkcs8)| (pkcs8, key)) {
        log::warn!("{NODE_KEY} was damaged or missing; it was restored from {NODE_KEY_COPY}; check the disk");
        write_best_effort(dir, NODE_KEY, &pkcs8);
        return Ok(key);
    }
    match stored? {
        Some(pkcs8) => Ok(NodeKey::load(&pkcs8)?),
        // The log belongs to the node whose key is missing. A new key would be a new node identity, which must not take
        // over that log.
        None => Err(Error::Foreign {
            path: dir.join(NODE_KEY),
            what: "is missing, although the data directory contains a log".into(),
            next: "restore the key; or, if the other voters have a quorum, move the data directory away on this machine to join as a new node",
        }),
    }
}

/// Returns the id of the node whose key an agent would load from `dir`. Changes nothing.
pub(in crate::server) fn stored_node(dir: &Path) -> Option<NodeId> {
    let load = |name: &str| NodeKey::load(&read(&dir.join(name)).ok()??).ok();
    load(NODE_KEY).or_else(|| load(NODE_KEY_COPY)).map(|key| key.node())
}

/// The node key of a running agent, from which its files are restored if another program deletes them.
#[derive(Clone)]
pub(in crate::server) struct HeldNodeKey {
    dir: PathBuf,
    pkcs8: Vec<u8>,
}

impl HeldNodeKey {
    /// Reads the key in the data directory `dir`, if it is intact.
    pub(in crate::server) fn read(dir: &Path) -> Option<Self> {
        let pkcs8 = read(&dir.join(NODE_KEY)).ok()??;
        NodeKey::load(&pkcs8).is_ok().then(|| Self { dir: dir.into(), pkcs8 })
    }

    pub(in crate::server) fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    pub(in crate::server) fn is_deleted(&self) -> bool {
        self.deleted_files().next().is_some()
    }

    /// Writes each deleted file again, and yields its name.
    pub(in crate::server) fn restore(&self) -> impl Iterator<Item = Result<&'static str, Error>> {
        self.deleted_files().map(|name| write(&self.dir, name, &self.pkcs8).map(|()| name))
    }

    /// Yields nothing if the log is gone too: the directory was then wiped, and its next agent must be a new node.
    fn deleted_files(&self) -> impl Iterator<Item = &'static str> {
        let is_deleted = |name: &&str| !self.dir.join(name).exists() && self.dir.join(LOG).exists();
        [NODE_KEY, NODE_KEY_COPY].into_iter().filter(is_deleted)
    }
}

/// Writes a file that the agent can start without. A failure is only logged.
fn write_best_effort(dir: &Path, name: &str, bytes: &[u8]) {
    if let Err(error) = write(dir, name, bytes) {
        log::warn!("{error}; the agent continues without it");
    }
}

/// Loads the QUIC keys that let peers detect a restart immediately. Correctness does not depend on them staying the
/// same, so unreadable keys are regenerated.
pub(in crate::server) fn secrets(dir: &Path) -> Result<Secrets, Error> {
    match read(&dir.join(QUIC_KEY)).map(|bytes| bytes.map(|bytes| decode(&bytes))) {
        Ok(Some(Some(secrets))) => return Ok(secrets),
        Ok(None) => {}
        Ok(Some(None)) | Err(_) => log::warn!("{QUIC_KEY} was damaged; the agent has made a new one"),
    }
    let mut bytes = [0; QUIC_KEY_BYTES];
    fill_random(&mut bytes)?;
    write_best_effort(dir, QUIC_KEY, &bytes);
    decode(&bytes).ok_or_else(|| Error::Options("random bytes of the wrong length".into()))
}

fn decode(bytes: &[u8]) -> Option<Secrets> {
    let (reset, rest) = bytes.split_first_chunk::<32>()?;
    let connection_id = u64::from_le_bytes(rest.try_into().ok()?);
    Some(Secrets { reset: *reset, connection_id })
}

/// Adapts the node key to the signing interface of the bootstrap protocol.
#[derive(Debug)]
pub(in crate::server) struct BootstrapKeys(pub(in crate::server) NodeKey);

impl Keys for BootstrapKeys {
    fn public(&self) -> PublicKey {
        self.0.public()
    }
    fn node_of(&self, key: &PublicKey) -> Option<NodeId> {
        quorate_transport::node_id(key)
    }
    fn sign(&self, statement: &[u8]) -> Signature {
        self.0.sign_statement(statement)
    }
    fn holds(&self, key: &PublicKey, statement: &[u8], signature: &Signature) -> bool {
        quorate_transport::is_statement_of(key, statement, signature)
    }
}

/// Fills `bytes` from the OS random number generator.
pub(in crate::server) fn fill_random(bytes: &mut [u8]) -> Result<(), Error> {
    getrandom::fill(bytes).map_err(|e| Error::System { what: "random bytes", source: io::Error::other(e.to_string()) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;
    use std::fs;

    #[test]
    fn held_node_key_is_restored_only_beside_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let id = node_key(dir.path(), false).unwrap().node();
        let held = HeldNodeKey::read(dir.path()).unwrap();
        [NODE_KEY, NODE_KEY_COPY].iter().for_each(|name| fs::remove_file(dir.path().join(name)).unwrap());
        assert_eq!((held.restore().count(), stored_node(dir.path())), (0, None));
        fs::create_dir(dir.path().join(LOG)).unwrap();
        assert_eq!((held.restore().flatten().count(), stored_node(dir.path())), (2, Some(id)));
        assert!(!held.is_deleted());
    }

    /// After a bit flip in either key file, the node id is unchanged and the file is repaired.
    #[test]
    fn node_key_survives_bit_flip_in_either_copy() {
        let dir = tempfile::tempdir().unwrap();
        let id = node_key(dir.path(), false).unwrap().node();
        let good = fs::read(dir.path().join(NODE_KEY)).unwrap();
        for name in [NODE_KEY, NODE_KEY_COPY] {
            for bit in (0..good.len() * 8).step_by(5) {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                fs::write(dir.path().join(name), &bad).unwrap();
                assert_eq!(node_key(dir.path(), true).unwrap().node(), id, "bit {bit} of {name}");
                assert_eq!(fs::read(dir.path().join(name)).unwrap(), good, "bit {bit} of {name}");
            }
            fs::write(dir.path().join(name), b"").unwrap();
            assert_eq!(node_key(dir.path(), true).unwrap().node(), id);
            fs::remove_file(dir.path().join(name)).unwrap();
            assert_eq!(node_key(dir.path(), true).unwrap().node(), id, "{name} is gone");
        }
    }

    #[test]
    fn leftover_key_copy_without_log_does_not_restore_node_id() {
        let dir = tempfile::tempdir().unwrap();
        let id = node_key(dir.path(), false).unwrap().node();
        fs::remove_file(dir.path().join(NODE_KEY)).unwrap();
        assert_ne!(node_key(dir.path(), false).unwrap().node(), id, "there is no log any more: a new node");
        for name in [NODE_KEY, NODE_KEY_COPY] {
            fs::write(dir.path().join(name), b"neither").unwrap();
        }
        assert_matches!(node_key(dir.path(), true), Err(Error::Key(_)), "no key is generated if a log exists");
    }

    #[test]
    fn corrupt_quic_key_is_regenerated() {
        let dir = tempfile::tempdir().unwrap();
        let first = secrets(dir.path()).unwrap();
        assert_eq!(secrets(dir.path()).unwrap().reset, first.reset);
        fs::write(dir.path().join(QUIC_KEY), [1; 39]).unwrap();
        assert_ne!(secrets(dir.path()).unwrap().reset, first.reset);
        assert_eq!(fs::read(dir.path().join(QUIC_KEY)).unwrap().len(), QUIC_KEY_BYTES);
    }
}
