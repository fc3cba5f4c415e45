//! Errors that prevent an agent from starting or force it to stop, with hints and exit codes.

use crate::config::ConfigError;
use quorate_certs::CertsError;
use quorate_raft::wal;
use quorate_transport::{BindError, KeyError};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The reason why an agent failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum Error {
    /// Another agent has locked the data directory.
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// A tool such as `quorate verify` is reading the data directory. No agent can start until it finishes.
    BeingRead {
        /// The data directory.
        path: PathBuf,
    },
    /// An I/O operation on the data directory failed.
    Data {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file in the data directory belongs to another user, for example after an agent was started manually with
    /// `sudo`.
    Owner {
        /// The file or directory.
        path: PathBuf,
        /// The user id of the file's owner.
        owner: u32,
        /// The user id that the agent runs as.
        me: u32,
        /// The data directory.
        data: PathBuf,
    },
    /// A file or directory has permissions that give other users too much access.
    Loose {
        /// The file or directory.
        path: PathBuf,
        /// The file's Unix permission bits.
        mode: u32,
        /// A description of the problem with the permissions.
        what: &'static str,
        /// A hint on how to fix the problem.
        next: String,
    },
    /// A file in the data directory has unexpected contents.
    Foreign {
        /// The file or directory.
        path: PathBuf,
        /// A description of the problem.
        what: String,
        /// A hint on how to fix the problem.
        next: &'static str,
    },
    /// The log is corrupt.
    Corrupt {
        /// The log directory.
        path: PathBuf,
        /// The underlying error, which names the file and offset.
        source: wal::Error,
    },
    /// The log is corrupt, and no other member has a copy to repair it from.
    Unrepairable {
        /// The log directory.
        path: PathBuf,
        /// The name of the corrupt file in the log directory.
        file: String,
        /// The byte offset of the corruption in the file.
        offset: u64,
        /// A description of the corruption.
        what: String,
        /// The index of the first lost entry.
        first: u64,
        /// The index of the last entry that may be lost.
        last: u64,
    },
    /// The agent cannot rebuild its state: the old log entries were trimmed, no usable checkpoint covers them, and no
    /// other member has a copy.
    StateLost {
        /// The data directory.
        path: PathBuf,
        /// The reason why the checkpoint files, if any exist, are unusable.
        why: String,
    },
    /// A backup file is incomplete or invalid.
    Backup {
        /// The backup file.
        path: PathBuf,
        /// A description of the problem.
        why: String,
    },
    /// The log cannot be opened.
    Log {
        /// The log directory.
        path: PathBuf,
        /// The underlying error.
        source: wal::Error,
    },
    /// The host name to advertise does not resolve.
    Unresolved {
        /// The configured `HOST:PORT`.
        name: String,
        /// The resolver's error message.
        why: String,
    },
    /// The interface or the subnet in `bind_interface` or `advertise_interface` has no address yet.
    NoAddress(ConfigError),
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The options contradict each other.
    #[error("{0}")]
    Options(String),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certs(#[from] CertsError),
    /// The cluster has not issued a certificate for the agent's token, or has not renewed an expired one.
    #[non_exhaustive]
    Enrolment {
        /// A description of the problem.
        what: String,
        /// A hint on how to fix the problem.
        next: String,
        /// Whether a later attempt may succeed, for example once the cluster has a leader.
        is_temporary: bool,
    },
    /// The node key cannot be used.
    Key(#[from] KeyError),
    /// The agent cannot bind its main address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The agent cannot listen on an auxiliary (HTTP, DNS or API) port.
    Listen {
        /// The command-line flag that configures the port.
        flag: &'static str,
        /// The requested address.
        addr: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The OS failed to provide a basic resource, such as a thread.
    #[error("the system refused {what} ({source})")]
    System {
        /// The resource that was requested.
        what: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The agent had to stop.
    #[error("the agent stopped: {0}")]
    Stopped(String),
    /// The cluster has revoked this agent's certificate.
    Revoked {
        /// The names of the agents that refuse the certificate.
        by: Vec<String>,
    },
}

impl Error {
    /// Returns a description of the error and a hint on how to fix it. The `Display` output joins the two.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::InUse { path } => [
                format!("data directory {} is in use by another agent (it holds the lock)", path.display()),
                "stop that agent first, or choose another --data".into(),
            ],
            Self::BeingRead { path } => [
                format!(
                    "data directory {} is being read by a command such as `quorate verify` (it holds the lock)",
                    path.display()
                ),
                "wait until that command has ended".into(),
            ],
            Self::Data { action, path, source } => {
                [format!("cannot {action} {} ({source})", path.display()), next(source).into()]
            }
            Self::Owner { path, owner, me, data } => [
                format!(
                    "{} belongs to user {owner}, and this agent runs as user {me} (another user has run an agent here)",
                    path.display()
                ),
                format!("run: sudo chown -R {me} {}", data.display()),
            ],
            Self::Loose { path, mode, what, next } => {
                [format!("{} {what} (mode {mode:04o})", path.display()), next.clone()]
            }
            Self::Foreign { path, what, next } => [format!("{} {what}", path.display()), (*next).into()],
            Self::Corrupt { path, source } => {
                let [what, next] = source.what_and_next();
                [format!("the log in {} is damaged: {what}", path.display()), next]
            }
            Self::Log { path, source } => {
                let [what, next] = source.what_and_next();
                [format!("the log in {} cannot be opened: {what}", path.display()), next]
            }
            Self::Unrepairable { path, file, offset, what, first, last } => [
                format!(
                    "the log in {} is damaged, and no other member has a copy of it: {file} at byte {offset}: {what} \
                     (entries {first} to {last})",
                    path.display()
                ),
                "restore the directory from a backup, or discard the damaged entries with `quorate recover --data DIR`"
                    .into(),
            ],
            Self::Backup { path, why } => [
                format!("{} is not a usable backup: {why}", path.display()),
                "use another backup; `quorate backup` checks each one that it makes".into(),
            ],
            Self::StateLost { path, why } => [
                format!(
                    "no checkpoint in {} can be used ({why}), and the log entries needed to rebuild one were trimmed",
                    path.display()
                ),
                "restore the directory from a copy, or make a new one from a backup with `quorate restore`".into(),
            ],
            Self::Unresolved { name, why } => [
                format!("--advertise {name} does not resolve ({why})"),
                "correct it, or give an address that other agents can reach".into(),
            ],
            Self::Config(error) | Self::NoAddress(error) => error.what_and_next(),
            Self::Certs(error) => error.what_and_next(),
            Self::Enrolment { what, next, .. } => [what.clone(), next.clone()],
            Self::Key(why) => [
                format!("the node key cannot be used ({why})"),
                "restore it; or, if the other voters have a quorum, move the data directory away on this machine to join as a new node".into(),
            ],
            Self::Bind(error) => error.what_and_next(),
            Self::Listen { flag, addr, source } => [
                format!("{flag} {addr} cannot be used ({source})"),
                match source.kind() {
                    io::ErrorKind::AddrInUse => "stop the other program, or choose another port".into(),
                    io::ErrorKind::PermissionDenied => "choose a port above 1023, or allow this user lower ones".into(),
                    _ => format!("choose another {flag}"),
                },
            ],
            Self::Revoked { by } => [
                format!("the certificate of this agent was revoked (reported by {})", by.join(", ")),
                "to join again, move the data directory away on this machine and use a new token, or start it with a new certificate"
                    .into(),
            ],
            // The following variants define their own `Display` text, and have no separate hint.
            Self::Options(_) | Self::System { .. } | Self::Stopped(_) => [self.to_string(), String::new()],
        }
    }

    /// Returns the documented process exit code for this error, for example 78 if an operator must change something, or
    /// 1 if a restart may help.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::InUse { .. } => 75,
            Self::Corrupt { .. } | Self::Unrepairable { .. } | Self::StateLost { .. } | Self::Backup { .. } => 11,
            _ if self.is_passing() => 1,
            Self::Data { source, .. }
            | Self::Certs(CertsError::Io { source, .. })
            | Self::Bind(BindError::Io { source, .. } | BindError::Identity(CertsError::Io { source, .. })) => {
                if needs_operator(source) {
                    78
                } else {
                    1
                }
            }
            Self::Listen { source, .. } if source.kind() == io::ErrorKind::AddrInUse || needs_operator(source) => 78,
            Self::Listen { .. } | Self::Certs(CertsError::Entropy) => 1,
            Self::Certs(_) | Self::Options(_) | Self::Config(_) | Self::Bind(_) | Self::Foreign { .. } => 78,
            Self::Key(_)
            | Self::Enrolment { .. }
            | Self::Loose { .. }
            | Self::Owner { .. }
            | Self::Unresolved { .. }
            | Self::NoAddress(_)
            | Self::Revoked { .. }
            | Self::BeingRead { .. } => 78,
            Self::Log { .. } | Self::System { .. } | Self::Stopped(_) => 1,
        }
    }

    /// Returns whether the error is transient: an address not yet assigned to an interface, a name that does not
    /// resolve yet, a clock that is not set yet, a full disk, a tool that is reading the data directory, or a cluster
    /// that cannot issue a certificate yet.
    ///
    /// [`run`](super::run) waits and retries on such errors. A program that embeds an agent may start it again.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            Self::BeingRead { .. } | Self::Unresolved { .. } | Self::NoAddress(_) => true,
            Self::Certs(error) | Self::Bind(BindError::Identity(error)) => {
                matches!(error, CertsError::NotYetValid { .. } | CertsError::ClockNotSet { .. })
            }
            Self::Bind(BindError::NotOurs { .. }) => true,
            Self::Enrolment { is_temporary, .. } => *is_temporary,
            Self::Listen { source, .. } => source.kind() == io::ErrorKind::AddrNotAvailable,
            Self::Data { source, .. } | Self::Log { source: wal::Error::NotPrepared { source, .. }, .. } => {
                is_full(source)
            }
            _ => false,
        }
    }

    /// Converts an error from the write-ahead log at `path`.
    pub(crate) fn from_wal(path: &Path, source: wal::Error) -> Self {
        match source {
            wal::Error::Locked => Self::InUse { path: path.into() },
            wal::Error::Corrupt { .. } => Self::Corrupt { path: path.into(), source },
            wal::Error::Io { action, source, .. } => Self::Data { action, path: path.into(), source },
            source => Self::Log { path: path.into(), source },
        }
    }
}

/// The Unix error code for an unreadable sector.
const EIO: i32 = 5;

/// Returns the hint for an I/O error in the data directory.
fn next(source: &io::Error) -> &'static str {
    match source.kind() {
        // Typical when a systemd unit with `ProtectSystem=` is pointed at a different data directory.
        io::ErrorKind::ReadOnlyFilesystem => {
            "mount it writable; in a systemd unit with ProtectSystem=, add it to ReadWritePaths="
        }
        io::ErrorKind::PermissionDenied => {
            "check that the directory exists, is writable and belongs to this user, and that no ProtectHome= of systemd hides it"
        }
        _ if is_full(source) => "free some space on that disk",
        _ if source.raw_os_error() == Some(EIO) => "the disk is failing: see `dmesg`",
        _ => "check that the directory exists, is writable and belongs to this user",
    }
}

/// Returns whether the error is a full disk, an exceeded quota or a file size limit.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}

/// Returns whether an operator must fix the error, as with paths, owners and permissions. Other I/O errors may go away
/// on a retry.
pub fn needs_operator(error: &io::Error) -> bool {
    use io::ErrorKind::*;
    let kinds = [
        AlreadyExists,
        InvalidFilename,
        InvalidInput,
        IsADirectory,
        NotADirectory,
        NotFound,
        PermissionDenied,
        ReadOnlyFilesystem,
        Unsupported,
    ];
    kinds.contains(&error.kind())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(source: io::Error) -> Error {
        Error::Data { action: "open", path: "d".into(), source }
    }

    /// A supervisor restarts an agent unless the agent exits with code 75 or 78. Errors that a restart may fix must
    /// therefore not use those codes.
    #[test]
    fn only_errors_that_need_an_operator_exit_with_code_78() {
        let addr = "10.0.0.1:7373".parse().unwrap();
        let now = quorate_certs::Date::now();
        let clock = CertsError::NotYetValid { path: "cert.pem".into(), not_before: now, now };
        let transient = [
            Error::Bind(BindError::NotOurs { addr }),
            Error::Unresolved { name: "n1:7373".into(), why: "no such host".into() },
            Error::Certs(clock),
            Error::BeingRead { path: "d".into() },
            data(io::ErrorKind::StorageFull.into()),
            data(io::ErrorKind::QuotaExceeded.into()),
            data(io::ErrorKind::FileTooLarge.into()),
        ];
        for error in transient {
            assert!(error.is_passing() && error.exit_code() == 1, "{error}");
        }
        let retryable = [
            data(io::Error::other("Input/output error")),
            data(io::ErrorKind::TimedOut.into()),
            Error::Certs(CertsError::Io { path: "c".into(), doing: "read", source: io::Error::other("EIO") }),
            Error::Bind(BindError::Io { addr, source: io::Error::other("No buffer space available") }),
        ];
        for error in retryable {
            assert!(!error.is_passing() && error.exit_code() == 1, "{error}");
        }
        let operator_errors = [
            data(io::ErrorKind::PermissionDenied.into()),
            data(io::ErrorKind::ReadOnlyFilesystem.into()),
            data(io::ErrorKind::NotADirectory.into()),
            Error::Bind(BindError::Forbidden { addr }),
            Error::Bind(BindError::InUse { addr }),
            Error::Options("contradiction".into()),
        ];
        for error in operator_errors {
            assert!(!error.is_passing() && error.exit_code() == 78, "{error}");
        }
    }
}
