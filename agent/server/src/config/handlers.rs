//! Configuration of event handlers, the commands that an agent runs when an event occurs. They are set with
//! `[[handler]]` in the file or `--event-handler` on the command line.

use quorate_protocol::duration;
use quorate_protocol::events::{FACT, Filter, KINDS};
use quorate_protocol::limits::shown;
use quorate_protocol::quotes::unquoted;
use quorate_protocol::spelling::nearest;
use serde::{Deserialize, Serialize};
use std::str::FromStr;
use std::time::Duration;

/// Maximum number of handlers per agent.
pub(super) const HANDLERS_MAX: usize = 64;
/// Default timeout for one run of a handler.
const TIMEOUT_DEFAULT: Duration = Duration::from_mins(1);

/// The format of a handler's standard input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HandlerFormat {
    /// The same input that HashiCorp Serf passes to its event handlers: text lines or the event's payload.
    #[default]
    Serf,
    /// The event as one JSON object.
    Json,
}

/// An event handler: a command that runs when a matching event occurs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawHandler", into = "RawHandler")]
#[non_exhaustive]
pub struct Handler {
    /// The filter that selects the events to handle.
    pub on: Filter,
    /// The shell command to run.
    pub command: String,
    /// The format of the command's standard input.
    pub format: HandlerFormat,
    /// The timeout for one run of the command.
    pub timeout: Duration,
    /// Whether the handler has its own event queue. If so, it may handle an event before the other handlers have
    /// finished earlier events.
    pub parallel: bool,
    /// The text before the first `=` in the command, if it looks like an event filter but is not a valid one. Used for
    /// a warning at startup.
    suspected_filter: Option<String>,
}

/// The serialized form of a `Handler` in the configuration file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawHandler {
    #[serde(default = "default_filter")]
    on: String,
    command: String,
    #[serde(default)]
    format: HandlerFormat,
    #[serde(default = "timeout")]
    timeout: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    parallel: bool,
}

fn default_filter() -> String {
    Filter::default().to_string()
}

fn timeout() -> String {
    duration::written(TIMEOUT_DEFAULT)
}

impl TryFrom<RawHandler> for Handler {
    type Error = String;

    fn try_from(raw: RawHandler) -> Result<Self, String> {
        if raw.command.trim().is_empty() {
            return Err("the handler has no command".into());
        }
        let timeout = duration::parse(&raw.timeout).map_err(|error| format!("timeout: {error}"))?;
        if timeout.is_zero() {
            return Err("timeout: must be greater than zero".into());
        }
        let on = raw.on.parse().map_err(|why| format!("on: {why}"))?;
        Ok(Self {
            on,
            command: raw.command,
            format: raw.format,
            timeout,
            parallel: raw.parallel,
            suspected_filter: None,
        })
    }
}

impl From<Handler> for RawHandler {
    fn from(handler: Handler) -> Self {
        let Handler { on, command, format, timeout, parallel, .. } = handler;
        Self { on: on.to_string(), command, format, timeout: duration::written(timeout), parallel }
    }
}

/// Parses `[FILTER=]COMMAND`. A leading `NAME=value` that is not an event filter is taken as part of the command.
impl FromStr for Handler {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = unquoted(text);
        match text.split_once('=') {
            Some((left, right)) if is_filter(left) => Self::new(left, right),
            parts => {
                let suspected_filter =
                    parts.filter(|(left, right)| resembles_filter(left, right)).map(|(left, _)| left.into());
                Ok(Self { suspected_filter, ..Self::new("*", text)? })
            }
        }
    }
}

/// Returns whether `text` is intended as an event filter, possibly with a typo.
fn is_filter(text: &str) -> bool {
    let first = text.split([',', ':']).next().unwrap_or_default().trim();
    let is_word = first.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    first == "*" || first == FACT || (is_word && nearest(first, KINDS).is_some())
}

/// Guesses whether `left=right` was meant as `FILTER=COMMAND`. Returns `false` if it looks more like a command that
/// starts by setting a variable, as in `ROLE=web ./x`.
fn resembles_filter(left: &str, right: &str) -> bool {
    let is_word = left.split(',').all(|word| !word.trim().contains([' ', '\t']) && !word.starts_with(['/', '.']));
    let is_variable = left.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    is_word && !(is_variable && right.trim().contains(char::is_whitespace))
}

impl Handler {
    /// Creates a handler that runs `command` for the events selected by the filter `on`. The filter has the syntax of
    /// `--event-handler`, such as `member-failed`, `user:deploy` or `*`.
    ///
    /// # Errors
    /// Returns a description of the problem if the filter is invalid or the command is empty.
    pub fn new(on: &str, command: &str) -> Result<Self, String> {
        let (on, command) = (on.to_owned(), command.to_owned());
        RawHandler { on, command, format: HandlerFormat::Serf, timeout: timeout(), parallel: false }.try_into()
    }

    /// Returns warnings about probable mistakes that do not prevent the agent from starting.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let name = self.shown();
        let suspected = self.suspected_filter.iter().map(|text| {
            format!(
                "the handler {name} is taken as one command and runs for all events, because {} is no type of event; write a filter such as user:deploy=COMMAND, or put *= in front if this is intended",
                shown(text)
            )
        });
        let mistakes = self
            .on
            .invalid_patterns()
            .map(|why| format!("the filter of the handler {name} has a part that never matches: {why}"));
        let stars = self
            .on
            .literal_stars()
            .map(|part| format!("the handler {name} runs only for exactly {}; only fact takes a prefix", shown(&part)));
        suspected.chain(mistakes).chain(stars).collect()
    }

    /// Returns the command in printable form, to identify the handler in messages.
    #[must_use]
    pub(crate) fn shown(&self) -> String {
        shown(&self.command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (String, String) {
        let handler: Handler = text.parse().unwrap();
        (handler.on.to_string(), handler.command)
    }

    #[test]
    fn handler_flag_uses_serf_syntax() {
        for (text, on, command) in [
            ("./all.sh", "*", "./all.sh"),
            ("*=./all.sh", "*", "./all.sh"),
            ("member-join,member-leave=./m.sh a=b", "member-join,member-leave", "./m.sh a=b"),
            ("user:deploy=echo hi", "user:deploy", "echo hi"),
            ("query:load=uptime", "query:load", "uptime"),
            ("ROLE=web ./x.sh", "*", "ROLE=web ./x.sh"),
            ("role=web ./x.sh", "*", "role=web ./x.sh"),
        ] {
            assert_eq!(read(text), (on.to_owned(), command.to_owned()), "{text}");
        }
    }

    #[test]
    fn misspelled_filter_or_missing_command_is_rejected() {
        for (text, why) in [
            ("member-joined=./x.sh", "did you mean member-join?"),
            ("*,recrod:a=./x", "did you mean record?"),
            ("user:=./x.sh", "needs a name"),
            ("user:deploy=", "no command"),
            ("", "no command"),
        ] {
            let message = text.parse::<Handler>().unwrap_err();
            assert!(message.contains(why), "{text}: {message}");
        }
    }

    #[test]
    fn suspicious_handler_filter_produces_warning() {
        let warnings = |text: &str| text.parse::<Handler>().unwrap().warnings().len();
        for text in
            ["deploy=./x.sh", "member=echo hi", "MEMBER-JOIN=./x", "a, b=./x", "service-back:w/b=./x", "user:dep*=./x"]
        {
            assert_eq!(warnings(text), 1, "{text}");
        }
        for text in
            ["ROLE=web ./x.sh", "*=role=web ./x.sh", "./x.sh --to=a", "env A=1 x", "*,record:a=./x", "fact:a/*=./x"]
        {
            assert_eq!(warnings(text), 0, "{text}");
        }
    }

    #[test]
    fn handler_table_is_validated_and_round_trips() {
        let read = |text: &str| toml::from_str::<Handler>(text);
        let handler = read("on = \"member-failed\"\ncommand = \"x\"\nformat = \"json\"\ntimeout = \"5s\"").unwrap();
        assert_eq!((handler.format, handler.timeout), (HandlerFormat::Json, Duration::from_secs(5)));
        assert_eq!(toml::from_str::<Handler>(&toml::to_string(&handler).unwrap()).unwrap(), handler);
        assert!(read("command = \"\"").is_err());
        assert!(read("command = \"x\"\non = \"moon\"").unwrap_err().to_string().contains("no type of event"));
        assert!(read("command = \"x\"\nwhen = \"user\"").is_err());
        assert!(read("command = \"x\"\ntimeout = \"0s\"").is_err());
    }
}
