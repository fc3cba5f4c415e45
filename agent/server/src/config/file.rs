//! Loading and parsing of `config.toml`. Errors name the file, line and key.

use super::syntax_hints::hint;
use super::{CONFIG_BYTES_MAX, Config, ConfigError, keys, text};
use quorate_protocol::limits::{printable, shown};
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::path::Path;
use toml::de::DeTable;

const SYNTAX_HINT: &str = "correct the line; the sample config.toml shows every key";

impl Config {
    /// Reads and validates the configuration file at `path`.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::parse(&Self::read(path)?, &path.display().to_string())
    }

    /// Returns the text of the configuration file at `path`.
    #[doc(hidden)]
    pub fn read(path: &Path) -> Result<String, ConfigError> {
        if path.as_os_str().is_empty() {
            return Err(ConfigError::new("--config is empty", "no file is given", "give a file, or omit --config"));
        }
        let what = || format!("cannot read {}", path.display());
        let io = |e: std::io::Error| ConfigError::new(what(), e.to_string(), "check the path given with --config");
        let bytes_len = std::fs::metadata(path).map_err(io)?.len();
        if bytes_len > CONFIG_BYTES_MAX {
            let why = format!("it has {bytes_len} bytes, and at most {CONFIG_BYTES_MAX} are allowed");
            return Err(ConfigError::new(what(), why, "is this the right file?"));
        }
        text::decode(std::fs::read(path).map_err(io)?)
            .map_err(|text::DecodeError { why, next }| ConfigError::new(what(), why, next))
    }

    /// Returns whether the `bind` key in the configuration file contents `text` names a network interface that does not
    /// exist.
    #[doc(hidden)]
    pub fn lacks_interface(text: &str) -> bool {
        let table = text.trim_start_matches('\u{feff}').parse::<toml::Table>();
        table.is_ok_and(|table| {
            table.get("bind").and_then(toml::Value::as_str).is_some_and(super::addresses::lacks_interface)
        })
    }

    /// Parses and validates `text`. `file` is the file name to use in error messages.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigError> {
        let at = |line: usize| format!("{file} line {line}");
        let syntax = |e: toml::de::Error| {
            let line = e.span().map_or(1, |span| line_of(text, span.start));
            let message = one_line(e.message());
            match hint(text, line - 1, &message) {
                Some((why, next)) => ConfigError::new(at(line), why, next),
                None => ConfigError::new(at(line), message, SYNTAX_HINT),
            }
        };
        let table = DeTable::parse(text).map_err(syntax)?;
        let lines: BTreeMap<&str, usize> =
            table.get_ref().keys().map(|key| (key.get_ref().as_ref(), line_of(text, key.span().start))).collect();
        if let Some((key, line)) = lines.iter().find(|(key, _)| keys::find(key).is_none()) {
            let why = format!("there is no key {}", shown(key));
            let next = match quorate_protocol::spelling::nearest(&key.replace('-', "_"), keys::all()) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None => format!("valid keys are {}", keys::all().collect::<Vec<_>>().join(", ")),
            };
            return Err(ConfigError::new(at(*line), why, next));
        }
        let config: Self = toml::from_str(text).map_err(syntax)?;
        config.validate_bounds().map_err(|bad| {
            let line = lines.get(bad.key).copied().unwrap_or(1);
            ConfigError::new(format!("{}: {}", at(line), bad.key), bad.why, bad.next)
        })?;
        Ok(config)
    }
}

/// Deserializes an enum case-insensitively, as for flags and environment variables: `JSON` is read as `json`.
pub(super) fn deserialize_case_insensitive<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    T::deserialize(String::deserialize(from)?.trim().to_ascii_lowercase().into_deserializer())
}

/// Writes a duration in the syntax of the command line, such as `30d`.
pub(super) mod optional_duration {
    use quorate_protocol::duration;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
    use std::time::Duration;

    pub(in crate::config) fn serialize<S: Serializer>(value: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        value.map(duration::written).serialize(to)
    }

    pub(in crate::config) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        Option::<String>::deserialize(from)?.map(|text| duration::parse(&text).map_err(de::Error::custom)).transpose()
    }
}

fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes().iter().take(at).filter(|&&b| b == b'\n').count()
}

/// Collapses a TOML parser message, which may quote the file and span several lines, into one printable line.
fn one_line(message: &str) -> String {
    printable(&message.split_whitespace().collect::<Vec<_>>().join(" "))
}
