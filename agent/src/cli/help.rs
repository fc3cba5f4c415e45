//! The lists of commands in `quorate -h` and `quorate --help`.

use clap::Command;
use clap::builder::StyledStr;
use std::fmt::Write;

/// The maximum width of help text, in columns.
const WIDTH_MAX: usize = 110;

/// The commands by group, in the order in which a new user needs them.
const GROUPS: [(&str, &str); 7] = [
    ("cluster", "agent token members status doctor explain join leave remove forget reload tags top console"),
    ("records", "append tail consume consumer stream topic view machine export import"),
    ("keys and locks", "kv lock locks unlock"),
    ("services and events", "services service event query watch facts"),
    ("access", "login revoke grant access ca certs"),
    ("maintenance", "backup restore drain transfer promote demote autopilot kafka log verify rebuild recover"),
    ("tools", "demo bench torture monitor reachability rtt generate"),
];

/// The commands in `quorate -h`, which must fit into 24 lines of 80 columns.
const EVERYDAY: [(&str, &str); 14] = [
    ("demo", "Try a cluster of three local agents"),
    ("agent", "Run an agent"),
    ("token", "Admit a new agent or client"),
    ("members", "List the members of the cluster"),
    ("status", "Show the cluster, its leader and all problems"),
    ("doctor", "Diagnose problems"),
    ("console", "Show the cluster in a browser"),
    ("append", "Append records to the log"),
    ("tail", "Read records from the log"),
    ("consume", "Process records, resuming from a stored offset"),
    ("kv", "Read, write and watch keys"),
    ("lock", "Run a command while holding a cluster-wide lock"),
    ("services", "Show where services are available"),
    ("backup", "Back up the records, or verify a backup"),
];

/// Makes the help of `root` list its commands in groups. clap has only one list, so each group is rendered by itself.
pub(super) fn in_groups(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        let commands = names
            .split(' ')
            .filter_map(|name| Some(Command::new(name).about(root.find_subcommand(name)?.get_about()?.clone())));
        let group = Command::new("quorate").subcommands(commands).disable_help_subcommand(true);
        let list = group.max_term_width(WIDTH_MAX).help_template("{subcommands}").render_help();
        let _ = write!(template, "\n{header}Commands: {title}{header:#}\n{}", list.ansi());
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.max_term_width(WIDTH_MAX).help_template(template)
}

/// Makes the help of `root` list only the everyday commands.
pub(super) fn brief(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    let _ = writeln!(template, "\n{header}Everyday commands:{header:#}");
    for (name, about) in EVERYDAY {
        let _ = writeln!(template, "  {literal}{name:<8}{literal:#}  {about}");
    }
    let _ = write!(template, "\n`quorate --help` lists all commands and options; each command has --help too.");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::super::Cli;
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        assert!(EVERYDAY.iter().all(|(name, _)| commands.contains(name)));
    }
}
