//! The keys of the configuration file, which are derived from the fields of [`Config`].

use super::Config;
use serde_json::{Value, to_value};
use std::sync::LazyLock;

/// Other names of keys: the former name of `profile`, and the fields that hold other forms of a key's value.
const ALIASES: [(&str, &str); 3] =
    [("gossip_profile", "profile"), ("bind_interface", "bind"), ("advertise_interface", "advertise")];

/// Returns all keys, in alphabetical order.
pub fn all() -> impl Iterator<Item = &'static str> {
    static DEFAULTS: LazyLock<Value> = LazyLock::new(|| to_value(Config::default()).unwrap_or_default());
    DEFAULTS.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

/// Returns the key that `name` is, or is an alias of.
pub fn find(name: &str) -> Option<&'static str> {
    all().find(|key| *key == name || ALIASES.contains(&(name, key)))
}

/// Returns the keys that the file contents `text` set.
pub fn set_in(text: &str) -> Vec<&'static str> {
    text.parse::<toml::Table>().unwrap_or_default().keys().filter_map(|name| find(name)).collect()
}

/// Returns the keys whose values differ, or none if a path is not UTF-8.
pub fn changed(old: &Config, new: &Config) -> Vec<&'static str> {
    let (Ok(old), Ok(new)) = (to_value(old), to_value(new)) else { return Vec::new() };
    let differs = |name: &str| old[name] != new[name];
    all().filter(|key| differs(key) || ALIASES.iter().any(|(alias, of)| of == key && differs(alias))).collect()
}

/// Returns the name, in snake case, of the flag and the variable that override `key`.
pub fn argument(key: &str) -> &str {
    match key {
        "tags" => "tag",
        "handler" => "event_handler",
        key => key,
    }
}
