//! Checks the released traits that users implement: `Disk` for the log's storage and `Gate` for admitting peers. These
//! traits must not gain required methods.

use quorate::raft::NodeId;
use quorate::raft::wal::{self, Disk, File, Lock, Meta, OsDisk, Space};
use quorate_transport::{Code, Gate, OpenGate, PeerHello, Refused};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A disk that counts the bytes written.
struct Counted(OsDisk, Arc<AtomicU64>);

struct CountedFile(Arc<dyn File>, Arc<AtomicU64>);

struct Held(#[allow(dead_code)] Box<dyn Lock>);

impl Lock for Held {}

impl Disk for Counted {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(CountedFile(Disk::open(&self.0, name)?, self.1.clone())))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(CountedFile(self.0.create(name)?, self.1.clone())))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn Lock>> {
        Ok(Box::new(Held(self.0.lock(name)?)))
    }

    fn space(&self) -> io::Result<Space> {
        self.0.space()
    }
}

impl File for CountedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.1.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

#[test]
fn wal_works_on_user_implemented_disk() {
    let home = tempfile::tempdir().unwrap();
    let written = Arc::new(AtomicU64::new(0));
    let disk: Arc<dyn Disk> = Arc::new(Counted(OsDisk::open(home.path()).unwrap(), written.clone()));
    assert!(!wal::exists(&disk).unwrap());
    wal::create(&disk, Meta::new([7; 16], NodeId::new(1).unwrap())).unwrap();
    let opened = wal::open(disk.clone(), wal::Options::default()).unwrap();
    assert_eq!(opened.meta.cluster, [7; 16]);
    assert!(wal::exists(&disk).unwrap() && written.load(Ordering::Relaxed) >= wal::META_BYTES as u64);
    drop(opened);
    assert!(OsDisk::open_read_only(home.path()).is_ok() && OsDisk::open_to_look(home.path()).is_ok());
}

/// A user's implementation of `Gate`, which admits only the agents of one rack (names that start with `r1-`).
struct Rack;

impl Gate for Rack {
    fn admit(&self, peer: &PeerHello, from: SocketAddr) -> Result<(), Refused> {
        if peer.name.as_str().starts_with("r1-") {
            return OpenGate.admit(peer, from);
        }
        Err(Refused::new(Code::NotAdmitted, "another rack"))
    }
}

const _: fn() -> Arc<dyn Gate> = || Arc::new(Rack);
