//! Checks that the manual's tables list exactly the routes, metrics, alerts and warning codes of the source code.

use crate::files::production_files;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const AGENT: &str = env!("CARGO_MANIFEST_DIR");

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(AGENT).join(path)).unwrap()
}

/// Returns the code under `path` without white space, so that its formatting does not matter.
fn code(path: &str) -> String {
    let text: String = production_files(&Path::new(AGENT).join(path)).into_iter().map(read).collect();
    text.split_whitespace().collect()
}

/// Returns the text between each `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: char) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split(end).next().unwrap()).collect()
}

/// Asserts that the first column of the table with `header` quotes exactly `names`. Labels in braces are ignored.
fn assert_lists(page: &str, header: &str, names: impl IntoIterator<Item = String>) {
    let text = read(format!("../docs/{page}"));
    let table = text.split("\n\n").find(|table| table.starts_with(header)).unwrap();
    let quoted = between(table, "\n|", '|').into_iter().flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let listed: BTreeSet<String> = quoted.map(|name| name.split('{').next().unwrap().to_owned()).collect();
    let names: BTreeSet<String> = names.into_iter().collect();
    assert!(listed == names, "{page}: add {:?}, and remove {:?}", &names - &listed, &listed - &names);
}

#[test]
fn manual_lists_every_route() {
    let code = code("gateway/src/gateway/routes");
    let routes = code.split("utoipa::path(").skip(1).map(|rest| {
        let method = rest.split(',').next().unwrap().to_uppercase();
        format!("{method} {}", between(rest, "path=\"", '"')[0])
    });
    assert_lists("http.md", "| route |", routes);
}

#[test]
fn manual_lists_every_metric() {
    let code = code("server/src/server/endpoints/metrics.rs");
    let metrics = between(&code, "(\"quorate_", '"').into_iter().map(|name| {
        let is_counter =
            ["counter", "counters"].iter().any(|call| code.contains(&format!("{call}(\"quorate_{name}\"")));
        format!("quorate_{name}{}", if is_counter { "_total" } else { "" })
    });
    assert_lists("monitoring.md", "| metric |", metrics);
}

#[test]
fn manual_lists_every_alert_with_its_severity_and_delay() {
    let rules = read("src/cli/generate/alerts.yaml");
    assert_lists("monitoring.md", "| alert |", between(&rules, "- alert: ", '\n').into_iter().map(str::to_owned));
    let page = read("../docs/monitoring.md");
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        let severity = between(rule, "severity: ", ' ')[0];
        let delay = between(rule, "  for: ", '\n').pop().unwrap_or("0m");
        let row = format!("| `{name}` | {severity} | {delay} |");
        assert!(page.contains(&row), "monitoring.md needs {row}");
    }
}

#[test]
fn manual_lists_every_warning_code() {
    let commands = ["src/cli", "cli/src"].map(code).concat();
    let mut codes = [".warn(\"", "::Warning(\""].map(|call| between(&commands, call, '"')).concat();
    codes.push(quorate_protocol::listing::Completeness::Stale.word());
    let views = code("view/src");
    let of_views = between(&views, "\"view_", '"').into_iter().map(|name| format!("view_{name}"));
    assert_lists("cli.md", "| code | commands |", codes.into_iter().map(str::to_owned).chain(of_views));
}
