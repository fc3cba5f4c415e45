//! Checks that the table has a row for every command and route.

use crate::harness::cluster::Cluster;
use crate::manual::references::subcommands;
use crate::outcomes::row::route;
use crate::outcomes::rows::{self, EXEMPT, WAVES};
use std::collections::BTreeSet;

fn calls() -> impl Iterator<Item = &'static str> {
    rows::all().map(|row| row.call)
}

/// Returns the commands below `parent` that have no subcommands.
fn commands(cluster: &Cluster, parent: &[&str]) -> Vec<String> {
    let help = cluster.run(&[parent, &["--help"]].concat());
    let below: Vec<_> =
        subcommands(help.ok()).flat_map(|name| commands(cluster, &[parent, &[name]].concat())).collect();
    if below.is_empty() { vec![parent.join(" ")] } else { below }
}

#[test]
fn every_command_has_a_row_or_is_exempt() {
    let all = commands(&Cluster::new(), &[]);
    let listed = || EXEMPT.iter().flat_map(|(_reason, commands)| *commands).copied();
    let has_row = |command: &str| calls().any(|call| format!("{call} ").starts_with(&format!("{command} ")));
    let missing: Vec<_> = all.iter().filter(|it| !has_row(it) && !listed().any(|name| name == *it)).collect();
    assert!(missing.is_empty(), "add these to rows.rs: {missing:?}");
    let unknown: Vec<_> = listed().filter(|name| !all.iter().any(|it| it == name)).collect();
    assert!(unknown.is_empty(), "these are no commands: {unknown:?}");
}

#[test]
fn every_route_has_a_row() {
    let document: serde_json::Value = serde_json::from_str(Cluster::new().run(&["generate", "openapi"]).ok()).unwrap();
    let mut routes = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let methods = item.as_object().unwrap().keys();
        routes.extend(methods.map(|method| (method.to_uppercase(), path.as_str())));
    }
    // A route that writes must also run against the faults. Those run through the console, which is not bound to one
    // agent and so cannot change services. The rows of `quorate service` send the same requests.
    let needs_no_faults = |call: &&str| call.starts_with("GET ") || call.contains(" /v1/services");
    let calls = WAVES.into_iter().flatten().map(|row| row.call).chain(calls().filter(needs_no_faults));
    let rows = calls.filter_map(route).map(|(method, path)| (method.to_owned(), path.split('?').next().unwrap()));
    assert_eq!(routes, rows.collect());
}
