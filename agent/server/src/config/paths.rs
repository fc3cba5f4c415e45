//! Interpretation of paths that no shell has expanded: `--data=~/q`, `QUORATE_DATA=$HOME/q` in a systemd unit, or the
//! quotes that `docker run --env-file` passes through.
//!
//! If a path exists under its literal name, it is always used as is. Earlier versions did not expand paths, so they
//! created directories with literal names such as `~`.

use quorate_protocol::quotes::unquoted;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Strips quotes from a path and expands a leading `~`. Fails if the intended path is unclear.
pub fn expand_path(raw: &OsStr) -> Result<PathBuf, String> {
    expand_path_with_home(raw, std::env::var_os("HOME").map(PathBuf::from).as_deref())
}

fn expand_path_with_home(raw: &OsStr, home: Option<&Path>) -> Result<PathBuf, String> {
    // A non-UTF-8 path was not typed by hand, so use it unchanged.
    let Some(text) = raw.to_str() else { return Ok(raw.into()) };
    let intended = unquoted(text);
    if text.is_empty() || (intended == text && !intended.starts_with(['~', '"', '\'']) && !has_variable(intended)) {
        return Ok(raw.into());
    }
    if std::fs::symlink_metadata(raw).is_ok() {
        return Ok(raw.into());
    }
    let hint = "write the full path; if the name really begins with this character, put ./ before it";
    if intended.is_empty() {
        return Err("there is nothing between the quotes".into());
    }
    if intended.starts_with(['"', '\'']) {
        return Err(format!("it has a quote at one end only; {hint}"));
    }
    if has_variable(intended) {
        let hint = "write the full path; if the name really contains a $, make the directory first";
        return Err(format!("it contains a variable that was not replaced; {hint}"));
    }
    let Some(rest) = intended.strip_prefix('~') else { return Ok(intended.into()) };
    if !rest.is_empty() && !rest.starts_with('/') {
        return Err(format!("only a shell can find the home directory of another user; {hint}"));
    }
    match home.filter(|home| home.is_absolute()) {
        Some(home) => Ok(home.join(rest.trim_start_matches('/'))),
        None => Err(format!("~ is the home directory, but HOME is not set; {hint}")),
    }
}

/// Returns whether `path` contains an unexpanded variable, such as `$HOME`, `${HOSTNAME}` or Kubernetes-style
/// `$(POD_NAME)`. The name of an existing directory is not treated as a variable. Neither is a trailing `$`, as in
/// `c$`.
fn has_variable(path: &str) -> bool {
    let begins = |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c));
    let is_variable = |name: &OsStr| name.to_str().is_some_and(|name| name.split('$').skip(1).any(begins));
    Path::new(path).ancestors().any(|dir| dir.file_name().is_some_and(is_variable) && !dir.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str) -> Result<PathBuf, String> {
        expand_path_with_home(text.as_ref(), Some(Path::new("/home/ann")))
    }

    #[test]
    fn path_is_unquoted_and_tilde_is_expanded() {
        for (raw, intended) in [
            ("/var/lib/quorate", "/var/lib/quorate"),
            ("data", "data"),
            ("it's", "it's"),
            ("~", "/home/ann"),
            ("~/q", "/home/ann/q"),
            ("~//q", "/home/ann/q"),
            ("\"/var/lib/quorate\"", "/var/lib/quorate"),
            ("'/var/lib/q q'", "/var/lib/q q"),
            ("\"~/q\"", "/home/ann/q"),
            ("/var/lib/quorate\r", "/var/lib/quorate"),
            ("./~", "./~"),
            ("/mnt/c$/q", "/mnt/c$/q"),
        ] {
            assert_eq!(expand(raw).as_deref(), Ok(Path::new(intended)), "{raw:?}");
        }
    }

    #[test]
    fn unexpandable_path_is_rejected_with_reason() {
        for (raw, why) in [
            ("~bob/q", "another user"),
            ("$HOME/q", "variable"),
            ("\"${HOME}/q\"", "variable"),
            ("/srv/$(POD_NAME)", "variable"),
            ("./q-$USER", "variable"),
            ("\"/var/lib/quorate", "one end"),
            ("\"\"", "between the quotes"),
        ] {
            let message = expand(raw).unwrap_err();
            assert!(message.contains(why), "{raw}: {message}");
        }
        assert!(expand_path_with_home("~/q".as_ref(), None).unwrap_err().contains("HOME is not set"));
    }

    /// An existing data directory with an odd name, such as `~` or `"`, must remain usable.
    #[test]
    fn existing_path_is_used_literally() {
        let dir = tempfile::tempdir().unwrap();
        let odd = dir.path().join("odd\r");
        std::fs::create_dir(&odd).unwrap();
        assert_eq!(expand_path(odd.as_os_str()), Ok(odd));
    }
}
