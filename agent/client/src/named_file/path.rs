//! Decides whether the user that a command acts as could redirect a path.

use super::user::{Raised, sudo_uid};
use quorate_protocol::limits::printable;
use rustix::fs::{Access, AtFlags, accessat};
use rustix::io::Errno;
use rustix::process::{Gid, getegid, geteuid, getgroups};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// The maximum number of lookups for one path. It ends a cycle of symbolic links.
const LOOKUPS_MAX: usize = 1024;
const STICKY: u32 = 0o1000;

/// Returns the directory entries that the kernel visits to resolve `path`, including symbolic links and the components of
/// their targets. A missing entry has no metadata, and ends the list.
pub fn lookups(path: &Path) -> io::Result<Vec<(PathBuf, Option<Metadata>)>> {
    let (mut dir, mut rest, mut entries) = (PathBuf::new(), std::path::absolute(path)?, Vec::new());
    while entries.len() < LOOKUPS_MAX {
        // `/dev/stdin` and `/dev/fd/N` lead to a file that is open already, and that may have no path.
        let is_open = rest.parent() == Some(Path::new("/proc/self/fd"));
        let Some(first) = rest.components().next().filter(|_| !is_open) else { return Ok(entries) };
        let (entry, mut after) = (dir.join(first), rest.components().skip(1).collect::<PathBuf>());
        match (first, fs::symlink_metadata(&entry)) {
            (Component::ParentDir, _) => _ = dir.pop(),
            (Component::Normal(_), Ok(metadata)) => {
                match metadata.is_symlink() {
                    true => after = fs::read_link(&entry)?.join(after),
                    false => dir.clone_from(&entry),
                }
                entries.push((entry, Some(metadata)));
            }
            (_, Ok(_)) => dir = entry,
            (_, Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            (_, Err(_)) => return Ok([entries, vec![(entry, None)]].concat()),
        }
        rest = after;
    }
    Err(Errno::LOOP.into())
}

/// Fails if the current user could replace a component of `path` or, `with_contents`, change what it names. Otherwise that
/// user cannot invalidate the result, so root may use the path afterwards.
pub fn check(path: &Path, with_contents: bool) -> io::Result<()> {
    let (user, entries) = (geteuid().as_raw(), as_root(|| lookups(path))?);
    if sudo_uid() == Some(user) {
        return Ok(());
    }
    let refuse = |verb: &str, entry: &Path| {
        let what = format!("the user {user} lacks permission, and could {verb} {}", entry.display());
        let why = format!("{what}, so it is unsafe for root: use a file of root's in a directory such as /root");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, printable(&why)))
    };
    for (entry, metadata) in &entries {
        let dir = entry.parent().unwrap_or(entry);
        let parent = as_root(|| fs::metadata(dir))?;
        // A sticky directory protects the entries of other users, but the user may have made a hard link to their file.
        let is_foreign = metadata.as_ref().is_some_and(|it| it.uid() != user && (it.is_dir() || it.nlink() == 1));
        let is_protected = is_foreign && parent.mode() & STICKY != 0 && parent.uid() != user;
        if !is_protected && may_write(dir, &parent) {
            return refuse("replace", entry);
        }
    }
    match entries.last() {
        Some((entry, Some(it))) if with_contents && !it.is_symlink() && may_write(entry, it) => refuse("change", entry),
        _ => Ok(()),
    }
}

/// Returns whether the current user may write `path`, or owns it and so can get that permission.
fn may_write(path: &Path, metadata: &Metadata) -> bool {
    // The kernel applies groups and ACLs. It starts at an open directory, because the user may have one too.
    let in_parent = path.parent().zip(path.file_name()).filter(|_| !metadata.is_dir());
    let (dir, name) = in_parent.unwrap_or((path, ".".as_ref()));
    let is_denied = |dir: File| match accessat(dir, name, Access::WRITE_OK, AtFlags::EACCESS) {
        // This says nothing about permissions. The user may have written earlier, or may do so through another mount.
        Err(Errno::ROFS) => !mode_permits_writing(metadata) && !may_have_acl(path),
        result => result == Err(Errno::ACCESS),
    };
    // An ACL grants no more than the mode's group bits.
    metadata.uid() == geteuid().as_raw()
        || metadata.mode() & 0o022 != 0 && !as_root(|| File::open(dir)).is_ok_and(is_denied)
}

/// Returns whether the mode lets the current user write a file of another owner.
fn mode_permits_writing(metadata: &Metadata) -> bool {
    let group = Gid::from_raw(metadata.gid());
    let is_outsider = getegid() != group && getgroups().is_ok_and(|groups| !groups.contains(&group));
    metadata.mode() & (if is_outsider { 0o002 } else { 0o022 }) != 0
}

#[cfg(target_os = "linux")]
fn may_have_acl(path: &Path) -> bool {
    ["system.posix_acl_access", "system.nfs4_acl"].into_iter().any(|name| {
        let found = as_root(|| rustix::fs::getxattr(path, name, &mut [0_u8; 1]));
        !matches!(found, Err(Errno::NODATA | Errno::NOTSUP))
    })
}

#[cfg(not(target_os = "linux"))]
fn may_have_acl(_: &Path) -> bool {
    true
}

fn as_root<T>(operation: impl FnOnce() -> T) -> T {
    let _raised = Raised::new();
    operation()
}
