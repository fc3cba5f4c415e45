//! Adds `--shard N` to the commands that a hint suggests.
//!
//! Agents and the client library write their hints for the main log. Followed literally after an error about a shard, a
//! hint such as "run `quorate log trim`" would delete records of the wrong log.

/// The commands that concern one log, and so accept `--shard`.
const LOG_COMMANDS: [&str; 19] = [
    "append", "backup", "consume", "consumer", "export", "import", "kv", "lock", "locks", "log", "machine", "recover",
    "status", "stream", "tail", "transfer", "unlock", "verify", "view",
];

/// Returns `text` with `--shard` added to each command in backticks that concerns one log and selects none yet.
pub fn for_shard(text: &str, shard: u32) -> String {
    const OPENING: &str = "`quorate ";
    if shard == 0 {
        return text.to_owned();
    }
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(OPENING)
        && let Some((arguments, after)) = after.split_once('`')
    {
        let mut words = arguments.split(' ');
        let needs_flag = words.next().is_some_and(|command| LOG_COMMANDS.contains(&command))
            && !words.any(|word| ["--shard", "--topic", "--all", "--idle"].contains(&word));
        let flag = if needs_flag { format!(" --shard {shard}") } else { String::new() };
        let (options, operands) = arguments.split_at(arguments.find(" -- ").unwrap_or(arguments.len()));
        result.extend([before, OPENING, options, &flag, operands, "`"]);
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_about_one_log_get_the_shard() {
        let hint = "see `quorate members`, then run `quorate log trim` or `quorate stream keep -- -x`; `drop` it";
        let expected = "see `quorate members`, then run `quorate log trim --shard 7` or \
                        `quorate stream keep --shard 7 -- -x`; `drop` it";
        assert_eq!(for_shard(hint, 7), expected);
        assert_eq!(for_shard(expected, 8), expected, "a command that selects a log is left as it is");
        assert_eq!(for_shard(hint, 0), hint);
        assert_eq!(for_shard("`quorate consumer drop --idle 7d`", 7), "`quorate consumer drop --idle 7d`");
        assert_eq!(for_shard("`quorate tail", 7), "`quorate tail");
    }
}
