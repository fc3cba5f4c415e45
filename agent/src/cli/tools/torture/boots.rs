//! Detects that an agent has restarted, including the restart within its process that follows a log reset.
//!
//! Each boot writes a descriptor file with a new name before it serves requests. Log messages would not do, because
//! they are written asynchronously.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

/// Returns a value that changes whenever the agent `name` boots. It may also change at other times. Returns `None` if
/// the agent has no descriptor file in `runtime`.
pub(super) fn fingerprint(runtime: &Path, name: &str) -> Option<u64> {
    let prefix = format!("{name}-");
    let files = std::fs::read_dir(runtime).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let descriptors: BTreeSet<_> = files.filter(|file| file.starts_with(&prefix)).collect();
    let mut hasher = DefaultHasher::new();
    descriptors.hash(&mut hasher);
    (!descriptors.is_empty()).then(|| hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_server::descriptor::{Descriptor, Published};

    fn publish_sample(dir: &Path, name: &str) -> Published {
        let descriptor = Descriptor {
            v: 1,
            name: name.into(),
            node: "00000000000000aa".into(),
            cluster: "c".into(),
            log_id: None,
            addr: "127.0.0.1:1".into(),
            advertise: None,
            data: "d".into(),
            certs: "i".into(),
            pid: 7,
            dev: false,
        };
        Published::within(dir.into(), descriptor).unwrap()
    }

    #[test]
    fn restart_within_the_same_process_changes_the_fingerprint() {
        let runtime = tempfile::tempdir().unwrap();
        let n1 = || fingerprint(runtime.path(), "n1");
        let first_boot = publish_sample(runtime.path(), "n1");
        let before = n1().unwrap();

        let _other_agent = publish_sample(runtime.path(), "n10");
        assert_eq!(n1(), Some(before));

        drop(first_boot);
        assert_eq!(n1(), None);
        let _second_boot = publish_sample(runtime.path(), "n1");
        assert_ne!(n1().unwrap(), before);
    }
}
