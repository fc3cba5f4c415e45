//! Tests of the rebalance protocol, in virtual time.

use super::*;
use crate::gateway::kafka::group::shares::{Priority, Shared};
use crate::gateway::kafka::group::store::{decode, encode};
use crate::gateway::quota::{Quota, Quotas};
use proptest::prelude::*;
use std::sync::Arc;
use std::time::Duration;

const SESSION_S: u64 = 10;
const REBALANCE_S: u64 = 60;
const OWNER: &str = "worker";
const LOG: &str = "log";

struct Group {
    members: Membership,
    now: Instant,
    quota: Arc<Quota>,
    /// The value of the group's key.
    key: Option<Vec<u8>>,
}

fn request(member: &str, protocols: &[&str]) -> Join {
    Join {
        client_id: "client".into(),
        client_host: "/127.0.0.1".into(),
        member: member.into(),
        instance: None,
        accepts_id: false,
        session_timeout_ms: SESSION_S as i32 * 1000,
        rebalance_timeout_ms: REBALANCE_S as i32 * 1000,
        protocol_type: "consumer".into(),
        protocols: protocols.iter().map(|name| ((*name).into(), Bytes::from(format!("for {name}")))).collect(),
    }
}

fn code<T>(result: Result<T, Error>) -> Option<ErrorCode> {
    result.err().map(|error| error.code)
}

impl Group {
    fn new() -> Self {
        Self { members: Membership::default(), now: Instant::now(), quota: Quotas::default().of(OWNER), key: None }
    }

    /// Returns a stable group of `a`, which leads, and `b`.
    fn of_two() -> Self {
        let mut group = Self::new();
        let _ = (group.join("a"), group.join("b"), group.join("a"));
        assert_eq!(group.sync("a").unwrap().try_recv().unwrap().unwrap(), "to a");
        assert_eq!(group.sync("b").unwrap().try_recv().unwrap().unwrap(), "to b");
        group
    }

    fn memory(&self) -> Memory {
        let charge = Shared::new(1, "bytes").charge(OWNER, 1, 100, Priority::New).unwrap();
        (self.quota.groups.try_acquire(1).unwrap(), charge)
    }

    fn join_with(&mut self, id: &str, request: Join) -> Result<Awaited<Generation>, Error> {
        self.members.join(self.now, OWNER, id, request, self.memory())
    }

    fn join(&mut self, id: &str) -> Awaited<Generation> {
        let known = if self.members.members.contains_key(id) { id } else { "" };
        self.join_with(id, request(known, &["range"])).unwrap()
    }

    fn sender(&self, id: &str) -> Sender {
        Sender { generation: self.members.generation, member: id.into(), instance: None }
    }

    fn save(&mut self) {
        match self.members.begin_save() {
            Stored::Known(group) => self.key = Some(encode(group, LOG.into())),
            Stored::Unused => self.key = None,
            Stored::Unknown => {}
        }
        self.members.end_save(self.now);
    }

    fn change_coordinator(&mut self) {
        self.members = Membership::restore(self.now, self.key.as_ref().map_or(Stored::Unused, |key| decode(key, LOG)));
    }

    fn with_unknown_members() -> Self {
        let mut group = Self { key: Some(Vec::new()), ..Self::new() };
        group.change_coordinator();
        group
    }

    fn sync(&mut self, id: &str) -> Result<Awaited<Bytes>, Error> {
        let synced = self.sync_without_saving(id);
        if self.members.is_unsaved() {
            self.save();
        }
        synced
    }

    fn sync_without_saving(&mut self, id: &str) -> Result<Awaited<Bytes>, Error> {
        let assignments = self.members.members.keys().map(|id| (id.clone(), format!("to {id}").into())).collect();
        self.members.sync(self.now, OWNER, &self.sender(id), assignments, self.memory())
    }

    fn heartbeat(&mut self, id: &str) -> Option<ErrorCode> {
        code(self.members.heartbeat(self.now, OWNER, &self.sender(id)))
    }

    /// Lets `seconds` pass, while the members in `alive` send heartbeats.
    fn pass(&mut self, seconds: u64, alive: &[&str]) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            assert!(self.members.expire(self.now).is_none_or(|next| next > self.now));
            alive.iter().for_each(|id| _ = self.heartbeat(id));
        }
    }
}

#[test]
fn member_that_waits_for_a_rebalance_does_not_expire() {
    let mut group = Group::of_two();
    let mut joined = group.join("b");
    group.pass(REBALANCE_S - 1, &["a"]);
    assert_eq!(group.heartbeat("a"), Some(ErrorCode::RebalanceInProgress));
    assert!(joined.try_recv().is_err());
    group.pass(1, &["a"]);
    let generation = joined.try_recv().unwrap().unwrap();
    assert_eq!((generation.leader.as_str(), generation.members.len()), ("b", 1));
    assert_eq!(group.heartbeat("a"), Some(ErrorCode::UnknownMemberId));
}

#[test]
fn leader_that_sends_no_assignments_causes_another_rebalance() {
    for (seconds, alive) in [(SESSION_S, &[][..]), (REBALANCE_S, &["a"])] {
        let mut group = Group::of_two();
        let _ = (group.join("a"), group.join("b"));
        let mut synced = group.sync("b").unwrap();
        group.pass(seconds - 1, alive);
        assert!(synced.try_recv().is_err());
        group.pass(1, alive);
        assert_eq!(code(synced.try_recv().unwrap()), Some(ErrorCode::RebalanceInProgress));
        assert_eq!(group.join("b").try_recv().unwrap().unwrap().leader, "b");
    }
}

#[test]
fn silent_member_expires_after_its_session_timeout() {
    let mut group = Group::of_two();
    group.pass(SESSION_S - 1, &["b"]);
    assert_eq!(group.heartbeat("b"), None);
    group.pass(1, &["b"]);
    assert_eq!(group.heartbeat("b"), Some(ErrorCode::RebalanceInProgress));
    group.pass(SESSION_S, &[]);
    assert!(group.members.is_empty());
}

#[test]
fn member_id_is_bound_to_its_caller() {
    let mut group = Group::of_two();
    let (now, sender, unknown) = (group.now, group.sender("a"), Some(ErrorCode::UnknownMemberId));
    assert_eq!(code(group.members.heartbeat(now, "other", &sender)), unknown);
    assert_eq!(code(group.members.begin_commit(now, "other", &sender)), unknown);
    assert_eq!(code(group.members.leave(now, "other", "a")), unknown);
    assert_eq!(
        code(group.join_with("c", Join { accepts_id: true, ..request("", &["range"]) })),
        Some(ErrorCode::MemberIdRequired)
    );
    for id in ["a", "c"] {
        let memory = group.memory();
        assert_eq!(code(group.members.join(now, "other", id, request(id, &["range"]), memory)), unknown);
    }
    assert_eq!(group.heartbeat("a"), None);
}

#[test]
fn instance_replaces_and_fences_its_predecessor() {
    let mut group = Group::of_two();
    let instance = Join { instance: Some("pod-0".into()), ..request("", &["range"]) };
    let mut old = group.join_with("old", instance.clone()).unwrap();
    let _new = group.join_with("new", instance.clone()).unwrap();
    assert_eq!(code(old.try_recv().unwrap()), Some(ErrorCode::FencedInstanceId));
    assert_eq!(
        code(group.join_with("old", Join { member: "old".into(), ..instance })),
        Some(ErrorCode::FencedInstanceId)
    );
    assert!(group.members.members.keys().eq(["a", "b", "new"]));
}

#[test]
fn most_preferred_common_assignor_is_chosen() {
    let mut group = Group::new();
    let _ = group.join_with("a", request("", &["own", "sticky", "range"]));
    assert_eq!(code(group.join_with("x", request("", &["other"]))), Some(ErrorCode::InconsistentGroupProtocol));
    let _ = ["b", "c"].map(|id| group.join_with(id, request("", &["range", "sticky"])));
    let generation =
        group.join_with("a", request("a", &["own", "sticky", "range"])).unwrap().try_recv().unwrap().unwrap();
    assert_eq!(generation.protocol, "range");
    assert!(generation.members.iter().map(|member| &member.subscription).eq(["for range"; 3]));
}

#[test]
fn full_group_refuses_only_new_members() {
    let mut group = Group::new();
    (0..MEMBERS_MAX).for_each(|id| drop(group.join(&id.to_string())));
    assert_eq!(code(group.join_with("more", request("", &["range"]))), Some(ErrorCode::GroupMaxSizeReached));
    assert_eq!(group.join("0").try_recv().unwrap().unwrap().members.len(), MEMBERS_MAX);
}

#[test]
fn assignments_are_sent_only_after_a_save_that_has_them() {
    let mut group = Group::of_two();
    let _ = (group.join("a"), group.join("b"), group.members.begin_save());
    let mut synced = ["a", "b"].map(|id| group.sync_without_saving(id).unwrap());
    group.members.end_save(group.now);
    group.pass(2 * REBALANCE_S, &[]);
    assert!(synced.iter_mut().all(|synced| synced.try_recv().is_err()));
    group.save();
    assert_eq!(synced.map(|mut synced| synced.try_recv().unwrap().unwrap()), ["to a", "to b"]);
}

#[test]
fn next_coordinator_continues_the_generation_with_new_sessions() {
    let mut group = Group::of_two();
    let sender = group.sender("b");
    group.pass(SESSION_S - 1, &[]);
    group.change_coordinator();
    group.pass(SESSION_S - 1, &[]);
    assert_eq!(code(group.members.heartbeat(group.now, "other", &sender)), Some(ErrorCode::UnknownMemberId));
    assert_eq!(code(group.members.heartbeat(group.now, OWNER, &sender)), None);
    assert_eq!(group.sync("b").unwrap().try_recv().unwrap().unwrap(), "to b");
    let mut joined = group.join("b");
    assert!(joined.try_recv().is_err());
    group.pass(1, &[]);
    assert_eq!(joined.try_recv().unwrap().unwrap().number, sender.generation + 1);
}

#[test]
fn next_coordinator_repeats_a_rebalance_that_was_saved() {
    let mut group = Group::of_two();
    group.members.leave(group.now, OWNER, "a").unwrap();
    group.save();
    group.change_coordinator();
    assert_eq!(group.heartbeat("b"), Some(ErrorCode::RebalanceInProgress));
}

#[test]
fn restored_instance_fences_others_only_once_it_has_appeared() {
    let mut group = Group::new();
    let instance = |id| Join { instance: Some("pod-0".into()), ..request(id, &["range"]) };
    let _ = (group.join_with("old", instance("")), group.sync("old"), group.join_with("new", instance("")));
    group.change_coordinator();
    assert_eq!(code(group.join_with("new", instance("new"))), Some(ErrorCode::UnknownMemberId));
    assert_eq!(group.heartbeat("old"), None);
    assert_eq!(code(group.join_with("new", instance("new"))), Some(ErrorCode::FencedInstanceId));
}

#[test]
fn empty_group_is_stored_only_if_it_has_offsets() {
    let mut group = Group::of_two();
    group.pass(SESSION_S, &[]);
    assert!(group.members.is_unsaved());
    group.save();
    assert!(group.key.is_none());
    group.members.begin_commit(group.now, OWNER, &Sender { generation: -1, ..group.sender("") }).unwrap();
    assert!(!group.members.is_unsaved(), "the commit may still be refused");
    assert!(group.members.set_may_have_offsets(true));
    assert!(group.members.is_unsaved());
    group.save();
    group.change_coordinator();
    assert!(group.key.is_some() && group.join("c").try_recv().is_ok());
}

#[test]
fn grace_period_lasts_a_session_or_while_an_unknown_member_works() {
    let old = "0123456789abcdef";
    for (seconds, alive, rejoins) in [(SESSION_S, &[][..], false), (REBALANCE_S, &[old], false), (20, &[old], true)] {
        let mut group = Group::with_unknown_members();
        // A member that comes and goes does not end it.
        let _ = (group.join("a"), group.members.leave(group.now, OWNER, "a"));
        let mut joined = group.join("b");
        group.pass(seconds - 1, alive);
        assert!(joined.try_recv().is_err() && matches!(group.members.begin_save(), Stored::Unknown));
        if rejoins {
            assert_eq!(group.heartbeat(old), Some(ErrorCode::RebalanceInProgress));
            assert_eq!(code(group.join_with(old, request(old, &["range"]))), Some(ErrorCode::UnknownMemberId));
        }
        group.pass(1, &[]);
        assert_eq!(joined.try_recv().unwrap().unwrap().leader, "b");
        assert_eq!(group.heartbeat(old), Some(ErrorCode::UnknownMemberId));
    }
}

#[test]
fn member_does_not_expire_during_its_commit() {
    let mut group = Group::of_two();
    let committing = group.members.begin_commit(group.now, OWNER, &group.sender("a")).unwrap();
    group.pass(3 * SESSION_S, &["b"]);
    drop(committing);
    group.pass(SESSION_S, &["b"]);
    assert_eq!(group.heartbeat("b"), None);
    group.pass(1, &["b"]);
    assert_eq!(group.heartbeat("b"), Some(ErrorCode::RebalanceInProgress));
}

#[test]
fn stored_group_may_gain_fields_but_needs_its_version_and_log() {
    let member = serde_json::json!({
        "id": "a", "owner": OWNER, "instance": null, "session_timeout_ms": 1, "rebalance_timeout_ms": 2,
        "protocol_type": "consumer", "protocols": ["range"], "assignment": [7], "added": 1,
    });
    let group = serde_json::json!({"generation": 3, "leader": "a", "is_rebalancing": false, "members": [member]});
    for (version, log_id, is_known) in [(1, LOG, true), (2, LOG, false), (1, "before a restore", false)] {
        let value = serde_json::json!({"version": version, "log_id": log_id, "group": group});
        let stored = decode(&quorate_protocol::codec::encode_named(&value), LOG);
        assert_eq!(matches!(stored, Stored::Known(_)), is_known, "{value}");
    }
}

proptest! {
    /// Any client outside a team that may write keys can change the value.
    #[test]
    fn damaged_key_causes_no_panic(edits in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4)) {
        let mut group = Group::of_two();
        for (index, byte) in edits {
            *index.get_mut(group.key.as_mut().unwrap()) = byte;
        }
        group.change_coordinator();
        let _ = ["a", "b"].map(|id| group.join_with(id, request(id, &["range"])));
        group.members.expire(group.now + Duration::from_secs(REBALANCE_S));
    }

    /// Whatever members do, none of them waits for ever, and the group ends up empty.
    #[test]
    fn every_waiting_request_is_answered(steps in prop::collection::vec((0..6, 0..4_usize), 0..40)) {
        let (mut group, mut joins, mut syncs) = (Group::new(), Vec::new(), Vec::new());
        for (action, which) in steps {
            let (id, protocols) = (["a", "b", "c", "d"][which], [&["x"][..], &["x", "y"], &["y", "x"], &["y"]][which]);
            match action {
                0 | 1 => {
                    let known = if group.members.members.contains_key(id) { id } else { "" };
                    joins.extend(group.join_with(id, request(known, protocols)));
                }
                2 => syncs.extend(group.sync(id)),
                3 => _ = group.members.leave(group.now, OWNER, id),
                4 => group.pass(4, &[]),
                _ => group.pass(25, &[id]),
            }
        }
        group.pass(3 * SESSION_S, &[]);
        prop_assert!(group.members.is_empty());
        prop_assert!(joins.iter_mut().all(|joined| joined.try_recv().is_ok()));
        prop_assert!(syncs.iter_mut().all(|synced| synced.try_recv().is_ok()));
    }
}

#[test]
fn description_follows_the_phases_and_deletion_excludes_joins_and_commits() {
    let mut group = Group::new();
    let state = |group: &Group| group.members.describe().map(|it| format!("{}/{}", it.state, it.protocol));
    assert_eq!(state(&group), None);
    let _first = group.join("a");
    assert_eq!(state(&group).unwrap(), "CompletingRebalance/");
    let _synced = group.sync("a");
    assert_eq!(state(&group).unwrap(), "Stable/range");
    let _second = group.join("b");
    assert_eq!(state(&group).unwrap(), "PreparingRebalance/");
    assert_eq!(code(group.members.begin_delete()), Some(ErrorCode::NonEmptyGroup));
    ["a", "b"].iter().for_each(|id| group.members.leave(group.now, OWNER, id).unwrap());
    assert_eq!(state(&group).unwrap(), "Empty/");

    let (deleting, outsider) = (group.members.begin_delete().unwrap(), Sender { generation: -1, ..group.sender("") });
    let join = code(group.join_with("c", request("", &["range"])));
    let commit = code(group.members.begin_commit(group.now, OWNER, &outsider));
    assert_eq!([join, commit, code(group.members.begin_delete())], [Some(ErrorCode::CoordinatorLoadInProgress); 3]);
    assert!(group.members.end_delete());
    drop(deleting);
    group.save();
    assert_eq!((state(&group), &group.key), (None, &None));
    assert!(group.join("c").try_recv().unwrap().is_ok());
}

#[test]
fn members_that_start_together_share_the_first_generation() {
    let mut group = Group::new();
    group.members.initial_delay = Duration::from_secs(1);
    let mut joins = [group.join("a"), group.join("b")];
    assert!(joins[0].try_recv().is_err());
    group.pass(1, &[]);
    assert_eq!(joins.map(|mut joined| joined.try_recv().unwrap().unwrap().number), [1, 1]);
}

/// Returns the first JoinGroup of a process of one static member. `owned` follows the topic in its subscription.
fn static_request(topic: u8, owned: &[u8]) -> Join {
    let subscription = [b"\0\x01\0\0\0\x01\0\x01", &[topic][..], owned].concat();
    Join { instance: Some("pod".into()), protocols: vec![("range".into(), subscription.into())], ..request("", &[]) }
}

#[test]
fn static_member_restarts_without_a_rebalance_unless_its_topics_change() {
    let mut group = Group::new();
    group.join_with("a", static_request(b't', b"partitions")).unwrap();
    group.sync("a").unwrap();
    group.change_coordinator();
    let described = group.members.describe().unwrap().members.remove(0);
    assert_eq!(described.subscription, static_request(b't', b"partitions").protocols[0].1);

    let generation = group.join_with("b", static_request(b't', b"")).unwrap().try_recv().unwrap().unwrap();
    assert_eq!((generation.number, generation.leader.as_str()), (1, "a"));
    let mut synced = group.sync_without_saving("b").unwrap();
    assert!(synced.try_recv().is_err(), "the next coordinator would not know the new process");
    group.save();
    assert_eq!(synced.try_recv().unwrap().unwrap(), "to a");
    let earlier = Sender { instance: Some("pod".into()), ..group.sender("a") };
    assert_eq!(code(group.members.heartbeat(group.now, OWNER, &earlier)), Some(ErrorCode::FencedInstanceId));

    let generation = group.join_with("c", static_request(b'u', b"")).unwrap().try_recv().unwrap().unwrap();
    assert_eq!((generation.number, generation.leader.as_str()), (2, "c"));
}
