//! The signing keys that this agent has, and the state of their file.

use crate::machine::access::Authority;
use crate::node::access_io::AccessOutput;
use crate::node::context::{Context, LOG_REPEAT_INTERVAL};
use crate::node::io::{Class, Level, Output};
use crate::node::message::PeerMessage;
use crate::node::signing_io::{KeyMessage, Secret, SigningKey};
use quorate_protocol::access::CredentialId;
use quorate_raft::{Mono, NodeId};
use std::time::Duration;

const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a voter reads the file while it lacks the key, and while it has it.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

/// The key of the open authority, and at most one candidate for each later generation.
#[derive(Debug)]
pub(super) struct Keyring {
    keys: Vec<SigningKey>,
    /// The keys that the file has, whatever happens to a write in flight.
    durable: Vec<CredentialId>,
    /// The keys of the write in flight.
    saving: Option<Vec<CredentialId>>,
    is_dirty: bool,
    /// When to repeat a write that has failed.
    retry_at: Option<Mono>,
    /// When the file was last read. `None` while a read is in flight.
    read_at: Option<Mono>,
}

impl Keyring {
    pub(super) fn new(keys: Vec<SigningKey>) -> Self {
        let durable = keys.iter().map(|key| key.id).collect();
        Self { keys, durable, saving: None, is_dirty: false, retry_at: None, read_at: Some(Mono::default()) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the key of `authority`. It can be used before it is durable.
    pub(super) fn secret_of(&self, authority: &Authority) -> Option<&Secret> {
        self.keys.iter().find(|key| key.id == authority.key).map(|key| &key.secret)
    }

    /// Returns the keys that survive a restart.
    pub(super) fn stored(&self) -> Vec<CredentialId> {
        self.keys.iter().map(|key| key.id).filter(|id| self.durable.contains(id)).collect()
    }

    pub(super) fn report(&self, cx: &mut Context, leader: NodeId) {
        send(cx, leader, KeyMessage::Stored(self.stored()));
    }

    pub(super) fn insert(&mut self, key: SigningKey) {
        if self.keys.iter().all(|known| known.id != key.id) {
            self.keys.push(key);
            self.is_dirty = true;
        }
    }

    /// Adds the leader's candidate for the next generation. The leader makes one only when no earlier candidate can be
    /// committed any more, so only the key of the generation before it is still needed.
    pub(super) fn insert_candidate(&mut self, candidate: SigningKey) {
        self.retain(|key| key.id == candidate.id || key.generation.checked_add(1) == Some(candidate.generation));
        self.insert(candidate);
    }

    /// Deletes the keys of closed authorities, and the candidates that were not chosen.
    pub(super) fn retain_current(&mut self, open: &Authority) {
        // The table decides the generation. The file has another if the key was copied from a different log.
        for key in self.keys.iter_mut().filter(|key| key.id == open.key && key.generation != open.generation) {
            (key.generation, self.is_dirty) = (open.generation, true);
        }
        self.retain(|key| key.id == open.key || key.generation > open.generation);
    }

    pub(super) fn clear(&mut self) {
        self.retain(|_| false);
    }

    fn retain(&mut self, is_needed: impl Fn(&SigningKey) -> bool) {
        let before = self.keys.len();
        self.keys.retain(is_needed);
        self.is_dirty |= self.keys.len() != before;
    }

    /// Reads the file from time to time, because an operator may restore or delete it.
    pub(super) fn read_if_due(&mut self, cx: &mut Context, now: Mono, open: &Authority) {
        let interval = if self.secret_of(open).is_some() { VERIFY_INTERVAL } else { SEARCH_INTERVAL };
        if !self.is_dirty && self.saving.is_none() && self.read_at.take_if(|at| now.since(*at) >= interval).is_some() {
            cx.emit(Output::Access(AccessOutput::ReadSigningKeys));
        }
    }

    /// Adopts a restored key of `open`, or repairs a file that has lost it. Both rewrite the file, which also makes a
    /// restored one durable and private.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        now: Mono,
        open: Option<&Authority>,
        result: Result<Vec<SigningKey>, String>,
    ) {
        self.read_at = Some(now);
        // A change since the read makes its result outdated.
        let Some(open) = open.filter(|_| !self.is_dirty && self.saving.is_none()) else { return };
        let found = result.iter().flatten().find(|key| key.id == open.key).cloned();
        let warning = match (self.secret_of(open).is_some(), found, result) {
            (false, Some(key), _) => {
                self.insert(key);
                return cx.note(Level::Info, "using the signing key that was restored to ca.key");
            }
            (true, None, _) => {
                (self.durable, self.is_dirty) = (Vec::new(), true);
                "ca.key has lost the signing key, so this agent writes it again".to_owned()
            }
            (false, None, Err(why)) => why,
            (false, None, Ok(keys)) if keys.iter().any(|key| !self.durable.contains(&key.id)) => {
                format!("ca.key is not used, because it lacks this cluster's key of generation {}", open.generation)
            }
            _ => return,
        };
        if cx.notes.is_due(now, None, &warning, LOG_REPEAT_INTERVAL) {
            cx.note(Level::Warn, warning);
        }
    }

    /// Writes the file if it is out of date.
    pub(super) fn save(&mut self, cx: &mut Context, now: Mono) {
        if self.is_dirty && self.saving.is_none() && self.retry_at.is_none_or(|at| at <= now) {
            self.durable = self.stored();
            (self.saving, self.is_dirty) = (Some(self.keys.iter().map(|key| key.id).collect()), false);
            cx.emit(Output::SaveSigningKeys(self.keys.clone()));
        }
    }

    pub(super) fn on_saved(&mut self, cx: &mut Context, now: Mono, result: Result<(), String>) {
        let Some(written) = self.saving.take() else { return };
        match result {
            Ok(()) => (self.durable, self.retry_at) = (written, None),
            Err(why) => {
                self.is_dirty = true;
                if self.retry_at.replace(now.after(SAVE_RETRY_INTERVAL)).is_none() {
                    cx.note(Level::Error, format!("the file of the signing key cannot be updated yet: {why}"));
                }
            }
        }
    }
}

/// Sends a message that contains no key.
pub(super) fn send(cx: &mut Context, node: NodeId, message: KeyMessage) {
    assert!(!matches!(message, KeyMessage::Key(_) | KeyMessage::Offer { .. }), "a key is sent only to a recipient");
    cx.send(node, Class::Peer, PeerMessage::SigningKey(Box::new(message)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(generation: u32, id: u8) -> SigningKey {
        SigningKey { generation, id: CredentialId([id; 32]), secret: Secret(vec![id]) }
    }

    fn ids(keyring: &Keyring) -> Vec<u8> {
        keyring.keys.iter().map(|key| key.id.0[0]).collect()
    }

    fn authority(generation: u32, id: u8) -> Authority {
        Authority { generation, key: CredentialId([id; 32]), certificate: Vec::new(), link: Vec::new(), expires: 0 }
    }

    #[test]
    fn keyring_keeps_both_keys_until_the_table_has_chosen_one() {
        let mut keyring = Keyring::new(vec![key(1, 10)]);
        keyring.insert_candidate(key(2, 20));
        keyring.retain_current(&authority(1, 10));
        assert_eq!(ids(&keyring), [10, 20]);
        assert_eq!(keyring.stored(), [CredentialId([10; 32])], "the candidate is not durable yet");
        keyring.insert_candidate(key(2, 21));
        assert_eq!(ids(&keyring), [10, 21], "a later leader replaces the candidate");
        keyring.insert_candidate(key(3, 30));
        keyring.retain_current(&authority(1, 10));
        assert_eq!(ids(&keyring), [21, 30], "an old table deletes no newer key");
        keyring.retain_current(&authority(3, 31));
        assert!(keyring.is_empty(), "another candidate was chosen");
    }

    #[test]
    fn debug_output_hides_signing_keys() {
        let shown = format!("{:?}", Keyring::new(vec![SigningKey { secret: Secret(vec![231; 4]), ..key(1, 1) }]));
        assert!(!shown.contains("231"), "{shown}");
    }
}
