//! Loading, parsing and merging of configuration files. Errors name the file, line and key.

use super::directory::{self, Source};
use super::interface::{is_selected_by_advertise, is_selected_by_bind};
use super::syntax_hints::hint;
use super::{Config, ConfigError, keys};
use quorate_protocol::limits::{printable, shown};
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::path::Path;
use toml::de::DeTable;
use toml::{Spanned, Table, Value};

const SYNTAX_HINT: &str = "correct the line; the sample config.toml shows every key";

impl Config {
    /// Reads and validates the configuration file at `path`, or the files `*.toml` in that directory. Their services,
    /// handlers and tags are added up. Any other setting must have only one value.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::merge(&directory::read(path)?.sources)
    }

    /// Returns whether the `bind` key in the configuration file contents `text` names a network interface that does not
    /// exist.
    #[doc(hidden)]
    pub fn lacks_interface(text: &str) -> bool {
        let table = text.parse::<toml::Table>();
        table.is_ok_and(|table| {
            table.get("bind").and_then(toml::Value::as_str).is_some_and(super::addresses::lacks_interface)
        })
    }

    /// Parses and validates `text`. `file` is the file name to use in error messages.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigError> {
        Self::merge(&[Source { name: file.into(), text: text.into() }])
    }

    /// Parses several files, and validates their combined settings.
    #[doc(hidden)]
    pub fn merge(sources: &[Source]) -> Result<Self, ConfigError> {
        let mut merged = Merged::default();
        for source in sources {
            merged.add(&source.name, Parsed::new(source)?)?;
        }
        let Merged { table, places, first_file, .. } = merged;
        let first_line = format!("{} line 1", first_file.unwrap_or_default());
        let config: Self =
            table.try_into().map_err(|e| ConfigError::new(&first_line, one_line(e.message()), SYNTAX_HINT))?;
        config.validate_bounds().map_err(|bad| {
            let place = places.get(bad.key).map_or(first_line, |places| places.join(" and "));
            ConfigError::new(format!("{place}: {}", bad.key), bad.why, bad.next)
        })?;
        Ok(config)
    }
}

/// One file whose keys and types are valid.
struct Parsed {
    config: Config,
    table: Table,
    /// The line of each key.
    lines: BTreeMap<&'static str, usize>,
}

impl Parsed {
    fn new(Source { name: file, text }: &Source) -> Result<Self, ConfigError> {
        let at = |line: usize| format!("{file} line {line}");
        let syntax = |e: toml::de::Error| {
            let line = e.span().map_or(1, |span| line_of(text, span.start));
            let message = one_line(e.message());
            match hint(text, line - 1, &message) {
                Some((why, next)) => ConfigError::new(at(line), why, next),
                None => ConfigError::new(at(line), message, SYNTAX_HINT),
            }
        };
        let mut table = DeTable::parse(text).map_err(syntax)?;
        let mut lines = BTreeMap::new();
        for name in table.get_ref().keys() {
            let line = line_of(text, name.span().start);
            let key = keys::find(name.get_ref()).ok_or_else(|| unknown_key(&at(line), name.get_ref()))?;
            lines.insert(key, line);
        }
        for (key, is_selected) in
            [("bind", is_selected_by_bind as fn(&str) -> _), ("advertise", is_selected_by_advertise)]
        {
            let Some(value) = table.get_ref().get(key).and_then(|value| value.get_ref().as_str()) else { continue };
            let invalid = |why| ConfigError::new(format!("{}: {key}", at(lines[key])), why, "correct it");
            if is_selected(value).map_err(invalid)?
                && let Some((name, value)) = table.get_mut().remove_entry(key)
            {
                table.get_mut().insert(Spanned::new(name.span(), format!("{key}_interface").into()), value);
            }
        }
        let config = Config::deserialize(table.clone().into_deserializer()).map_err(syntax)?;
        Ok(Self { config, table: Table::deserialize(table.into_deserializer()).map_err(syntax)?, lines })
    }
}

fn unknown_key(place: &str, name: &str) -> ConfigError {
    let next = match quorate_protocol::spelling::nearest(&name.replace('-', "_"), keys::all()) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => format!("valid keys are {}", keys::all().collect::<Vec<_>>().join(", ")),
    };
    ConfigError::new(place, format!("there is no key {}", shown(name)), next)
}

/// The settings of the files that were added so far.
#[derive(Default)]
struct Merged<'a> {
    table: Table,
    /// The first files and lines that have each key.
    places: BTreeMap<&'static str, Vec<String>>,
    /// The first file that has each setting, tag and service.
    owners: BTreeMap<String, &'a str>,
    first_file: Option<&'a str>,
}

impl<'a> Merged<'a> {
    /// The number of places that an error lists.
    const PLACES_MAX: usize = 4;

    fn add(&mut self, file: &'a str, Parsed { config, table, lines }: Parsed) -> Result<(), ConfigError> {
        self.first_file.get_or_insert(file);
        let mut claim = |what: String, is_known: bool| match *self.owners.entry(what.clone()).or_insert(file) {
            owner if owner == file || is_known => Ok(()),
            // The values may be secret.
            owner => Err(ConfigError::new(
                format!("{owner} and {file}"),
                format!("both set {what}"),
                "remove it from one of them",
            )),
        };
        for service in &config.service {
            claim(format!("the service {}", shown(&service.id())), false)?;
        }
        for (name, value) in table {
            let key = keys::find(&name).unwrap_or_default();
            let field = if key == "profile" { key } else { &name };
            match (key, value) {
                ("handler" | "service", Value::Array(items)) => {
                    if let Value::Array(all) = self.table.entry(key).or_insert(Value::Array(Vec::new())) {
                        all.extend(items);
                    }
                }
                ("tags", Value::Table(tags)) => {
                    if let Value::Table(all) = self.table.entry(key).or_insert(Table::new().into()) {
                        for (tag, value) in tags {
                            claim(format!("the tag {}", shown(&tag)), all.get(&tag) == Some(&value))?;
                            all.insert(tag, value);
                        }
                    }
                }
                (_, value) => {
                    claim(format!("`{key}`"), self.table.get(field) == Some(&value))?;
                    self.table.insert(field.to_owned(), value);
                }
            }
        }
        for (key, line) in lines {
            let places = self.places.entry(key).or_default();
            places.push(format!("{file} line {line}"));
            places.truncate(Self::PLACES_MAX);
        }
        Ok(())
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
