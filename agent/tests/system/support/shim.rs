//! Builds `LD_PRELOAD` shims that intercept libc calls, using the C compiler that the build needs anyway. Without a
//! compiler, [`compile`] calls [`skip`].
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
use crate::harness::skip::skip;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Compiles `source` to a shared library and returns its path for `LD_PRELOAD`. Returns `None` if compilation fails.
pub(crate) fn compile(cluster: &Cluster, source: &str) -> Option<PathBuf> {
    let (file, shim) = (cluster.path("shim.c"), cluster.path("shim.so"));
    fs::write(&file, source).unwrap();
    let made = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&shim).arg(&file).arg("-ldl").status();
    if !made.is_ok_and(|status| status.success()) {
        skip("a C compiler that builds the shim");
        return None;
    }
    Some(shim)
}
