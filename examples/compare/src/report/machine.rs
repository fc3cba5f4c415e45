//! Describes the machine and the disk that are measured.

use anyhow::{Context, Result, ensure};
use std::path::Path;

/// Returns the processor, the kernel and the file system of `dir`. Fails if `dir` is in memory, where a sync is free.
pub(crate) fn describe(dir: &Path) -> Result<String> {
    let hint = "give a directory on a disk with --dir";
    let dir = dir.canonicalize().with_context(|| format!("{hint}: cannot use {}", dir.display()))?;
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let (mounts, cpus) = (read("/proc/self/mounts"), read("/proc/cpuinfo"));
    let file_system = file_system(&mounts, &dir).unwrap_or("an unknown file system");
    ensure!(!["tmpfs", "ramfs", "devtmpfs"].contains(&file_system), "{} is in memory; {hint}", dir.display());
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    Ok(format!(
        "{} CPUs ({}), Linux {}, {file_system}",
        std::thread::available_parallelism()?,
        model.map_or(std::env::consts::ARCH, |(_, name)| name.trim()),
        rustix::system::uname().release().to_string_lossy(),
    ))
}

/// Returns the type of the innermost and latest mount that contains `dir`.
fn file_system<'a>(mounts: &'a str, dir: &Path) -> Option<&'a str> {
    let containing = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (point, kind) = (fields.next()?.replace("\\040", " "), fields.next()?);
        dir.starts_with(&point).then_some((point.len(), kind))
    });
    containing.max_by_key(|(length, _)| *length).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_determines_the_file_system() {
        let mounts = "tmpfs /tmp tmpfs rw 0 0\n/dev/sda / ext4 rw 0 0\n/dev/sdb /tmp/a\\040b xfs rw 0 0\n";
        let found = ["/tmp/x", "/tmpx", "/tmp/a b/c"].map(|dir| file_system(mounts, Path::new(dir)));
        assert_eq!(found, [Some("tmpfs"), Some("ext4"), Some("xfs")]);
    }
}
