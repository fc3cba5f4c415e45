//! A compacted topic and the details of services across a rolling upgrade.

use super::{replace, wait_for_raise};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::programs::{Program, current_build, released};
use crate::museum::shape::lines;
use serde_json::Value;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

#[track_caller]
fn run(cluster: &Cluster, program: &Program, name: &str, line: &str) -> Vec<Value> {
    let args: Vec<&str> = line.split(' ').chain(["--format", "json", "--timeout", "60s"]).collect();
    lines(program.run(cluster, name, &args).ok())
}

/// Replaces a price and a label by `value`. Every agent must then return only the new ones.
fn round(cluster: &Cluster, [writer, reader]: [&Program; 2], value: &str) {
    run(cluster, writer, "n2", &format!("append {value} --topic prices --key apples --id {value}"));
    run(cluster, writer, "n2", "topic compact prices --wait");
    run(cluster, writer, "n2", &format!("service add mailer --id mailer-1 --no-check --label {value}"));
    for name in NAMES {
        let prices = run(cluster, reader, name, "tail --topic prices -o start --read linear");
        assert_eq!(prices.iter().map(|record| &record["value"]).collect::<Vec<_>>(), ["constant", value], "at {name}");
        wait_until("the label is listed", || {
            (run(cluster, reader, name, "services --all")[0]["services"][0]["labels"][0] == value).then_some(())
        });
    }
}

#[test]
fn compaction_and_service_details_continue_throughout_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let new = current_build(&cluster);
    old.bootstrap(&mut cluster, &NAMES);
    run(&cluster, &old, "n1", "topic create prices --shards 1 --compact --min-lag 0s");
    run(&cluster, &old, "n1", "append constant --topic prices --key pears");
    for name in NAMES {
        round(&cluster, [&new, &old], name);
        replace(&mut cluster, name, &new, &[]);
    }
    wait_for_raise(&cluster);
    round(&cluster, [&old, &new], "last");
    println!("figure: compaction and the details of services continue throughout an upgrade");
}
