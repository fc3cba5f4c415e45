//! Passes a command's environment on to a wrapper program, such as a shell.
#![cfg(unix)]

use std::process::Command;

/// Applies the environment variables that `from` sets or removes to `to`.
pub(crate) fn copy(from: &Command, to: &mut Command) {
    for (key, value) in from.get_envs() {
        match value {
            Some(value) => to.env(key, value),
            None => to.env_remove(key),
        };
    }
}
