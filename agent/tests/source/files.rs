//! Finds the source files that the checks read.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the root of the workspace.
pub(crate) fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the Rust files at or below `path`.
pub(crate) fn rust_files(path: PathBuf) -> Vec<PathBuf> {
    if path.is_dir() && !path.ends_with("node_modules") {
        return fs::read_dir(path).unwrap().flat_map(|entry| rust_files(entry.unwrap().path())).collect();
    }
    if path.extension().is_some_and(|extension| extension == "rs") { vec![path] } else { Vec::new() }
}

/// Returns the Rust files at or below `path`, except tests, benchmarks and the simulator's scenarios.
pub(crate) fn production_files(path: &Path) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name == "tests" || name == "benches" || name == "scenarios") {
        return Vec::new();
    }
    if path.is_dir() {
        return path.read_dir().unwrap().flat_map(|entry| production_files(&entry.unwrap().path())).collect();
    }
    path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()).into_iter().collect()
}
