//! Finds the program `quorate` that the tests run.

use std::sync::LazyLock;

/// Returns the absolute path of the program: `QUORATE_TEST_BINARY`, or else the one that Cargo has built with the tests.
///
/// The release check sets that variable to its optimised program, and so needs no optimised build of the tests.
pub(crate) fn program() -> &'static str {
    static CHOSEN: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("QUORATE_TEST_BINARY").ok());
    CHOSEN.as_deref().unwrap_or(env!("CARGO_BIN_EXE_quorate"))
}
