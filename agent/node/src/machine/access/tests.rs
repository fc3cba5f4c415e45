//! Tests of the access table.

use super::apply::new_key;
use super::{AccessTable, Credential, Delta, Detail, Field, IssuedKey, Revocation, Row};
use crate::id_for_tests::node_id;
use crate::machine::access_command::{AccessChange, AccessCommand, Authority, Issue, Rejection};
use crate::machine::registry::{Command, Registration};
use crate::machine::traits::Machine;
use crate::sizes;
use proptest::prelude::*;
use quorate_protocol::access::{
    AccessRequest, CredentialId, CredentialKind, DnsNameChange, Grant, JoinTerms, NewClusterToken, NewToken, Owner,
    OwnerRole, REVOCATIONS_MAX, ROWS_MAX, Resource, RevokeTarget, Right, RowKey,
};
use quorate_protocol::codec;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_raft::{NodeId, Wall};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TTL: i64 = 1_000;

fn id(number: u8) -> CredentialId {
    CredentialId([number; 32])
}

fn authority(generation: u32) -> Authority {
    Authority { generation, key: id(200 + generation as u8), certificate: vec![1], link: vec![2], expires: i64::MAX }
}

fn run(table: &mut AccessTable, now: i64, command: AccessCommand) -> Result<bool, Rejection> {
    run_at_level(table, LEVEL_MIN, now, command)
}

fn run_at_level(table: &mut AccessTable, level: u32, now: i64, command: AccessCommand) -> Result<bool, Rejection> {
    let (change, before) = (AccessChange { by: "a".into(), now, command }, table.clone());
    let result = table.check(&change, level);
    table.apply_change(Wall(0), level, &change);
    assert_eq!(table.version() > before.version(), result == Ok(true));
    assert_eq!(Delta::between(&before, table).apply_to(&before).as_ref(), Some(&*table));
    result
}

/// Returns a table whose first agent, `a`, has the key 1.
fn initialized() -> AccessTable {
    let mut table = AccessTable::default();
    let init = AccessCommand::Init {
        authority: authority(1),
        cert_ttl_secs: TTL as u64,
        node: node_id(1),
        key: id(1),
        expires: TTL,
    };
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

/// Returns a table with an authority, a key, a token, a grant, a revocation and a DNS name.
fn example() -> AccessTable {
    let mut table = initialized();
    let grant = AccessCommand::Grant(Grant::new("red", Right::Read, Resource::Stream, "blue/"));
    let name = AccessCommand::ChangeDnsNames(DnsNameChange { add: vec!["api".into()], remove: Vec::new() });
    for command in
        [name, join_token(2, "red/app", OwnerRole::Read, 1), join_token(3, "x", OwnerRole::Read, 1), grant, revoke("x")]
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
    assert_eq!(run_at_level(&mut table, 9, 9 * TTL, issue(1, 6, "")), Ok(true));
    assert_eq!(table.credentials().map(|it| it.id).collect::<Vec<_>>(), [id(1), id(6)], "expired rows are removed");
    assert_eq!(run(&mut table, 99 * TTL, issue(1, 6, "")), Ok(true), "the first certificate never arrived");
}

/// Returns a table in which the client `app` has logged in twice with the token 2. The key 3 was renewed to 4 and 5, and the
/// key 6 was never renewed.
fn renewed_twice() -> AccessTable {
    let mut table = initialized();
    let logins = [join_token(2, "app", OwnerRole::Read, 2), issue(2, 3, ""), issue(2, 6, "")].map(|it| (0, it));
    for (now, command) in logins.into_iter().chain([(TTL / 3, issue(3, 4, "")), (2 * TTL / 3, issue(4, 5, ""))]) {
        assert_eq!(run(&mut table, now, command), Ok(true));
    }
    table
}

fn revoke_id(number: u8) -> AccessCommand {
    AccessCommand::Revoke { target: RevokeTarget::Id(id(number).short()), agent: None }
}

fn revoked(table: &AccessTable) -> Vec<u8> {
    table.revocations().map(|it| it.id.0[0]).collect()
}

#[test]
fn revoking_any_key_of_a_chain_revokes_the_chain_but_no_other_login() {
    for number in 3..=5 {
        let key = RevokeTarget::Key { id: id(number), owner: Owner::new("app", OwnerRole::Read), expires: 0 };
        for target in [RevokeTarget::Id(id(number).short()), key] {
            let (mut table, command) = (renewed_twice(), AccessCommand::Revoke { target: target.clone(), agent: None });
            assert_eq!(run(&mut table, 9 * TTL, command.clone()), Ok(true));
            assert_eq!((revoked(&table), table.revocations_of(&target).count()), (vec![3, 4, 5], 3));
            assert_eq!(run(&mut table, 9 * TTL, command), Ok(false));
            assert_eq!(run(&mut table, 9 * TTL, revoke_id(4)), Ok(false));
        }
    }
    let mut table = renewed_twice();
    run(&mut table, 0, revoke_id(2)).unwrap();
    assert_eq!(revoked(&table), [2], "a token is no key");
    run(&mut table, 0, revoke_id(6)).unwrap();
    assert_eq!(revoked(&table), [2, 6]);
}

#[test]
fn chain_is_followed_across_a_key_that_an_earlier_level_has_revoked() {
    for number in 3..=5 {
        let mut table = renewed_twice();
        run_at_level(&mut table, 9, TTL - 1, revoke_id(4)).unwrap();
        assert_eq!((revoked(&table), table.revocation(&id(4)).unwrap().chain), (vec![4], None));
        assert_eq!(run(&mut table, TTL - 1, revoke_id(number)), Ok(true));
        assert_eq!(revoked(&table), [3, 4, 5]);
    }
}

#[test]
fn credentials_outlast_a_clock_that_is_ahead_and_cannot_be_used_meanwhile() {
    let (mut table, later) = (renewed_twice(), 100 * TTL);
    for (from, to) in [(1, 7), (7, 8)] {
        assert_eq!(run(&mut table, later, issue(from, to, "")), Ok(true));
    }
    let usable = |now| [1, 2, 5, 7].map(|number| table.may_enrol(&id(number), now));
    assert_eq!((usable(later), usable(0)), ([false, false, false, true], [true; 4]));
    assert!(!table.is_listed(&id(5), &Owner::new("app", OwnerRole::Read), later));
    for proof in [1, 2, 5] {
        assert_eq!(run(&mut table, later, issue(proof, 9, "")), Err(Rejection::Expired));
    }
    assert_eq!(run(&mut table, 0, revoke("app")), Ok(true));
    assert_eq!(revoked(&table), [2, 3, 4, 5, 6]);
}

#[test]
fn client_renews_a_certificate_from_a_clock_that_was_behind() {
    let mut table = renewed_twice();
    assert_eq!(run(&mut table, -100 * TTL, issue(6, 7, "")), Ok(true));
    assert_eq!(run(&mut table, TTL + 1, issue(7, 8, "")), Err(Rejection::Expired), "its predecessor has expired too");
    assert_eq!(run(&mut table, TTL, issue(7, 8, "")), Ok(true));
}

#[test]
fn expiry_from_a_clock_that_was_ahead_passes_to_one_renewal_only() {
    let mut table = initialized();
    let ahead = [join_token(2, "app", OwnerRole::Read, 1), issue(2, 3, "")].map(|it| (100 * TTL, it));
    for (now, command) in ahead.into_iter().chain([(0, issue(3, 4, "")), (TTL / 2, issue(4, 5, ""))]) {
        assert_eq!(run(&mut table, now, command), Ok(true));
    }
    assert_eq!(run(&mut table, 2 * TTL, issue(5, 6, "")), Err(Rejection::Expired));
}

#[test]
fn chain_is_followed_across_a_key_whose_row_is_gone() {
    let mut table = renewed_twice();
    table.remove(&RowKey::Credential(id(4)));
    assert_eq!(run(&mut table, 0, revoke_id(3)), Ok(true));
    assert_eq!(revoked(&table), [3, 5]);
}

#[test]
fn expired_credentials_have_a_limit_of_their_own() {
    let mut table = initialized();
    let token = |number: usize| {
        let id = CredentialId(std::array::from_fn(|at| (number >> (at % 4 * 8)) as u8 ^ at as u8));
        let (owner, expires) = (Owner::new("web", OwnerRole::Read), -(number as i64) - 1);
        Credential { id, owner, by: "a".into(), created: 0, expires, detail: Detail::ApiToken }
    };
    (0..ROWS_MAX + 2).for_each(|number| table.add(token(number)));
    assert_eq!(run(&mut table, 0, join_token(2, "app", OwnerRole::Read, 1)), Ok(true));
    let is_kept = |number| table.credential(&token(number).id).is_some();
    assert_eq!([0, ROWS_MAX - 1, ROWS_MAX, ROWS_MAX + 1].map(is_kept), [true, true, false, false]);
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
    let rotate =
        |name: &str| AccessCommand::Rotate { authority: authority(2), holders: [(node_id(9), name.into())].into() };
    assert_eq!(run(&mut table, 0, rotate("a")), Err(Rejection::Revoked));
    assert_eq!(run(&mut table, 0, rotate("b")), Ok(true));
    assert!(!table.head().is_rotation_due && table.is_listed(&id(3), &Owner::new("b", OwnerRole::Agent), 0));
    assert!(!table.is_listed(&id(3), &Owner::new("b", OwnerRole::Admin), 0));
}

#[test]
fn fifth_rotation_or_a_lost_signing_key_locks_out_clients_that_have_not_renewed() {
    let rotate = |authority| AccessCommand::Rotate { authority, holders: [(node_id(1), "a".into())].into() };
    let mut table = renewed_twice();
    for generation in 2..=5 {
        run(&mut table, TTL, rotate(authority(generation))).unwrap();
        assert!(table.locked_out_clients(TTL).is_empty());
    }
    run(&mut table, TTL, issue(5, 7, "")).unwrap();
    run(&mut table, TTL, rotate(authority(6))).unwrap();
    assert_eq!(table.locked_out_clients(TTL), ["app"]);
    assert!(table.locked_out_clients(TTL + 1).is_empty(), "the key 6 has expired, and the key 5 was renewed");
    run(&mut table, TTL, revoke_id(6)).unwrap();
    assert!(table.locked_out_clients(TTL).is_empty());
    run(&mut table, TTL, rotate(Authority { link: Vec::new(), ..authority(7) })).unwrap();
    assert_eq!(table.locked_out_clients(TTL), ["app"]);
}

#[test]
fn departed_agent_keeps_its_key_until_it_is_retired_but_cannot_renew() {
    let mut table = initialized();
    table.apply_departure(Wall(0), node_id(1));
    assert_eq!(run(&mut table, TTL / 2, issue(1, 2, "")), Err(Rejection::Revoked));
    assert!(!table.is_revoked(&id(1), "a"));
    run(&mut table, 0, AccessCommand::Retire { node: node_id(1) }).unwrap();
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

#[test]
fn full_table_evicts_the_revocation_that_expired_first() {
    let mut table = AccessTable::default();
    assert_eq!(run(&mut table, 0, revoke("first")), Ok(true));
    (4..REVOCATIONS_MAX).for_each(|number| table.insert(Row::Ban { name: number.to_string(), by: "a".into() }));
    (1..).zip([0, -1, -2]).for_each(|(number, expires)| table.insert(arbitrary_row(0, number, expires, None)));
    assert_eq!((run(&mut table, 0, revoke("x")), revoked(&table)), (Ok(true), vec![1, 2]));
    assert_eq!((run(&mut table, 0, revoke("y")), revoked(&table)), (Ok(true), vec![1]));
    assert_eq!(run(&mut table, 0, revoke("z")), Err(Rejection::TooManyRevocations));
}

/// Returns a revocation, a ban, a grant, an agent's key or a client's key, for a `kind` from 0.
fn arbitrary_row(kind: u8, number: u8, expires: i64, successor: Option<u8>) -> Row {
    let by = expires.to_string();
    let owner = Owner::new("a", if kind == 3 { OwnerRole::Agent } else { OwnerRole::Read });
    let detail = Detail::Key(IssuedKey { successor: successor.map(id), ..new_key(1, 10, None) });
    let id = id(number);
    match kind {
        0 => {
            let kind = CredentialKind::Key;
            Row::Revocation(Revocation {
                id,
                kind,
                owner,
                expires,
                by,
                creator: None,
                closes: None,
                chain: None,
                detail: None,
            })
        }
        1 => Row::Ban { name: number.to_string(), by },
        2 => Row::Grant {
            grant: Grant::new(format!("t{}", number / 3), Right::Read, Resource::Lock, number.to_string()),
            by,
        },
        _ => Row::Credential(Credential { id, owner, by, created: 0, expires, detail }),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Released agents scan the table, and must get the same counts and evict the same rows.
    #[test]
    fn indexes_and_deltas_agree_with_scans(
        steps in prop::collection::vec((0..8u8, 0..6u8, 0..40u8, -4..4i64, prop::option::of(0..40u8)), 0..300),
        now in -4..5i64,
        kept_max in 0..12usize,
    ) {
        let _small = sizes::reduced::Guard::new();
        let mut table = AccessTable::default();
        table.raise_version(Wall(1));
        let mut earlier = table.clone();
        let mut model = BTreeMap::new();
        for (action, kind, number, expires, successor) in steps {
            let row = arbitrary_row(kind, number, expires, successor);
            let key = row.key();
            match action {
                0 => earlier = table.clone(),
                1 | 2 => {
                    table.remove(&key);
                    model.remove(&key);
                }
                _ => {
                    table.insert(row.clone());
                    model.insert(key.clone(), row);
                }
            }
            prop_assert!(table.rows_after(Some(&key)).eq(model.values().filter(|it| it.key() > key).cloned()));
            prop_assert_eq!(table.has_changed_since(&earlier), !table.rows().eq(earlier.rows()));
            prop_assert_eq!(Delta::between(&earlier, &table).apply_to(&earlier), Some(table.clone()));

            let grants = model.keys().filter(|it| matches!(it, RowKey::Grant(_))).count();
            let counted = table.credentials().filter(|it| it.successor().is_none() && !table.has_expired(it, now));
            prop_assert_eq!(table.row_count(now), grants + counted.count());
            let revoked = table.revocations().filter(|it| it.expires >= now);
            prop_assert_eq!(table.revocation_count(now), table.bans.len() + revoked.count());

            let mut expired: Vec<_> = table.credentials().filter(|it| table.has_expired(it, now)).collect();
            expired.sort_by_key(|it| (it.expires, it.id));
            expired.truncate(expired.len().saturating_sub(kept_max));
            let mut evicted = table.clone();
            evicted.remove_expired(now, kept_max);
            prop_assert!(evicted.credentials().eq(table.credentials().filter(|it| !expired.contains(it))));
        }
    }
}

/// Returns a credential or revocation. `links` are the ids and the node to which it refers.
fn linked_row((kind, number, names, links): (u8, u8, [u8; 2], [Option<u8>; 3])) -> Row {
    let [name, by] = names.map(|it| it.to_string());
    let owner = Owner::new(name, if kind == 3 { OwnerRole::Agent } else { OwnerRole::Read });
    let [origin, successor, chain] = links.map(|it| it.map(id));
    let detail = match kind {
        0 | 1 => {
            let kind = if kind == 0 { CredentialKind::Key } else { CredentialKind::JoinToken };
            let creator = origin.map(|_| by.clone());
            return Row::Revocation(Revocation {
                id: id(number),
                kind,
                owner,
                expires: 0,
                by,
                creator,
                closes: None,
                chain,
                detail: None,
            });
        }
        2 => Detail::JoinToken { uses_left: 1, cert_ttl_secs: 10 },
        _ => Detail::Key(IssuedKey {
            successor,
            node: links[2].map(|node| node_id(u64::from(node) + 1)),
            ..new_key(1, 10, origin)
        }),
    };
    Row::Credential(Credential { id: id(number), owner, by, created: 0, expires: 0, detail })
}

/// Finds the renewals of `start` by a scan, as released agents do.
fn scan_renewals(table: &AccessTable, start: CredentialId) -> BTreeSet<CredentialId> {
    let is_key = |id: &CredentialId| {
        let kind = table.credential(id).map(Credential::kind).or(table.revocation(id).map(|it| it.kind));
        let is_successor = table.credentials().any(|it| it.successor() == Some(*id));
        kind.map_or(*id == start || is_successor, |kind| kind == CredentialKind::Key)
    };
    let mut links = Vec::new();
    for (id, key) in table.credentials().filter_map(|it| Some((it.id, it.key()?))) {
        links.extend(key.successor.into_iter().chain(key.origin.filter(is_key)).map(|other| [id, other]));
    }
    let mut found = BTreeSet::from([start]);
    while let Some(link) = links.iter().find(|[a, b]| found.contains(a) != found.contains(b)) {
        found.extend(link);
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Released agents scan the table, and must revoke the same rows.
    #[test]
    fn lookups_by_field_agree_with_scans(
        rows in prop::collection::vec(
            (0..6u8, 0..24u8, prop::array::uniform2(0..4u8), prop::array::uniform3(prop::option::of(0..24u8))),
            0..50,
        ),
        removed in prop::collection::vec(0..24u8, 0..6),
    ) {
        let _small = sizes::reduced::Guard::new();
        let mut table = AccessTable::default();
        rows.into_iter().for_each(|row| table.insert(linked_row(row)));
        for number in removed {
            table.remove(&RowKey::Credential(id(number)));
            table.remove(&RowKey::Revocation(id(number)));
        }
        for number in 0..24 {
            let (name, node, id) = (number.to_string(), node_id(u64::from(number) + 1), id(number));
            let finds = |field, selects: &dyn Fn(&Credential) -> bool| {
                table.credentials_by(field).eq(table.credentials().filter(|it| selects(it)))
            };
            prop_assert!(finds(Field::Owner(&name), &|it| it.owner.name == name));
            prop_assert!(finds(Field::Creator(&name), &|it| it.by == name));
            prop_assert!(finds(Field::Origin(id), &|it| it.key().is_some_and(|key| key.origin == Some(id))));
            prop_assert!(finds(Field::Node(node), &|it| it.key().is_some_and(|key| key.node == Some(node))));
            prop_assert_eq!(table.with_renewals([id].into()), scan_renewals(&table, id));

            let lists = |target, is_named: &dyn Fn(&Revocation) -> bool| {
                let chain = table.revocations().find(|it| is_named(it)).and_then(|it| it.chain);
                let scanned = table.revocations().filter(|it| is_named(it) || chain.is_some() && it.chain == chain);
                table.revocations_of(&target).eq(scanned)
            };
            let has_name = |it: &Revocation| it.owner.name == name || it.creator.as_ref() == Some(&name);
            prop_assert!(lists(RevokeTarget::Name(name.clone()), &has_name));
            prop_assert!(lists(RevokeTarget::Id(id.short()), &|it| it.id == id));
        }
    }
}

proptest! {
    #[test]
    fn lookup_of_grants_equals_a_linear_search(
        grants in prop::collection::vec(("[ab]{0,4}", any::<bool>(), any::<bool>()), 0..12),
        name in "[ab]{0,5}",
    ) {
        let _small = sizes::reduced::Guard::new();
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
    let _small = sizes::reduced::Guard::new();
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
            table.apply_change(Wall(0), 9 + u32::from(*which % 2), &change);
        }
        assert_eq!(AccessTable::decode(&table.encode()), Ok(table));
    });
}

/// Returns a table in which the token 2 is a light one, and has enrolled the key 3 for `web`.
fn with_light_key() -> AccessTable {
    let mut table = initialized();
    let token = AccessCommand::AddClusterToken(NewClusterToken { id: id(2), is_light: true });
    assert_eq!([run(&mut table, 0, token), run(&mut table, 0, issue(2, 3, "web"))], [Ok(true), Ok(true)]);
    table
}

fn register_web(table: &mut AccessTable, node: NodeId, now: i64) {
    let command = Command::RegisterLight(Registration { node, name: "web".into(), epoch: 1, boot: 1 });
    table.apply_registry_command(Wall(now * 1_000_000), LEVEL_MIN, &command);
}

#[test]
fn light_key_expires_unless_its_agent_is_registered() {
    let mut table = with_light_key();
    let lasts = |table: &AccessTable| (table.may_enrol(&id(3), 2 * TTL), table.row_count(2 * TTL) - 2);
    let drop_web =
        |table: &mut AccessTable| table.apply_registry_command(Wall(0), 0, &Command::DropLight(vec![node_id(7)]));
    assert_eq!(lasts(&table), (false, 0));
    register_web(&mut table, node_id(7), 0);
    assert_eq!(lasts(&table), (true, 1));
    drop_web(&mut table);
    assert_eq!((lasts(&table), table.row_count(TTL)), ((false, 0), 3));
    register_web(&mut table, node_id(7), TTL);
    assert_eq!(lasts(&table), (true, 1));
    drop_web(&mut table);
    register_web(&mut table, node_id(7), TTL + 1);
    assert_eq!(lasts(&table), (false, 0), "an expired key stays expired");
}

#[test]
fn reused_light_name_revokes_nothing_but_its_revocation_covers_all_keys() {
    let mut table = with_light_key();
    register_web(&mut table, node_id(7), 0);
    assert_eq!(run(&mut table, 0, issue(2, 4, "web")), Ok(true));
    register_web(&mut table, node_id(8), 0);
    assert_eq!([3, 4].map(|key| table.may_enrol(&id(key), 2 * TTL)), [false, true]);
    assert_eq!(table.revocation_count(0), 0);
    let empty = AccessTable::default();
    let copy = Delta::for_light_agent(&empty, &table).apply_to(&empty).unwrap();
    assert_eq!([3, 4].map(|key| copy.credential(&id(key)).is_some()), [false, true]);
    let before = table.clone();
    assert_eq!(run(&mut table, 0, revoke("web")), Ok(true));
    let copy = Delta::for_light_agent(&before, &table).apply_to(&copy).unwrap();
    assert!([3, 4].iter().all(|key| copy.is_revoked(&id(*key), "web")));
}

#[test]
fn light_token_leaves_rows_for_servers() {
    let mut table = with_light_key();
    let light_key = table.credential(&id(3)).unwrap().clone();
    for number in 0..ROWS_MAX - 1_024 - table.row_count(0) {
        let mut key = light_key.clone();
        key.id.0[..8].copy_from_slice(&(number as u64).to_le_bytes());
        key.owner.name = format!("web-{number}");
        table.insert(Row::Credential(key));
    }
    assert_eq!(run(&mut table, 0, issue(2, 4, "late")), Err(Rejection::Full));
    assert_eq!(run(&mut table, 0, join_token(5, "", OwnerRole::Agent, 1)), Ok(true));
    assert_eq!(run(&mut table, 0, issue(5, 6, "server")), Ok(true));
    assert_eq!(run(&mut table, TTL + 1, issue(2, 4, "late")), Ok(true));
}
