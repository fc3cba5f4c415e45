//! Decides as which user a command of root works on a data directory.

use quorate_client::named_file;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const ROOT: u32 = 0;
/// The bits of a mode that give rights to others than the owner.
const GROUP_AND_OTHERS: u32 = 0o077;

/// An existing directory entry on the way to the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PathEntry {
    pub(super) path: PathBuf,
    pub(super) uid: u32,
    pub(super) gid: u32,
    mode: u32,
    is_symlink: bool,
}

/// What the kernel visits to resolve the path of a data directory.
#[derive(Debug)]
pub(super) struct PathEntries {
    /// The entries in the order of the visit, including symbolic links and the components of their targets.
    existing: Vec<PathEntry>,
    /// Whether the last of them is the data directory, and not an ancestor in which it would be created.
    is_complete: bool,
}

/// The circumstances in which root has started the command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Invoker {
    /// The user who has run `sudo`.
    pub(super) sudo_uid: Option<u32>,
    pub(super) working_dir_owner: Option<u32>,
}

/// The user that root must act as.
#[derive(Debug)]
pub(super) struct Choice<'a> {
    /// The entry whose owner that is.
    pub(super) owned: &'a PathEntry,
    /// The command stays root after all if only root can reach this path, which is the user's outermost entry.
    pub(super) stays_root_if_denied: Option<&'a Path>,
}

pub(super) fn path_entries(data: &Path) -> io::Result<PathEntries> {
    let lookups = named_file::path::lookups(data)?;
    let is_complete = lookups.last().is_none_or(|(_, meta)| meta.is_some());
    let existing = lookups.into_iter().filter_map(|(path, meta)| {
        let meta = meta?;
        Some(PathEntry { path, uid: meta.uid(), gid: meta.gid(), mode: meta.mode(), is_symlink: meta.is_symlink() })
    });
    Ok(PathEntries { existing: existing.collect(), is_complete })
}

/// Returns the user that root must act as, or `None` if the command stays root.
pub(super) fn choose_owner(entries: &PathEntries, invoker: Invoker) -> Option<Choice<'_>> {
    let is_sudo_user = |uid| invoker.sudo_uid == Some(uid);
    // Whoever creates a link chooses its target, and so could choose any user, including root. The first such user
    // therefore gets only its own rights, without any exception.
    let is_untrusted_link = |entry: &&PathEntry| entry.is_symlink && entry.uid != ROOT && !is_sudo_user(entry.uid);
    if let Some(link) = entries.existing.iter().find(is_untrusted_link) {
        return Some(Choice { owned: link, stays_root_if_denied: None });
    }
    let last = entries.existing.last().filter(|entry| entry.uid != ROOT)?;
    // What root creates for the caller of sudo, or in a shared working directory such as a container's bind mount,
    // belongs to root, as with any other program. A service's directory is private.
    let is_workspace = last.mode & GROUP_AND_OTHERS != 0 && invoker.working_dir_owner == Some(last.uid);
    if !entries.is_complete && (is_sudo_user(last.uid) || is_workspace) {
        return None;
    }
    let outermost = entries.existing.iter().find(|entry| entry.uid == last.uid).unwrap_or(last);
    Some(Choice { owned: last, stays_root_if_denied: Some(&outermost.path) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE: u32 = 991;
    const ALICE: u32 = 1000;

    fn dir(path: &str, uid: u32, mode: u32) -> PathEntry {
        PathEntry { path: path.into(), uid, gid: uid, mode, is_symlink: false }
    }

    fn link(path: &str, uid: u32) -> PathEntry {
        PathEntry { is_symlink: true, ..dir(path, uid, 0o777) }
    }

    #[test]
    fn root_acts_as_whoever_controls_the_directory() {
        let found = |entries: &[PathEntry]| PathEntries { existing: entries.into(), is_complete: true };
        let missing_in = |entries: &[PathEntry]| PathEntries { is_complete: false, ..found(entries) };
        let root = Invoker { sudo_uid: None, working_dir_owner: Some(ROOT) };
        let sudo = Invoker { sudo_uid: Some(ALICE), ..root };
        let in_home = Invoker { working_dir_owner: Some(ALICE), ..root };
        let var = || dir("/var", ROOT, 0o755);
        let service = || dir("/var/quorate", SERVICE, 0o700);
        let data = || dir("/var/quorate/data", SERVICE, 0o700);
        let home = |mode| dir("/alice", ALICE, mode);

        // The chosen user, and the path that can keep the command root.
        let as_service = Some((SERVICE, Some("/var/quorate")));
        let as_alice = Some((ALICE, Some("/alice")));
        let rows = [
            ("the root directory", found(&[]), root, None),
            ("root's directory", found(&[var()]), root, None),
            ("new in root's directory", missing_in(&[var()]), root, None),
            ("root's, below a user's", found(&[home(0o755), dir("/alice/d", ROOT, 0o700)]), root, None),
            ("a service's directory", found(&[var(), service(), data()]), root, as_service),
            ("a service's directory, with sudo", found(&[var(), service(), data()]), sudo, as_service),
            ("new in a service's directory", missing_in(&[var(), service()]), sudo, as_service),
            ("the sudo user's directory", found(&[home(0o700)]), sudo, as_alice),
            ("new in the sudo user's directory", missing_in(&[home(0o700)]), sudo, None),
            ("new in a shared working directory", missing_in(&[home(0o755)]), in_home, None),
            ("existing in a shared working directory", found(&[home(0o755)]), in_home, as_alice),
            ("new in a private working directory", missing_in(&[home(0o700)]), in_home, as_alice),
            ("new in a shared directory elsewhere", missing_in(&[home(0o755)]), root, as_alice),
            ("root's link to a service", found(&[link("/l", ROOT), var(), service()]), root, as_service),
            ("the sudo user's link to a service", found(&[link("/l", ALICE), var(), service()]), sudo, as_service),
            ("a user's link to a service", found(&[link("/l", ALICE), var(), service()]), root, Some((ALICE, None))),
            ("a user's link to root's", found(&[link("/l", SERVICE), var()]), sudo, Some((SERVICE, None))),
            ("new behind a link", missing_in(&[link("/l", SERVICE), home(0o755)]), sudo, Some((SERVICE, None))),
            ("two links", found(&[link("/l", ALICE), link("/m", SERVICE), var()]), root, Some((ALICE, None))),
        ];
        for (what, entries, invoker, expected) in rows {
            let choice = choose_owner(&entries, invoker);
            let chosen = choice.map(|it| (it.owned.uid, it.stays_root_if_denied.and_then(Path::to_str)));
            assert_eq!(chosen, expected, "{what}");
        }
    }
}
