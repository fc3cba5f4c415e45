//! Finds out how a recovery affects keys and locks, so that the operator can be warned.

use quorate_node::machine::State;
use quorate_node::machine::internal_command::{self, InternalCommand};
use quorate_node::machine::keys::Keys;
use quorate_node::machine::locks::Locks;
use quorate_protocol::api::Protocol;
use quorate_protocol::kv::locks::LockProtocol;
use quorate_protocol::record::kv::STORE_STREAM;
use quorate_protocol::record::kv_codec::is_kv_batch;
use quorate_protocol::record::outlines;
use quorate_raft::wal::{Entry, EntryKind};

/// What a log shows about keys and locks.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyLosses {
    pub uses_keys: bool,
    pub uses_locks: bool,
    /// The number of changes of keys in the readable entries that the recovery discards.
    pub discarded_changes: u64,
}

impl KeyLosses {
    /// Accounts for the trimmed entries, which only a checkpoint describes.
    pub(super) fn observe_state(&mut self, state: &State) {
        self.uses_keys |= state.keys != Keys::default();
        self.uses_locks |= state.locks != Locks::default();
    }

    pub(super) fn observe_entry(&mut self, entry: &Entry, is_discarded: bool) {
        let (header, payload) = (entry.header(), entry.payload());
        if header.kind != EntryKind::Normal {
            return;
        }
        if header.count == 0 {
            let is_lock = |command: &_| matches!(command, InternalCommand::Machine(c) if c.machine == LockProtocol::ID);
            self.uses_locks |= internal_command::decode(&payload).is_ok_and(|(_, all)| all.iter().any(is_lock));
        } else if is_kv_batch(&payload) {
            self.uses_keys = true;
            if is_discarded {
                let records = outlines(&payload).into_iter().flatten().map_while(Result::ok);
                self.discarded_changes += records.filter(|r| r.stream.starts_with(STORE_STREAM)).count() as u64;
            }
        }
    }
}
