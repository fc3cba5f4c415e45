//! Tests `quorate machine`, the commands for pins, and how `status`, `doctor` and the metrics report both.

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::machines::{add, diverge, info, open, total};
use crate::keys::reports::{metrics, value};
use crate::support::doctor_report::{finding, json, wait_any_finding};
use quorate::record::Record;
use quorate::state::StopReason;
use quorate_certs::Role;
use serde_json::{Value, json};
use std::assert_matches;

/// Runs the doctor. With the default timeout, it would watch a pin that does not move for six seconds.
fn doctor(cluster: &Cluster, timeout: &str) -> (i32, Value) {
    let output = cluster.run_via("n1", &["doctor", "--format", "json", "--timeout", timeout]);
    (output.code, if output.out.is_empty() { json!({"findings": []}) } else { json(&output) })
}

#[test]
fn machine_commands_list_snapshot_and_drop() {
    let cluster = Cluster::of(1);
    let (client, run) = (cluster.client("n1"), |args: &[&str]| cluster.run_via("n1", args));
    assert_eq!(run(&["machine", "list", "--format", "json"]).json(), json!({"v": 1, "machines": []}));
    let replica = open(&cluster, &client, "ledger");
    add(&cluster, &replica, [1, 2]);
    let listed = run(&["machine", "list"]);
    assert_eq!(
        listed.ok().lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>()[..5],
        ["ledger", "ok", "2", "2", "0"]
    );
    for command in ["show", "snapshot", "accept", "drop"] {
        assert!(run(&["machine", command, "ledgr"]).one_error(8).ends_with("did you mean ledger?"));
    }
    assert_eq!(run(&["machine", "show", "no spaces"]).code, 2);
    let reader = cluster.client_certs("reader", Role::Read);
    cluster.run_via_as("n1", &reader, &["machine", "show", "ledger"]).ok();
    cluster.run_via_as("n1", &reader, &["machine", "drop", "ledger"]).one_error(4);

    let written = run(&["machine", "snapshot", "ledger", "--format", "json", "--timeout", "50s"]).json();
    let written = &written["machines"][0];
    assert_eq!((&written["snapshot"]["commands"], &written["state"]), (&json!(2), &json!("ok")), "{written}");
    assert!(written["pin"].as_u64() > Some(0) && written["id"].is_string(), "{written}");

    drop(replica);
    // On a busy machine, the short timeout may also end an earlier step of the command.
    let late = wait_until("the command waits in vain", || {
        Some(run(&["machine", "snapshot", "ledger", "--timeout", "1s"])).filter(|output| output.code == 124)
    });
    assert!(late.err.contains("no replica of ledger has written a snapshot"), "{}", late.err);
    assert!(run(&["machine", "show", "ledger"]).ok().contains("snapshot-due"));

    let replica = open(&cluster, &client, "ledger");
    assert_eq!(run(&["machine", "drop", "ledger", "--yes", "--format", "json"]).json()["machines"], json!([]));
    assert_eq!(cluster.block_on(replica.stopped()), StopReason::Dropped);
    assert_eq!(run(&["machine", "drop", "ledger", "--format", "json"]).json_error(8)["outcome"], "not_applied");
}

#[test]
fn divergence_is_reported_until_it_is_accepted() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--http", "127.0.0.1:0"]);
    let (client, run) = (cluster.client("n1"), |args: &[&str]| cluster.run_via("n1", args));
    let replica = open(&cluster, &client, "ledger");
    add(&cluster, &replica, [5]);
    diverge(&cluster, &client, "ledger");

    let shown = run(&["machine", "show", "ledger"]);
    for part in ["diverged", "harness", "offset 1:", "may be the healthy one", "quorate machine accept ledger"] {
        assert!(shown.ok().contains(part), "{part:?} in {}", shown.out);
    }
    run(&["machine", "snapshot", "ledger"]).one_error(10);
    wait_any_finding(|| doctor(&cluster, "10s"), 9, "E0170", &["harness", "ledger", "offset 1"]);
    run(&["status", "--check"]).ok();
    let gauges = || {
        let page = metrics(&cluster);
        ["quorate_machines", "quorate_machines_diverged", "quorate_log_pinned_records"].map(|name| value(&page, name))
    };
    wait_until("the metrics show the divergence", || (gauges() == [1.0, 1.0, 2.0].map(Some)).then_some(()));

    let accepted = run(&["machine", "accept", "ledger", "--yes", "--format", "json", "--timeout", "50s"]).json();
    let accepted = &accepted["machines"][0];
    assert_eq!((&accepted["divergence"], &accepted["snapshot"]["commands"]), (&Value::Null, &json!(1)), "{accepted}");
    assert!(finding(&doctor(&cluster, "10s").1, "E0170").is_none());
    wait_until("the metrics show no divergence", || (gauges()[1] == Some(0.0)).then_some(()));
}

#[test]
fn retention_commands_and_status_name_the_pins() {
    let cluster = Cluster::of(1);
    let (client, run) = (cluster.client("n1"), |args: &[&str]| cluster.run_via("n1", args));
    cluster.block_on(client.append(&["a", "b", "c"].map(Record::of))).unwrap();
    cluster.block_on(client.pin("view/orders", 1)).unwrap();
    add(&cluster, &open(&cluster, &client, "ledger"), [1]);
    let pins = json!([
        {"kind": "pin", "name": "view/orders", "offset": 1, "blocks_retention": false},
        {"kind": "machine", "name": "ledger", "offset": 3, "blocks_retention": false},
    ]);
    assert_eq!(run(&["log", "pins", "--format", "json"]).json()["pins"], pins);
    assert_eq!(run(&["log", "keep", "--format", "json"]).json()["pins"], pins);
    let table = run(&["log", "pins"]);
    assert_eq!(
        table.ok().lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>(),
        ["view/orders", "pin", "1", "4", "-"]
    );
    let row = "pinned by the machine ledger (from offset 3)";
    assert!(run(&["log", "keep"]).ok().contains(row));
    // `status` omits the pins if the leader is slow.
    wait_until("status lists the pins", || (run(&["status", "--format", "json"]).json()["pins"] == pins).then_some(()));
    wait_until("status prints the pins", || run(&["status"]).ok().contains(row).then_some(()));

    let preview = run(&["log", "trim", "--before", "end", "--dry-run", "--format", "json"]).json();
    assert_eq!((&preview["would_delete"]["records"], &preview["would_delete"]["pinned_by"]), (&json!(1), &pins));
    assert!(run(&["log", "keep", "--records", "1", "--dry-run"]).ok().contains("pinned by the pin view/orders"));
    assert!(run(&["log", "trim", "--before", "end"]).one_error(5).contains("view/orders"));
    assert_eq!(run(&["log", "keep", "--format", "json"]).json()["first"], 1);
    cluster.block_on(client.pin("view/orders", 2)).unwrap();
    let trim = || {
        cluster
            .block_on(client.keep(quorate_protocol::retention::RetentionRequest::Trim { before: 3 }))
            .unwrap_err()
            .effect()
    };
    assert_eq!([trim(), trim()], [quorate_protocol::api::Effect::Unknown, quorate_protocol::api::Effect::NotApplied]);

    assert!(run(&["log", "unpin", "view/order"]).one_error(8).ends_with("did you mean view/orders?"));
    assert!(run(&["log", "unpin", "ledger"]).one_error(8).contains("that is a machine"));
    run(&["log", "unpin", "view/orders", "--yes"]).ok();
    assert_eq!(run(&["log", "trim", "--before", "3", "--format", "json"]).json()["first"], 3);
}

#[test]
fn doctor_reports_a_pin_that_blocks_retention_unless_it_moves() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    add(&cluster, &open(&cluster, &client, "ledger"), [1, 2, 3]);
    cluster.run_via("n1", &["log", "keep", "--records", "2"]).ok();
    wait_any_finding(|| doctor(&cluster, "4s"), 9, "E0169", &["the machine ledger (from offset 0)"]);

    // The replica writes its snapshot while the doctor waits. A busy machine may delay it, so this step is repeated.
    let _replica = open(&cluster, &client, "ledger");
    repeat_until("the doctor waits for the snapshot", || {
        cluster.block_on(client.append(&vec![Record::of("x".repeat(100)); 10])).unwrap();
        let was_blocked = info(&cluster, &client, "ledger").blocks_retention;
        let report = doctor(&cluster, "10s").1;
        (was_blocked && report["leader"] == "n1" && finding(&report, "E0169").is_none()).then_some(())
    });
    assert_eq!(total(&cluster, &client, "ledger"), 6);
}

/// Pins are commands of a replicated state machine, so this covers the whole path from a typed command to its result.
#[test]
fn pin_commands_return_typed_results_and_survive_a_restart() {
    use quorate::client::ClientError;
    use quorate_protocol::api::Code;
    let mut cluster = Cluster::of(1);
    cluster.run_via("n1", &["append", "first"]).ok();
    for before in [None, Some(1)] {
        let client = cluster.client("n1");
        cluster.block_on(async {
            assert_eq!(client.pins().await.unwrap().first().map(|pin| pin.offset), before);
            client.pin("audit", 1).await.unwrap();
            let beyond = client.pin("audit", 99).await;
            assert_matches!(&beyond, Err(ClientError::Failed(it)) if it.code == Code::NotFound);
        });
        cluster.stop("n1");
        cluster.restart("n1", &[]);
    }
}
