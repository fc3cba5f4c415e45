//! Checks that no command, argument, flag, allowed value or default that the latest release's `--help` listed has been removed.

use super::{fixture_path, recording_path};
use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::museum::programs::{Program, current_build, released};
use std::collections::BTreeSet;
use std::fs;

/// Returns the command-line interface as parsed from `--help`, one line per item: `tail --offset <>`,
/// `tail --offset is -o`, `members --state =alive`, `tail --offset [start]`, `append ARGUMENT`, and
/// `members [ARGUMENT]` for an optional argument.
fn cli_surface(program: &Program) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let mut commands = vec![Vec::new()];
    while let Some(command) = commands.pop() {
        let mut args: Vec<&str> = command.iter().map(String::as_str).collect();
        args.push("--help");
        let output = CommandOutput::run(&mut program.bare_command(&args));
        let name = command.join(" ");
        all.insert(format!("quorate {name}").trim_end().to_owned());
        for (section, first, description) in items(output.ok()) {
            match section.as_str() {
                "Commands" if first != "help" => commands.push([command.clone(), vec![first]].concat()),
                "Arguments" => {
                    all.insert(format!("{name} ARGUMENT"));
                    if first.starts_with('[') {
                        all.insert(format!("{name} [ARGUMENT]"));
                    }
                }
                "Options" | "Global options" => all.extend(flag(&name, &first, &description)),
                _ => {}
            }
        }
    }
    all
}

/// Parses a help page into items: section, name, and description joined into one line.
fn items(help: &str) -> Vec<(String, String, String)> {
    let mut items: Vec<(String, String, String)> = Vec::new();
    let mut section = String::new();
    for line in help.lines() {
        let text = line.trim_start();
        let depth = line.len() - text.len();
        if text.is_empty() {
            continue;
        }
        if depth == 0 {
            section = line.split(':').next().unwrap().to_owned();
        } else if depth <= 6 && (depth == 2 || text.starts_with('-')) {
            let (first, description) = text.split_once("  ").unwrap_or((text, ""));
            items.push((section.clone(), first.to_owned(), description.trim().to_owned()));
        } else if let Some((_, _, description)) = items.last_mut() {
            description.push(' ');
            description.push_str(text);
        }
    }
    items
}

fn flag(command: &str, first: &str, description: &str) -> Vec<String> {
    let mut all = Vec::new();
    let long = first.split([' ', ',', '[', '=']).find(|word| word.starts_with("--")).unwrap().to_owned();
    if let Some(short) = first.split(", ").find(|word| !word.starts_with("--") && word.starts_with('-')) {
        all.push(format!("{command} {long} is {short}"));
    }
    let value = if first.contains("[=<") {
        "[=<>]"
    } else if first.contains('<') {
        "<>"
    } else {
        ""
    };
    all.push(format!("{command} {long} {value}").trim_end().to_owned());
    let listed = |begin: &str| {
        let rest = description.split_once(begin)?.1;
        // Match nested brackets, because an IPv6 address contains them.
        let mut depth = 1;
        let end = rest.find(|letter| {
            depth += i32::from(letter == '[') - i32::from(letter == ']');
            depth == 0
        })?;
        Some(&rest[..end])
    };
    let values = listed("[possible values: ").into_iter().flat_map(|list| list.split(", "));
    all.extend(values.map(|value| format!("{command} {long} ={value}")));
    // A default in the help text that contains spaces is a description, not a literal value, so it is skipped.
    let default = listed("[default: ").filter(|default| !default.contains(' '));
    all.extend(default.map(|default| format!("{command} {long} [{default}]")));
    all
}

#[test]
fn no_released_cli_flag_was_removed() {
    let cluster = Cluster::new();
    if let Some(path) = recording_path("flags.txt") {
        let all: String = cli_surface(&released(&cluster).unwrap()).into_iter().map(|line| line + "\n").collect();
        return fs::write(path, all).unwrap();
    }
    let current = cli_surface(&current_build(&cluster));
    let released_flags = fs::read_to_string(fixture_path("flags.txt")).unwrap();
    let removed: Vec<_> = released_flags.lines().filter(|line| !current.contains(*line)).collect();
    // The changelog has a step for this default.
    assert_eq!(removed, ["tail --read [committed]"]);
    assert!(released_flags.lines().count() > 200, "the page is read as it is written");
}
