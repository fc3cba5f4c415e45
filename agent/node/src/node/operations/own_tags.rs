//! This agent's tags: those configured at startup, and those that operators change at run time.
//!
//! Each agent changes only its own tags, so a change to another agent's tags is forwarded to that agent. A run-time
//! change is persisted before it is acknowledged, and survives a restart. At startup, however, a key from the flags or
//! the configuration file overrides the saved value. So does a key that a reload adds or changes.

use crate::node::context::{Context, Requester, Timer};
use crate::node::failures::not_applied;
use crate::node::host::{Host, MemberId};
use crate::node::io::{Class, Level, Output, Reply};
use crate::node::message::{LeaderRequest, LeaderResponse, LogMessage};
use quorate_protocol::api::{Code, Effect, Failure, Member, TagsChange, TagsOf};
use quorate_protocol::limits::{check_tags, printable};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeMap;

/// The maximum number of pending tag requests, both for local saves and for forwarded requests. Operators send few of
/// them.
const WAITING_MAX: usize = 64;

/// This agent's tags and the pending tag requests.
#[derive(Debug, Default)]
pub(crate) struct OwnTags {
    /// The tags from the flags and the configuration file.
    configured: BTreeMap<String, String>,
    /// The tags that operators set at run time, including those saved before a restart.
    set: BTreeMap<String, String>,
    /// The pending saves, each with the requester and the response to send afterwards.
    saving: BTreeMap<u64, (Requester, TagsOf)>,
    /// The requests forwarded to other agents, by request id.
    forwarded: BTreeMap<u64, ForwardedTagsRequest>,
}

/// A tag request that is forwarded to another agent.
#[derive(Debug)]
struct ForwardedTagsRequest {
    node: NodeId,
    request: u64,
    deadline: Mono,
    /// The tag change that is waiting for a connection to the target agent, or `None` once it has been sent.
    unsent: Option<TagsChange>,
}

impl OwnTags {
    /// Merges the saved run-time tags with the configured ones, which take precedence. If the result exceeds the
    /// limits, uses only the configured tags and also returns an `Err` with the reason.
    pub(crate) fn begin(
        configured: &BTreeMap<String, String>,
        mut set: BTreeMap<String, String>,
    ) -> (Self, BTreeMap<String, String>, Result<(), String>) {
        set.retain(|key, _| !configured.contains_key(key));
        let all: BTreeMap<_, _> = set.iter().chain(configured).map(|(k, v)| (k.clone(), v.clone())).collect();
        match check_tags(&all) {
            Ok(()) => (Self { configured: configured.clone(), set, ..Self::default() }, all, Ok(())),
            Err(why) => {
                (Self { configured: configured.clone(), ..Self::default() }, configured.clone(), Err(why.to_string()))
            }
        }
    }
}

impl OwnTags {
    /// Handles an operator's request to read or change an agent's tags.
    pub(super) fn handle_request(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        (request, deadline): (u64, Mono),
        name: Option<String>,
        change: TagsChange,
    ) {
        match name.filter(|name| *name != host.options.name) {
            None => self.change(host, cx, now, Requester::Client(request), &change),
            Some(name) => {
                if let Err(failure) = self.forward(host, cx, now, (request, deadline), &name, change) {
                    cx.answer(request, Err(failure));
                }
            }
        }
    }

    /// Forwards a tag request to the agent named `name`.
    fn forward(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (request, deadline): (u64, Mono),
        name: &str,
        change: TagsChange,
    ) -> Result<(), Failure> {
        let shown = printable(name);
        let named = host.members.members().filter(|m| m.name == name).map(|m| (m.id(), m.state.is_present(), m.addr));
        let named: Vec<_> = named.collect();
        let Some((node, _, addr)) = named.iter().find(|(_, present, _)| *present).or(named.first()).copied() else {
            return Err(cx.unknown_name(host, name));
        };
        let is_up = host.peers.is_up(node);
        let is_reachable =
            is_up || (host.paces_dials() && host.members.is_alive(node) && cx.may_dial(host, now, node, addr));
        if !is_reachable {
            let what = format!("{shown} ({addr}) cannot be reached from {}", printable(&host.options.name));
            let hint = format!("`quorate members {shown}` shows its state; or ask it directly with --addr {addr}");
            return Err(not_applied(Code::Unavailable, what, hint));
        }
        if self.forwarded.len() >= WAITING_MAX {
            return Err(not_applied(
                Code::Busy,
                "too many requests for the tags of other agents are pending",
                "retry later",
            ));
        }
        let id = cx.token();
        self.forwarded.insert(id, ForwardedTagsRequest { node, request, deadline, unsent: Some(change) });
        cx.timers.wake(Timer::Operations, deadline);
        if is_up {
            self.peer_up(cx, now, node);
        } else {
            // Connect to the target first, because in a large cluster not every pair of agents is connected.
            cx.emit(Output::Dial { node, addr });
        }
        Ok(())
    }

    /// Sends the requests that waited for a connection to `node`.
    pub(super) fn peer_up(&mut self, cx: &mut Context, now: Now, node: NodeId) {
        for (id, forwarded) in self.forwarded.iter_mut().filter(|(_, forwarded)| forwarded.node == node) {
            let Some(change) = forwarded.unsent.take() else { continue };
            let timeout_ms = u32::try_from(forwarded.deadline.since(now.mono).as_millis()).unwrap_or(u32::MAX);
            cx.send_to_replica(
                node,
                Class::Peer,
                LogMessage::Ask { id: *id, timeout_ms, ask: LeaderRequest::Tags(change) },
            );
        }
    }

    /// Handles a peer's response if it answers a forwarded tag request, and returns whether it did.
    pub(super) fn handle_response(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        id: u64,
        result: &Result<LeaderResponse, Failure>,
    ) -> bool {
        let Some(forwarded) = self.forwarded.get(&id) else { return false };
        if forwarded.node == node {
            let request = forwarded.request;
            self.forwarded.remove(&id);
            cx.reply(request, result.clone().map(Reply::from));
        }
        true
    }

    /// Fails the requests that were forwarded to a disconnected peer.
    pub(super) fn peer_lost(&mut self, cx: &mut Context, node: NodeId) {
        self.fail_matching(
            cx,
            |forwarded| forwarded.node == node,
            "the connection to the agent was lost before it answered",
        );
    }

    /// Times out expired forwarded requests.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Now) {
        self.fail_matching(cx, |forwarded| forwarded.deadline <= now.mono, "the agent did not respond in time");
        cx.timers.rearm(Timer::Operations, self.forwarded.values().map(|forwarded| forwarded.deadline).min());
    }

    fn fail_matching(&mut self, cx: &mut Context, which: impl Fn(&ForwardedTagsRequest) -> bool, why: &str) {
        let ended: Vec<u64> =
            self.forwarded.iter().filter(|(_, forwarded)| which(forwarded)).map(|(id, _)| *id).collect();
        for forwarded in ended.into_iter().filter_map(|id| self.forwarded.remove(&id)) {
            let failure = Failure {
                code: Code::Unavailable,
                // A request that was never sent had no effect.
                effect: if forwarded.unsent.is_some() { Effect::NotApplied } else { Effect::Unknown },
                what: why.to_owned(),
                hint: "check the tags with `quorate tags NAME`; you can safely repeat the same change".into(),
            };
            cx.answer(forwarded.request, Err(failure));
        }
    }

    /// Changes this agent's own tags, and responds once the change is durable.
    pub(super) fn change(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        requester: Requester,
        change: &TagsChange,
    ) {
        match self.preview_change(host, change) {
            Err(failure) => cx.respond(requester, Err(failure)),
            Ok(response) if change.is_empty() => cx.respond(requester, Ok(LeaderResponse::Tags(response))),
            Ok(response) => {
                let tags = quorate_membership::Tags::new(response.tags.clone()).unwrap_or_default();
                host.gossip(now, quorate_membership::Input::SetTags(tags));
                for key in &change.delete {
                    self.set.remove(key);
                }
                self.set.extend(change.set.clone());
                let id = cx.token();
                self.saving.insert(id, (requester, response));
                cx.emit(Output::SaveTags { id, tags: self.set.clone() });
            }
        }
    }

    /// Applies what a reload has changed in the configured tags. The other tags keep their present values.
    pub(super) fn reconfigure(&mut self, host: &mut Host, cx: &mut Context, now: Now, new: BTreeMap<String, String>) {
        let (mut tags, set_before) = (own_tags(host), self.set.len());
        let light = tags.remove_entry(Member::LIGHT_TAG);
        tags.retain(|key, _| !self.configured.contains_key(key) || new.contains_key(key) || self.set.contains_key(key));
        for (key, value) in new.iter().filter(|(key, value)| self.configured.get(*key) != Some(value)) {
            tags.insert(key.clone(), value.clone());
            self.set.remove(key);
        }
        if self.set.len() < set_before {
            let id = cx.token();
            cx.emit(Output::SaveTags { id, tags: self.set.clone() });
        }
        tags.extend(light.clone());
        // As at a start, the configured tags take precedence.
        if let Err(why) = check_tags(&tags) {
            cx.note(Level::Warn, format!("the tags from `quorate tags --set` no longer fit, and are left out ({why})"));
            tags = new.clone();
            self.set.clear();
        }
        tags.remove(Member::LIGHT_TAG);
        tags.extend(light);
        self.configured = new;
        if let Ok(tags) = quorate_membership::Tags::new(tags) {
            host.gossip(now, quorate_membership::Input::SetTags(tags));
        }
    }

    /// Validates a change and returns the resulting tags, without applying it.
    fn preview_change(&self, host: &Host, change: &TagsChange) -> Result<TagsOf, Failure> {
        let name = host.options.name.clone();
        let mut tags = own_tags(host);
        if change.is_empty() {
            return Ok(TagsOf { name, tags, notes: Vec::new() });
        }
        if self.saving.len() >= WAITING_MAX {
            return Err(not_applied(Code::Busy, "too many tag changes are waiting to be saved", "retry later"));
        }
        if change.set.keys().chain(&change.delete).any(|key| key == Member::LIGHT_TAG) {
            let what = format!("the tag {} is set by light agents themselves", Member::LIGHT_TAG);
            return Err(not_applied(Code::Invalid, what, "start the agent with or without --light instead"));
        }
        let mut notes = Vec::new();
        let shown = printable(&name);
        for key in &change.delete {
            if change.set.contains_key(key) {
                let what = format!("the tag {} is both set and deleted", printable(key));
                return Err(not_applied(Code::Invalid, what, "use only one of them"));
            }
            if tags.remove(key).is_none() {
                notes.push(format!("{shown} had no tag {}", printable(key)));
            }
        }
        tags.extend(change.set.clone());
        if let Err(why) = check_tags(&tags) {
            let hint = format!("`quorate tags {shown}` shows its tags; delete or shorten some");
            return Err(not_applied(Code::Invalid, why.to_string(), hint));
        }
        let touched = change.set.keys().chain(&change.delete);
        for key in touched.filter(|key| self.configured.contains_key(*key)) {
            let (key, configured) = (printable(key), printable(&self.configured[key]));
            notes.push(format!(
                "{shown} is started with --tag {key}={configured}, so its next start sets that value again"
            ));
        }
        Ok(TagsOf { name, tags, notes })
    }

    /// Responds to the requester once the tags are saved or the save has failed.
    pub(super) fn saved(&mut self, cx: &mut Context, id: u64, result: Result<(), String>) {
        let Some((requester, response)) = self.saving.remove(&id) else { return };
        let result = result.map(|()| LeaderResponse::Tags(response)).map_err(|why| {
            cx.note(Level::Warn, format!("cannot save the tags that were set: {why}"));
            Failure {
                code: Code::Unavailable,
                effect: Effect::Unknown,
                what: format!("the tags are changed, but could not be saved for the next start ({why})"),
                hint: "repair the disk, and set them again".into(),
            }
        });
        cx.respond(requester, result);
    }
}

fn own_tags(host: &Host) -> BTreeMap<String, String> {
    host.members.member(host.me).map(|me| me.tags.as_map().clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn configured_tags_override_saved_runtime_tags() {
        let (own, all, fits) = OwnTags::begin(&map(&[("zone", "a")]), map(&[("zone", "b"), ("rack", "7")]));
        assert_eq!(all, map(&[("zone", "a"), ("rack", "7")]));
        assert_eq!(own.set, map(&[("rack", "7")]));
        assert_eq!(fits, Ok(()));
    }

    #[test]
    fn saved_tags_are_dropped_with_error_if_merge_exceeds_limit() {
        let large = "x".repeat(60 << 10);
        let (own, all, fits) = OwnTags::begin(&map(&[("given", &large)]), map(&[("set", &large)]));
        assert_eq!(all.keys().collect::<Vec<_>>(), ["given"]);
        assert!(own.set.is_empty());
        assert!(fits.is_err_and(|why| why.contains("65536 bytes together")));
    }
}
