//! Tests that tokens in files, and ports without an address, are private.
#![cfg(unix)]

use crate::harness::cluster::{Cluster, wait_until};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn token_files_and_bare_ports_are_private() {
    let mut cluster = Cluster::new();
    let print_into = |cluster: &Cluster, name: &str, args: &[&str]| {
        let (path, file) = (cluster.path(name), File::create(cluster.path(name)).unwrap());
        set_mode(&path, 0o664);
        assert!(cluster.command(args).stdout(file).status().unwrap().success());
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{args:?}");
        path
    };
    let token = print_into(&cluster, "token", &["token", "generate"]);
    let mut agent = cluster.command(&["agent", "--name", "n1", "--expect", "1", "--http", "0", "--dns", "0"]);
    agent.args(["--bind", &cluster.reserve_addr().to_string()]);
    agent.arg("--data").arg(cluster.data("n1")).arg("--token-file").arg(&token);
    cluster.spawn("n1", agent).unwrap();
    cluster.run(&["members", "--wait", "leader", "--timeout", "60s"]).ok();
    for port in ["metrics", "DNS"] {
        cluster.wait_log("n1", &[port, "127.0.0.1:"]);
    }
    wait_until("the cluster creates tokens", || (cluster.run(&["token", "create", "agent"]).code == 0).then_some(()));
    print_into(&cluster, "join", &["token", "create", "agent", "--format", "json"]);
    print_into(&cluster, "api", &["token", "create", "api", "app", "--role", "read"]);

    let is_reported = || cluster.run(&["doctor"]).out.contains("E0194");
    set_mode(&cluster.path(""), 0o755);
    assert!(!is_reported());
    set_mode(&token, 0o644);
    let is_reachable = token.ancestors().skip(1).all(|dir| dir.metadata().unwrap().permissions().mode() & 1 == 1);
    assert_eq!(is_reported(), is_reachable);
    set_mode(&cluster.path(""), 0o700);
    assert!(!is_reported(), "nobody else can enter the directory");
}
