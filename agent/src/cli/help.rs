//! The groups in `quorate --help`, and hints for the commands of Serf, Consul and etcd.

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};
use std::ffi::OsString;
use std::fmt::Write;

/// The maximum width of help text, in columns.
const WIDTH_MAX: usize = 110;

/// The commands by group, in the order in which a new user needs them.
const GROUPS: [(&str, &str); 7] = [
    ("cluster", "agent token members status doctor explain leave remove forget tags top console"),
    ("records", "append tail consume consumer stream topic view machine export import"),
    ("keys and locks", "kv lock locks unlock"),
    ("services and events", "services service event query watch facts"),
    ("access", "login revoke grant access ca certs"),
    ("maintenance", "backup restore drain transfer promote demote autopilot kafka log verify recover"),
    ("tools", "demo bench torture monitor reachability rtt generate"),
];

/// Commands of other programs, and what to do instead.
const HINTS: [(&str, &str); 14] = [
    (
        "join",
        "an agent joins when it starts: `quorate agent --join HOST:PORT`, with a token from `quorate token create agent`",
    ),
    ("force-leave", "`quorate forget NAME` removes a failed agent, and `quorate remove NAME` any agent"),
    ("info endpoint", "`quorate status` shows the agent and the cluster"),
    (
        "keygen keys keyring",
        "there is no shared key: `quorate agent --init` creates the certificates, and `quorate token create agent` admits another agent",
    ),
    ("put", "use `quorate kv put KEY VALUE`"),
    ("get", "use `quorate kv get KEY`"),
    ("del", "use `quorate kv delete KEY`"),
    ("txn", "use `quorate kv txn`"),
    ("snapshot", "use `quorate backup FILE` and `quorate restore FILE`"),
    ("compact compaction", "`quorate log trim` deletes old records, and `quorate log keep` sets a retention policy"),
    ("elect", "use `quorate lock NAME -- COMMAND`"),
    ("move-leader", "use `quorate transfer NAME`"),
    ("acl auth role user", "see `quorate token --help` and `quorate grant --help`"),
    ("reload", "send SIGHUP to the agent, for example with `systemctl reload quorate`"),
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

/// If `error` is about a command that another program has, replaces clap's suggestion by a hint, and returns the hint.
pub(super) fn add_hint(error: &mut clap::Error, args: &[OsString]) -> Option<&'static str> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let has = |words: &str, word: &str| words.split(' ').any(|known| known == word);
    let mut before = args.iter().skip(1).filter_map(|arg| arg.to_str()).take_while(|arg| arg != word);
    let is_subcommand = before.any(|arg| GROUPS.iter().any(|(_, names)| has(names, arg)));
    let (_, hint) = HINTS.iter().find(|(words, _)| has(words, word)).filter(|_| !is_subcommand)?;
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*hint).into()]));
    Some(hint)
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
    }

    #[test]
    fn hints_are_for_unknown_words_and_name_existing_commands() {
        let root = Cli::command();
        for (words, hint) in HINTS {
            assert!(words.split(' ').all(|word| root.find_subcommand(word).is_none()), "{words}");
            for line in hint.split('`').filter_map(|part| part.strip_prefix("quorate ")) {
                let mut names = line.split(' ').take_while(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()));
                assert!(names.try_fold(&root, |parent, name| parent.find_subcommand(name)).is_some(), "{line}");
            }
        }
    }
}
