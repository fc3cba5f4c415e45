//! Tests the warnings about variables, and checks `docs/configuration.md` against the settings in the code.

use super::warnings::{near_miss, variables};
use crate::cli::Cli;
use clap::{Arg, CommandFactory};
use quorate_server::config::{CheckedService, Config, Handler, keys};
use serde_json::{Value, to_value};
use std::collections::{BTreeMap, BTreeSet};

#[test]
fn misspelled_variables_get_a_suggestion() {
    let root = Cli::command();
    for (name, advice) in [
        ("QUORATE_JION", "QUORATE_JOIN?"),
        ("quorate_join", "QUORATE_JOIN?"),
        ("QUORATE_ADVERTIZE", "QUORATE_ADVERTISE?"),
        ("QUORATE_DATA_DIR", "QUORATE_DATA?"),
        ("QUORATE_LOG_LEVEL", "QUORATE_LOG?"),
        ("QUORATE_CERT", "QUORATE_CERTS?"),
        ("QUORATE_TOKN", "QUORATE_TOKEN?"),
        ("QUORATE_TOKENFILE", "QUORATE_TOKEN_FILE?"),
        ("QUORATE_TAGS", "QUORATE_TAG?"),
        ("QUORATE_HANDLER", "QUORATE_EVENT_HANDLER?"),
        ("QUORATE_HEARTBEAT_MS", "`heartbeat_ms` can be set only in the configuration file"),
    ] {
        let warning = near_miss(&root, name).unwrap_or_default();
        assert!(warning.starts_with(name) && warning.ends_with(advice), "{name}: {warning}");
    }
}

#[test]
fn variables_with_another_purpose_get_no_warning() {
    let root = Cli::command();
    let commands = "JOIN TOKEN TOKEN_FILE RUNTIME_DIR ADDR AGENT AGE STREAM DIR";
    let kubernetes = "PORT PORT_7373_UDP PORT_7373_UDP_ADDR SERVICE_HOST SERVICE_PORT SERVICE_PORT_API API_PORT \
                      API_SERVICE_HOST KAFKA_PORT KAFKA_SERVICE_HOST KAFKA_SERVICE_PORT_KAFKA 0_PORT";
    let children = "EVENT SELF_NAME SELF_ROLE TAG_A TAG_DIR USER_EVENT USER_LTIME QUERY_NAME QUERY_LTIME SERVICE_NAMES \
                    LEADER RECORD_STREAM RECORD_KEY RECORD_TYPE RECORD_OFFSET RECORD_TOMBSTONE FACT_KEY FENCE SHARD";
    let tests = "TEST_BINARY OLD_BINARY SEED SEEDS MUTANT FUZZ_SECONDS GOLDEN SWEEP BENCH_DIR GOSSIP_PROFILE \
                 HEAL_SCRUB_MIB_PER_SECOND";
    for name in [commands, kubernetes, children, tests].join(" ").split(' ') {
        assert_eq!(near_miss(&root, &format!("QUORATE_{name}")), None);
    }
    assert_eq!(near_miss(&root, "QUORATE"), None);
}

/// Returns the rows of the reference's tables whose first column is `title`. A cell is its text if that is code, and
/// otherwise empty.
fn rows(title: &str) -> Vec<Vec<&'static str>> {
    let page = include_str!("../../../../docs/configuration.md");
    let tables = page.split("\n\n").filter(|table| table.starts_with(&format!("| {title} |")));
    let code = |cell: &'static str| cell.trim().strip_prefix('`').and_then(|it| it.strip_suffix('`')).unwrap_or("");
    tables.flat_map(|table| table.lines().skip(2)).map(|row| row.split('|').skip(1).map(code).collect()).collect()
}

/// Formats a default as the reference does. A missing or empty value is described there in words.
fn written(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        _ if ["null", "[]", "{}"].contains(&value.to_string().as_str()) => String::new(),
        _ => value.to_string(),
    }
}

/// Returns the flag, the variable and the default of `arg`. A default of one word in the help text counts too.
fn cells(arg: &Arg) -> [String; 3] {
    let help = arg.get_help().unwrap().to_string();
    let in_help = help.split_once("[default: ").and_then(|(_, rest)| rest.strip_suffix(']'));
    let default = arg.get_default_values().first().and_then(|value| value.to_str());
    let default = default.or(in_help.filter(|text| !text.contains(' ') && *text != "none")).unwrap_or("");
    [format!("--{}", arg.get_long().unwrap()), arg.get_env().unwrap().to_str().unwrap().into(), default.into()]
}

#[test]
fn reference_lists_exactly_the_settings_with_their_flags_variables_and_defaults() {
    let (root, defaults) = (Cli::command(), to_value(Config::default()).unwrap());
    let agent = root.find_subcommand("agent").unwrap();
    let mut expected = BTreeSet::new();
    for key in keys::all() {
        let arg = agent.get_arguments().chain(root.get_arguments()).find(|arg| arg.get_id() == keys::argument(key));
        let [flag, variable, in_help] = arg.map(cells).unwrap_or_default();
        let default = if defaults[key].is_null() { in_help.clone() } else { written(&defaults[key]) };
        assert!(in_help.is_empty() || in_help == default, "the help of {flag}");
        expected.insert([key, &flag, &variable, &default].join("|"));
    }
    let flag_only = agent.get_arguments().filter(|arg| keys::all().all(|key| arg.get_id() != keys::argument(key)));
    expected.extend(flag_only.filter(|arg| arg.get_id() != "check").map(|arg| format!("|{}", cells(arg).join("|"))));
    expected.extend(variables(&clap::Command::new("no-flags")).map(|variable| format!("||{variable}|")));
    let root = root.mut_arg("log", |arg| arg.default_value(quorate_cli::logging::CLIENT_FILTER));
    expected.extend(root.get_arguments().map(|arg| cells(arg).join("|")));

    let mut listed: BTreeSet<String> = rows("in the file").iter().map(|row| row[..4].join("|")).collect();
    listed.extend(rows("only in the file").iter().map(|row| format!("{}|||{}", row[0], row[1])));
    listed.extend(rows("flag").iter().map(|row| row[..3].join("|")));
    let differences: Vec<_> = listed.symmetric_difference(&expected).collect();
    assert!(differences.is_empty(), "only in the page or only in the code: {differences:#?}");
}

#[test]
fn reference_lists_exactly_the_fields_of_handlers_and_services() {
    let handler: Handler = "true".parse().unwrap();
    let service: CheckedService = "web=:80".parse().unwrap();
    let mut defaults = serde_json::json!({ "handler": handler, "service": service });
    defaults["handler"]["parallel"] = handler.parallel.into();
    for (table, required) in [("handler", "command"), ("service", "name"), ("service", "address")] {
        defaults[table][required] = Value::Null;
    }
    for table in ["handler", "service"] {
        // The error for an unknown field lists the known ones.
        let error = Config::parse(&format!("[[{table}]]\nunknown = ''"), "config.toml").unwrap_err().message;
        let fields = error.split('`').skip(3).step_by(2);
        let expected: BTreeMap<_, _> = fields.map(|field| (field, written(&defaults[table][field]))).collect();
        let listed: BTreeMap<_, _> =
            rows(&format!("in `[[{table}]]`")).iter().map(|row| (row[0], row[1].to_owned())).collect();
        assert!(!listed.is_empty());
        assert_eq!(listed, expected);
    }
}
