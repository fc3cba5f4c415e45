//! Tests `quorate top` on a pseudo-terminal, under a shell with job control.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::terminal::Session;
use std::fs;
use std::process::Command;

const ENTER: &str = "\x1b[?1049h";
/// The escape sequence that leaves the alternate screen and shows the cursor.
const LEAVE: &str = "\x1b[?1049l\x1b[?25h";

impl Session {
    fn modes(&self) -> String {
        let output = Command::new("stty").args(["-g", "-F", &self.read("tty")]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Types `command` and waits until `top` has drawn a complete frame.
    #[track_caller]
    fn show(&mut self, command: &str) {
        self.send(command);
        self.expect(ENTER);
        self.expect("AGENT");
    }

    #[track_caller]
    fn start_top(&mut self) {
        self.show("sh -c 'echo $$ > pid; exec \"$PROGRAM\" top'\n");
    }

    fn signal(&self, signal: &str) {
        assert!(Command::new("kill").args(["-s", signal, &self.read("pid")]).status().unwrap().success());
    }

    /// Waits until `top` has left the alternate screen and the shell prints `prompt`, which contains the exit code.
    /// Asserts that the terminal modes equal `modes`.
    #[track_caller]
    fn expect_restored(&mut self, modes: &str, prompt: &str) {
        self.expect(LEAVE);
        self.expect(prompt);
        assert_eq!(self.modes(), modes, "{prompt}");
    }
}

#[test]
fn top_restores_terminal_on_exit_and_suspend() {
    if !Session::is_available() {
        return;
    }
    let mut cluster = Cluster::new();
    let mut agent = cluster.command(&["agent", "--dev", "--name", "d", "--bind", "127.0.0.1:0"]);
    agent.arg("--data").arg(cluster.data("d"));
    cluster.spawn("d", agent).unwrap();

    let mut session = Session::start(&cluster);
    let modes = session.modes();

    for (signal, number) in [("TERM", 15), ("HUP", 1), ("QUIT", 3), ("ALRM", 14)] {
        session.start_top();
        assert_ne!(session.modes(), modes);
        session.signal(signal);
        session.expect_restored(&modes, &format!("exit={};", 128 + number));
    }

    session.start_top();
    session.send("\x1a");
    session.expect_restored(&modes, "exit=");
    session.show("fg\n");
    session.signal("TSTP");
    session.expect_restored(&modes, "exit=");
    session.send("bg\n");
    session.expect("exit=0;");
    assert_eq!(session.modes(), modes);
    session.show("fg\n");
    assert_ne!(session.modes(), modes);
    session.send("q");
    session.expect_restored(&modes, "exit=0;");

    // `kill %1` sends SIGTERM and SIGCONT. A suspended `top` must exit on these signals, although it does not own the
    // terminal.
    session.start_top();
    session.send("\x1a");
    session.expect_restored(&modes, "exit=");
    session.signal("TERM");
    session.signal("CONT");
    let stat = format!("/proc/{}/stat", session.read("pid"));
    wait_until("top has ended", || fs::read_to_string(&stat).ok().is_none_or(|it| it.contains(") Z ")).then_some(()));
    assert_eq!(session.modes(), modes);
}
