//! An interactive shell with job control on a pseudo-terminal.
#![cfg(target_os = "linux")]

use super::cluster::{Cluster, wait_until};
use super::program::Program;
use super::skip::skip;
use super::tested;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// An interactive `dash` session. Unlike `bash`, `dash` does not reset the terminal modes that a job leaves behind.
pub(crate) struct Session {
    script: Program,
    dir: PathBuf,
    /// Number of bytes of terminal output that earlier `expect` calls have consumed.
    seen: usize,
}

impl Session {
    /// Returns whether the programs that a session needs are installed. Calls [`skip`] if they are not.
    pub(crate) fn is_available() -> bool {
        let is_available = ["script", "dash"].iter().all(|tool| Command::new(tool).arg("--version").output().is_ok());
        if !is_available {
            skip("script and dash");
        }
        is_available
    }

    /// Starts the shell, whose prompt shows the last exit code. `$PROGRAM` is the `quorate` binary.
    #[track_caller]
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let dir = cluster.path("session");
        // An earlier session may have used it.
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).unwrap();
        let mut script = Command::new("script");
        // Reset the signal dispositions: the test runner may ignore signals, and its jobs would inherit that.
        let shell = "stty rows 24 cols 80; tty > tty; ulimit -c 0; PS1='exit=$?;' exec env --default-signal dash -i";
        script.args(["-qfec", shell, "/dev/null"]).current_dir(&dir).env_clear();
        script.envs(std::env::var_os("PATH").map(|path| ("PATH", path))).env("TERM", "xterm");
        script.env("PROGRAM", tested::program()).env("QUORATE_RUNTIME_DIR", cluster.path("run"));
        script.stdin(Stdio::piped()).stdout(File::create(dir.join("screen")).unwrap());
        let mut session = Self { script: Program::start(&mut script), dir, seen: 0 };
        session.expect("exit=0;");
        session
    }

    pub(crate) fn send(&mut self, keys: &str) {
        self.script.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, text: &str) {
        self.seen += wait_until(&format!("the terminal shows {text:?}"), || {
            let output = fs::read(self.dir.join("screen")).unwrap();
            output[self.seen..].windows(text.len()).position(|window| window == text.as_bytes())
        }) + text.len();
    }

    /// Returns the text that a full-screen program has drawn. Of the escape sequences, only cursor positions count.
    pub(crate) fn screen(&self) -> String {
        let output = String::from_utf8_lossy(&fs::read(self.dir.join("screen")).unwrap()).into_owned();
        let (mut cells, mut at) = (std::collections::BTreeMap::new(), (0, 0));
        for piece in output.split("\x1b[").skip(1) {
            let Some(end) = piece.find(|c: char| c.is_ascii_alphabetic()) else { continue };
            if let Some((row, column)) = piece[..end].split_once(';').filter(|_| piece[end..].starts_with('H')) {
                at = (row.parse::<u16>().unwrap(), column.parse::<u16>().unwrap());
            }
            for c in piece[end + 1..].chars() {
                cells.insert(at, c);
                at.1 += 1;
            }
        }
        let line = |row| (1..=200).map(|column| cells.get(&(row, column)).unwrap_or(&' ')).collect::<String>();
        (1..=24).map(|row| line(row).trim_end().to_owned()).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).unwrap().trim().to_owned()
    }
}
