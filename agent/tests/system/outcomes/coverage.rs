//! Checks that the table has a row for every command and route.

use crate::harness::cluster::Cluster;
use crate::outcomes::rows::{PROGRAMS, READS, WAVES, route};
use crate::process::manual::subcommands;
use std::collections::BTreeSet;

fn calls() -> impl Iterator<Item = &'static str> {
    WAVES.into_iter().flatten().map(|row| row.call)
}

/// Returns the commands below `parent` that have no subcommands.
fn commands(cluster: &Cluster, parent: &[&str]) -> Vec<String> {
    let help = cluster.run(&[parent, &["--help"]].concat());
    let below: Vec<_> =
        subcommands(help.ok()).flat_map(|name| commands(cluster, &[parent, &[name]].concat())).collect();
    if below.is_empty() { vec![parent.join(" ")] } else { below }
}

#[test]
fn every_command_has_a_row_or_is_listed_as_no_write() {
    let all = commands(&Cluster::new(), &[]);
    let listed = || READS.iter().chain(PROGRAMS).copied();
    let has_row = |command: &str| calls().any(|call| format!("{call} ").starts_with(&format!("{command} ")));
    let missing: Vec<_> = all.iter().filter(|it| !has_row(it) && !listed().any(|name| name == *it)).collect();
    assert!(missing.is_empty(), "add these to rows.rs: {missing:?}");
    let unknown: Vec<_> = listed().filter(|name| !all.iter().any(|it| it == name)).collect();
    assert!(unknown.is_empty(), "these are no commands: {unknown:?}");
}

#[test]
fn every_route_that_is_no_get_has_a_row() {
    let document: serde_json::Value = serde_json::from_str(Cluster::new().run(&["generate", "openapi"]).ok()).unwrap();
    let mut routes = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let methods = item.as_object().unwrap().keys().filter(|method| *method != "get");
        routes.extend(methods.map(|method| (method.to_uppercase(), path.as_str())));
    }
    let rows = calls().filter_map(route).map(|(method, path)| (method.to_owned(), path.split('?').next().unwrap()));
    assert_eq!(routes, rows.collect());
}
