//! An identity directory that receives its certificates from the cluster: its lock, the key that waits for a
//! certificate, and the replacement of its files.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use quorate_primitives::text;

use crate::certificates::has_provisional_dates;
use crate::files::{self, Privacy, io_error};
use crate::identity::Paths;
use crate::key::p256_pair;
use crate::pem::{certificates, keys, malformed};
use crate::{CertsError, Identity, Issued, PrivateKey};

/// The file of the key for which a certificate is being requested.
const PENDING_KEY: &str = "pending.key";

/// Exclusive access to an identity directory, for joining or renewal. Dropping it releases the lock.
///
/// Readers need no lock: [`Identity::load`] finds a complete identity at any moment, also after a crash.
#[derive(Debug)]
pub struct IdentityDir {
    dir: PathBuf,
    lock: File,
}

impl Drop for IdentityDir {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread has forked shares the lock until it executes its program.
        let _ = self.lock.unlock();
    }
}

impl IdentityDir {
    /// Locks `dir`, or returns `None` if it is locked already. Creates a missing directory with mode 0700.
    pub fn try_lock(dir: &Path) -> Result<Option<Self>, CertsError> {
        files::private_dir(dir)?;
        // Lock the directory itself where possible: a lock file that root creates could exclude the directory's owner.
        let file = if cfg!(unix) { File::open(dir) } else { File::create(dir.join(".lock")) };
        let file = file.map_err(|source| io_error(dir, "lock", source))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { dir: dir.to_owned(), lock: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(source)) => Err(io_error(dir, "lock", source)),
        }
    }

    /// Returns the key for which to request the next certificate. A new key is synced to disk before it is returned,
    /// and every call returns that key until [`install`](Self::install) has stored a certificate for it.
    pub fn pending_key(&self) -> Result<PrivateKey, CertsError> {
        let path = self.dir.join(PENDING_KEY);
        match PrivateKey::load(&path) {
            // A crash during `install` can leave the file behind although its key is in use.
            Ok(key) if Identity::load_for_renewal(&self.dir).is_ok_and(|own| own.key_hash() == key.hash()) => {}
            Err(CertsError::Missing { .. }) => {}
            loaded => return loaded,
        }
        let key = PrivateKey::generate()?;
        files::write(&path, &Paths::of(&self.dir).key, Privacy::Secret, key.pem().as_bytes())?;
        Ok(key)
    }

    /// Returns whether an earlier call of [`pending_key`](Self::pending_key) has left a key.
    pub fn has_pending_key(&self) -> bool {
        self.dir.join(PENDING_KEY).exists()
    }

    /// Removes the pending key, because it is damaged or the cluster will never certify it.
    pub fn discard_pending_key(&self) -> Result<(), CertsError> {
        let path = self.dir.join(PENDING_KEY);
        fs::remove_file(&path).map_err(|source| io_error(&path, "remove", source))
    }

    /// Returns the key of the present certificate, even if that has expired.
    pub fn current_key(&self) -> Result<PrivateKey, CertsError> {
        let der = Identity::load_for_renewal(&self.dir)?.key();
        let unsupported = || malformed(&Paths::of(&self.dir).key, "it contains no P-256 private key in PEM");
        p256_pair(&der).map(|pair| PrivateKey::of(&pair)).ok_or_else(unsupported)
    }

    /// Validates `issued` against the system clock, and makes it the directory's identity. If it is invalid, nothing
    /// changes. The files keep their owner and mode.
    pub fn install(&self, issued: &Issued) -> Result<Identity, CertsError> {
        let identity = Identity::from_issued(issued)?;
        self.write(issued)?;
        let pending = self.dir.join(PENDING_KEY);
        if PrivateKey::load(&pending).is_ok_and(|key| key.hash() == identity.key_hash()) {
            // `pending_key` recognizes a file that is left behind.
            let _ = fs::remove_file(pending);
        }
        Ok(identity)
    }

    /// Writes the files of `identity` again, after they were deleted or damaged. It need not be valid at this time.
    #[doc(hidden)]
    pub fn restore(&self, identity: &Identity) -> Result<(), CertsError> {
        let unsupported = || malformed(&Paths::of(&self.dir).key, "its type of key cannot be written");
        self.write(&identity.to_issued().ok_or_else(unsupported)?)
    }

    fn write(&self, issued: &Issued) -> Result<(), CertsError> {
        for (path, privacy, text) in self.replacement_steps(issued) {
            if fs::read(&path).ok().as_deref() != Some(text.as_bytes()) {
                files::write(&path, &path, privacy, text.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Removes the provisional authority from `ca.pem`, where an interrupted [`install`](Self::install) may have left it
    /// beside its successor. Every holder of the cluster token has its key.
    #[doc(hidden)]
    pub fn drop_provisional_authority(&self) -> Result<(), CertsError> {
        let path = Paths::of(&self.dir).ca;
        let pem = fs::read(&path).map_err(|source| io_error(&path, "read", source))?;
        let (dropped, kept): (Vec<_>, Vec<_>) = certificates(&path, &pem)?.into_iter().partition(has_provisional_dates);
        if dropped.is_empty() || kept.is_empty() {
            return Ok(());
        }
        files::write(&path, &path, Privacy::Public, crate::pem::write(&kept).as_bytes())
    }

    /// Returns the writes that replace the identity. The new key and authority are first added to the old ones, so the
    /// rename of `cert.pem` switches from one complete identity to the other. Exchanging the whole directory would fail
    /// for a mount point, and would detach the lock.
    fn replacement_steps(&self, issued: &Issued) -> [(PathBuf, Privacy, String); 5] {
        let Paths { ca, cert, key } = Paths::of(&self.dir);
        let extended = |path: &Path, new: &str| match fs::read(path).as_deref().map(text::decode_lossy) {
            Ok(old) if old.contains(new) => old.into_owned(),
            Ok(old) => format!("{}\n{new}", old.trim_end()),
            Err(_) => new.to_owned(),
        };
        // A damaged or overfull file is replaced at once.
        let both_keys = Some(extended(&key, &issued.key_pem)).filter(|text| keys(&key, text.as_bytes()).is_ok());
        let both_cas = Some(extended(&ca, &issued.ca_pem)).filter(|text| certificates(&ca, text.as_bytes()).is_ok());
        [
            (key.clone(), Privacy::Secret, both_keys.unwrap_or_else(|| issued.key_pem.clone())),
            (ca.clone(), Privacy::Public, both_cas.unwrap_or_else(|| issued.ca_pem.clone())),
            (cert, Privacy::Public, issued.cert_pem.clone()),
            (key, Privacy::Secret, issued.key_pem.clone()),
            (ca, Privacy::Public, issued.ca_pem.clone()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, OwnAuthority, Principal, Role, Validity};

    fn issue(cluster: ClusterId, key: &PrivateKey) -> Issued {
        let authority = OwnAuthority::create(cluster).unwrap();
        let principal = Principal::client(cluster, Role::Read, "app").unwrap();
        let certificate = authority.sign(key.public(), &principal, Validity::default()).unwrap();
        Issued::from_parts(key, &[certificate], authority.certificate())
    }

    /// The two identities have unrelated authorities, so no link hides a wrong order of writes.
    #[test]
    fn crash_after_any_write_leaves_complete_identity_and_usable_pending_key() {
        let cluster = ClusterId::random().unwrap();
        for writes in 0..=5 {
            let temporary = tempfile::tempdir().unwrap();
            let dir = IdentityDir::try_lock(temporary.path()).unwrap().unwrap();
            let old = dir.install(&issue(cluster, &dir.pending_key().unwrap())).unwrap().key_hash();
            let new = dir.pending_key().unwrap();
            for (path, privacy, text) in dir.replacement_steps(&issue(cluster, &new)).into_iter().take(writes) {
                files::write(&path, &path, privacy, text.as_bytes()).unwrap();
            }
            let is_switched = writes >= 3;
            let loaded = Identity::load(temporary.path()).unwrap().key_hash();
            assert_eq!(loaded, if is_switched { new.hash() } else { old }, "{writes} writes");
            assert_eq!(dir.current_key().unwrap().hash(), loaded);
            assert_eq!(dir.pending_key().unwrap().hash() == new.hash(), !is_switched, "{writes} writes");
        }
    }

    #[cfg(unix)]
    #[test]
    fn dropped_lock_is_released_although_child_process_shares_its_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity");
        let locked = IdentityDir::try_lock(&path).unwrap().unwrap();
        let _inherited = locked.lock.try_clone().unwrap();
        drop(locked);
        assert!(IdentityDir::try_lock(&path).unwrap().is_some());
    }
}
