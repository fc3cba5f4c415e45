//! Names the right form for a command line that does not parse, such as a command of Serf, Consul or etcd.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;

/// Commands of other programs, and what to do instead.
const HINTS: &[(&str, &str)] = &[
    ("force-leave", "`quorate forget NAME` removes a failed agent, and `quorate remove NAME` any agent"),
    ("info endpoint leader health", "`quorate status` shows the agent and the cluster"),
    (
        "keygen keys keyring",
        "each agent has its own certificate; `quorate token generate` makes the token with which agents get one",
    ),
    ("put set", "use `quorate kv put KEY VALUE`"),
    ("get", "use `quorate kv get KEY`"),
    ("del", "use `quorate kv delete KEY`"),
    ("txn", "use `quorate kv txn`"),
    ("snapshot", "use `quorate backup FILE` and `quorate restore FILE`"),
    ("compact compaction", "`quorate log trim` deletes old records, and `quorate log keep` sets a retention policy"),
    ("elect", "use `quorate lock NAME -- COMMAND`"),
    ("move-leader", "use `quorate transfer NAME`"),
    ("acl auth role user", "see `quorate token --help` and `quorate grant --help`"),
    ("maint", "use `quorate service maintenance NAME`, or --whole-agent instead of a name; --undo ends it"),
    ("catalog", "`quorate services` lists the services, and `quorate members` the nodes"),
    (
        "operator",
        "`quorate status` lists the voters; see also `quorate autopilot state`, `quorate transfer` and `quorate remove`",
    ),
    ("version", "use `quorate --version`"),
    ("produce publish", "use `quorate append VALUE`"),
    ("read subscribe", "use `quorate tail`, with -f to wait for new records"),
    ("nodes peers", "use `quorate members`"),
    ("start serve server", "use `quorate agent`"),
    ("validate check config", CHECK_HINT),
    ("logs", "`quorate monitor` shows what an agent logs, and `quorate tail` reads records"),
];

/// Flags of Serf's and Consul's agents, and what to do instead.
const AGENT_FLAGS: &[(&str, &str)] = &[
    ("--retry-join --start-join", "use `--join`, which is always retried"),
    (
        "--retry-interval --retry-max --rejoin --snapshot",
        "omit it: an agent always retries `--join`, and remembers the members",
    ),
    ("--node", "use `--name`"),
    ("--node-meta", "use `--tag`"),
    ("--data-dir", "use `--data`"),
    ("--config-dir --config-file", "use `--config`, which takes a TOML file or a directory"),
    ("--bootstrap-expect", "use `--expect`"),
    ("--server", "omit it: every agent without `--light` may store the log and vote"),
    ("--iface", "give the interface to `--bind` or `--advertise`"),
    ("--log-level", "use `--log`"),
];

const CHECK_HINT: &str = "use `quorate agent --check` with the agent's flags, such as --config FILE";
const LIST: &str = "list ls";

/// Verbs of similar meaning. The first one that a command has is suggested for the others.
const SYNONYMS: [&str; 6] = [
    LIST,
    "put set write update",
    "create add new register",
    "get show inspect read describe info status",
    "delete remove drop del rm unset deregister",
    "seek reset rewind",
];

/// A command, the verbs that it lacks, and the command that does their job.
const ELSEWHERE: [(&str, &str, &str); 8] = [
    ("service", "list ls show get status", "services"),
    ("lock", "list ls show status", "locks"),
    ("lock", "release delete remove rm", "unlock"),
    ("facts", LIST, "facts"),
    ("stream", "create add new", "append --stream NAME"),
    ("agent", LIST, "members"),
    ("log", "tail read show", "tail"),
    ("token", "revoke delete remove rm", "revoke"),
];

/// If `error` is about a common guess, replaces clap's suggestions by a hint, and returns the hint.
pub(super) fn add_hint(error: &mut clap::Error, args: &[OsString], root: &Command) -> Option<String> {
    let hint = hint(error, args, root)?;
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.clone().into()]));
    Some(hint)
}

fn hint(error: &clap::Error, args: &[OsString], root: &Command) -> Option<String> {
    let mut words = positional_words(args).peekable();
    let (mut command, mut path) = (root, Vec::<&str>::new());
    while let Some(inner) = words.peek().and_then(|word| command.find_subcommand(*word)) {
        command = inner;
        path.extend(words.next());
    }
    let path = path.join(" ");
    let rejected = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let word = match (error.kind(), rejected) {
        // In `lock list` and `lock release NAME`, the verb is a valid name of a lock.
        (ErrorKind::MissingRequiredArgument, _) if path == "lock" => words.next()?,
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) if path == "lock" && !word.starts_with('-') => {
            words.next()?
        }
        (ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument, Some(ContextValue::String(word))) => word.as_str(),
        _ => return None,
    };
    let flag = with_two_dashes(word, args);
    let word = flag.as_deref().unwrap_or(word);
    let mut flags = command.get_arguments().chain(root.get_arguments()).filter_map(clap::Arg::get_long);
    if flag.is_some() && flags.any(|long| word.strip_prefix("--") == Some(long)) {
        return Some(format!("use `{word}`, with two dashes"));
    }
    let has_word = |known: &str| known.split(' ').any(|known| known == word);
    if let Some((.., other)) = ELSEWHERE.iter().find(|(name, verbs, _)| *name == path && has_word(verbs)) {
        return Some(format!("use `quorate {other}`"));
    }
    match path.as_str() {
        _ if has_word("--json --write-out") => Some("use `--format json`".into()),
        _ if has_word("--endpoints --http-addr --rpc-addr --bootstrap-server") => Some("use `--addr HOST:PORT`".into()),
        "" => HINTS.iter().find(|(known, _)| has_word(known)).map(|(_, hint)| (*hint).to_owned()),
        "agent" if has_word("validate check --validate --dry-run --test -t") => Some(CHECK_HINT.into()),
        "agent" => AGENT_FLAGS.iter().find(|(known, _)| has_word(known)).map(|(_, hint)| (*hint).to_owned()),
        "monitor" if word == "--log-level" => Some("use `--level`".into()),
        "append" if !word.starts_with('-') => {
            Some("quote a value that has spaces; select a stream with `--stream NAME`".into())
        }
        "tail" | "consume" | "export" if !word.starts_with('-') => {
            Some("select a stream with `--stream NAME`, or a topic with `--topic NAME`".into())
        }
        _ => {
            let verbs = SYNONYMS.into_iter().find(|verbs| has_word(verbs))?;
            let verb = verbs.split(' ').find(|verb| command.find_subcommand(*verb).is_some())?;
            Some(format!("use `quorate {path} {verb}`"))
        }
    }
}

/// Returns `--join` if the rejected `word` is `-j`, and comes from `-join`, as programs in Go spell their flags.
fn with_two_dashes(word: &str, args: &[OsString]) -> Option<String> {
    let is_short = word.len() == 2 && word.starts_with('-') && word != "--";
    let mut names = args.iter().filter_map(|arg| arg.to_str()?.split('=').next());
    names.find(|name| is_short && name.starts_with(word)).filter(|name| *name != word).map(|name| format!("-{name}"))
}

/// Returns the arguments without flags and their values. It assumes that each flag has a value, as the global ones do.
fn positional_words(args: &[OsString]) -> impl Iterator<Item = &str> {
    let awaits_value = |arg: &OsString| arg.to_str().is_some_and(|arg| arg.starts_with("--") && !arg.contains('='));
    let others = args.windows(2).filter(move |pair| !awaits_value(&pair[0]));
    others.filter_map(|pair| pair[1].to_str()).filter(|word| !word.starts_with('-'))
}

#[cfg(test)]
mod tests {
    use super::super::Cli;
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn hints_are_for_unknown_words_and_name_existing_commands() {
        let root = Cli::command();
        for (name, verbs, other) in ELSEWHERE {
            let command = root.find_subcommand(name).unwrap();
            assert!(verbs.split(' ').all(|verb| command.find_subcommand(verb).is_none()), "{name}");
            assert!(root.find_subcommand(other.split(' ').next().unwrap()).is_some(), "{other}");
        }
        let agent = root.find_subcommand("agent").unwrap();
        let longs = agent.get_arguments().chain(root.get_arguments()).filter_map(clap::Arg::get_long);
        let flags: Vec<String> = longs.map(|long| format!("--{long}")).collect();
        for (words, hint) in AGENT_FLAGS {
            assert!(words.split(' ').all(|word| !flags.contains(&word.to_owned())), "{words}");
            assert!(hint.split('`').skip(1).step_by(2).all(|flag| flags.contains(&flag.to_owned())), "{hint}");
        }
        for (words, hint) in HINTS {
            assert!(words.split(' ').all(|word| root.find_subcommand(word).is_none()), "{words}");
            for line in hint.split('`').filter_map(|part| part.strip_prefix("quorate ")) {
                let mut names = line.split(' ').take_while(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()));
                assert!(names.try_fold(&root, |parent, name| parent.find_subcommand(name)).is_some(), "{line}");
            }
        }
    }
}
