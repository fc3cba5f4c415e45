//! Parses the `--log` filter, which consists of modules and levels. The level names of syslog, Serf, Consul and Python
//! are accepted too.
//!
//! An unknown word is rejected, because `tracing` would treat it as a module name and silently log nothing.

use crate::output::{CliError, Exit};
use quorate_protocol::limits::shown;
use quorate_protocol::quotes::unquoted;
use tracing_subscriber::EnvFilter;

/// Log levels and their aliases. An alias that lies between two levels maps to the more verbose one.
const LEVELS: [(&str, &[&str]); 6] = [
    ("off", &["none", "silent", "quiet"]),
    ("error", &["err", "emerg", "emergency", "panic", "alert", "crit", "critical", "fatal", "severe"]),
    ("warn", &["warning"]),
    ("info", &["notice", "information", "informational"]),
    ("debug", &["verbose"]),
    ("trace", &["all", "notset"]),
];
/// Crates whose bare name is accepted as a filter that enables all their logs.
const CRATES: [&str; 10] = [
    "quorate",
    "quorate_raft",
    "quorate_membership",
    "quorate_certs",
    "quorate_transport",
    "quinn",
    "quinn_proto",
    "quinn_udp",
    "rustls",
    "foca",
];

/// Parses the value of `--log` into a filter.
pub(super) fn parse(text: &str) -> Result<EnvFilter, CliError> {
    let text = unquoted(text).trim();
    // Semicolons and whitespace also separate directives, unless the text has a span filter (`[...]`), which may
    // contain spaces.
    let separates = |c: char| c == ',' || ((c == ';' || c.is_whitespace()) && !text.contains('['));
    let directives: Vec<String> = text.split(separates).map(|one| directive(one.trim())).collect::<Result<_, _>>()?;
    let non_empty = directives.iter().filter(|part| !part.is_empty());
    let all_unknown: Option<Vec<&str>> = non_empty.map(|part| unknown_module(part)).collect();
    if let Some([module, ..]) = all_unknown.as_deref() {
        return Err(invalid_filter(text, &format!("there is no module {}", shown(module)), None));
    }
    EnvFilter::builder().parse(directives.join(",")).map_err(|_| invalid_filter(text, "it contains no level", None))
}

/// Returns the module named in `part` if it belongs to no known crate.
fn unknown_module(part: &str) -> Option<&str> {
    let module = part.split('=').next()?;
    let names_module = part.contains('=') || part.contains("::");
    let is_known = part.contains('[') || CRATES.contains(&module.split("::").next()?);
    (names_module && !is_known).then_some(module)
}

/// Normalizes one comma-separated directive: a level, a module, or `module=level`.
fn directive(text: &str) -> Result<String, CliError> {
    // Span and field filters have their own syntax, so pass them through.
    if text.is_empty() || text.ends_with('=') || text.contains(['[', ']', '{', '}']) {
        return Ok(text.to_owned());
    }
    if let Some((module, word)) = text.split_once('=') {
        let module = module.trim().replace('-', "_");
        return match level(word) {
            Some(level) => Ok(format!("{module}={level}")),
            None => Err(invalid_filter(text, &format!("{} is no level", shown(word)), nearest(word))),
        };
    }
    match level(text) {
        Some(level) => Ok(level.to_owned()),
        None if text.contains("::") || CRATES.contains(&text) => Ok(text.to_owned()),
        None => Err(invalid_filter(text, "it is neither a level nor a module", nearest(text))),
    }
}

fn level(word: &str) -> Option<&str> {
    let word = word.trim();
    let is_word = |name: &&str| name.eq_ignore_ascii_case(word);
    let known = LEVELS.iter().find(|(ours, others)| is_word(ours) || others.iter().any(is_word));
    // Numeric levels as in `tracing`, from 0 (off) to 5 (trace).
    let number = || word.parse::<u8>().is_ok_and(|n| n <= 5).then_some(word);
    known.map(|(ours, _)| *ours).or_else(number)
}

fn nearest(word: &str) -> Option<&'static str> {
    let names = || LEVELS.iter().flat_map(|(ours, others)| std::iter::once(ours).chain(*others)).copied();
    // The spelling check misses two swapped letters in a level name, because the names are so short that a swap changes
    // half the word. So also suggest a level name that is an anagram of `word`.
    let letters = |word: &str| {
        let mut letters = word.to_ascii_lowercase().into_bytes();
        letters.sort_unstable();
        letters
    };
    quorate_protocol::spelling::nearest(word, names()).or_else(|| names().find(|name| letters(name) == letters(word)))
}

fn invalid_filter(text: &str, why: &str, suggestion: Option<&str>) -> CliError {
    let next = "use error, warn, info, debug or trace, also per module: info,quorate=debug";
    let next =
        suggestion.map_or_else(|| next.to_owned(), |suggestion| format!("did you mean {suggestion}? otherwise {next}"));
    CliError::new(Exit::Config, format!("--log {} is not valid ({why})", shown(text)), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> String {
        parse(text).unwrap_or_else(|error| panic!("{text}: {error:?}")).to_string()
    }

    #[test]
    fn log_filter_accepts_level_aliases_and_separators() {
        for (word, ours) in [
            ("info", "info"),
            ("WARN", "warn"),
            ("warning", "warn"),
            ("err", "error"),
            ("CRITICAL", "error"),
            ("emerg", "error"),
            ("notice", "info"),
            ("verbose", "debug"),
            ("off", "off"),
            ("3", "info"),
            ("\"debug\"", "debug"),
            (" info ", "info"),
            ("quorate=warning", "quorate=warn"),
            ("quorate::server", "quorate::server=trace"),
            ("quorate-raft=debug", "quorate_raft=debug"),
        ] {
            assert_eq!(of(word), ours, "{word}");
        }
        for text in [
            "info, quorate::server=debug",
            "info quorate::server=debug",
            "info\nquorate::server=debug,",
            "info;quorate::server=debug",
        ] {
            assert_eq!(of(text), of("info,quorate::server=debug"), "{text:?}");
        }
    }

    #[test]
    fn invalid_log_level_is_rejected_with_suggestion() {
        for (word, suggestion) in
            [("inof", "did you mean info?"), ("wran", "did you mean warn?"), ("loud", "use error"), ("6", "use")]
        {
            let error = parse(word).unwrap_err();
            assert!(error.exit == Exit::Config && error.hint.contains(suggestion), "{word}: {error:?}");
        }
        for text in ["quorate=loud", "info,inof", "server", "server=debug", "a::b", "a::b=info;server=debug"] {
            assert_eq!(parse(text).unwrap_err().exit, Exit::Config, "{text}");
        }
    }
}
