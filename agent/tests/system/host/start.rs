//! Tests startup errors. Each is one line that states what failed, why, and what to do.

use crate::harness::child::listening_addr;
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::harness::output::CommandOutput;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::time::Instant;

fn assert_start_fails(cluster: &Cluster, bind: &str, more: &[&str], code: i32, parts: &[&str]) {
    let args = [&["--log", "error"][..], more].concat();
    let output = CommandOutput::run(&mut cluster.agent_command("n1", bind, &args));
    let line = output.one_error(code);
    assert!(parts.iter().all(|part| line.contains(part)), "{parts:?}: {line}");
}

/// A port in use, an unwritable data directory, and missing, invalid or group-readable key files each fail with one
/// error line, and leave no files behind.
#[test]
fn unusable_port_data_directory_or_key_file_fails_startup_with_one_error_line() {
    let cluster = Cluster::new();
    fs::create_dir_all(cluster.path("data")).unwrap();
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    assert_start_fails(&cluster, &format!("127.0.0.1:{port}"), &["--bootstrap"], 78, &[&port, "in use", "--bind"]);

    // Put a file in place of the directory, which simulates an unwritable directory even for root.
    fs::remove_dir_all(cluster.data("n1")).unwrap();
    fs::write(cluster.data("n1"), "").unwrap();
    assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &[&cluster.data("n1").display().to_string(), "writable"]);
    fs::remove_file(cluster.data("n1")).unwrap();
    fs::create_dir(cluster.data("n1")).unwrap();
    fs::write(cluster.data("n1").join("log"), "").unwrap();
    assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &["log"]);
    fs::remove_dir_all(cluster.data("n1")).unwrap();

    for (file, why) in [("key.pem", "missing"), ("cert.pem", "missing"), ("ca.pem", "missing")] {
        let path = cluster.certs("n1").join(file);
        let moved = cluster.path("aside");
        fs::rename(&path, &moved).unwrap();
        assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &[file, why]);
        fs::write(&path, "junk").unwrap();
        chmod(&path, 0o600);
        assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &[file]);
        fs::rename(&moved, &path).unwrap();
    }
    chmod(&cluster.certs("n1").join("key.pem"), 0o640);
    assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &["key.pem", "can be read by other users", "chmod 600"]);
    assert!(!cluster.data("n1").exists(), "nothing was written");
}

fn chmod(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// The agent rejects a data directory that belongs to another cluster, has a missing or invalid node key, or has
/// corruption in the middle of its log. The error names the affected file.
#[test]
fn data_directory_is_rejected_if_from_other_cluster_without_node_key_or_corrupt() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    for i in 0..20 {
        assert_eq!(cluster.run_via("n1", &["append", &format!("record {i}")]).code, 0);
    }
    cluster.stop("n1");
    let data = cluster.data("n1");

    let other_cluster = Cluster::new();
    let mut foreign = other_cluster.command(&["agent", "--bind", "127.0.0.1:0", "--log", "error"]);
    foreign.arg("--certs").arg(other_cluster.certs("n1")).arg("--data").arg(&data);
    let output = CommandOutput::run(&mut foreign);
    let line = output.one_error(78);
    assert!(line.contains(&cluster.id().to_string()) && line.contains(&other_cluster.id().to_string()), "{line}");

    // Remove both the node key and its backup copy, because the agent restores a missing one from the other.
    let (key, moved) = (data.join("node.key"), cluster.path("aside.key"));
    fs::rename(&key, &moved).unwrap();
    fs::remove_file(data.join("node.key.copy")).unwrap();
    assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &["node.key", "missing", "restore"]);
    fs::write(&key, "junk").unwrap();
    assert_start_fails(&cluster, "127.0.0.1:0", &[], 78, &["node key"]);
    fs::rename(&moved, &key).unwrap();

    // Corrupt a byte in the middle of data that was synced long ago.
    // Preallocated files have the same size, so only its content identifies the segment.
    let find_record = |path: std::path::PathBuf| {
        let bytes = fs::read(&path).unwrap();
        memchr::memmem::find(&bytes, b"record 3").map(|at| (path, bytes, at))
    };
    let mut files = fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let (segment, mut bytes, at) = files.find_map(find_record).unwrap();
    bytes[at] ^= 0x40;
    fs::write(&segment, &bytes).unwrap();
    let file = segment.file_name().unwrap().to_str().unwrap();
    assert_start_fails(&cluster, "127.0.0.1:0", &[], 11, &[file, "at byte", "restore"]);
    bytes[at] ^= 0x40;
    fs::write(&segment, &bytes).unwrap();

    // With everything restored, the agent starts normally.
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    assert_eq!(cluster.run_via("n1", &["append", "after"]).ok(), "20\n");
}

/// The agent applies the settings in its configuration file and rereads it on SIGHUP. An error in the file is reported
/// with its line and the closest valid key.
#[test]
fn config_file_is_applied_and_reloaded_on_sighup() {
    let mut cluster = Cluster::new();
    let file = cluster.path("q.toml");
    fs::write(&file, "bootstrap = true\nlog = \"warn\"\n[tags]\nrack = \"r1\"\n").unwrap();
    cluster.start("n1", &["--config", file.to_str().unwrap()]);
    cluster.wait_group(1, 0);
    assert_eq!(cluster.log("n1"), "", "only warnings are logged, and there is none");
    assert_eq!(cluster.members("n1").unwrap()[0].tags["rack"], "r1");

    // SIGHUP reloads the log level. An invalid file changes nothing.
    fs::write(&file, "bootstrap = true\nlog = \"info\"\n").unwrap();
    cluster.signal("n1", "HUP");
    cluster.wait_log("n1", &["SIGHUP", "log level changes from warn to info"]);
    fs::write(&file, "bootstrap = true\nlogg = \"info\"\n").unwrap();
    cluster.signal("n1", "HUP");
    cluster.wait_log("n1", &["SIGHUP", "the agent keeps the old one", "line 2", "did you mean log?"]);
    assert_eq!(cluster.run_via("n1", &["status", "--check"]).code, 0);
}

/// The agent notifies a service manager when it is ready and when it stops, through a socket path or an abstract socket
/// name. With `--log-format json`, each log line is one object that names the agent.
#[cfg(target_os = "linux")]
#[test]
fn agent_notifies_service_manager_of_ready_and_stopping() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let cluster = Cluster::new();
    let path = cluster.path("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    assert_notifies(cluster, &manager, path.to_str().unwrap());
    let name = format!("quorate-process-{}", std::process::id());
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    assert_notifies(Cluster::new(), &manager, &format!("@{name}"));
}

#[cfg(target_os = "linux")]
fn assert_notifies(mut cluster: Cluster, manager: &std::os::unix::net::UnixDatagram, socket: &str) {
    manager.set_read_timeout(Some(crate::harness::cluster::WAIT_TIMEOUT)).unwrap();
    let receive = || {
        let mut bytes = [0; 1024];
        let len = manager.recv(&mut bytes).unwrap();
        String::from_utf8(bytes[..len].to_vec()).unwrap()
    };
    let mut command = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap", "--log-format", "json"]);
    command.env("NOTIFY_SOCKET", socket);
    cluster.spawn("n1", command).unwrap();
    let ready = receive();
    assert!(ready.contains("READY=1") && ready.contains(&cluster.addr("n1").to_string()), "{ready:?}");
    cluster.stop("n1");
    assert!(receive().contains("STOPPING=1"));
    let log = cluster.log("n1");
    assert!(!log.is_empty());
    for line in log.lines() {
        let event: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(event["level"].is_string() && event["message"].is_string() && event["timestamp"].is_string(), "{line}");
        assert_eq!(event["agent"], "n1", "{line}");
        if event["message"].as_str().unwrap().contains("listens on") {
            let addr = cluster.addr("n1").to_string();
            assert!(event["addr"] == addr && event["node"].is_string() && event["cluster"].is_string(), "{line}");
        }
        if event["message"].as_str().unwrap().contains("leads in term") {
            assert!(event["leader"] == "n1" && event["term"].is_u64(), "{line}");
        }
    }
}

/// A development agent deletes its data directory when it ends, so its threads must have stopped by then.
#[test]
fn dev_agent_that_is_stopped_just_before_it_is_ready_exits_cleanly() {
    let mut cluster = Cluster::new();
    for _ in 0..30 {
        let command = cluster.command(&["agent", "--dev", "--name", "a", "--bind", "127.0.0.1:0"]);
        cluster.spawn_without_waiting("a", command);
        let pid = cluster.pid("a");
        let began = Instant::now();
        // A pause between the polls would miss the moment.
        while listening_addr(&cluster.path("run"), pid).is_none() {
            assert!(began.elapsed() < WAIT_TIMEOUT, "the agent does not listen");
        }
        kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::TERM).unwrap();
        assert_eq!(cluster.wait_exit("a"), 0);
        let log = cluster.log("a");
        assert!(!log.contains("ERROR") && !log.contains("WARN"), "{log}");
    }
}
