//! What the environment adds to an agent's settings, and warnings about settings that have no effect. No warning quotes a value, which may be a secret.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use quorate_protocol::quotes::unquoted;
use quorate_protocol::spelling::nearest;
use quorate_server::config::directory::Source;
use quorate_server::config::token::TOKEN_VARIABLE;
use quorate_server::config::{Config, ConfigError, keys};
use quorate_server::descriptor::RUNTIME_DIR_VARIABLE;
use std::fmt::Display;

const PREFIX: &str = "QUORATE_";
/// Endings that other programs give the same settings, as in `DATA_DIR` and `LOG_LEVEL`.
const SUFFIXES: [&str; 6] = ["_dir", "_file", "_path", "_level", "_addr", "_address"];

/// What the environment contributes to an agent's arguments.
#[derive(Clone, Debug, Default)]
pub(in crate::cli) struct Environment {
    /// The arguments whose values come from variables.
    arguments: Vec<String>,
    /// The arguments that are on the command line.
    flags: Vec<String>,
    /// A warning for each variable that resembles a setting.
    pub(super) near_misses: Vec<String>,
}

impl Environment {
    /// Examines the environment. `root` is the tree of all commands, and `matches` are those of `agent`.
    pub(in crate::cli) fn read(root: &Command, matches: &ArgMatches) -> Self {
        let from = |source| {
            matches.ids().map(ToString::to_string).filter(|id| matches.value_source(id) == Some(source)).collect()
        };
        Self {
            arguments: from(ValueSource::EnvVariable),
            flags: from(ValueSource::CommandLine),
            near_misses: std::env::vars_os().filter_map(|(name, _)| near_miss(root, name.to_str()?)).collect(),
        }
    }

    /// Parses the variable of the argument `id`, if clap has ignored it because the flag is given too.
    pub(super) fn hidden_by_flag<T, E: Display>(
        &self,
        id: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, ConfigError> {
        let name = format!("{PREFIX}{}", id.to_uppercase());
        let text = std::env::var(&name).ok().filter(|_| self.flags.iter().any(|flag| flag == id));
        let parsed = text.filter(|text| !unquoted(text).trim().is_empty()).map(|text| parse(&text));
        parsed.transpose().map_err(|why| ConfigError::new(format!("{name} is invalid"), why, "correct or unset it"))
    }

    /// Returns warnings about the settings of `file`, parsed from `sources`, that do not reach `merged`.
    pub(super) fn file_warnings(&self, sources: &[Source], file: &Config, merged: &Config) -> Vec<String> {
        let set: Vec<_> = sources.iter().flat_map(|source| keys::set_in(&source.text)).collect();
        let mut warnings = Vec::new();
        // Variables add to these lists, and override only the entries that they name.
        let is_kept = |key: &str| match key {
            "handler" => true,
            "service" => file.service.iter().all(|service| merged.service.contains(service)),
            "tags" => file.tags.iter().all(|(name, value)| merged.tags.get(name) == Some(value)),
            _ => false,
        };
        for key in keys::changed(file, merged).iter().filter(|key| set.contains(key) && !is_kept(key)) {
            if let Some(id) = self.arguments.iter().find(|id| *id == keys::argument(key)) {
                warnings.push(format!("{PREFIX}{} overrides `{key}` in the configuration file", id.to_uppercase()));
            }
        }
        let mut tables = vec![("tag", &file.tags)];
        // An appended line cannot fall into the inline tables that services usually have.
        if sources.iter().any(|source| source.text.contains("[service.")) {
            tables.extend(file.service.iter().flat_map(|it| [("tag", &it.tags), ("header", &it.headers)]));
        }
        for (kind, table) in tables {
            let next = "if you mean the setting, move it above the first table of the configuration file";
            let names = table.keys().filter(|name| keys::find(name).is_some());
            warnings.extend(names.map(|name| format!("the {kind} `{name}` is named like a setting; {next}")));
        }
        warnings
    }
}

/// Returns a warning if no command reads `variable`, and it resembles one of an agent's settings.
pub(super) fn near_miss(root: &Command, variable: &str) -> Option<String> {
    let short = |variable: &str| Some(variable.strip_prefix(PREFIX)?.to_ascii_lowercase());
    let name = short(&variable.to_ascii_uppercase())?;
    // Kubernetes sets QUORATE_API_PORT for a service named quorate-api, and a handler gets QUORATE_TAG_KEY for each tag.
    if name.ends_with("_port") || name.starts_with("tag_") || is_read(root, variable) {
        return None;
    }
    let known: Vec<String> =
        variables(root).chain(variables(root.find_subcommand("agent")?)).filter_map(short).collect();
    let names = || known.iter().map(String::as_str).chain(keys::all().map(|key| -> &str { key }));
    let stem = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(&name);
    // `nearest` misses swapped letters in short names, as in JION.
    let has_same_letters = |it: &&str| it.len() == stem.len() && it.chars().all(|c| stem.contains(c));
    // A whole additional word is not a typo.
    let typo = nearest(&name, names()).filter(|it| name.len() <= it.len() + 3);
    let meant = keys::argument(typo.or_else(|| names().find(has_same_letters))?);
    Some(match known.iter().any(|it| it == meant) {
        true => format!("{variable} is ignored; did you mean {PREFIX}{}?", meant.to_uppercase()),
        false => format!("{variable} is ignored; `{meant}` can be set only in the configuration file"),
    })
}

/// Returns the variables of the flags of `command`, and those that have no flag.
pub(super) fn variables(command: &Command) -> impl Iterator<Item = &str> {
    command.get_arguments().filter_map(|arg| arg.get_env()?.to_str()).chain([TOKEN_VARIABLE, RUNTIME_DIR_VARIABLE])
}

fn is_read(command: &Command, variable: &str) -> bool {
    variables(command).any(|it| it == variable) || command.get_subcommands().any(|it| is_read(it, variable))
}
