//! Runs a private PostgreSQL server in a temporary directory.
//!
//! The server listens on a loopback port, and trusts the user `postgres`. It is stopped and its directory is removed
//! however the test process ends.

// Each binary that includes this file uses a part of it.

use super::ports::ReservedPort;
use super::skip::skip;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_mins(2);

/// Waits until stdin closes, which also happens if the test process is killed. Then stops the server whose directory is
/// `$0`, and removes that directory.
const GUARD: &str = r#"
    read -r _
    tries=0
    while pid=$(head -n 1 "$0/data/postmaster.pid") && [ $((tries += 1)) -lt 100 ] && kill -QUIT "$pid"; do
        sleep 0.1
    done
    rm -rf "$0"
"#;

pub(crate) struct PostgresServer {
    programs: PathBuf,
    dir: PathBuf,
    /// The user and group that run the server, if this process is root. PostgreSQL refuses to run as root.
    owner: Option<(u32, u32)>,
    port: ReservedPort,
    postmaster: Option<Child>,
    guard: Child,
}

impl PostgresServer {
    /// Starts a server with the default settings. Calls [`skip`] and returns `None` if PostgreSQL is not installed.
    pub(crate) fn start() -> Option<Self> {
        Self::start_with(&[])
    }

    /// Like [`start`](Self::start), but first writes files into the data directory, such as `postgresql.auto.conf` or
    /// `pg_hba.conf`.
    pub(crate) fn start_with(files: &[(&str, &str)]) -> Option<Self> {
        let Some(programs) = find_programs() else {
            skip("PostgreSQL");
            return None;
        };
        // The path of a Unix socket must be short, and another user must be able to reach it.
        let dir = tempfile::Builder::new().prefix("quorate-postgres-").tempdir_in("/tmp").unwrap().keep();
        let mut guard = Command::new("sh");
        guard.args(["-c", GUARD]).arg(&dir).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let guard = guard.process_group(0).spawn().unwrap();
        let is_root = fs::metadata(&dir).unwrap().uid() == 0;
        let owner = is_root.then(|| user_ids("postgres").or_else(|| user_ids("nobody")).unwrap_or((65534, 65534)));
        let mut server = Self { programs, dir, owner, port: ReservedPort::new(), postmaster: None, guard };
        server.hand_over(&server.dir);
        let arguments = ["-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"];
        let output = server.command("initdb").args(arguments).output().unwrap();
        assert!(output.status.success(), "initdb failed: {}", String::from_utf8_lossy(&output.stderr));
        for (name, content) in files {
            let path = server.dir.join("data").join(name);
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            server.hand_over(&path);
        }
        server.launch();
        Some(server)
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.addr.port()
    }

    /// Returns the directory of the server's Unix socket.
    pub(crate) fn socket_dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the superuser's URL for `database`. The database `postgres` always exists.
    pub(crate) fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}", self.port())
    }

    /// Sends SIGKILL to the server and all of its processes. Does nothing if it is not running.
    pub(crate) fn kill(&mut self) {
        let Some(mut postmaster) = self.postmaster.take() else { return };
        // A stopped server neither starts nor reaps processes, so the ids of its children stay valid.
        signal("STOP", &[postmaster.id()]);
        signal("KILL", &children_of(postmaster.id()));
        let _ = fs::remove_file(self.pid_file());
        postmaster.kill().unwrap();
        postmaster.wait().unwrap();
    }

    /// Kills the server if it runs, starts it on the same port, and waits until it has recovered.
    pub(crate) fn restart(&mut self) {
        self.kill();
        self.launch();
    }

    /// Starts the server, and tries again while the port or the shared memory is in use.
    fn launch(&mut self) {
        let (started, log) = (Instant::now(), self.dir.join("log"));
        while !fs::read_to_string(self.pid_file()).is_ok_and(|text| text.lines().any(|line| line.trim() == "ready")) {
            assert!(started.elapsed() < START_TIMEOUT, "PostgreSQL did not start: {:?}", fs::read_to_string(&log));
            if self.postmaster.as_mut().is_none_or(|postmaster| postmaster.try_wait().unwrap().is_some()) {
                let mut command = self.command("postgres");
                command.args(["-D", "data", "-h", "127.0.0.1", "-p", &self.port().to_string(), "-k"]).arg(&self.dir);
                // Keep dynamic shared memory in the directory, so that SIGKILL leaves none behind.
                command.args(["-c", "dynamic_shared_memory_type=mmap"]).stderr(fs::File::create(&log).unwrap());
                self.postmaster = Some(command.stdout(Stdio::null()).spawn().unwrap());
            }
            sleep(Duration::from_millis(20));
        }
    }

    fn pid_file(&self) -> PathBuf {
        self.dir.join("data/postmaster.pid")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.env_clear().current_dir(&self.dir).stdin(Stdio::null());
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }

    fn hand_over(&self, path: &Path) {
        if let Some((user, group)) = self.owner {
            chown(path, Some(user), Some(group)).unwrap();
        }
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        // `wait` closes the guard's stdin.
        let _ = self.guard.wait();
        if let Some(mut postmaster) = self.postmaster.take() {
            let _ = postmaster.kill();
            let _ = postmaster.wait();
        }
    }
}

/// Returns the directory with `initdb` and `postgres`.
fn find_programs() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian =
        fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten().map(|entry| entry.path().join("bin"));
    let mut candidates = std::env::split_paths(&path).chain(["/usr/local/bin".into()]).chain(debian);
    candidates.find(|dir| dir.join("initdb").exists() && dir.join("postgres").exists())
}

fn user_ids(name: &str) -> Option<(u32, u32)> {
    let user = nix::unistd::User::from_name(name).ok()??;
    Some((user.uid.as_raw(), user.gid.as_raw()))
}

/// Returns the children of a process. Without `/proc` it finds none, and they exit when they notice the server's death.
fn children_of(parent: u32) -> Vec<u32> {
    let child = |entry: fs::DirEntry| {
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let is_child = stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse() == Ok(parent);
        entry.file_name().to_str()?.parse().ok().filter(|_| is_child)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}

fn signal(name: &str, pids: &[u32]) {
    let mut command = Command::new("sh");
    command.args(["-c", r#"kill -s "$0" "$@""#, name]).args(pids.iter().map(u32::to_string));
    command.stderr(Stdio::null()).status().unwrap();
}
