//! Tests name validation: every entry point applies the same rule, and rejected input never reaches a terminal or a
//! file path unescaped.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::harness::output::CommandOutput;
use quorate::config::Config;
use quorate::record::Record;
use quorate_certs::{AgentName, Role, Subject};
use quorate_membership::{Error, Local, Membership, Now, Options, Tags};
use quorate_protocol::limits::{check_name, check_tags};
use std::assert_matches;
use std::fs;

/// Returns invalid names, each with a label that describes the trick it attempts.
fn bad_names() -> Vec<(&'static str, String)> {
    vec![
        ("empty", String::new()),
        ("a path", "../../x".into()),
        ("an absolute path", "/etc/passwd".into()),
        ("here", ".".into()),
        ("a path on another system", "..\\x".into()),
        ("ended early", "a1\0.example".into()),
        ("too long", "a".repeat(64)),
        ("far too long", "a".repeat(300)),
        ("a homoglyph", "\u{430}1".into()),
        ("another digit", "a\u{ff11}".into()),
        ("a flag", "-a".into()),
        ("a long flag", "--help".into()),
        ("a hyphen last", "a-".into()),
        ("upper case", "A1".into()),
        ("two labels", "a.b".into()),
        ("two words", "a b".into()),
        ("two lines", "a\nb".into()),
        ("escapes", "a\u{1b}[2J\u{1b}]0;pwn\u{7}".into()),
        ("one escape in one byte", "a\u{9b}31m".into()),
        ("right to left", "a\u{202e}1".into()),
        ("invisible", "a\u{200b}1".into()),
        ("percent", "a%2f..%2fb".into()),
        ("shell", "$(id)".into()),
    ]
}

fn good_names() -> [String; 4] {
    ["a".into(), "0".into(), "a-1--b".into(), "z".repeat(63)]
}

/// Returns whether an entry point accepts a name (first argument) in a trust domain (second argument).
type NameValidator = fn(&str, &str) -> bool;

fn membership_accepts(name: &str) -> bool {
    let addr = "10.0.0.1:7373".parse().unwrap();
    let local =
        Local { node: 1, name: name.into(), addr, epoch: 1, boot: 1, version: "1".into(), tags: Tags::default() };
    match Membership::new(Options::default(), local, 1, Now::default()) {
        Ok(_) => true,
        Err(Error::Name(_)) => false,
        Err(other) => panic!("{other}"),
    }
}

/// The library, certificates, configuration and gossip all accept and reject the same names.
#[test]
fn all_entry_points_validate_names_identically() {
    let zone = format!("{}.quorate.internal", "ab".repeat(16));
    let entry_points: [(&str, NameValidator); 6] = [
        ("agent", |name, _| check_name(name).is_ok()),
        ("certificates", |name, _| AgentName::new(name).is_ok()),
        ("an agent's certificate", |name, zone| Subject::from_uri(&format!("spiffe://{zone}/agent/{name}")).is_ok()),
        ("a client's certificate", |name, zone| {
            Subject::from_uri(&format!("spiffe://{zone}/client/read/{name}")).is_ok()
        }),
        ("configuration", |name, _| {
            let text = format!("name = {}", serde_json::to_string(name).unwrap());
            Config::parse(&text, "config.toml").is_ok()
        }),
        ("gossip", |name, _| membership_accepts(name)),
    ];
    for (entry_point, accepts) in entry_points {
        for name in good_names() {
            assert!(accepts(&name, &zone), "{entry_point} refuses {name}");
        }
        for (label, name) in bad_names() {
            assert!(!accepts(&name, &zone), "{entry_point} takes {label}: {name:?}");
        }
    }
    // Tag keys have their own character set, which is enforced as well.
    for key in ["", "a b", "a=b", "a\u{1b}[2J", "\u{430}", "a\0"] {
        assert!(check_tags(&[(key.to_owned(), String::new())].into()).is_err(), "{key:?}");
        assert!(Tags::new([(key.to_owned(), String::new())].into()).is_err(), "{key:?}");
    }
}

/// The command line rejects an invalid name with a usage or configuration error in printable text, and creates no file.
#[test]
fn cli_rejects_invalid_names_with_printable_error() {
    let cluster = Cluster::new();
    let out = cluster.path("out");
    fs::create_dir(&out).unwrap();
    let dir = out.to_str().unwrap();
    cluster.run(&["certs", "init", "--out", dir]).ok();
    let listing = || {
        let mut names: Vec<_> = fs::read_dir(&out).unwrap().map(|f| f.unwrap().file_name()).collect();
        names.sort();
        names
    };
    let before = listing();
    for (label, name) in bad_names().into_iter().filter(|(_, name)| !name.contains('\0')) {
        let wait = format!("{name}=alive");
        let config = cluster.path("evil.toml");
        fs::write(&config, format!("name = {}\ndev = true\n", serde_json::to_string(&name).unwrap())).unwrap();
        for args in [
            &["certs", "issue", "agent", "--out", dir, "--", &name][..],
            &["certs", "issue", "client", "--role", "read", "--out", dir, "--", &name],
            &["members", "--", &name],
            &["members", &format!("--wait={wait}")],
            &["status", &format!("--agent={name}")],
            &["agent", "--dev", &format!("--name={name}")],
            &["agent", "--config", config.to_str().unwrap()],
        ] {
            let output = cluster.run(args);
            assert_matches!(output.code, 2 | 78, "{label}, {args:?}: {} {}", output.code, output.err);
            assert!(output.took < WAIT_TIMEOUT);
            assert_printable(&output);
        }
        assert_eq!(listing(), before, "{label}");
    }
    assert!(!out.parent().unwrap().parent().unwrap().join("x").exists());
}

/// Asserts that the output has no control character except newline, and no bidirectional override.
#[track_caller]
fn assert_printable(output: &CommandOutput) {
    for text in [&output.out, &output.err] {
        let is_unsafe =
            |c: char| (c.is_control() && c != '\n') || matches!(c, '\u{202a}'..='\u{202e}' | '\u{200b}'..='\u{200f}');
        assert!(!text.chars().any(is_unsafe), "{text:?}");
    }
}

/// Records and tags hold arbitrary user data, so text output escapes terminal control sequences. Output to a pipe is
/// escaped too, because it often ends up in a terminal (`| less -R`, a CI log). JSON output preserves the exact bytes,
/// with JSON escaping.
#[test]
fn output_escapes_control_sequences_in_records_and_tags() {
    const CONTROL_SEQUENCES: &str = "\u{1b}]0;pwn\u{7}\u{1b}[2J\r\nFAKE  line\u{9b}31m\u{202e}\u{2028}";
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--tag", "rack=gr\u{f6}\u{df}er\u{202e}"]);
    cluster.wait_group(1, 0);
    let binary = Record { value: vec![0xff, 0x1b, b'[', b'A'].into(), ..Record::of("") };
    // Keys, types and stream names reject control characters. Values and header values may contain anything.
    let header = Record { headers: vec![("h".into(), CONTROL_SEQUENCES.into())], ..Record::of(CONTROL_SEQUENCES) };
    for (record, is_legal) in [
        (Record::of(CONTROL_SEQUENCES), true),
        (header, true),
        (binary, true),
        (Record { key: "k\u{202e}\u{feff}".into(), ..Record::of("x") }, true),
        (Record { key: CONTROL_SEQUENCES.into(), ..Record::of("x") }, false),
        (Record { kind: CONTROL_SEQUENCES.into(), ..Record::of("x") }, false),
        (Record { stream: CONTROL_SEQUENCES.into(), ..Record::of("x") }, false),
    ] {
        let client = cluster.client("n1");
        assert_eq!(cluster.block_on(client.append(&[record])).is_ok(), is_legal);
    }
    let read = cluster.client_certs("reader", Role::Read);
    let text = cluster.run_via_as("n1", &read, &["tail"]);
    assert_eq!((text.code, text.out.lines().count()), (0, 4), "{}", text.out);
    assert_printable(&text);
    assert!(text.out.contains("\\u{1b}]0;pwn\\u{7}"), "{}", text.out);
    let json = cluster.run_via_as("n1", &read, &["tail", "--format", "json"]);
    assert_eq!((json.code, json.out.lines().count()), (0, 4));
    assert_printable(&json);
    let first: serde_json::Value = serde_json::from_str(json.out.lines().next().unwrap()).unwrap();
    assert_eq!(first["value"], CONTROL_SEQUENCES, "JSON carries the value unchanged");
    for args in [&["members"][..], &["members", "--format", "json"], &["status"], &["status", "--format", "json"]] {
        let output = cluster.run_via_as("n1", &read, args);
        assert_eq!(output.code, 0);
        assert_printable(&output);
    }
    // Error messages escape the invalid arguments that they quote.
    for args in [
        &["tail", "--stream", CONTROL_SEQUENCES][..],
        &["tail", "--key", CONTROL_SEQUENCES],
        &["tail", "-o", CONTROL_SEQUENCES],
        &["append", "x", "--stream", CONTROL_SEQUENCES],
    ] {
        let output = cluster.run_via_as("n1", &read, args);
        assert_eq!(output.code, 2, "{args:?}");
        assert_printable(&output);
    }
    assert!(!cluster.log("n1").contains('\u{1b}'));
}
