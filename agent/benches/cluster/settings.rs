//! The sizes and the parts of a run, from the command line and the environment.

use std::env;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

/// The argument that `cargo bench` adds, and `cargo test` does not.
pub(crate) const FULL_RUN_FLAG: &str = "--bench";

/// Returns whether this run only has to show that the benchmark works.
pub(crate) fn is_brief() -> bool {
    static IS_BRIEF: LazyLock<bool> = LazyLock::new(|| env::args().all(|arg| arg != FULL_RUN_FLAG));
    *IS_BRIEF
}

/// Returns `full` for a measurement, and `brief` for a brief run.
pub(crate) fn pick<T>(full: T, brief: T) -> T {
    if is_brief() { brief } else { full }
}

/// Returns the value of the environment variable `name`, or else the result of [`pick`].
pub(crate) fn setting<T: FromStr>(name: &str, full: T, brief: T) -> T {
    let Ok(text) = env::var(name) else { return pick(full, brief) };
    text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}"))
}

/// Returns the length of a pause that only improves a measurement: `full`, or a twentieth of it in a brief run.
pub(crate) fn pause(full: Duration) -> Duration {
    pick(full, full / 20)
}

/// Returns those of `parts` that `args` name, or all of them if `args` is empty.
pub(crate) fn select<'a>(parts: &[&'a str], args: &[String]) -> Vec<&'a str> {
    if let Some(unknown) = args.iter().find(|arg| !parts.contains(&arg.as_str())) {
        refuse(&format!("there is no part {unknown:?}; choose from {}", parts.join(", ")));
    }
    parts.iter().copied().filter(|part| args.is_empty() || args.iter().any(|arg| arg == part)).collect()
}

/// Prints `error` and exits. Running agents would be left behind, so call this before the first one starts.
pub(crate) fn refuse(error: &str) -> ! {
    eprintln!("error: {error}");
    std::process::exit(2)
}
