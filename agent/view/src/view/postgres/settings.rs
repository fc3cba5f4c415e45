//! Combines a connection string with libpq's service file and environment variables, and decides which of their settings
//! are supported.

use super::files;
use super::url::{self, Settings};
use quorate_protocol::limits::shown;

/// The settings that `server.rs`, `tls.rs` or the driver obey.
const OBEYED: &str = "host hostaddr port dbname user password passfile options application_name \
    fallback_application_name connect_timeout keepalives keepalives_idle keepalives_interval keepalives_retries \
    tcp_user_timeout channel_binding load_balance_hosts sslmode sslnegotiation sslrootcert sslcert sslkey sslsni \
    ssl_min_protocol_version ssl_max_protocol_version";
/// The settings of the session, which only a variable can supply.
pub(super) const SESSION: [&str; 3] = ["timezone", "datestyle", "geqo"];
/// The other settings that have a variable. Of two that mean the same, the first takes precedence.
const WITH_VARIABLE: &str = "host hostaddr port dbname user password passfile options application_name connect_timeout \
    channel_binding load_balance_hosts target_session_attrs client_encoding require_auth requirepeer sslmode requiressl \
    sslnegotiation sslrootcert sslcert sslkey sslcertmode sslcompression sslcrl sslcrldir sslsni \
    ssl_min_protocol_version ssl_max_protocol_version min_protocol_version max_protocol_version gssencmode gsslib \
    gssdelegation krbsrvname";
/// The settings that restrict which server is trusted, or how. Ignoring one would weaken the connection.
const PROTECTIVE: [&str; 7] =
    ["gssencmode", "require_auth", "requirepeer", "sslcertmode", "sslcrl", "sslcrldir", "requiressl"];

/// Returns the settings for the connection string `text`, and the names of the variables that it ignores.
///
/// The string takes precedence over its service, and that over the variables.
pub(super) fn resolve(text: &str) -> Result<(Settings, Vec<String>), String> {
    let mut given = url::parse(text)?;
    let service = given.remove("service").or_else(|| variable("PGSERVICE"));
    let service = service.map(|name| files::service(&name)).transpose()?.unwrap_or_default();
    let (mut settings, mut ignored) = (Settings::new(), Vec::new());
    // In reverse order, `sslmode` comes before its older spellings.
    for (key, value) in given.iter().rev().chain(service.iter().rev()) {
        if !add(&mut settings, key, value) {
            return Err(format!("the parameter {} is unknown, or is not supported with its value", shown(key)));
        }
    }
    for key in WITH_VARIABLE.split(' ').filter(|key| !given.contains_key(*key) && !service.contains_key(*key)) {
        let name = variable_name(key);
        match variable(&name) {
            Some(value) if add(&mut settings, key, &value) => {}
            Some(_) if PROTECTIVE.contains(&key) => {
                return Err(format!(
                    "the view cannot give the protection that {name} asks for; unset it to accept that"
                ));
            }
            Some(_) => ignored.push(name),
            None => {}
        }
    }
    settings.extend(SESSION.iter().filter_map(|key| Some(((*key).to_owned(), variable(&variable_name(key))?))));
    Ok((settings, ignored))
}

/// Adds a setting in the form that the view knows, unless it is present. Returns `false` if it is not supported.
fn add(settings: &mut Settings, key: &str, value: &str) -> bool {
    let (key, value) = match (key, &*value.to_ascii_lowercase()) {
        // The view always behaves as these ask.
        ("client_encoding", "utf8" | "utf-8" | "unicode" | "auto")
        | ("gssencmode", "disable" | "prefer")
        | ("gssdelegation" | "requiressl" | "sslcompression", "0")
        | ("replication", "0" | "false" | "no" | "off")
        | ("min_protocol_version", "3.0")
        | ("max_protocol_version", _) => return true,
        ("requiressl", "1") | ("ssl", "true") => ("sslmode", "require"),
        ("keepalives_count", _) => ("keepalives_retries", value),
        ("target_session_attrs", "primary") => (key, "read-write"),
        ("target_session_attrs", "any" | "read-write" | "read-only") | ("sslcertmode", "allow" | "disable") => {
            (key, value)
        }
        _ if OBEYED.split(' ').any(|obeyed| obeyed == key) => (key, value),
        _ => return false,
    };
    settings.entry(key.into()).or_insert_with(|| value.into());
    true
}

fn variable_name(key: &str) -> String {
    match key {
        "dbname" => "PGDATABASE".into(),
        "application_name" => "PGAPPNAME".into(),
        "connect_timeout" => "PGCONNECT_TIMEOUT".into(),
        "timezone" => "PGTZ".into(),
        _ => format!("PG{}", key.replace('_', "").to_ascii_uppercase()),
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
