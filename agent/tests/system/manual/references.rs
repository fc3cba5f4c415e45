//! Checks the manual against the program: its links resolve, and the commands, flags, error codes and settings that it
//! mentions exist.
//!
//! `pasted.rs` runs the manual's shell blocks.

use crate::harness::tested;
use quorate_node::machine::settings::{REPLACE_URGENT_AFTER_MS_DEFAULT, Settings, URGENT_KEY};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

/// Returns each page of the manual as its path from the repository root and its text.
pub(crate) fn pages() -> Vec<(String, String)> {
    let mut pages = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(str::to_owned).to_vec();
    pages.extend(
        ["agent", "certs", "examples/compare", "membership", "raft", "transport"]
            .map(|part| format!("{part}/README.md")),
    );
    for folder in ["docs", "docs/internals"] {
        let file_names = fs::read_dir(root().join(folder)).unwrap().map(|entry| entry.unwrap().file_name());
        let names = file_names.map(|name| format!("{folder}/{}", name.to_string_lossy()));
        pages.extend(names.filter(|name| name.ends_with(".md")));
    }
    pages.sort();
    let text = |page: &String| fs::read_to_string(root().join(page)).unwrap();
    pages.into_iter().map(|page| (page.clone(), text(&page))).collect()
}

/// Returns the contents of the `sh` code blocks in `text`.
pub(crate) fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```sh\n").skip(1).map(|rest| rest.split("\n```").next().unwrap())
}

/// Returns the URL fragment that links to `heading`.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_' | ' ')).collect::<String>().replace(' ', "-")
}

#[test]
fn manual_links_resolve_to_existing_pages_and_headings() {
    for (page, text) in pages() {
        for link in text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap()) {
            if link.starts_with("http") {
                continue;
            }
            let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
            let from = root().join(&page);
            let target = if path.is_empty() { from } else { from.parent().unwrap().join(path) };
            assert!(target.exists(), "{page}: {link} leads nowhere");
            if !fragment.is_empty() {
                let target_text = fs::read_to_string(&target).unwrap();
                let has_heading = target_text.lines().any(|line| line.starts_with('#') && anchor(line) == fragment);
                assert!(has_heading, "{page}: {link} names no heading");
            }
        }
    }
}

#[test]
fn index_links_every_page() {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    for page in pages().iter().filter_map(|(page, _)| page.strip_prefix("docs/")).filter(|page| *page != "README.md") {
        assert!(index.contains(&format!("]({page})")), "{page}");
    }
}

#[test]
fn guarantees_name_existing_tests() {
    let page = fs::read_to_string(root().join("docs/guarantees.md")).unwrap();
    let quoted: Vec<&str> = page.split('`').skip(1).step_by(2).collect();
    let checks: Vec<_> = quoted.windows(2).filter(|pair| pair[0].ends_with(".rs")).collect();
    assert!(checks.len() > 20, "{checks:?}");
    for check in checks {
        let source = fs::read_to_string(root().join(check[0])).unwrap();
        assert!(source.contains(&format!("fn {}(", check[1])), "{check:?}");
    }
}

fn quorate(args: &[String]) -> String {
    let output = Command::new(tested::program()).args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the subcommands that a help text lists.
pub(crate) fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.split("\n\n").filter(|section| section.starts_with("Commands:")).flat_map(str::lines);
    // Skip the continuation lines of long descriptions, which are indented further.
    let rows = lines.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    rows.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help")
}

/// Adds the subcommands and flags in the `--help` of `command` to the sets, recursively.
fn collect_help(command: &[String], commands: &mut BTreeSet<String>, flags: &mut BTreeSet<String>) {
    let help = quorate(&[command, &["--help".to_owned()]].concat());
    let words = help.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    flags.extend(words.filter(|word| word.starts_with("--")).map(str::to_owned));
    for name in subcommands(&help) {
        commands.insert(name.to_owned());
        collect_help(&[command, &[name.to_owned()]].concat(), commands, flags);
    }
}

/// Returns the arguments of each `quorate` invocation in shell blocks and inline code.
fn invocations(text: &str) -> Vec<String> {
    let outside = text.split("```").step_by(2).collect::<String>();
    let quoted = outside.split('`').skip(1).step_by(2).map(str::to_owned);
    let lines =
        blocks(text).flat_map(str::lines).map(str::to_owned).chain(quoted).filter(|line| !line.contains("cargo "));
    let mut all = Vec::new();
    for line in lines {
        // Skip matches that are the end of a path or of a longer name, or the name of a Kubernetes object.
        let is_name = |before: &str| ["/", "-", " generic ", " statefulset "].iter().any(|end| before.ends_with(end));
        let programs = line.match_indices("quorate ").filter(|(at, _)| !is_name(&line[..*at]));
        let rest =
            programs.map(|(at, word)| line[at + word.len()..].split(['#', '|', ';', '&', '<', '>']).next().unwrap());
        all.extend(rest.map(str::to_owned));
    }
    all
}

#[test]
fn manual_mentions_only_existing_commands_flags_and_error_codes() {
    let (mut commands, mut flags) = (BTreeSet::new(), BTreeSet::new());
    collect_help(&[], &mut commands, &mut flags);
    assert!(commands.contains("append") && flags.contains("--when-safe"), "{commands:?} {flags:?}");
    let codes = quorate(&["explain".to_owned()]);
    for (page, text) in pages() {
        for line in invocations(&text) {
            let mut words = line.split_whitespace();
            if let Some(first) = words.clone().next().filter(|word| word.bytes().all(|b| b.is_ascii_lowercase())) {
                assert!(commands.contains(first), "{page}: there is no command {first}: quorate {line}");
            }
            if let Some(unknown) = words.find(|word| word.len() > 2 && word.starts_with("--") && !flags.contains(*word))
            {
                panic!("{page}: there is no flag {unknown}: quorate {line}");
            }
        }
        let is_code =
            |word: &&str| word.len() == 5 && word.starts_with('E') && word[1..].bytes().all(|b| b.is_ascii_digit());
        for code in text.split(|c: char| !c.is_ascii_alphanumeric()).filter(is_code) {
            assert!(codes.contains(code), "{page}: there is no code {code}");
        }
    }
}

#[test]
fn manual_lists_actual_autopilot_defaults() {
    let page = fs::read_to_string(root().join("docs/configuration.md")).unwrap();
    let table = page.split("\n\n").find(|table| table.starts_with("| setting | default |")).unwrap();
    let mut defaults = Settings::default().pairs();
    let urgent = std::time::Duration::from_millis(REPLACE_URGENT_AFTER_MS_DEFAULT);
    defaults.push((URGENT_KEY, quorate_protocol::duration::written(urgent)));
    assert_eq!(table.lines().skip(2).count(), defaults.len());
    for (key, value) in defaults {
        assert!(page.contains(&format!("| `{key}` | `{value}` |")), "{key} is {value}");
    }
}
