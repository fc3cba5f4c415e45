//! Tests of the access table.

use super::{AccessTable, Delta, Row};
use crate::machine::access_command::{AccessChange, AccessCommand, Authority, Issue, Rejection};
use crate::machine::traits::Machine;
use proptest::prelude::*;
use quorate_protocol::access::{
    AccessRequest, CredentialId, Grant, JoinTerms, NewToken, Owner, OwnerRole, REVOCATIONS_MAX, ROWS_MAX, Resource,
    RevokeTarget, Right,
};
use quorate_protocol::codec;
use quorate_raft::Wall;
use std::time::Duration;

const TTL: i64 = 1_000;

fn id(number: u8) -> CredentialId {
    CredentialId([number; 32])
}

fn authority(generation: u32) -> Authority {
    Authority { generation, key: id(200 + generation as u8), certificate: vec![1], link: vec![2], expires: i64::MAX }
}

fn run(table: &mut AccessTable, now: i64, command: AccessCommand) -> Result<bool, Rejection> {
    let (change, before) = (AccessChange { by: "a".into(), now, command }, table.clone());
    let result = table.check(&change);
    table.apply_change(Wall(0), &change);
    assert_eq!(table.version() > before.version(), result == Ok(true));
    assert_eq!(Delta::between(&before, table).apply_to(&before).as_ref(), Some(&*table));
    result
}

/// Returns a table whose first agent, `a`, has the key 1.
fn initialized() -> AccessTable {
    let mut table = AccessTable::default();
    let init =
        AccessCommand::Init { authority: authority(1), cert_ttl_secs: TTL as u64, node: 1, key: id(1), expires: TTL };
    assert_eq!(run(&mut table, 0, init), Ok(true));
    table
}

fn join_token(number: u8, name: &str, role: OwnerRole, uses: u32) -> AccessCommand {
    let join = Some(JoinTerms { uses, cert_ttl_secs: None, generation: 1 });
    AccessCommand::AddToken(NewToken { id: id(number), owner: Owner::new(name, role), ttl_secs: 100, join })
}

fn issue(proof: u8, key: u8, name: &str) -> AccessCommand {
    AccessCommand::Issue(Issue { proof: id(proof), key: id(key), name: name.into() })
}

fn revoke(name: &str) -> AccessCommand {
    AccessCommand::Revoke { target: RevokeTarget::Name(name.into()), agent: None }
}

/// Returns a table with an authority, a key, a token, a grant and a revocation.
fn example() -> AccessTable {
    let mut table = initialized();
    let grant = AccessCommand::Grant(Grant::new("red", Right::Read, Resource::Stream, "blue/"));
    for command in
        [join_token(2, "red/app", OwnerRole::Read, 1), join_token(3, "x", OwnerRole::Read, 1), grant, revoke("x")]
    {
        assert_eq!(run(&mut table, 0, command), Ok(true));
    }
    table
}

#[test]
fn table_round_trips_through_checkpoint_items_and_its_encoding() {
    let (table, mut loaded, mut items) = (example(), AccessTable::default(), 0);
    let mut load = |item: &[u8]| {
        items += 1;
        loaded.load(item).ok_or(())
    };
    table.save(&mut load).unwrap();
    assert_eq!((&loaded, items), (&table, table.items()));
    assert_eq!(AccessTable::decode(&table.encode()), Ok(table));
}

#[test]
fn token_with_one_use_lists_one_key_and_only_that_key_can_repeat() {
    let mut table = initialized();
    run(&mut table, 0, join_token(2, "app", OwnerRole::Read, 1)).unwrap();
    assert_eq!(run(&mut table, 1, issue(2, 3, "ignored")), Ok(true));
    assert_eq!(table.credential(&id(3)).unwrap().owner, Owner::new("app", OwnerRole::Read));
    assert_eq!(run(&mut table, 1, issue(2, 4, "")), Err(Rejection::Used));
    assert_eq!(run(&mut table, 1, issue(2, 3, "")), Ok(false));
    assert_eq!(run(&mut table, 1, issue(2, 1, "")), Err(Rejection::Duplicate), "the key of an agent");
    assert_eq!(run(&mut table, 101, issue(2, 3, "")), Err(Rejection::Expired));
}

#[test]
fn key_is_renewed_once_and_only_an_agent_renews_after_expiry() {
    let mut table = initialized();
    run(&mut table, 0, join_token(2, "app", OwnerRole::Read, 1)).unwrap();
    run(&mut table, 0, issue(2, 3, "")).unwrap();
    assert_eq!(run(&mut table, 1, issue(3, 4, "")), Err(Rejection::TooEarly));
    assert_eq!(run(&mut table, TTL / 2, issue(3, 4, "")), Ok(true));
    assert_eq!(run(&mut table, TTL / 2, issue(3, 5, "")), Err(Rejection::AlreadyRenewed));
    assert_eq!(run(&mut table, 9 * TTL, issue(4, 5, "")), Err(Rejection::Expired));
    assert_eq!(run(&mut table, 9 * TTL, issue(1, 6, "")), Ok(true));
    assert_eq!(table.credentials().map(|it| it.id).collect::<Vec<_>>(), [id(1), id(6)], "expired rows are removed");
    assert_eq!(run(&mut table, 99 * TTL, issue(1, 6, "")), Ok(true), "the first certificate never arrived");
}

#[test]
fn revoking_a_holder_revokes_its_unused_tokens_and_requires_a_rotation_without_it() {
    let mut table = initialized();
    run(&mut table, 0, join_token(2, "", OwnerRole::Agent, 2)).unwrap();
    run(&mut table, 0, issue(2, 3, "b")).unwrap();
    assert_eq!(run(&mut table, 0, revoke("a")), Ok(true));
    assert_eq!(run(&mut table, 0, revoke("a")), Ok(false));
    assert_eq!(run(&mut table, 0, revoke("nobody")), Err(Rejection::Unknown));
    assert_eq!([1, 2, 3].map(|number| table.is_revoked(&id(number), "a")), [true, true, false]);
    assert!(table.head().is_rotation_due);
    let rotate = |name: &str| AccessCommand::Rotate { authority: authority(2), holders: [(9, name.into())].into() };
    assert_eq!(run(&mut table, 0, rotate("a")), Err(Rejection::Revoked));
    assert_eq!(run(&mut table, 0, rotate("b")), Ok(true));
    assert!(!table.head().is_rotation_due && table.is_listed(&id(3), &Owner::new("b", OwnerRole::Agent), 0));
    assert!(!table.is_listed(&id(3), &Owner::new("b", OwnerRole::Admin), 0));
}

#[test]
fn departed_agent_keeps_its_key_until_it_is_retired_but_cannot_renew() {
    let mut table = initialized();
    table.apply_departure(Wall(0), 1);
    assert_eq!(run(&mut table, TTL / 2, issue(1, 2, "")), Err(Rejection::Revoked));
    assert!(!table.is_revoked(&id(1), "a"));
    run(&mut table, 0, AccessCommand::Retire { node: 1 }).unwrap();
    assert!(table.is_revoked(&id(1), "a") && !table.head().is_rotation_due);
}

#[test]
fn outside_authority_bans_the_name_and_has_no_join_tokens() {
    let mut table = AccessTable::default();
    assert_eq!(run(&mut table, 0, join_token(2, "app", OwnerRole::Read, 1)), Err(Rejection::OutsideAuthority));
    assert_eq!(run(&mut table, 0, revoke("red/app")), Ok(true));
    assert!(table.is_revoked(&id(9), "red/app") && !table.is_revoked(&id(9), "app"));
}

#[test]
fn full_table_refuses_new_rows_but_renews_keys() {
    let mut table = initialized();
    let grant = |number: usize| Grant::new("red", Right::Read, Resource::Lock, format!("{number:05}"));
    (1..ROWS_MAX).for_each(|number| table.insert(Row::Grant { grant: grant(number), by: "a".into() }));
    assert_eq!(run(&mut table, 0, AccessCommand::Grant(grant(0))), Err(Rejection::Full));
    assert_eq!(run(&mut table, TTL / 2, issue(1, 2, "")), Ok(true));
    let mut table = AccessTable::default();
    assert_eq!(run(&mut table, 0, revoke("first")), Ok(true));
    (1..REVOCATIONS_MAX).for_each(|number| table.insert(Row::Ban { name: number.to_string(), by: "a".into() }));
    assert_eq!(run(&mut table, 0, revoke("x")), Err(Rejection::TooManyRevocations));
}

proptest! {
    #[test]
    fn lookup_of_grants_equals_a_linear_search(
        grants in prop::collection::vec(("[ab]{0,4}", any::<bool>(), any::<bool>()), 0..12),
        name in "[ab]{0,5}",
    ) {
        let mut table = AccessTable::default();
        for (prefix, is_write, is_lock) in &grants {
            let right = if *is_write { Right::Write } else { Right::Read };
            let resource = if *is_lock { Resource::Lock } else { Resource::Stream };
            table.insert(Row::Grant { grant: Grant::new("red", right, resource, prefix), by: "a".into() });
        }
        for right in [Right::Read, Right::Write] {
            let is_granted = grants.iter().any(|(prefix, is_write, is_lock)| {
                !is_lock && (*is_write || right == Right::Read) && name.starts_with(prefix)
            });
            prop_assert_eq!(table.allows("red", right, (Resource::Stream, ""), name.as_bytes()), is_granted);
            prop_assert!(!table.allows("re", right, (Resource::Stream, ""), b"red/x"));
        }
    }
}

#[test]
fn fuzzed_requests_commands_and_tables_are_applied_or_rejected() {
    let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    let time = seconds.map_or(Duration::from_millis(500), Duration::from_secs);
    let table = example();
    let commands = [join_token(9, "", OwnerRole::Agent, 2), issue(2, 9, "b"), issue(1, 9, ""), revoke("a")];
    let changes = commands.map(|command| codec::encode(&AccessChange { by: "a".into(), now: 7, command }));
    let request = AccessRequest::Grant(Grant::new("red", Right::Write, Resource::Key, "x"));
    let examples = [&changes[..], &[table.encode(), codec::encode_named(&request)]].concat();
    bolero::check!().with_test_time(time).with_type::<(u8, Vec<(u16, u8)>)>().for_each(|(which, edits)| {
        let mut bytes = examples[usize::from(*which) % examples.len()].clone();
        let len = bytes.len();
        edits.iter().take(3).for_each(|(at, value)| bytes[usize::from(*at) % len] = *value);

        let _ = codec::decode::<AccessRequest>(&bytes, "");
        let mut table = AccessTable::decode(&bytes).unwrap_or_else(|_| table.clone());
        for change in changes.iter().chain([&bytes]).filter_map(|bytes| codec::decode(bytes, "").ok()) {
            table.apply_change(Wall(0), &change);
        }
        assert_eq!(AccessTable::decode(&table.encode()), Ok(table));
    });
}
