//! Small JSON files that are not required for startup: cached peer addresses, run-time tags and the gossiped key-value
//! facts.
//!
//! A file with a wrong checksum is ignored, because corrupt contents could do harm. For example, a single wrong digit
//! in a peer's boot epoch (its count of starts) would lock out that peer.
//!
//! From feature level 12, `facts.json` may continue with further JSON objects of the same format, one on each line. Their
//! facts replace the earlier ones with the same keys.

use super::files;
use crate::server::error::Error;
use quorate_node::node::KnownPeer;
use quorate_protocol::log;
use quorate_protocol::shared_facts::Facts;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use std::path::Path;

pub(super) const PEERS: &str = "peers.json";
/// File name of the tags that were set at run time.
pub(super) const TAGS: &str = "tags.json";
pub(in crate::server) const FACTS: &str = "facts.json";
/// Read limit for `facts.json`, which stores the gossiped key-value pairs. JSON escaping can make the file several
/// times larger than those pairs.
const FACTS_FILE_MAX: u64 = 128 << 20;

/// The format of the three files. The checksum covers the re-serialized content, so it ignores whitespace.
#[derive(Deserialize)]
struct File<T> {
    v: u32,
    crc32c: u32,
    #[serde(rename = "tags", alias = "facts", alias = "known")]
    content: T,
}

impl<T: Serialize> File<T> {
    fn into_valid_content(self) -> Option<T> {
        let checksum = crc32c::crc32c(&serde_json::to_vec(&self.content).ok()?);
        (self.v == 1 && checksum == self.crc32c).then_some(self.content)
    }
}

/// Encodes a [`File`], with its content in `field`.
fn encode(field: &str, content: impl Serialize) -> Result<String, Error> {
    let json = serde_json::to_string(&content).map_err(|e| Error::Options(e.to_string()))?;
    let checksum = crc32c::crc32c(json.as_bytes());
    Ok(format!(r#"{{"v":1,"crc32c":{checksum},"{field}":{json}}}"#))
}

fn write(dir: &Path, name: &str, field: &str, content: impl Serialize) -> Result<(), Error> {
    files::write(dir, name, encode(field, content)?.as_bytes())
}

/// Decodes the file `name`. If it is corrupt, warns with the advice `next` and returns no content.
fn decode<'a, T: Serialize + Deserialize<'a> + Default>(bytes: &'a [u8], name: &str, next: &str) -> T {
    serde_json::from_slice(bytes).ok().and_then(File::into_valid_content).unwrap_or_else(|| {
        log::warn!("{name} is damaged and is ignored; {next}");
        T::default()
    })
}

/// Durably stores the tags that were set at run time.
pub(in crate::server) fn write_tags(path: &Path, tags: &BTreeMap<String, String>) -> Result<(), Error> {
    write(path, TAGS, "tags", tags)
}

/// Reads the tags that were set at run time. A missing or corrupt file yields no tags and does not prevent startup.
pub(in crate::server) fn read_tags(path: &Path) -> BTreeMap<String, String> {
    let Some(bytes) = files::read(&path.join(TAGS)).ok().flatten() else { return BTreeMap::new() };
    decode(&bytes, TAGS, "set the tags again with `quorate tags --set`")
}

/// Durably stores the cluster's facts (gossiped key-value pairs).
pub(in crate::server) fn write_facts(path: &Path, facts: Facts) -> Result<(), Error> {
    write(path, FACTS, "facts", facts)
}

/// Durably appends changed facts to the file that [`write_facts`] has written.
pub(in crate::server) fn append_facts(path: &Path, changes: Facts) -> Result<(), Error> {
    let line = format!("\n{}", encode("facts", changes)?);
    files::append(&path.join(FACTS), line.as_bytes())
}

/// Reads the stored facts (gossiped key-value pairs), up to the first corrupt part. Losing the rest is harmless, because
/// other agents supply them again.
pub(in crate::server) fn read_facts(path: &Path) -> Facts {
    let Some(bytes) = files::read_up_to(&path.join(FACTS), FACTS_FILE_MAX).ok().flatten() else {
        return Facts::default();
    };
    let next = "the agent gets the facts from the other members again";
    let parts = serde_json::Deserializer::from_slice(&bytes).into_iter::<File<Facts>>();
    let mut parts = parts.map(|part| part.ok()?.into_valid_content());
    let Some(mut facts) = parts.next().flatten() else {
        log::warn!("{FACTS} is damaged and is ignored; {next}");
        return Facts::default();
    };
    for part in parts {
        let Some(changes) = part else {
            log::warn!("the end of {FACTS} is incomplete or damaged, and is ignored; {next}");
            break;
        };
        facts.overlay(changes);
    }
    facts
}

/// Stores the peer addresses. A failure only makes the next start slower.
pub(in crate::server) fn write_peers(path: &Path, known: &[KnownPeer]) -> Result<(), Error> {
    write(path, PEERS, "known", known)
}

/// Reads the cached peer addresses. An unreadable or corrupt file yields none. A plain list without a checksum, as
/// older versions wrote, is accepted.
pub(in crate::server) fn read_peers(path: &Path) -> Vec<KnownPeer> {
    let Some(bytes) = files::read(&path.join(PEERS)).ok().flatten() else { return Vec::new() };
    if let Ok(known) = serde_json::from_slice::<Vec<KnownPeer>>(&bytes) {
        return known;
    }
    decode(&bytes, PEERS, "the agent learns the addresses of the other members again")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::NodeId;
    use std::fs;

    #[test]
    fn tags_file_round_trips_and_is_ignored_if_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read_tags(dir.path()).is_empty());
        let tags: BTreeMap<String, String> = [("zone".to_owned(), "a".to_owned())].into();
        write_tags(dir.path(), &tags).unwrap();
        assert_eq!(read_tags(dir.path()), tags);
        let good = fs::read(dir.path().join(TAGS)).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(TAGS), &bad).unwrap();
            let loaded = read_tags(dir.path());
            assert!(loaded.is_empty() || loaded == tags, "bit {bit} made {loaded:?}");
        }
    }

    #[test]
    fn facts_file_round_trips_and_is_ignored_if_corrupt() {
        use quorate_protocol::shared_facts::FactValue;
        let dir = tempfile::tempdir().unwrap();
        let mut facts = Facts::default();
        let value = Some("x\n\u{1b}".repeat(10_000));
        facts.write("limit", FactValue { node: 1, write: 1, ltime: 1, writer: "a".into(), time: 5, value });
        write_facts(dir.path(), facts.clone()).unwrap();
        assert_eq!(read_facts(dir.path()), facts);
        let mut bad = fs::read(dir.path().join(FACTS)).unwrap();
        let at = bad.len() / 2;
        bad[at] ^= 1;
        fs::write(dir.path().join(FACTS), &bad).unwrap();
        assert_eq!(read_facts(dir.path()), Facts::default());
    }

    #[test]
    fn appended_facts_replace_earlier_ones_unless_they_are_incomplete() {
        use quorate_protocol::shared_facts::FactValue;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FACTS);
        let value = |write| FactValue { node: 1, write, value: Some("x".into()), ..FactValue::default() };
        let mut old = Facts::default();
        old.write("a", value(1));
        old.write("b", value(2));
        assert!(append_facts(dir.path(), old.clone()).is_err(), "there is no file");
        write_facts(dir.path(), old.clone()).unwrap();
        let old_len = fs::read(&path).unwrap().len();
        let mut new = old.clone();
        new.write("a", value(3));
        append_facts(dir.path(), new.select(["a".into()])).unwrap();
        assert_eq!(read_facts(dir.path()), new);
        let bytes = fs::read(&path).unwrap();
        for end in old_len..bytes.len() {
            fs::write(&path, &bytes[..end]).unwrap();
            assert_eq!(read_facts(dir.path()), old, "{end}");
        }
    }

    #[test]
    fn peers_file_with_flipped_bit_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let known: Vec<KnownPeer> = (1..4)
            .map(|node| KnownPeer {
                node: NodeId::new(node).unwrap(),
                name: format!("a{node}"),
                addr: ([10, 0, 0, 1], 7373).into(),
                epoch: 12,
                boot: 34,
                awaits_log: node == 2,
            })
            .collect();
        write_peers(dir.path(), &known).unwrap();
        assert_eq!(read_peers(dir.path()), known);
        let good = fs::read(dir.path().join(PEERS)).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(PEERS), &bad).unwrap();
            let loaded = read_peers(dir.path());
            assert!(loaded.is_empty() || loaded == known, "bit {bit} made {loaded:?}");
        }
        fs::write(dir.path().join(PEERS), serde_json::to_vec(&known).unwrap()).unwrap();
        assert_eq!(read_peers(dir.path()), known, "as an earlier version wrote it");
    }
}
