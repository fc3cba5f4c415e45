//! Access to agents that run as another user.
//!
//! A command run by root switches to the privileges of the agents' user. Any other user is shown the `sudo` command to
//! run.
//!
//! The switch protects root. Local commands find an agent through its descriptor file, which names files to read and an
//! address to connect to. The agents' user controls that file, so it must never be used with root privileges. The real
//! user id stays root, so the agents' user can neither stop the process nor access its terminal.
//! [`named_file`] has the rule for the files that root names.

mod directory_owner;

use super::Global;
use super::output::{CliError, Exit};
use directory_owner::{Invoker, choose_owner, path_entries};
use nix::unistd::{Uid, User};
use quorate_client::named_file::user::sudo_uid;
use quorate_client::named_file::{self, Rights};
use quorate_protocol::limits::printable;
use quorate_server::descriptor;
use rustix::process::Gid;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether the command inspects a data directory that only its owner can use, so that other users' agents are irrelevant.
static KEEPS_USER: AtomicBool = AtomicBool::new(false);

/// Maximum number of entries scanned per directory.
const ENTRIES_MAX: usize = 4096;

/// The owner of a runtime directory or a data directory.
#[derive(Debug, PartialEq, Eq)]
struct Owner {
    dir: PathBuf,
    uid: u32,
    gid: u32,
    name: Option<String>,
}

impl Owner {
    fn of(dir: PathBuf, uid: u32, gid: u32) -> Self {
        Self { dir, uid, gid, name: account(uid).map(|user| user.name) }
    }

    /// Returns the user in the form that `sudo -u` accepts.
    fn for_sudo(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("'#{}'", self.uid))
    }
}

/// Switches to the user account under which the local agents run. Does so only if the command runs as root and no agent
/// runs as root.
pub(crate) fn for_agents(global: &Global) -> Result<(), CliError> {
    // Local agents are normally found through the descriptor files that they publish. A command with `--addr` or
    // `--certs` does not need those files, so it does not switch users.
    if !is_root() || global.addr.is_some() || global.certs.is_some() || !descriptor::find().alive.is_empty() {
        return Ok(());
    }
    owner().filter(|_| !KEEPS_USER.load(Ordering::Relaxed)).map_or(Ok(()), |owner| act_as(&owner))
}

/// Switches from root to the owner of a data directory, or of its nearest ancestor if it is missing. Root would follow
/// that user's links, and create files that the agent cannot read. Replaces an earlier switch.
pub fn for_directory(data: &Path) -> Result<(), CliError> {
    named_file::user::switch_back();
    if !is_root() {
        return Ok(());
    }
    let entries = path_entries(data).map_err(|error| CliError::unopened(data, &error))?;
    let working_dir_owner = std::fs::metadata(".").ok().map(|meta| meta.uid());
    let Some(choice) = choose_owner(&entries, Invoker { sudo_uid: sudo_uid(), working_dir_owner }) else {
        return Ok(());
    };
    let dir = &choice.owned.path;
    act_as(&Owner::of(dir.clone(), choice.owned.uid, choice.owned.gid))?;
    // Only root can use a copy in one of its private directories. The owner cannot cause this by locking itself out,
    // because the lookup ends before it enters any directory of the owner.
    let needs_root = |path: &Path| Rights::after(path, &path.symlink_metadata()).is_ok_and(Rights::is_root);
    if choice.stays_root_if_denied.is_some_and(needs_root) {
        named_file::user::switch_back();
    } else if let (Err(error), Ok(_)) = (data.try_exists(), dir.read_dir()) {
        // The owner can read its directory, so the way there is the obstacle, such as root's working directory.
        let hint = printable(&format!("give a path that its owner can follow, beginning with {}", dir.display()));
        return Err(CliError { hint, ..CliError::unopened(data, &error) });
    }
    Ok(())
}

/// Like [`for_directory`], for a command that only reads. Root reads what its own agent wrote in another user's directory.
pub fn for_reading(data: &Path) -> Result<(), CliError> {
    named_file::user::switch_back();
    KEEPS_USER.store(data.metadata().is_ok_and(|meta| meta.mode() & 0o022 == 0), Ordering::Relaxed);
    // Other systems cannot switch the user of one thread.
    if !cfg!(target_os = "linux") {
        return Ok(());
    }
    let is_roots = |name| data.join(name).symlink_metadata().is_ok_and(|meta| meta.uid() == 0);
    let is_of_roots_agent = is_roots("log") && is_roots("node.key") && owner_of(data.into()).is_some();
    if is_of_roots_agent { Ok(()) } else { for_directory(data) }
}

/// Returns whether the command acts as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn act_as(owner: &Owner) -> Result<(), CliError> {
    // Adopt the user's supplementary groups too: a private key may be readable only through one of them, as in
    // /etc/ssl/private.
    let mut groups = groups_of(owner.uid);
    // A unit may give the agent a further group, which its directories then have. `chown USER` leaves the group root.
    if groups.is_empty() || owner.gid != 0 && !groups.contains(&owner.gid) {
        groups.push(owner.gid);
    }
    let all: Vec<_> = groups.iter().copied().map(Gid::from_raw).collect();
    named_file::user::act_as(owner.uid, groups[0], &all).map_err(|error| {
        let what = format!("{} belongs to the user {} ({error})", owner.dir.display(), display_name(owner));
        CliError::new(Exit::Error, what, format!("run: {}", sudo_command(owner, std::env::args().collect())))
    })
}

/// Returns the groups of the user, beginning with the primary one. An unknown user has none.
fn groups_of(uid: u32) -> Vec<u32> {
    let Some(user) = account(uid) else { return Vec::new() };
    let listed = cfg_select! {
        target_vendor = "apple" => { None::<Vec<nix::unistd::Gid>> }
        _ => { std::ffi::CString::new(user.name).ok().and_then(|name| nix::unistd::getgrouplist(&name, user.gid).ok()) }
    };
    let others = listed.into_iter().flatten().filter(|gid| *gid != user.gid);
    [user.gid].into_iter().chain(others).map(|gid| gid.as_raw()).collect()
}

/// Looks a user up as the system does, also in a directory service such as LDAP.
fn account(uid: u32) -> Option<User> {
    User::from_uid(Uid::from_raw(uid)).ok().flatten()
}

/// Returns a hint with the command that reaches another user's agents, if such agents may exist.
pub(crate) fn sudo_hint() -> Option<String> {
    let typed = |owner: &Owner| sudo_command(owner, std::env::args().collect());
    let Some(owner) = owner() else {
        let owner = other_runtime_dir_owner()?;
        let start = "start one with `quorate agent`";
        return Some(format!("{start}; if the user {} runs an agent, ask it: {}", display_name(&owner), typed(&owner)));
    };
    Some(format!(
        "{} belongs to the user {}; to ask the agents of that user, run the command as root, or run {}",
        owner.dir.display(),
        display_name(&owner),
        typed(&owner)
    ))
}

/// Finds another user with a runtime directory under `/run/user` or the temporary directory.
///
/// The result is only used in a hint, because any user can create such a directory and it may be stale.
fn other_runtime_dir_owner() -> Option<Owner> {
    if std::env::var_os(descriptor::RUNTIME_DIR_VARIABLE).is_some_and(|dir| !dir.is_empty()) {
        return None;
    }
    let names = |dir: &Path| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().take(ENTRIES_MAX).flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect::<Vec<_>>()
    };
    let (sessions, temporary) = (Path::new("/run/user"), std::env::temp_dir());
    let session_dirs = names(sessions).into_iter().map(|uid| (uid.parse(), sessions.join(uid).join("quorate")));
    let temp_dirs = names(&temporary).into_iter().filter_map(|name| {
        let uid = name.strip_prefix("quorate-")?.parse::<u32>();
        Some((uid, temporary.join(name)))
    });
    let all = session_dirs.chain(temp_dirs).filter_map(|(uid, dir)| owner_of(dir).filter(|owner| Ok(owner.uid) == uid));
    all.min_by_key(|owner| owner.uid)
}

/// Describes the user whose agents this command looks for, for use in messages: "yours" or "the user NAME".
pub(crate) fn owner_description() -> String {
    let (own, effective_uid) = (rustix::process::getuid(), rustix::process::geteuid().as_raw());
    if own.as_raw() == effective_uid { "yours".into() } else { format!("the user {}", name_of(effective_uid)) }
}

fn name_of(uid: u32) -> String {
    account(uid).map_or_else(|| uid.to_string(), |user| user.name)
}

fn display_name(owner: &Owner) -> String {
    owner.name.clone().unwrap_or_else(|| owner.uid.to_string())
}

/// Searches the possible runtime directories, where agents publish their addresses. Returns the owner of the first one
/// that is private to another user. A directory under the system's temporary directory counts only if it was configured
/// explicitly, because any user can create a directory there.
fn owner() -> Option<Owner> {
    let is_configured = std::env::var_os(descriptor::RUNTIME_DIR_VARIABLE).is_some_and(|dir| !dir.is_empty());
    let is_private = |dir: &Path| std::fs::symlink_metadata(dir).is_ok_and(|meta| meta.mode() & 0o077 == 0);
    let is_eligible = |dir: &PathBuf| is_private(dir) && (is_configured || !dir.starts_with(std::env::temp_dir()));
    descriptor::candidates().into_iter().filter(is_eligible).find_map(owner_of)
}

/// Returns the owner of `dir` if that is another user. Does not follow symlinks, since the link's creator could then
/// choose the user.
fn owner_of(dir: PathBuf) -> Option<Owner> {
    let meta = std::fs::symlink_metadata(&dir).ok().filter(std::fs::Metadata::is_dir)?;
    (meta.uid() != rustix::process::geteuid().as_raw()).then(|| Owner::of(dir, meta.uid(), meta.gid()))
}

/// Returns the current command line as a `sudo` command that runs as `owner`.
fn sudo_command(owner: &Owner, args: Vec<String>) -> String {
    let quoted = |word: &String| {
        let is_plain =
            !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_./=:,@+%".contains(&b));
        if is_plain { word.clone() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    };
    let variable = std::env::var(descriptor::RUNTIME_DIR_VARIABLE).ok().filter(|dir| Path::new(dir) == owner.dir);
    let variable = variable.map(|dir| quoted(&format!("{}={dir}", descriptor::RUNTIME_DIR_VARIABLE)));
    let words = variable.into_iter().chain(args.iter().map(quoted));
    format!("sudo -u {} {}", owner.for_sudo(), words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(name: Option<&str>) -> Owner {
        Owner { dir: "/run/quorate".into(), uid: 991, gid: 990, name: name.map(str::to_owned) }
    }

    #[test]
    fn sudo_hint_is_shell_quoted() {
        let typed = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let known = sudo_command(&owner(Some("quorate")), typed(&["quorate", "append", "it's", "--key", "a"]));
        assert_eq!(known, r"sudo -u quorate quorate append 'it'\''s' --key a");
        assert_eq!(sudo_command(&owner(None), typed(&["quorate", "members"])), "sudo -u '#991' quorate members");
    }

    #[test]
    fn groups_begin_with_the_primary_one_and_an_unknown_user_has_none() {
        assert_eq!((name_of(0), groups_of(0)[0]), ("root".into(), 0));
        assert_eq!((name_of(4_000_000_123), groups_of(4_000_000_123)), ("4000000123".into(), vec![]));
    }
}
