//! Tests that backups, recovery and state transfer keep machines and pins, and that export and import damage neither.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::machines::{add, diverge, info, open, rows, total};
use quorate::client::Client;
use quorate::record::Record;
use serde_json::json;
use std::fs;

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.path(name).to_str().unwrap().to_owned()
}

/// Creates the machine `ledger` with the total 10 and the pin `view/v`, and trims the log up to the machine's pin. The
/// first three commands are then only in a snapshot.
fn fill_and_trim(cluster: &Cluster, client: &Client) {
    let replica = open(cluster, client, "ledger");
    add(cluster, &replica, [1, 2, 3]);
    // A snapshot resumes at the first event that the replica has not read back, which can lag behind `flush`.
    wait_until("a snapshot covers the commands", || {
        cluster.block_on(replica.snapshot()).unwrap();
        (info(cluster, client, "ledger").pin >= 3).then_some(())
    });
    add(cluster, &replica, [4]);
    let pin = info(cluster, client, "ledger").pin;
    cluster.block_on(client.pin("view/v", pin + 1)).unwrap();
    assert!(pin >= 3);
    cluster.run_via("n1", &["log", "trim", "--before", &pin.to_string()]).ok();
    cluster.wait_status("n1", "the trim", |status| status.first == pin);
}

/// Adds the members `n2` and `n3` to the agent `first`, and makes `n2` the leader, so that it answers from the state
/// that it has copied.
fn hand_over(cluster: &mut Cluster, first: &str) -> Client {
    let seed = cluster.addr(first).to_string();
    for name in ["n2", "n3"] {
        cluster.start(name, &["--join", &seed]);
    }
    cluster.wait_log("n2", &["took the state after entry"]);
    cluster.wait_group(3, 0);
    wait_until("n2 leads", || {
        cluster.run_via(first, &["transfer", "n2"]);
        (cluster.leader() == "n2").then_some(())
    });
    cluster.client("n2")
}

#[test]
fn restore_of_a_trimmed_log_gives_the_machines_and_pins_of_its_last_file() {
    let mut cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let [full, incremental] = ["full", "incremental"].map(|name| path(&cluster, name));
    fill_and_trim(&cluster, &client);
    cluster.run_via("n1", &["backup", &full]).ok();
    let at_full = rows(&cluster, &client);

    let replica = open(&cluster, &client, "ledger");
    cluster.block_on(replica.snapshot()).unwrap();
    add(&cluster, &replica, [5]);
    add(&cluster, &open(&cluster, &client, "later"), [9]);
    diverge(&cluster, &client, "later");
    cluster.block_on(client.unpin("view/v")).unwrap();
    cluster.run_via("n1", &["backup", &incremental, "--since", &full]).ok();
    let at_incremental = rows(&cluster, &client);
    add(&cluster, &replica, [100]);
    drop(replica);
    cluster.stop("n1");
    cluster.run(&["backup", "--verify", &full, &incremental]).ok();
    // Released programs read only format version 1, and would drop the machines of such a file.
    for file in [&full, &incremental] {
        assert_eq!(fs::read(file).unwrap()[8..12], 2_u32.to_le_bytes());
    }

    let data = path(&cluster, "earlier");
    let restored = cluster.run(&["restore", &full, "--data", &data, "--format", "json"]).json();
    assert_eq!((&restored["machines"], &restored["pins"]), (&json!(1), &json!(1)));
    cluster.start_as("earlier", "n1", data.as_ref(), "127.0.0.1:0", &[]);
    let client = cluster.client("earlier");
    assert_eq!(rows(&cluster, &client), at_full);
    assert!(cluster.run_via("earlier", &["log", "trim", "--before", "end"]).one_error(5).contains("ledger"));
    assert_eq!(total(&cluster, &client, "ledger"), 10);
    cluster.stop("earlier");

    let data = path(&cluster, "latest");
    assert!(cluster.run(&["restore", &full, &incremental, "--data", &data]).ok().contains("machines  2"));
    cluster.run(&["verify", "--data", &data]).ok();
    cluster.start_as("n1", "n1", data.as_ref(), "127.0.0.1:0", &[]);
    let client = hand_over(&mut cluster, "n1");
    assert_eq!(rows(&cluster, &client), at_incremental);
    add(&cluster, &open(&cluster, &client, "ledger"), [6]);
    assert_eq!((total(&cluster, &client, "ledger"), info(&cluster, &client, "ledger").events), (21, 6));
}

#[test]
fn recover_of_a_trimmed_log_keeps_machines_and_pins() {
    let mut cluster = Cluster::of(3);
    let client = cluster.client("n1");
    fill_and_trim(&cluster, &client);
    // A second trim deletes the entries before the first one from the disk, and with them the machine's creation.
    let replica = open(&cluster, &client, "ledger");
    add(&cluster, &replica, [0]);
    let pin = cluster.block_on(replica.snapshot()).unwrap().resume;
    drop(replica);
    cluster.block_on(client.pin("view/v", pin)).unwrap();
    cluster.run_via("n1", &["log", "trim", "--before", &pin.to_string()]).ok();
    cluster.wait_log("n1", &["the log on this disk begins"]);
    // This machine is only in the entries after the checkpoint.
    add(&cluster, &open(&cluster, &client, "later"), [9]);
    let (before, log_id) = (rows(&cluster, &client), cluster.status("n1").unwrap().log_id.unwrap());
    cluster.block_on(cluster.pinned_with_timeout("n1", WAIT_TIMEOUT).barrier()).unwrap();
    ["n2", "n3"].into_iter().for_each(|name| cluster.kill(name));
    cluster.stop("n1");

    let data = cluster.data("n1");
    cluster.run(&["verify", "--data", data.to_str().unwrap()]).ok();
    cluster.run(&["recover", "--data", data.to_str().unwrap(), "--confirm", &log_id]).ok();
    cluster.restart("n1", &[]);
    let client = cluster.client("n1");
    assert_eq!(rows(&cluster, &client), before);
    assert_eq!(["ledger", "later"].map(|name| total(&cluster, &client, name)), [10, 9]);
}

#[test]
fn export_omits_machines_and_import_refuses_their_events_before_it_appends() {
    let cluster = Cluster::of(1);
    let (client, run) = (cluster.client("n1"), |args: &[&str]| cluster.run_via("n1", args));
    // These streams belong to no machine.
    let plain = ["orders/commands", "orders/events"].map(|stream| Record { stream: stream.into(), ..Record::of("a") });
    cluster.block_on(client.append(&plain)).unwrap();
    let replica = open(&cluster, &client, "ledger");
    add(&cluster, &replica, [1, 2]);
    cluster.block_on(replica.snapshot()).unwrap();

    let all = run(&["export", "-"]);
    assert_eq!(all.ok().lines().count(), 2);
    assert!(all.err.contains("of state machines") && all.err.contains("quorate backup"), "{}", all.err);
    assert!(run(&["export", "-", "-o", "-1"]).ok().contains("orders/events"));
    let events = run(&["export", "-", "--stream", "ledger/events"]);
    assert_eq!(events.ok().lines().count(), 2);

    let (file, next) = (path(&cluster, "export"), cluster.block_on(client.barrier()).unwrap());
    fs::write(&file, all.out.clone() + &events.out).unwrap();
    assert!(run(&["import", &file]).one_error(10).contains("ledger/events"));
    assert_eq!(cluster.block_on(client.barrier()), Ok(next));
    assert!(run(&["import", &file, "--stream", "orders/events"]).ok().starts_with("1 record appended"));
}
