//! `DATA/ca.key`: the signing key of the cluster's own authority, and during a rotation also the next one.
//!
//! ```text
//! Quorate signing key, generation 3
//! -----BEGIN PRIVATE KEY-----
//! ...
//! ```
//!
//! The file is replaced atomically, and has mode 0600. It holds no certificate: those are in the access table, and the
//! first is also in `ca.pem` of the agent that created it. A file without the heading may be the key of an outside
//! authority, and is neither read nor removed.

use crate::server::data_dir::archive::SIGNING_KEY;
use crate::server::data_dir::files;
use crate::server::error::Error;
use quorate_certs::{KeyHash, OwnAuthority, PrivateKey};
use quorate_protocol::log;
use std::fs;
use std::path::Path;

const HEADING: &str = "Quorate signing key, generation ";

/// A signing key with the generation of its authority.
#[derive(Clone, Debug)]
pub(in crate::server) struct StoredKey {
    pub(in crate::server) generation: u32,
    pub(in crate::server) key: PrivateKey,
}

/// Stores the key of a new cluster's first authority. The first leader records that authority in the access table, if
/// it has signed the leader's own certificate. The lifetime of that certificate becomes the one of all agents.
pub(in crate::server) fn create(dir: &Path, authority: &OwnAuthority) -> Result<(), Error> {
    let path = dir.join(SIGNING_KEY);
    if files::read(&path)?.is_some_and(|bytes| !has_heading(&bytes)) {
        let (what, next) = ("was not written by an agent".into(), "move it away, or use another --data");
        return Err(Error::Foreign { path, what, next });
    }
    write(dir, &[StoredKey { generation: 1, key: authority.key().clone() }])
}

/// Returns the authority with this DER-encoded certificate, if its key is stored.
pub(in crate::server) fn load(dir: &Path, certificate: &[u8]) -> Result<Option<OwnAuthority>, Error> {
    select(&read(dir)?, certificate)
}

/// Returns the authority with this DER-encoded certificate, if its key is among `keys`.
pub(in crate::server) fn select(keys: &[StoredKey], certificate: &[u8]) -> Result<Option<OwnAuthority>, Error> {
    let wanted = KeyHash::of_certificate(certificate);
    let stored = keys.iter().find(|stored| Some(stored.key.hash()) == wanted);
    Ok(stored.map(|stored| OwnAuthority::new(stored.key.clone(), certificate)).transpose()?)
}

/// Returns the stored keys. Skips a damaged one, because other voters have copies.
pub(in crate::server) fn read(dir: &Path) -> Result<Vec<StoredKey>, Error> {
    let sections = read_sections(dir)?;
    if sections.iter().any(Option::is_none) {
        log::warn!("{} is damaged; check the disk", dir.join(SIGNING_KEY).display());
    }
    Ok(sections.into_iter().flatten().collect())
}

/// Returns the stored keys, with `None` for each damaged one.
pub(super) fn read_sections(dir: &Path) -> Result<Vec<Option<StoredKey>>, Error> {
    let bytes = files::read(&dir.join(SIGNING_KEY))?.unwrap_or_default();
    let parse = |section: &str| {
        let (generation, pem) = section.split_once('\n')?;
        Some(StoredKey { generation: generation.trim().parse().ok()?, key: PrivateKey::from_pem(pem.as_bytes()).ok()? })
    };
    Ok(String::from_utf8_lossy(&bytes).split(HEADING).skip(1).map(parse).collect())
}

/// Returns whether the file cannot be read, or has a key that cannot be used.
pub(in crate::server) fn is_damaged(dir: &Path) -> bool {
    !read_sections(dir).is_ok_and(|sections| sections.iter().all(Option::is_some))
}

/// Durably replaces the stored keys. Removes the file if there are none.
pub(in crate::server) fn write(dir: &Path, keys: &[StoredKey]) -> Result<(), Error> {
    if keys.is_empty() {
        return remove(dir);
    }
    let text: String = keys.iter().map(|it| format!("{HEADING}{}\n{}", it.generation, it.key.pem())).collect();
    files::write(dir, SIGNING_KEY, text.as_bytes())
}

/// Durably removes the stored keys, also those that an interrupted write has left behind.
pub(in crate::server) fn remove(dir: &Path) -> Result<(), Error> {
    for path in [dir.join(format!("{SIGNING_KEY}.new")), dir.join(SIGNING_KEY)] {
        if files::read(&path)?.is_some_and(|bytes| has_heading(&bytes)) {
            fs::remove_file(&path).and_then(|()| files::sync_dir(dir)).map_err(files::at("remove", &path))?;
        }
    }
    Ok(())
}

fn has_heading(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(HEADING)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_certs::ClusterId;
    use std::assert_matches;

    fn authority() -> OwnAuthority {
        OwnAuthority::create(ClusterId::random().unwrap()).unwrap()
    }

    #[test]
    fn both_signing_keys_of_a_rotation_are_stored_and_damage_to_one_spares_the_other() {
        let (dir, old) = (tempfile::tempdir().unwrap(), authority());
        let (dir, new) = (dir.path(), old.successor().unwrap().0);
        let keys = [(1, &old), (2, &new)].map(|(generation, it)| StoredKey { generation, key: it.key().clone() });
        write(dir, &keys).unwrap();
        let is_stored = |it: &OwnAuthority| load(dir, it.certificate()).unwrap().is_some();
        assert_eq!([&old, &new, &authority()].map(is_stored), [true, true, false]);
        let text = fs::read_to_string(dir.join(SIGNING_KEY)).unwrap();
        fs::write(dir.join(SIGNING_KEY), text.replacen("MIG", "M?G", 1)).unwrap();
        assert_eq!(read(dir).unwrap().iter().map(|it| it.generation).collect::<Vec<_>>(), [2]);
        write(dir, &[]).unwrap();
        assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
    }

    #[test]
    fn signing_key_of_an_outside_authority_is_left_alone() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), PrivateKey::generate().unwrap());
        let dir = dir.path();
        fs::write(dir.join(SIGNING_KEY), outside.pem()).unwrap();
        assert!(read(dir).unwrap().is_empty());
        assert_matches!(create(dir, &authority()), Err(Error::Foreign { .. }));
        remove(dir).unwrap();
        assert_eq!(fs::read_to_string(dir.join(SIGNING_KEY)).unwrap(), outside.pem());
    }
}
