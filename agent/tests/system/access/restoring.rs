//! Tests restores of a cluster with topics and its own authority, and the recovery of a log that lacks many changes.

use crate::access::commands::column;
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use quorate::access::{Grant, Owner, OwnerRole, Resource, Right};
use quorate::client::JoinTokenOptions;
use quorate_certs::Role;
use std::fs;
use std::path::Path;

/// More rows than one entry of a recovery imports.
const MANY_GRANTS: u32 = 260;

fn read_topic(cluster: &OwnCluster, via: &str, certs: &Path) -> Result<Vec<String>, i32> {
    let args = ["tail", "--topic", "orders", "--read", "linear", "--print", "%value,"];
    let output = cluster.run_via_as(via, certs, &args);
    if output.code == 0 { Ok(output.out.split_terminator(',').map(Into::into).collect()) } else { Err(output.code) }
}

#[test]
fn backup_of_all_logs_restores_with_the_same_a_new_or_an_outside_authority() {
    let mut cluster = OwnCluster::of(1);
    let login = |dir, name| cluster.login(dir, JoinTokenOptions::client(Owner::new(name, OwnerRole::Read)));
    let (member, late) = (login("member", "red/app"), login("late", "late"));
    cluster.retry_on("n1", &["topic", "create", "orders", "--shards", "1"]);
    for (stream, value) in [("red/a", "own"), ("blue/a", "foreign"), ("shared", "granted")] {
        cluster
            .retry_on("n1", &["append", value, "--topic", "orders", "--key", "k", "--stream", stream, "--id", value]);
    }
    cluster.retry_on("n1", &["grant", "red", "read", "--stream", "shared"]);
    cluster.retry_on("n1", &["autopilot", "config", "--set", "replace_urgent_after=45s"]);
    let (backup, old) = (cluster.path("backup").display().to_string(), cluster.data("n1").display().to_string());
    cluster.run(&["backup", &backup, "--timeout", "60s"]).ok();
    cluster.retry_on("n1", &["revoke", "late"]);
    cluster.kill("n1");
    let assert_rights = |cluster: &OwnCluster, via: &str, member: &Path, refused: &Path| {
        assert_eq!(wait_until("the topic serves", || read_topic(cluster, via, member).ok()), ["own", "granted"]);
        assert_eq!(read_topic(cluster, via, refused), Err(4));
    };

    assert_eq!(cluster.restore(&backup, "kept", &["--access-from", &old])["access"]["authority"], "kept");
    cluster.launch("kept", |cluster| cluster.agent("kept", &[])).unwrap();
    assert_rights(&cluster, "kept", &member, &late);
    cluster.kill("kept");

    assert_eq!(cluster.restore(&backup, "new", &[])["access"]["authority"], "new");
    cluster.launch("new", |cluster| cluster.agent("new", &[])).unwrap();
    assert_eq!(cluster.retry_on("new", &["autopilot", "config"])["settings"]["replace_urgent_after"], "45s");
    let token = cluster.retry_on("new", &["token", "create", "client", "red/app", "--role", "read"]);
    cluster.login_with(token["token"].as_str().unwrap(), &cluster.path("again")).ok();
    assert_rights(&cluster, "new", &cluster.path("again"), &member);
    cluster.kill("new");

    // The harness has an outside authority, of another cluster.
    let certs = cluster.certs("outside").display().to_string();
    let restored = cluster.restore(&backup, "outside", &["--certs", &certs, "--access-from", &old]);
    assert_eq!(
        (&restored["access"]["authority"], &restored["cluster"]),
        (&"outside".into(), &cluster.id().to_string().into())
    );
    assert!(!cluster.data("outside").join("ca.key").exists() && !cluster.identity_dir("outside").exists());
    cluster.start("outside", &[]);
    assert_rights(&cluster, "outside", &crate::harness::team_member::Member::new(&cluster, "red/app").certs, &member);
    let operator = cluster.client_certs("operator", Role::Admin);
    assert!(cluster.run_via_as("outside", &operator, &["ca", "show"]).one_error(10).contains("outside"));
}

#[test]
#[ignore = "commits 260 grants one after the other"]
fn recovery_imports_a_large_table_in_several_entries() {
    let mut cluster = OwnCluster::of(2);
    cluster.retry_on("n1", &["grant", "red", "read", "--lock", "removed"]);
    let log_id = cluster.status("n1").unwrap().log_id.unwrap();
    wait_until("the learner's log has the grant", || {
        let tail = cluster.run_via("n2", &["tail", "--read", "linear"]);
        (tail.code == 0).then_some(())
    });
    cluster.stop("n2");
    cluster.retry_on("n1", &["grant", "red", "read", "--lock", "removed", "--remove"]);
    let client = cluster.client("n1");
    let grants: Vec<_> =
        (0..MANY_GRANTS).map(|n| Grant::new("red", Right::Read, Resource::Lock, format!("{n:03}"))).collect();
    for grant in &grants {
        wait_until("the grant is added", || cluster.block_on(client.grant(grant)).ok());
    }
    cluster.retry_on("n1", &["revoke", "admin"]);
    cluster.stop("n1");

    // This is the directory of a holder that has received the table, but whose log is far behind.
    let data = cluster.data("n2");
    ["access", "ca.key"].iter().for_each(|file| _ = fs::copy(cluster.data("n1").join(file), data.join(file)).unwrap());
    let recovered =
        cluster.run(&["recover", "--data", data.to_str().unwrap(), "--confirm", &log_id, "--format", "json"]);
    assert_eq!(recovered.json()["access"]["authority"], "kept");
    // Without the file, the table can come only from the new entries.
    fs::remove_file(data.join("access")).unwrap();
    cluster.restart("n2", &[]);
    let listed = cluster.retry_on("n2", &["access", "list"]);
    assert_eq!(column(&listed["grants"], "prefix"), (0..MANY_GRANTS).map(|n| format!("{n:03}")).collect::<Vec<_>>());
    assert!(cluster.run_via("n2", &["tail"]).one_error(4).contains("revoked"));
}
