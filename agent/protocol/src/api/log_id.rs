//! Log ids. An id is normally 16 random bytes. For a log that was restored from a backup, the last 8 bytes are instead
//! a hash that identifies the source log.
//!
//! Given two log ids, it is therefore possible to check whether one log was restored from a backup of the other.
//!
//! If one agent has created the log with `--bootstrap`, they are a hash that identifies that agent's node.
//!
//! The last 8 bytes of a shard's log id never change. They identify the shard across any number of recoveries.

use xxhash_rust::xxh3::xxh3_64;

fn origin_hash(fresh: &[u8], from: &[u8; 16]) -> [u8; 8] {
    xxh3_64(&[fresh, b"restored from", from].concat()).to_le_bytes()
}

/// Derives the id of a log restored from a backup of the log `from`. `fresh` must be random.
pub fn restored(fresh: [u8; 16], from: &[u8; 16]) -> [u8; 16] {
    let mut id = fresh;
    id[8..].copy_from_slice(&origin_hash(&fresh[..8], from));
    id
}

/// Returns `true` if the log `id` was restored from a backup of the log `from`.
pub fn is_restored(id: &[u8; 16], from: &[u8; 16]) -> bool {
    id[8..] == origin_hash(&id[..8], from)
}

/// Derives the id of a log that `node` creates alone with `--bootstrap`. `fresh` must be random.
pub fn bootstrapped(fresh: [u8; 16], node: u64) -> [u8; 16] {
    let mut id = fresh;
    id[8..].copy_from_slice(&xxh3_64(&[&fresh[..8], b"bootstrapped by", &node.to_le_bytes()].concat()).to_le_bytes());
    id
}

/// Returns `true` if `node` has created the log `id` with `--bootstrap`. A restore or a recovery never gives such an id.
pub fn is_bootstrapped_by(id: &[u8; 16], node: u64) -> bool {
    bootstrapped(*id, node) == *id
}

/// Derives the id of a shard's log that is recovered or restored from the log `from`. `fresh` must be random.
pub fn of_recovered_shard(fresh: [u8; 8], from: &[u8; 16]) -> [u8; 16] {
    let mut id = *from;
    id[..8].copy_from_slice(&fresh);
    id
}

/// Returns `true` if both are ids of one shard, possibly before and after a recovery.
pub fn is_same_shard(a: &[u8; 16], b: &[u8; 16]) -> bool {
    a[8..] == b[8..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_log_id_identifies_source_log() {
        let (old, fresh) = ([3; 16], [5; 16]);
        let new = restored(fresh, &old);
        assert!(is_restored(&new, &old) && new[..8] == fresh[..8]);
        for (id, from) in [(old, new), (fresh, old), (new, fresh), (new, new)] {
            assert!(!is_restored(&id, &from));
        }
        assert_ne!(restored([6; 16], &old)[8..], new[8..]);
    }
}
