//! Detects environment variables that a command inherited from an agent's container.
//!
//! `docker exec` and `kubectl exec` give every command the container's environment, and a variable may mean different
//! things to an agent and to a command.

use quorate_server::descriptor;
use std::ffi::OsStr;
use std::path::Path;

/// Returns whether one of this user's local agents runs with `variable` set to the same value.
pub(crate) fn is_inherited_from_agent(variable: &str) -> bool {
    let Some(value) = std::env::var_os(variable) else { return false };
    let agents = descriptor::find().alive;
    agents.iter().any(|agent| environ_contains(Path::new(&format!("/proc/{}/environ", agent.pid)), variable, &value))
}

/// Returns whether the `/proc/PID/environ` file sets `variable` to `value`. Returns `false` on systems without that
/// file.
fn environ_contains(environment: &Path, variable: &str, value: &OsStr) -> bool {
    let expected = [variable.as_bytes(), b"=", value.as_encoded_bytes()].concat();
    std::fs::read(environment).is_ok_and(|all| all.split(|&byte| byte == 0).any(|entry| entry == expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environ_lookup_requires_exact_name_and_value() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("environ");
        std::fs::write(&file, b"PATH=/bin\0QUORATE_TAG=zone=a\0QUORATE_TAGS=x\0").unwrap();
        assert!(environ_contains(&file, "QUORATE_TAG", OsStr::new("zone=a")));
        assert!(!environ_contains(&file, "QUORATE_TAG", OsStr::new("zone=b")));
        assert!(!environ_contains(&file, "TAG", OsStr::new("zone=a")));
        assert!(!environ_contains(&dir.path().join("none"), "PATH", OsStr::new("/bin")));
    }
}
