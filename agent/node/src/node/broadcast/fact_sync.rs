//! This agent's replica of the cluster's facts (gossiped key-value pairs). Handles local writes, persistence, broadcast
//! and anti-entropy.

use super::disseminator::{Disseminator, send_message};
use super::unsaved_facts::UnsavedFacts;
use crate::node::broadcast_message::BroadcastMessage;
use crate::node::context::Context;
use crate::node::failures::not_applied;
use crate::node::host::Host;
use crate::node::io::{Class, Output, Reply};
use crate::node::message::PeerMessage;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::codec::encode;
use quorate_protocol::events::{Event, FactEvent, Notification};
use quorate_protocol::limits::shown;
use quorate_protocol::shared_facts::{FACTS_BYTES_MAX, Fact, FactValue, Facts, VALUE_BYTES_MAX, check_key};
use quorate_raft::{Mono, NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The intervals at which the key-value facts are compared with a peer (anti-entropy). The short interval applies after
/// a change, because the broadcast of that change may have been lost. The long interval applies otherwise. No
/// comparison runs while there are no facts.
const COMPARE_SOON: Duration = Duration::from_secs(1);
const COMPARE_IDLE: Duration = Duration::from_secs(30);
/// The approximate maximum frame size, in bytes.
const FRAME_BYTES: usize = 256 << 10;
/// The low bits of a write id count the writes since the agent started. This is the number of those bits. The high bits
/// hold the boot epoch (the agent's start count), so ids are not reused after a restart.
const EPOCH_SHIFT: u32 = 32;

/// A save in progress.
#[derive(Debug)]
struct Save {
    id: u64,
    is_partial: bool,
    /// The request id and key of each write that waits for it.
    waiting: Vec<(u64, String)>,
}

/// The local copy of the gossiped key-value facts, with its pending broadcasts and saves.
#[derive(Debug)]
pub(super) struct FactSync {
    facts: Facts,
    /// The cached [`Facts::bytes`].
    bytes: usize,
    /// No value in `facts` has a higher Lamport time.
    ltime: u64,
    write_count: u64,
    /// The cached hash of all key-value facts, or `None` if it must be recomputed.
    hash: Option<u64>,
    /// The keys of the changed facts to broadcast at the next flush, grouped by the peer that sent the change (`None`
    /// for local writes).
    pending: BTreeMap<Option<NodeId>, BTreeSet<String>>,
    /// The request id and key of each write that is waiting to be saved.
    waiting: Vec<(u64, String)>,
    saving: Option<Save>,
    unsaved: UnsavedFacts,
    compare_at: Mono,
    /// The time at which a tick last noticed a change to the key-value facts. `is_changed` is set by changes that no
    /// tick has noticed yet.
    changed_at: Mono,
    is_changed: bool,
}

impl FactSync {
    pub(super) fn new(facts: Facts) -> Self {
        Self {
            bytes: facts.bytes(),
            ltime: facts.ltime(),
            facts,
            write_count: 0,
            hash: None,
            pending: BTreeMap::new(),
            waiting: Vec::new(),
            saving: None,
            unsaved: UnsavedFacts::default(),
            compare_at: Mono(0),
            changed_at: Mono(0),
            is_changed: false,
        }
    }

    pub(super) fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Handles a client's request to read all key-value facts (`change` is `None`), or to write or delete one.
    pub(super) fn on_request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        disseminator: &mut Disseminator,
        now: Now,
        request: u64,
        change: Option<(String, Option<String>)>,
    ) {
        let Some((key, value)) = change else {
            let all = self.facts.iter().map(|(key, fact)| (key.to_owned(), fact.clone())).collect();
            return cx.emit(Output::Answer { request, result: Ok(Reply::Notification(Notification::Facts(all))) });
        };
        if let Err(failure) = self.may_write(&key, value.as_deref()) {
            return cx.answer(request, Err(failure));
        }
        self.write_count += 1;
        let write = (host.epoch << EPOCH_SHIFT) + self.write_count;
        let ltime = disseminator.next_ltime(self.ltime);
        let (node, writer) = (host.me, host.options.name.clone());
        let before = self.values_of(&key);
        self.update(&key, |facts| {
            facts.write(&key, FactValue { node: node.get(), write, ltime, writer, time: now.wall.0, value })
        });
        self.report_change(cx, &key, &before);
        self.mark_changed(Some(None), key.clone());
        self.waiting.push((request, key));
    }

    /// Calls `change`, which may change only the fact `key`, and updates the cached totals.
    fn update<R>(&mut self, key: &str, change: impl FnOnce(&mut Facts) -> R) -> R {
        self.bytes -= self.facts.bytes_of(key);
        let result = change(&mut self.facts);
        self.bytes += self.facts.bytes_of(key);
        let values = self.facts.get(key).map_or(&[][..], Fact::values);
        self.ltime = values.iter().map(|value| value.ltime).fold(self.ltime, u64::max);
        result
    }

    fn may_write(&self, key: &str, value: Option<&str>) -> Result<(), Failure> {
        let refused = |code, what: String, hint: &str| Err(not_applied(code, what, hint));
        if let Err(illegal) = check_key(key) {
            return refused(Code::Invalid, illegal.to_string(), "choose another key");
        }
        let bytes = value.map_or(0, str::len);
        if bytes > VALUE_BYTES_MAX {
            let what = format!("a fact may have at most {VALUE_BYTES_MAX} bytes, and this one has {bytes}");
            return refused(Code::Invalid, what, "large data belongs in the log: `quorate append`");
        }
        match (self.facts.get(key), value) {
            (None, None) => {
                refused(Code::NotFound, format!("there is no fact {}", shown(key)), "list them with `quorate facts`")
            }
            (_, Some(_)) if self.bytes + key.len() + bytes > FACTS_BYTES_MAX => {
                let what = format!("all facts together may take at most {FACTS_BYTES_MAX} bytes");
                refused(Code::NoSpace, what, "delete some with `quorate facts delete KEY`")
            }
            _ => Ok(()),
        }
    }

    /// Marks the fact `key` as changed. `forward` selects whether to queue the change for broadcast: `None` for no
    /// broadcast, `Some(None)` for a local write, and `Some(Some(peer))` for a change received from that peer.
    fn mark_changed(&mut self, forward: Option<Option<NodeId>>, key: String) {
        self.hash = None;
        self.is_changed = true;
        self.unsaved.insert(key.clone());
        if let Some(from) = forward {
            self.pending.entry(from).or_default().insert(key);
        }
    }

    /// Returns the current values of the fact `key`, latest first and deduplicated. There are several after concurrent
    /// writes. A key that does not exist yields a single `None`.
    fn values_of(&self, key: &str) -> Vec<Option<String>> {
        let values = |fact: &Fact| fact.values().iter().map(|value| value.value.clone()).collect();
        let mut values: Vec<Option<String>> = self.facts.get(key).map_or_else(|| vec![None], values);
        values.dedup();
        values
    }

    /// Emits a fact event if the fact's values differ from `before`.
    fn report_change(&self, cx: &mut Context, key: &str, before: &[Option<String>]) {
        let Some(fact) = self.facts.get(key).filter(|_| self.values_of(key) != before) else { return };
        let Some(FactValue { value, writer, .. }) = fact.values().first().cloned() else { return };
        cx.emit_event(Event::Fact(FactEvent { key: key.into(), value, writer, is_conflict: fact.is_conflict() }));
    }

    fn hash(&mut self) -> u64 {
        let facts = &self.facts;
        *self.hash.get_or_insert_with(|| hash_of(facts))
    }

    /// Starts comparing the key-value facts with those of a newly connected peer.
    pub(super) fn peer_up(&mut self, cx: &mut Context, node: NodeId, is_on_demand: bool) {
        // If both agents dialed each other, the other connection may replace this one. The hash sent below may then be
        // lost, so schedule another comparison soon.
        self.is_changed |= !is_on_demand;
        let hash = self.hash();
        send_message(cx, node, BroadcastMessage::FactsHash { hash });
    }

    /// Handles a peer's hash of all its key-value facts. If that differs from the local hash, replies with a hash for
    /// each key.
    pub(super) fn on_hash(&mut self, cx: &mut Context, node: NodeId, hash: u64) {
        if self.hash() != hash && !mutant!(FactsStayApart) {
            let keys = self.facts.all().map(|(key, fact)| (key.clone(), hash_of(fact))).collect();
            send_sized(cx, node, BroadcastMessage::FactsHeld { keys });
        }
    }

    /// Handles a peer's per-key hashes: sends the local facts that differ, and requests the peer's versions of them.
    pub(super) fn on_key_hashes(&mut self, cx: &mut Context, node: NodeId, keys: &BTreeMap<String, u64>) {
        let differs = |(key, fact): &(&String, &Fact)| keys.get(*key) != Some(&hash_of(*fact));
        let to_send: Vec<String> = self.facts.all().filter(differs).map(|(key, _)| key.clone()).collect();
        let lacks = |(key, hash): &(&String, &u64)| self.facts.get(key).is_none_or(|fact| hash_of(fact) != **hash);
        let want: Vec<String> = keys.iter().filter(lacks).map(|(key, _)| key.clone()).collect();
        self.send_facts(cx, &[node], to_send, true);
        if !want.is_empty() {
            send_sized(cx, node, BroadcastMessage::FactsWanted { keys: want });
        }
    }

    /// Sends the facts for `keys` to the peers in `to`, in frames small enough not to delay other traffic.
    pub(super) fn send_facts(&self, cx: &mut Context, to: &[NodeId], keys: Vec<String>, pass_on: bool) {
        let mut frame: Vec<(String, Fact)> = Vec::new();
        let mut bytes = 0;
        let facts = keys.into_iter().filter_map(|key| Some((self.facts.get(&key)?.clone(), key)));
        let mut flush = |facts: &mut Vec<(String, Fact)>| {
            let facts = std::mem::take(facts);
            for node in to.iter().filter(|_| !facts.is_empty()) {
                send_sized(cx, *node, BroadcastMessage::Facts { facts: facts.clone(), pass_on });
            }
        };
        for (fact, key) in facts {
            bytes += key.len() + fact.values().iter().map(|v| v.value.as_ref().map_or(0, String::len)).sum::<usize>();
            frame.push((key, fact));
            if bytes >= FRAME_BYTES {
                flush(&mut frame);
                bytes = 0;
            }
        }
        flush(&mut frame);
    }

    /// Merges key-value facts received from a peer into the local copy.
    pub(super) fn on_facts(&mut self, cx: &mut Context, from: NodeId, facts: Vec<(String, Fact)>, pass_on: bool) {
        // The merged facts may exceed the size limit, because each side of a network partition may have filled up to
        // the limit on its own. Only a faulty peer can push the size far beyond the limit. Stop merging when that
        // happens.
        if self.bytes > 4 * FACTS_BYTES_MAX {
            return;
        }
        for (key, fact) in facts {
            let before = self.values_of(&key);
            if self.update(&key, |facts| facts.merge(&key, &fact)) {
                self.report_change(cx, &key, &before);
                self.mark_changed(pass_on.then_some(Some(from)), key);
            }
        }
    }

    /// Handles the result of a save, and responds to the writes that were waiting for it.
    pub(super) fn on_saved(&mut self, cx: &mut Context, id: u64, result: Result<(), String>) {
        let Some(Save { is_partial, waiting, .. }) = self.saving.take_if(|save| save.id == id) else { return };
        if result.is_err() {
            self.unsaved.on_failure();
            // Replacing the file may still succeed, for example if it was deleted.
            if is_partial {
                self.unsaved.replace_file();
                return self.waiting.extend(waiting);
            }
        }
        for (request, key) in waiting {
            let result = match &result {
                Ok(()) => Ok(Reply::Notification(Notification::Facts(
                    self.facts.get(&key).map(|fact| (key, fact.clone())).into_iter().collect(),
                ))),
                Err(why) => {
                    let what = format!("the fact was sent to the other agents, but this agent cannot save it ({why})");
                    Err(Failure {
                        effect: quorate_protocol::api::Effect::Unknown,
                        ..not_applied(Code::Unavailable, what, "check its disk")
                    })
                }
            };
            cx.emit(Output::Answer { request, result });
        }
    }

    /// Runs one tick: periodically drops old tombstones of deleted keys, and compares the key-value facts with those of
    /// a random peer.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, disseminator: &mut Disseminator, now: Now) {
        if std::mem::take(&mut self.is_changed) {
            (self.changed_at, self.compare_at) = (now.mono, self.compare_at.min(now.mono.after(COMPARE_SOON)));
        }
        if self.facts.all().next().is_none() || now.mono < self.compare_at {
            return;
        }
        let changed_recently = now.mono.since(self.changed_at) < COMPARE_IDLE;
        self.compare_at = now.mono.after(if changed_recently { COMPARE_SOON } else { COMPARE_IDLE });
        if self.facts.forget(now.wall.0) {
            self.hash = None;
            self.bytes = self.facts.bytes();
            self.unsaved.replace_file();
        }
        let hash = self.hash();
        for node in disseminator.random_peers(host, 1) {
            send_message(cx, node, BroadcastMessage::FactsHash { hash });
        }
    }

    /// Sends the queued changes to peers, and starts a save if one is needed.
    pub(super) fn flush(&mut self, host: &Host, cx: &mut Context, disseminator: &mut Disseminator) {
        if self.pending.is_empty() && self.unsaved.is_empty() {
            return;
        }
        for (from, keys) in std::mem::take(&mut self.pending) {
            let (to, pass_on) = disseminator.recipients(host, from);
            self.send_facts(cx, &to, keys.into_iter().collect(), pass_on);
        }
        if !self.unsaved.is_empty() && self.saving.is_none() {
            let (facts, is_partial) = self.unsaved.take(&self.facts);
            let id = cx.token();
            self.saving = Some(Save { id, is_partial, waiting: std::mem::take(&mut self.waiting) });
            cx.emit(Output::SaveFacts { id, facts: Box::new(facts), is_partial });
        }
    }
}

/// Sends a message that may be large.
fn send_sized(cx: &mut Context, node: NodeId, message: BroadcastMessage) {
    cx.send(node, Class::for_size(encode(&message).len()), PeerMessage::News(Box::new(message)));
}

fn hash_of(what: &impl serde::Serialize) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&encode(what))
}
