//! Runs PgBouncer in front of a test's database.

use crate::harness::cluster::wait_until;
use crate::harness::database::Db;
use crate::harness::program::Program;
use crate::harness::skip::skip;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

pub(crate) struct PgBouncer {
    /// The database, as reached through the pooler.
    pub(crate) db: Db,
    _program: Program,
    _dir: TempDir,
}

impl PgBouncer {
    /// Starts a pooler with further `settings`. Calls [`skip`] and returns `None` if it is not installed.
    pub(crate) fn to(db: &Db, settings: &str) -> Option<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates =
            std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]).map(|it| it.join("pgbouncer"));
        let Some(binary) = candidates.find(|path| path.exists()) else {
            skip("pgbouncer");
            return None;
        };
        let upstream = db.url().split([':', '/']).nth(4).unwrap();
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(dir.path().join("users"), "\"postgres\" \"\"").unwrap();
        // Another process may take the port first.
        let (program, db) = wait_until("PgBouncer has started", || {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let config = format!(
                "[databases]\n* = host=127.0.0.1 port={upstream}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
                 unix_socket_dir =\nauth_type = trust\nauth_file = users\n{settings}\n"
            );
            fs::write(dir.path().join("config"), config).unwrap();
            let mut command = Command::new(&binary);
            command.arg("config").current_dir(dir.path()).stderr(Stdio::null());
            // It refuses to run as root.
            if rustix::process::getuid().is_root() {
                command.uid(65534).gid(65534);
            }
            let program = Program::start(&mut command);
            let pooled = Db::Postgres(db.url().replace(&format!(":{upstream}/"), &format!(":{port}/")));
            let is_ready = wait_until("PgBouncer serves or exits", || {
                program.try_wait().map(|_| false).or_else(|| pooled.connect().ok().map(|_| true))
            });
            is_ready.then_some((program, pooled))
        });
        Some(Self { db, _program: program, _dir: dir })
    }
}
