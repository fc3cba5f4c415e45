//! `quorate reachability`: shows a connectivity matrix, measured by all agents concurrently.

use super::Global;
use super::find::{self, AgentTarget};
use super::listing;
use super::measuring::{measure, query_timeout};
use super::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_protocol::cluster_size::{self, MESH_MAX};
use quorate_protocol::events::{PathsSeen, SeenFrom, SeenTo};
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of pairs that one warning names.
const PAIRS_NAMED_MAX: usize = 16;

/// Pairs of agents, each in alphabetical order.
type Pairs<'a> = BTreeSet<[&'a str; 2]>;

/// Arguments of `quorate reachability`.
#[derive(Debug, Args)]
pub(crate) struct ReachabilityArgs {
    /// Show only the paths to and from this agent
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: Option<String>,
}

#[derive(Serialize)]
struct PathsObject<'a> {
    v: u32,
    paths: &'a [PathObject<'a>],
    silent: &'a [String],
}

/// The measurements for one direction between two agents.
#[derive(Serialize)]
struct PathObject<'a> {
    from: &'a str,
    to: &'a str,
    /// Whether small datagrams sent by `from` arrive at `to`.
    datagrams: bool,
    /// Whether datagrams that fill a whole packet arrive at `to`.
    large: bool,
    /// Whether the two agents have a connection.
    streams: bool,
    rtt_ms: Option<f64>,
}

impl PathObject<'_> {
    fn label(&self) -> &'static str {
        match (self.streams, self.datagrams, self.large) {
            (false, ..) => "none",
            (true, true, true) => "ok",
            (true, true, false) => "small",
            (true, false, _) => "streams",
        }
    }
}

/// Measures all paths and prints the matrix.
pub(crate) async fn run(global: &Global, args: &ReachabilityArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let members = listing::members(&client, ui).await?.items;
    let live = cluster_size::live(&members);
    let is_large = live > MESH_MAX;
    let (seen, silent) = measure(&client.with_timeout(query_timeout(global, live)), Vec::new()).await?;
    // The probes are too few to show that a part of the packets is lost, but the agents count that all the time.
    super::members::warn_of_broken_links(&client, ui).await;
    client.close().await;
    let expected = members.iter().filter(|it| it.state != "left" && !(it.is_light() && it.state == "failed"));
    let names: BTreeSet<&str> = expected.map(|member| member.name.as_str()).collect();
    if let Some(name) = args.name.as_deref().filter(|name| !names.contains(name)) {
        let what = format!("no agent {} is known", printable(name));
        return Err(CliError::new(Exit::NotFound, what, "list all with `quorate members`"));
    }
    let mut paths = if is_large { connected_paths(&seen) } else { paths(&names, &seen) };
    paths.retain(|path| args.name.as_deref().is_none_or(|name| path.from == name || path.to == name));
    let has_failed = |name: &&str| members.iter().all(|member| member.name != *name || member.state == "failed");
    let running: BTreeSet<&str> = names.iter().copied().filter(|name| !has_failed(name)).collect();
    let mut broken = if is_large { Pairs::new() } else { unconnected_pairs(&running, &seen) };
    broken.retain(|pair| args.name.as_deref().is_none_or(|name| pair.contains(&name)));
    let lossy = paths.iter().filter(|path| path.label() != "ok").map(|path| pair(path.from, path.to));
    let lossy = lossy.filter(|pair| !broken.contains(pair)).collect();
    warn_of_pairs(ui, "there is no connection", &broken);
    warn_of_pairs(ui, "datagrams or large packets are lost", &lossy);
    if ui.is_json() {
        return ui.json(&PathsObject { v: 1, paths: &paths, silent: &silent });
    }
    let is_bad = |path: &PathObject<'_>| path.label() != "ok";
    if is_large {
        for path in paths.iter().filter(|path| args.name.is_some() || is_bad(path)) {
            ui.line(&format!("{} to {}: {}", printable(path.from), printable(path.to), path.label()))?;
        }
        let working = paths.iter().filter(|path| !is_bad(path)).count();
        ui.line(&format!("{working} of {} paths are ok", paths.len()))?;
        ui.note("in a large cluster, only connected pairs are tested; small: large packets are lost; streams: no datagram arrives");
    } else {
        ui.line(&table(&names, &paths))?;
    }
    if !is_large && paths.iter().any(is_bad) {
        ui.note("from the agent on the left to the one above: ok; small: large packets are lost; streams: no datagram arrives; none: not connected; ?: no answer");
    }
    if !silent.is_empty() {
        ui.note(&format!("did not answer: {}", printable(&silent.join(", "))));
    }
    Ok(())
}

fn pair<'a>(one: &'a str, other: &'a str) -> [&'a str; 2] {
    [one.min(other), one.max(other)]
}

/// Returns the pairs of running agents that have no connection. One end's report suffices, because the broken link may
/// keep the other from responding. An agent that neither responds nor has any connection may be down, and is left out.
fn unconnected_pairs<'a>(names: &BTreeSet<&'a str>, seen: &'a BTreeMap<String, PathsSeen>) -> Pairs<'a> {
    let reaches = |report: &PathsSeen, name: &str| report.to.iter().any(|link| link.name == name);
    let runs = |name: &&str| seen.contains_key(*name) || seen.values().any(|report| reaches(report, name));
    let mut pairs = Pairs::new();
    for to in names.iter().copied().filter(runs) {
        let lacking = seen.iter().filter(|(from, report)| *from != to && !reaches(report, to));
        pairs.extend(lacking.map(|(from, _)| pair(from, to)));
    }
    pairs
}

fn warn_of_pairs(ui: &Ui, what: &str, pairs: &Pairs<'_>) {
    if pairs.is_empty() {
        return;
    }
    let mut named: Vec<String> = pairs.iter().take(PAIRS_NAMED_MAX).map(|pair| pair.join(" and ")).collect();
    if pairs.len() > named.len() {
        named.push(format!("{} more pairs", pairs.len() - named.len()));
    }
    ui.warn("unreachable", &format!("{what} between {}: check the network between them", named.join("; ")));
}

/// Combines both ends' reports for each path: datagram delivery from the receiver, connection state and RTT from the
/// sender.
fn paths<'a>(names: &BTreeSet<&'a str>, seen: &BTreeMap<String, PathsSeen>) -> Vec<PathObject<'a>> {
    let mut all = Vec::new();
    for from in names {
        for to in names.iter().filter(|to| *to != from) {
            let link = seen.get(*from).map(|seen| seen.to.iter().find(|link| link.name == **to));
            let received = seen.get(*to).map(|seen| seen.from.iter().find(|received| received.name == **from));
            let (Some(link), Some(received)) = (link, received) else { continue };
            all.push(path(from, to, link, received));
        }
    }
    all
}

/// Returns the paths whose connection both ends report. A connection that opened during the measurement got no probes.
fn connected_paths(seen: &BTreeMap<String, PathsSeen>) -> Vec<PathObject<'_>> {
    let mut all = Vec::new();
    for (from, sender) in seen {
        for link in &sender.to {
            let received = seen.get(&link.name).and_then(|seen| seen.from.iter().find(|it| it.name == *from));
            all.extend(received.map(|received| path(from, &link.name, Some(link), Some(received))));
        }
    }
    all.sort_by_key(|path| (path.from, path.to));
    all
}

fn path<'a>(from: &'a str, to: &'a str, link: Option<&SeenTo>, received: Option<&SeenFrom>) -> PathObject<'a> {
    let arrived = |arrived: Option<f64>| arrived.is_some_and(|arrived| arrived > 0.0);
    PathObject {
        from,
        to,
        datagrams: arrived(received.map(|received| received.small)),
        large: arrived(received.map(|received| received.large)),
        streams: link.is_some(),
        rtt_ms: link.and_then(|link| link.rtt_ms).map(|ms| (ms * 1_000.0).round() / 1_000.0),
    }
}

fn table(names: &BTreeSet<&str>, paths: &[PathObject<'_>]) -> String {
    let columns: BTreeSet<&str> = names.iter().copied().filter(|name| paths.iter().any(|p| p.to == *name)).collect();
    let rows: BTreeSet<&str> = names.iter().copied().filter(|name| paths.iter().any(|p| p.from == *name)).collect();
    let header = std::iter::once("FROM \\ TO".to_owned()).chain(columns.iter().map(|name| printable(name)));
    let rows = rows.into_iter().map(|from| {
        let cell = |to: &&str| match paths.iter().find(|path| path.from == from && path.to == *to) {
            Some(path) => path.label().to_owned(),
            None if *to == from => "-".into(),
            None => "?".into(),
        };
        std::iter::once(printable(from)).chain(columns.iter().map(cell)).collect::<Vec<_>>()
    });
    super::table::table(header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reachability_matrix_shows_one_way_datagram_loss() {
        let seen = |others: &[(&str, f64, f64)]| {
            let mut seen = PathsSeen::default();
            for (name, small, large) in others {
                let (mut to, mut from) = (SeenTo::default(), SeenFrom::default());
                to.name = (*name).into();
                (from.name, from.small, from.large) = ((*name).into(), *small, *large);
                seen.to.push(to);
                seen.from.push(from);
            }
            seen
        };
        let all: BTreeMap<String, PathsSeen> =
            [("a".to_owned(), seen(&[("b", 1.0, 1.0), ("c", 1.0, 0.0)])), ("b".to_owned(), seen(&[("a", 0.0, 0.0)]))]
                .into();
        let names: BTreeSet<&str> = ["a", "b", "c"].into();
        let paths = paths(&names, &all);
        let label = |from: &str, to: &str| paths.iter().find(|p| p.from == from && p.to == to).map(PathObject::label);
        assert_eq!((label("a", "b"), label("b", "a")), (Some("streams"), Some("ok")));
        assert_eq!(label("c", "a"), None, "c has reported nothing");
        let output = table(&names, &paths);
        let lines: Vec<String> = output.lines().map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines, ["FROM \\ TO a b", "a - streams", "b ok -"]);
    }

    /// The query starts at a, which does not reach b. No agent reaches d.
    #[test]
    fn broken_pair_is_found_if_one_end_is_silent() {
        let report = |(name, peers): (&str, &[&str])| {
            let to = peers.iter().map(|peer| SeenTo { name: (*peer).into(), ..SeenTo::default() }).collect();
            (name.to_owned(), PathsSeen { to, ..PathsSeen::default() })
        };
        let seen = BTreeMap::from([report(("a", &["c"])), report(("c", &["a", "b"]))]);
        assert_eq!(unconnected_pairs(&["a", "b", "c", "d"].into(), &seen), Pairs::from([["a", "b"]]));
    }

    #[test]
    fn large_cluster_lists_only_pairs_that_both_ends_report() {
        let report = |(name, peer): (&str, &str)| {
            let (mut seen, mut to, mut from) = (PathsSeen::default(), SeenTo::default(), SeenFrom::default());
            (to.name, from.name, from.small) = (peer.into(), peer.into(), 1.0);
            seen.to.push(to);
            seen.from.push(from);
            (name.to_owned(), seen)
        };
        let seen = BTreeMap::from([("a", "b"), ("b", "a"), ("c", "a")].map(report));
        let listed: Vec<_> = connected_paths(&seen).iter().map(|path| (path.from, path.to, path.label())).collect();
        assert_eq!(listed, [("a", "b", "small"), ("b", "a", "small")]);
    }
}
