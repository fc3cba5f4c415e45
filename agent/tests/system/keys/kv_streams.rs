//! Tests the commands for records on the `$` streams of the key-value store.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::keys::kv_commands::{json_lines, run, run_with_input};
use quorate::client::{Policy, RetentionRequest};
use quorate::record::Record;
use std::fs::{self, File};

fn streams(output: &CommandOutput) -> Vec<String> {
    json_lines(output.ok()).iter().map(|record| record["stream"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn kv_streams_are_readable_by_name_but_not_writable() {
    let mut cluster = Cluster::new();
    let (handled, watched) = (cluster.path("handled"), cluster.path("watched"));
    let handler =
        format!("record:$kv/events=echo \"$QUORATE_RECORD_TYPE $QUORATE_RECORD_KEY\" >> {}", handled.display());
    cluster.start("n1", &["--bootstrap", "--event-handler", &handler]);
    cluster.wait_group(1, 0);
    let run = |line: &str| run(&cluster, line);
    for line in ["append one", "kv put a 1", "append two", "kv delete a"] {
        run(line).ok();
    }

    assert_eq!(streams(&run("tail --format json")), ["default"; 2]);
    for line in ["tail", "consume c -o start --until-end", "export -"] {
        assert_eq!(streams(&run(&format!("{line} --stream $kv/default --format json"))), ["$kv/default"; 2], "{line}");
    }
    assert!(run("stream list $").ok().contains("$kv/default"));

    let unnamed = run("export - -o -2");
    assert_eq!(streams(&unnamed), ["default"; 2]);
    assert!(unnamed.err.contains("warning: left out 2 records"), "{}", unnamed.err);
    let everything = run("tail --format json").out + &run("tail --stream $kv/default --format json").out;
    for (appended, skipped) in [(2, 0), (0, 2)] {
        let imported = run_with_input(&cluster, "import - --id all --format json --allow-loss", &everything);
        assert_eq!((&imported.json()["records"], &imported.json()["skipped"]), (&appended.into(), &skipped.into()));
        assert!(imported.err.contains("from line 3 on, the records of $ streams are left out"), "{}", imported.err);
    }

    assert!(run("append x --stream $kv/default").one_error(2).contains("can only be read"));
    let (client, stream) = (cluster.client("n1"), "$kv/default".to_owned());
    let appended = cluster.block_on(client.append(&[Record { stream: stream.clone(), ..Record::of("x") }]));
    assert!(appended.unwrap_err().to_string().contains("can only be read"));
    let policy = RetentionRequest::Stream { stream, policy: Policy::new(None, None, Some(1)) };
    assert!(cluster.block_on(client.keep(policy)).unwrap_err().to_string().contains("can only be read"));

    // Both start at the end of the log, so write until each has seen a change.
    let mut watch = cluster.command(&["watch", "--type", "record:$kv/events", "--format", "json"]);
    let _watch = Program::start(watch.stdout(File::create(&watched).unwrap()));
    wait_until("the handler and the watch have seen a change", || {
        run("kv put --store events colour blue").ok();
        let has = |file, text| fs::read_to_string(file).is_ok_and(|all| all.contains(text));
        (has(&handled, "put colour") && has(&watched, "$kv/events")).then_some(())
    });
}
