//! Builds `LD_PRELOAD` shims that intercept libc calls, using the C compiler that the build needs anyway. Without a
//! compiler, a test prints a notice and passes without checking anything.
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Message that a test prints when it is skipped because no shim can be compiled.
pub(crate) const NO_SHIM: &str = "skipped: no C compiler makes a shim here";

/// Compiles `source` to a shared library and returns its path for `LD_PRELOAD`. Returns `None` if compilation fails.
pub(crate) fn compile(cluster: &Cluster, source: &str) -> Option<PathBuf> {
    let (file, shim) = (cluster.path("shim.c"), cluster.path("shim.so"));
    fs::write(&file, source).unwrap();
    let made = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&shim).arg(&file).arg("-ldl").status();
    made.is_ok_and(|status| status.success()).then_some(shim)
}
