//! The part of the gossip protocol that keeps a member alive, for IPv4.
//!
//! A real `Membership` in each peer would cost quadratic time and memory. The formats are those of `packet`, `codec`,
//! `record` and `stream_message` in `quorate-membership`.

use bytes::BufMut;

const VERSION: u8 = 2;

const IDENTITY_BYTES: usize = 35;
/// An identity begins with the node id, the boot epoch and the boot id, and ends with the address.
const RUN_BYTES: usize = 24;
const ADDRESS_BYTES: usize = 7;
/// An identity, its incarnation and its state.
const UPDATE_BYTES: usize = IDENTITY_BYTES + 3;
const SUSPECT: u8 = 1;

const PING: u8 = 0;
const ACK: u8 = 1;
const ANNOUNCE: u8 = 6;
const GOSSIP: u8 = 8;

const STREAM_NOTHING: u8 = 0;
const STREAM_DATAGRAM: u8 = 2;

/// Acknowledges pings, refutes suspicions, and responds to an announcement with the member's record.
pub(super) struct Responder {
    name: String,
    version: String,
    incarnation: u16,
}

impl Responder {
    pub(super) fn new(name: String, version: String) -> Self {
        Self { name, version, incarnation: 0 }
    }

    /// Returns the response to a request on a stream. To a digest, it says that the member tables are equal.
    pub(super) fn on_exchange(&mut self, request: &[u8]) -> Vec<u8> {
        match request.strip_prefix(&[VERSION, STREAM_DATAGRAM]).and_then(|datagram| self.on_datagram(datagram)) {
            Some(response) => [vec![VERSION, STREAM_DATAGRAM], response].concat(),
            None => vec![VERSION, STREAM_NOTHING],
        }
    }

    /// Returns the response to a datagram, if it needs one.
    pub(super) fn on_datagram(&mut self, datagram: &[u8]) -> Option<Vec<u8>> {
        let [VERSION, high, low, rest @ ..] = datagram else { return None };
        let packet = rest.get(..usize::from(u16::from_be_bytes([*high, *low])))?;
        let (sender, rest) = packet.split_at_checked(IDENTITY_BYTES)?;
        let (me, message) = rest.get(2..)?.split_at_checked(IDENTITY_BYTES)?;
        match message {
            [PING, number, updates @ ..] => {
                self.refute(me, updates);
                Some(self.datagram(me, sender, &[ACK, *number]))
            }
            [GOSSIP, updates @ ..] => self.refute(me, updates).then(|| self.datagram(me, sender, &[GOSSIP])),
            [ANNOUNCE] => Some([self.datagram(me, sender, &[GOSSIP]), self.record(me)].concat()),
            _ => None,
        }
    }

    /// Raises the incarnation above a suspicion in `updates`, which begin with their count. Returns whether there is one.
    fn refute(&mut self, me: &[u8], updates: &[u8]) -> bool {
        let (updates, _) = updates.get(2..).unwrap_or_default().as_chunks::<UPDATE_BYTES>();
        let own = updates.iter().find(|update| update.starts_with(&me[..RUN_BYTES]));
        let Some(&[.., high, low, SUSPECT]) = own else { return false };
        self.incarnation = self.incarnation.max(u16::from_be_bytes([high, low]).saturating_add(1));
        true
    }

    fn datagram(&self, me: &[u8], recipient: &[u8], message: &[u8]) -> Vec<u8> {
        let (incarnation, update_count) = (self.incarnation.to_be_bytes(), 0_u16.to_be_bytes());
        let packet = [me, &incarnation[..], recipient, message, &update_count[..]].concat();
        [vec![VERSION], with_length(&packet)].concat()
    }

    fn record(&self, me: &[u8]) -> Vec<u8> {
        let (lamport, stays, no_tags) = (1, 0, 0);
        let mut record = me[..RUN_BYTES].to_vec();
        record.put_u64(lamport);
        record.put_u8(stays);
        record.put_slice(&me[IDENTITY_BYTES - ADDRESS_BYTES..]);
        for text in [&self.name, &self.version] {
            record.put_u8(text.len() as u8);
            record.put_slice(text.as_bytes());
        }
        record.put_u8(no_tags);
        with_length(&record)
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat()
}
