//! The environment of a command that runs inside another program, such as a shell.
#![cfg(unix)]

use std::process::Command;

/// Sets and removes the same variables for `to` as for `from`.
pub(crate) fn copy(from: &Command, to: &mut Command) {
    for (key, value) in from.get_envs() {
        match value {
            Some(value) => to.env(key, value),
            None => to.env_remove(key),
        };
    }
}
