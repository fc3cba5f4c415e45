//! Tests that `doctor` diagnoses problems created with real processes: clock skew, read-only disks, repeated elections,
//! and agents left drained after maintenance.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::harness::small_disk::{self, SmallDisk};
use crate::support::doctor_report::{DOCTOR_TIMEOUT, finding, json, wait_any_finding, wait_first_finding};
use crate::support::shim;
use serde_json::Value;
use std::fs;
use std::process::{Command, Stdio};

fn run_doctor(cluster: &Cluster, name: &str) -> (i32, Value) {
    let output = cluster.run_via(name, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
    (output.code, json(&output))
}

/// C source of an `LD_PRELOAD` shim that advances the wall clock by the number of seconds in the file `$AHEAD`.
pub(crate) const CLOCK_SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static long ahead(void) {
    char text[32] = {0};
    const char *path = getenv("AHEAD");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0) return 0;
    ssize_t len = read(fd, text, sizeof text - 1);
    close(fd);
    return len > 0 ? atol(text) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int (*real)(clockid_t, struct timespec *) = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int ended = real(clock, now);
    if (ended == 0 && clock == CLOCK_REALTIME) now->tv_sec += ahead();
    return ended;
}
"#;

/// One agent's clock is two minutes ahead. On every agent, `doctor` reports that clock as the problem. After the clock
/// is corrected in one step, `doctor` reports the jump.
#[test]
fn doctor_reports_clock_skew_and_clock_jump() {
    let mut cluster = Cluster::of(2);
    let Some(shim) = shim::compile(&cluster, CLOCK_SHIM) else { return };
    let (seed, ahead) = (cluster.addr("n1").to_string(), cluster.path("ahead"));
    fs::write(&ahead, "150").unwrap();
    let mut command = cluster.agent_command("n3", "127.0.0.1:0", &["--join", &seed]);
    command.env("LD_PRELOAD", &shim).env("AHEAD", &ahead);
    cluster.spawn("n3", command).unwrap();
    for name in ["n3", "n1", "n2"] {
        let report = wait_first_finding(|| run_doctor(&cluster, name), 9, "E0140", &["is compared with"]);
        let first = &report["findings"][0];
        assert!(first["about"] == "n3" && first["title"].as_str().unwrap().contains("2 min ahead"), "{report}");
        assert!(first["next"].to_string().contains("NTP"), "{report}");
    }
    fs::write(&ahead, "0").unwrap();
    for name in ["n3", "n1"] {
        let jump_finding = wait_any_finding(|| run_doctor(&cluster, name), 9, "E0141", &["was set back by"]);
        assert_eq!(jump_finding["about"], "n3");
    }
    wait_until("the clock is right", || finding(&run_doctor(&cluster, "n1").1, "E0140").is_none().then_some(()));
}

/// On a read-only file system, the agent refuses to start and reports why. `doctor` reports the same cause, ahead of
/// the finding that no agent is running. Once the file system is writable, the agent starts.
#[test]
fn doctor_reports_read_only_file_system() {
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    small_disk::start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    cluster.run_via("n1", &["append", "while it is well"]).ok();
    // Stop the agent first, because `mount` refuses to remount read-only while files are open for writing. (On a real
    // failing disk, the kernel does so regardless.)
    cluster.stop("n1");
    disk.remount("ro");
    let bind = cluster.addr("n1").to_string();
    let agent = disk.inside(&cluster.agent_command("n1", &bind, &[]));
    assert_eq!(cluster.spawn("n1", agent), Err(78));
    let output = cluster.log("n1").lines().last().unwrap_or_default().to_owned();
    assert!(output.contains("Read-only file system") && output.contains("; "), "{output}");
    let data = cluster.data("n1");
    let diagnose = || {
        let mut command = cluster.command(&["doctor", "--format", "json", "--data", data.to_str().unwrap()]);
        command.arg("--certs").arg(cluster.certs("n1"));
        let mut inside = disk.inside(&command);
        let output = crate::harness::output::CommandOutput::run(&mut inside);
        (output.code, json(&output))
    };
    let report = wait_first_finding(diagnose, 9, "E0121", &["reports a read-only file system"]);
    assert!(report["findings"][0]["next"].to_string().contains("remount,rw"), "{report}");
    assert_eq!(report["findings"][1]["code"], "E0150", "{report}");
    disk.remount("rw");
    small_disk::start(&mut cluster, &disk, "n1", &bind, &[]);
    wait_until("no problem was found", || (run_doctor(&cluster, "n1").0 == 0).then_some(()));
}

/// Each leader in turn is paused briefly, causing repeated elections. `doctor` reports how many there were and which
/// agent started them.
#[test]
fn doctor_reports_repeated_elections() {
    let cluster = Cluster::of(3);
    let mut terms = Vec::new();
    while terms.len() < 7 {
        let leader = cluster.leader();
        let other = cluster.other_than(&leader);
        cluster.pause(&leader);
        let next = cluster.wait_status(&other, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != leader));
        cluster.signal(&leader, "CONT");
        terms.push(next.term);
    }
    let leader = cluster.leader();
    for name in [leader.clone(), cluster.other_than(&leader)] {
        let report =
            wait_first_finding(|| run_doctor(&cluster, &name), 9, "E0133", &["in the last minute", "begun by n"]);
        let first = &report["findings"][0];
        assert!(first["next"][0].as_str().unwrap().contains("quorate doctor --agent n"), "{report}");
    }
}

/// `doctor` does not count leadership transfers by an operator, as in a rolling restart, as repeated elections. It
/// reports them as frequent handovers, and so does `status`.
#[test]
fn doctor_does_not_count_leadership_transfers_as_elections() {
    let cluster = Cluster::of(3);
    for _ in 0..7 {
        let leader = cluster.leader();
        let successor = cluster.other_than(&leader);
        wait_until("it is handed over", || {
            (cluster.run_via(&leader, &["transfer", &successor]).code == 0).then_some(())
        });
    }
    for name in ["n1", "n2", "n3"] {
        let (_, report) = run_doctor(&cluster, name);
        assert!(finding(&report, "E0133").is_none(), "{report}");
    }
    // On a busy machine, the handovers so far may have taken over a minute.
    wait_until("the handovers are reported", || {
        cluster.run_via("n1", &["transfer"]);
        let status = cluster.run_via("n1", &["status", "--check"]);
        let is_reported = status.code == 9 && status.out.contains("E0153");
        (is_reported && finding(&run_doctor(&cluster, "n1").1, "E0153").is_some()).then_some(())
    });
}

/// `doctor --data` runs continuously while the agent is restarted repeatedly. No start fails, and no run modifies the
/// directory or reports it as corrupt.
#[test]
fn concurrent_doctor_on_data_directory_never_blocks_agent_start() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    for i in 0..20 {
        cluster.run_via("n1", &["append", &format!("value {i}")]).ok();
    }
    let (data, certs) = (cluster.data("n1"), cluster.certs("n1"));
    let out = cluster.path("looks");
    let report_file = fs::File::create(&out).unwrap();
    let spawn_doctor_loop = |_| {
        let script = "while :; do \"$0\" doctor --format json --data \"$1\" --certs \"$2\"; done";
        let mut command = cluster.command(&[]);
        let program = command.get_program().to_owned();
        let envs: Vec<_> = command.get_envs().filter_map(|(k, v)| Some((k.to_owned(), v?.to_owned()))).collect();
        command = Command::new("sh");
        command.args(["-c", script]).arg(program).arg(&data).arg(&certs).envs(envs);
        Program::start(command.stdin(Stdio::null()).stdout(report_file.try_clone().unwrap()).stderr(Stdio::null()))
    };
    let doctor_loops: Vec<_> = (0..3).map(spawn_doctor_loop).collect();
    let read_reports = || -> Vec<Value> {
        fs::read_to_string(&out).unwrap().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    };
    for restarts in 1..=8 {
        cluster.kill("n1");
        cluster.restart("n1", &[]);
        cluster.run_via("n1", &["append", "again"]).ok();
        // A run of `doctor` can take longer than several restarts.
        wait_until("doctor keeps pace with the restarts", || (read_reports().len() > restarts).then_some(()));
    }
    drop(doctor_loops);
    let reports = read_reports();
    let codes = reports.iter().flat_map(|a| a["findings"].as_array().unwrap().iter().map(|f| f["code"].to_string()));
    let wrong: Vec<_> =
        codes.filter(|code| ["E0123", "E0124", "E0126", "E0127", "E0128"].iter().any(|w| code.contains(w))).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
    println!("figure: {} looks while an agent was started 8 times", reports.len());
}

/// A drained agent stays drained after a restart. Half a minute after the restart, `doctor` warns about this on every
/// agent and gives the command that undoes the drain. Before the restart it does not warn, because maintenance is still
/// in progress.
#[test]
fn doctor_warns_about_agent_left_drained_after_restart() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let drained = cluster.other_than(&leader);
    cluster.run_via(&leader, &["drain", &drained]).ok();
    assert!(finding(&run_doctor(&cluster, &leader).1, "E0162").is_none(), "the drain is still in progress");
    cluster.stop(&drained);
    let is_gone = |all: &[quorate::client::Member]| all.iter().any(|m| m.name == drained && m.state == "failed");
    cluster.wait_member(&leader, "it as gone", is_gone);
    cluster.restart(&drained, &[]);
    for name in [&leader, &drained] {
        let report = wait_first_finding(|| run_doctor(&cluster, name), 9, "E0162", &["started again"]);
        let first = &report["findings"][0];
        assert_eq!((&first["about"], first["severity"].as_str()), (&Value::String(drained.clone()), Some("warning")));
        assert_eq!(
            first["next"][0],
            format!("if the work on its machine is finished: `quorate drain --undo {drained}`")
        );
    }
    cluster.run_via(&leader, &["drain", "--undo", &drained]).ok();
    wait_until("no problem was found", || (run_doctor(&cluster, &leader).0 == 0).then_some(()));
}
