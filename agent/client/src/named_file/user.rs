//! Switches a thread between root and another user. The real user id stays root, which permits the way back.

use rustix::process::{Gid, Uid, getegid, geteuid, getgid, getgroups};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The ids alone do not show a switch: a program that uses the library may have dropped its rights in the same way.
static IS_SWITCHED: AtomicBool = AtomicBool::new(false);
/// The supplementary groups with which the command was started.
static INVOKER_GROUPS: OnceLock<Vec<Gid>> = OnceLock::new();

pub(super) fn is_switched() -> bool {
    IS_SWITCHED.load(Ordering::Relaxed)
}

/// Returns the user who has run this command through `sudo`. Root needs no protection from that user.
pub fn sudo_uid() -> Option<u32> {
    std::env::var("SUDO_UID").ok()?.parse().ok()
}

/// Sets the effective user and groups of this thread, and of the threads that it starts afterwards.
pub fn act_as(uid: u32, gid: u32, groups: &[Gid]) -> io::Result<()> {
    let current = getgroups()?;
    INVOKER_GROUPS.get_or_init(|| current);
    set_groups(groups)?;
    set_ids(Uid::from_raw(uid), Gid::from_raw(gid)).inspect(|()| IS_SWITCHED.store(true, Ordering::Relaxed))
}

/// Returns to root after [`act_as`].
pub fn switch_back() {
    if IS_SWITCHED.swap(false, Ordering::Relaxed) {
        std::mem::forget(Raised::new());
    }
}

/// Makes this thread root, with root's groups, until it is dropped.
pub(super) struct Raised {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
}

impl Raised {
    pub(super) fn new() -> Self {
        let groups = getgroups().expect("a thread may read its groups");
        let previous = Self { uid: geteuid(), gid: getegid(), groups };
        set_ids(Uid::ROOT, getgid()).expect("a thread may assume its real ids");
        // In a user namespace, root cannot return to groups that are not mapped. It then has none.
        let invoker_groups = INVOKER_GROUPS.get().unwrap_or(&previous.groups);
        set_groups(invoker_groups).or_else(|_| set_groups(&[])).expect("root has set its groups before");
        previous
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        // A panic could be caught, and the thread would continue as root.
        set_groups(&self.groups).and_then(|()| set_ids(self.uid, self.gid)).unwrap_or_else(|_| std::process::abort());
    }
}

fn set_groups(groups: &[Gid]) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::thread::set_thread_groups(groups)?;
    Ok(())
}

#[cfg(target_os = "linux")]
fn set_ids(uid: Uid, gid: Gid) -> io::Result<()> {
    rustix::thread::set_thread_res_gid(None, gid, None)?;
    Ok(rustix::thread::set_thread_res_uid(None, uid, None)?)
}

#[cfg(not(target_os = "linux"))]
fn set_ids(_: Uid, _: Gid) -> io::Result<()> {
    Err(io::Error::other("this system does not let a command act as another user"))
}
