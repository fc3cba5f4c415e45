//! How an agent obtains, gives and deletes signing keys. It decides from its own copy of the access table.

use super::keyring::{Keyring, send};
use super::recipient::Recipient;
use crate::machine::access::{AccessTable, Authority};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Level;
use crate::node::signing_io::{KeyMessage, Signer, SigningKey};
use quorate_raft::{Mono, NodeId, Now};
use std::time::Duration;

/// The interval between requests for a missing key. A holder ignores them until its own table names the requester.
const FETCH_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Exchange {
    fetch_at: Mono,
    /// The term and the attempt of the newest offer that was accepted.
    last_offer: (u64, u64),
}

impl Exchange {
    pub(super) fn tick(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Mono,
        keyring: &mut Keyring,
        table: &AccessTable,
    ) {
        let Some(open) = table.authority() else { return };
        keyring.retain_current(open);
        if host.lifecycle.is_shut_out {
            return discard(cx, keyring);
        }
        if cx.raft.configuration().voters.contains(&host.me) {
            keyring.read_if_due(cx, now, open);
        }
        if now >= self.fetch_at && lacks_key(host, keyring, table, open) && is_voter(host, cx) {
            self.fetch_at = now.after(FETCH_INTERVAL);
            fetch(host, cx, table, open);
        }
    }

    pub(super) fn on_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (keyring, signer): (&mut Keyring, &dyn Signer),
        table: &AccessTable,
        (node, message): (NodeId, KeyMessage),
    ) {
        let Some(open) = table.authority() else { return };
        let is_from_leader = cx.followed_leader(host) == Some(node);
        match message {
            KeyMessage::Probe { needs_key } if is_from_leader => {
                keyring.report(cx, node);
                if needs_key && lacks_key(host, keyring, table, open) {
                    fetch(host, cx, table, open);
                }
            }
            KeyMessage::Fetch(key) if key == open.key => {
                let holder = Recipient::of(host, table, now, node)
                    .filter(|recipient| table.head().holders.get(&node) == Some(&recipient.name));
                if let Some((holder, secret)) = holder.zip(keyring.secret_of(open)) {
                    holder.send(cx, KeyMessage::Key(secret.clone()));
                }
            }
            KeyMessage::Key(secret)
                if lacks_key(host, keyring, table, open) && signer.id_of(&secret) == Some(open.key) =>
            {
                keyring.insert(SigningKey { generation: open.generation, id: open.key, secret });
                cx.note(Level::Info, format!("received the signing key from {}", cx.name_of(host, node)));
            }
            // An outdated offer could replace a candidate that a later leader has counted on.
            KeyMessage::Offer { term, attempt, generation, secret }
                if is_from_leader && term == cx.raft.term().0 && (term, attempt) >= self.last_offer =>
            {
                let Some(id) = signer.id_of(&secret).filter(|_| generation > open.generation) else { return };
                self.last_offer = (term, attempt);
                keyring.insert_candidate(SigningKey { generation, id, secret });
                keyring.report(cx, node);
            }
            KeyMessage::Discard if is_from_leader => {
                if !is_voter(host, cx) {
                    discard(cx, keyring);
                }
                keyring.report(cx, node);
            }
            _ => {}
        }
    }
}

fn is_voter(host: &Host, cx: &Context) -> bool {
    cx.group(host).0.contains(&host.me)
}

/// Returns whether this agent is a holder without the key.
fn lacks_key(host: &Host, keyring: &Keyring, table: &AccessTable, open: &Authority) -> bool {
    table.head().holders.contains_key(&host.me) && keyring.secret_of(open).is_none()
}

fn fetch(host: &Host, cx: &mut Context, table: &AccessTable, open: &Authority) {
    for holder in table.head().holders.keys().filter(|holder| host.peers.is_up(**holder)) {
        send(cx, *holder, KeyMessage::Fetch(open.key));
    }
}

fn discard(cx: &mut Context, keyring: &mut Keyring) {
    if !keyring.is_empty() {
        keyring.clear();
        cx.note(Level::Info, "deleting the signing key, because this agent is no longer a voter");
    }
}
