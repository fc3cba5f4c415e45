//! Tests file permissions and ownership as volume managers, service managers and administrators set them.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::{Program, copy_executable};
use crate::harness::skip::skip;
use crate::harness::tested;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn descendants(dir: &Path) -> Vec<PathBuf> {
    let inside = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    inside
        .flat_map(|path| if path.is_dir() { [vec![path.clone()], descendants(&path)].concat() } else { vec![path] })
        .collect()
}

/// With `fsGroup`, Kubernetes makes every file of a volume group-accessible each time a pod starts. The agent removes
/// the group permissions from its data directory and starts normally.
#[test]
fn agent_removes_group_permissions_from_data_directory_and_starts() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    assert_eq!(cluster.run_via("n1", &["append", "before"]).ok(), "0\n");
    cluster.stop("n1");
    let data = cluster.data("n1");
    for path in descendants(&data).into_iter().chain([data.clone()]) {
        chmod(&path, if path.is_dir() { 0o2770 } else { 0o660 });
    }
    cluster.start("n1", &[]);
    cluster.wait_log("n1", &[" WARN ", "removed the permissions of other users", "node.key (0660)"]);
    cluster.wait_group(1, 0);
    assert_eq!(cluster.run_via("n1", &["append", "after"]).ok(), "1\n");
    for path in [data.clone(), data.join("node.key"), data.join("log")] {
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0, "{}", path.display());
    }
}

/// A `--dev` agent creates its directories with private permissions under any umask, so it logs no warning.
#[test]
fn dev_agent_creates_private_directory_under_any_umask() {
    let mut cluster = Cluster::new();
    for umask in ["022", "000", "077"] {
        let agent = cluster.command(&["agent", "--dev", "--name", "a", "--bind", "127.0.0.1:0"]);
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &format!("umask {umask}; exec \"$0\" \"$@\"")])
            .arg(agent.get_program())
            .args(agent.get_args());
        crate::harness::environment::copy(&agent, &mut shell);
        cluster.spawn("a", shell).unwrap();
        cluster.stop("a");
        assert!(!cluster.log("a").contains("WARN"), "umask {umask}: {}", cluster.log("a"));
    }
}

const SERVICE_UID: u32 = 12_345;
const OTHER_UID: u32 = 23_456;

/// The agent runs as a dedicated user. Root can query it, and another user gets an error with the `sudo` command that
/// would work.
#[test]
fn root_can_query_agent_running_as_another_user() {
    if !rustix::process::geteuid().is_root() {
        return skip("root");
    }
    let cluster = Cluster::new();
    // Copy the binary, because other users may be unable to access the build directory.
    let program = cluster.path("quorate");
    copy_executable(Path::new(tested::program()), &program);
    chmod(program.parent().unwrap(), 0o755);
    let (run, data) = (cluster.path("run"), cluster.path("service"));
    for dir in [&run, &data] {
        fs::create_dir_all(dir).unwrap();
        chmod(dir, 0o700);
        chown(dir, Some(SERVICE_UID), Some(SERVICE_UID)).unwrap();
    }
    let command = |user: u32, args: &[&str]| {
        let mut command = Command::new(&program);
        command.args(args).env("QUORATE_RUNTIME_DIR", &run).env("XDG_DATA_HOME", &data).stdin(Stdio::null());
        command.current_dir("/").uid(user).gid(user);
        command
    };
    let name = data.join("log");
    let arguments = ["agent", "--dev", "--name", "a", "--bind", "127.0.0.1:0", "--data", data.to_str().unwrap()];
    let agent = Program::start(command(SERVICE_UID, &arguments).stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the agent has a descriptor", || {
        (name.is_dir() && fs::read_dir(&run).unwrap().count() > 0).then_some(())
    });

    let by_root = CommandOutput::run(&mut command(0, &["members", "--wait", "leader", "--timeout", "50s"]));
    let by_other_user = CommandOutput::run(&mut command(OTHER_UID, &["members"]));
    drop(agent);
    // Simulate the ownership that a manual `sudo quorate agent` leaves behind.
    chown(data.join("log"), Some(0), Some(0)).unwrap();
    let after_root = CommandOutput::run(&mut command(SERVICE_UID, &[&arguments[..], &["--log", "error"]].concat()));
    assert!(by_root.ok().contains("a "), "{}", by_root.out);
    assert!(by_other_user.one_error(3).contains("sudo -u '#12345'"), "{}", by_other_user.err);
    let line = after_root.err.lines().last().unwrap_or_default();
    assert!(after_root.code == 78 && line.contains("chown -R 12345"), "{}", after_root.err);
}
