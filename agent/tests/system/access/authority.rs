//! Tests the serving side of a cluster's own authority: who gets a certificate, who has the signing key, and rotation.

use crate::harness::cluster::{name_of, wait_until};
use crate::harness::own::OwnCluster;
use bytes::Bytes;
use quorate::access::{AuthorityInfo, CredentialKind, CredentialState, Owner, OwnerRole, RevokeTarget};
use quorate::client::JoinTokenOptions;
use quorate::record::Record;
use quorate_certs::{Identity, Issued, Joiner, KeyHash, OwnAuthority, PrivateKey, Subject, Validity};
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::wire::enrol::{EnrolRequest, Enrolled, decode_response, encode_application};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

fn client_token(cluster: &OwnCluster, name: &str) -> Joiner {
    joiner(&cluster.token(JoinTokenOptions::client(Owner::new(name, OwnerRole::Read))))
}

pub(super) fn joiner(token: &str) -> Joiner {
    Joiner::with_token(&token.parse().unwrap()).unwrap()
}

pub(super) fn new_key() -> PrivateKey {
    PrivateKey::generate().unwrap()
}

pub(super) fn frame(key: &PrivateKey, agent_name: Option<&str>) -> Bytes {
    encode_application(EnrolRequest { csr: key.csr().unwrap(), agent_name: agent_name.map(Into::into) }, None)
}

/// Sends `frame` to the agents in turn, until the response is final.
async fn send(addrs: Vec<SocketAddr>, joiner: Joiner, frame: Bytes) -> Result<Enrolled, Failure> {
    for addr in addrs.into_iter().cycle() {
        let response = quorate_transport::join::request(addr, &joiner, frame.clone(), Duration::from_secs(10)).await;
        match response.map(|frame| decode_response(&frame).unwrap()) {
            Err(_) | Ok(Err(Failure { code: Code::NoQuorum | Code::Busy | Code::Unavailable, .. })) => {}
            Ok(result) => return result,
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    unreachable!("there is an address")
}

#[track_caller]
pub(super) fn enrol(cluster: &OwnCluster, via: &str, joiner: &Joiner, frame: Bytes) -> Result<Enrolled, Failure> {
    cluster.block_on(send(vec![cluster.addr(via)], joiner.clone(), frame))
}

fn identity(key: &PrivateKey, Enrolled { cert_pem, ca_pem }: Enrolled) -> Identity {
    Identity::from_issued(&Issued { cert_pem, ca_pem, key_pem: key.pem().into() }).unwrap()
}

#[track_caller]
fn assert_refused(result: Result<Enrolled, Failure>, code: Code, what: &str) {
    let failure = result.unwrap_err();
    assert!(failure.code == code && failure.what.contains(what), "{failure:?}");
}

/// Returns the listed keys of `name`, with their states and whether they were renewed twice.
fn keys_of(cluster: &OwnCluster, name: &str) -> Vec<(KeyHash, CredentialState, bool)> {
    let client = cluster.client(&cluster.running()[0]);
    let list = wait_until("the table is listed", || cluster.block_on(client.access_list()).ok());
    let keys = list.credentials.into_iter().filter(|it| it.kind == CredentialKind::Key && it.name == name);
    keys.map(|it| (KeyHash::from_bytes(it.id.unwrap().0), it.state, it.is_reused)).collect()
}

fn authority(cluster: &OwnCluster) -> AuthorityInfo {
    let client = cluster.client(&cluster.running()[0]);
    wait_until("the authority is shown", || cluster.block_on(client.authority()).ok()?)
}

/// Returns the keys in an agent's `ca.key`.
fn signing_keys(cluster: &OwnCluster, name: &str) -> Vec<PrivateKey> {
    let text = fs::read_to_string(cluster.data(name).join("ca.key")).unwrap_or_default();
    text.split("Quorate signing key").skip(1).map(|pem| PrivateKey::from_pem(pem.as_bytes()).unwrap()).collect()
}

/// Waits until each of `names` has stored the key of the open authority, and no other.
#[track_caller]
fn wait_for_signing_key(cluster: &OwnCluster, names: &[&str]) {
    let open = KeyHash::of_certificate(&authority(cluster).certificate).unwrap();
    for name in names {
        let has_it = || signing_keys(cluster, name).iter().map(PrivateKey::hash).eq([open]).then_some(());
        wait_until(&format!("{name} has only the current signing key"), has_it);
    }
}

#[track_caller]
pub(super) fn wait_for_renewal(cluster: &OwnCluster, name: &str) {
    let (open, file) = (authority(cluster).certificate, cluster.identity_dir(name).join("ca.pem"));
    let pem = quorate_certs::certificates_to_pem(&[open]);
    wait_until(&format!("{name} has renewed"), || (fs::read_to_string(&file).ok()? == pem).then_some(()));
}

#[test]
fn token_with_one_use_lists_one_of_a_hundred_keys_although_the_leader_dies() {
    let mut cluster = OwnCluster::of(3);
    wait_for_signing_key(&cluster, &["n1", "n2", "n3"]);
    let (token, leader) = (client_token(&cluster, "app"), cluster.leader());
    let mut addrs: Vec<_> = cluster.running().iter().filter(|it| **it != leader).map(|it| cluster.addr(it)).collect();
    let keys: Vec<_> = (0..100).map(|_| new_key()).collect();
    let mut request = |key| {
        addrs.rotate_left(1);
        cluster.spawn_task(send(addrs.clone(), token.clone(), frame(key, None)))
    };
    let tasks: Vec<_> = keys.iter().map(&mut request).collect();
    let is_proposed = |name: &String| cluster.log(name).contains("app logs in with the token");
    let leader = wait_until("a key is proposed", || cluster.running().into_iter().find(is_proposed));
    cluster.kill(&leader);

    let mut winners = Vec::new();
    for (key, task) in keys.iter().zip(tasks) {
        match cluster.block_on(task).unwrap() {
            Ok(enrolled) => winners.push((key, identity(key, enrolled))),
            refused => assert_refused(refused, Code::NotAuthorised, "no uses left"),
        }
    }
    let [(winner, first)] = &winners[..] else { panic!("{} keys got a certificate", winners.len()) };
    assert_eq!(keys_of(&cluster, "app"), [(winner.hash(), CredentialState::Active, false)]);
    let via = cluster.other_than(&leader);
    let repeated = identity(winner, enrol(&cluster, &via, &token, frame(winner, None)).unwrap());
    assert_eq!((repeated.principal(), repeated.key_hash()), (first.principal(), winner.hash()));
    let loser = keys.iter().find(|key| key.hash() != winner.hash()).unwrap();
    assert_refused(enrol(&cluster, &via, &token, frame(loser, None)), Code::NotAuthorised, "no uses left");
}

#[test]
fn refused_requests_cost_no_use_and_a_second_renewal_is_recorded() {
    check_requests(OwnCluster::of(2), "n2".into());
}

#[test]
#[ignore = "needs eight agents"]
fn agent_without_a_log_forwards_requests_for_certificates() {
    let cluster = OwnCluster::of(8);
    let is_outside =
        |name: &String| cluster.status(name).is_ok_and(|it| !it.voters.contains(name) && !it.learners.contains(name));
    let via = wait_until("an agent is outside the group", || cluster.running().into_iter().find(is_outside));
    check_requests(cluster, via);
}

/// Sends invalid, valid and repeated requests through `via`, which is not a voter.
fn check_requests(cluster: OwnCluster, via: String) {
    let ask = |joiner: &Joiner, frame| enrol(&cluster, &via, joiner, frame);
    let (for_agent, for_client) = (joiner(&cluster.token(JoinTokenOptions::agent())), client_token(&cluster, "app"));

    let key = new_key();
    let mut csr = key.csr().unwrap();
    *csr.last_mut().unwrap() ^= 1;
    let unsigned = encode_application(EnrolRequest { csr, agent_name: Some("new".into()) }, None);
    assert_refused(ask(&for_agent, unsigned), Code::Invalid, "signature");
    assert_refused(ask(&for_agent, Bytes::from_static(b"\x01?")), Code::Invalid, "malformed");
    assert_refused(ask(&for_agent, frame(&key, None)), Code::Invalid, "is for an agent");
    assert_refused(ask(&for_client, frame(&key, Some("new"))), Code::Invalid, "is for a client");
    for name in ["", "red/new", "a\nb", &"n".repeat(300)] {
        assert_refused(ask(&for_agent, frame(&key, Some(name))), Code::Invalid, "");
    }
    for name in [&cluster.leader(), &via] {
        assert_refused(ask(&for_agent, frame(&key, Some(name))), Code::Conflict, "is alive");
    }
    let first = identity(&key, ask(&for_agent, frame(&key, Some("new"))).unwrap());
    assert_eq!(first.subject(), &Subject::agent(first.cluster(), name_of("new")));
    assert_refused(ask(&for_agent, frame(&key, Some("other"))), Code::Invalid, "joined as new");
    assert_refused(ask(&for_client, frame(&key, None)), Code::Invalid, "already in use");
    ask(&for_client, frame(&new_key(), None)).unwrap();

    let (renewal, next) = (Joiner::for_renewal(&first, None).unwrap(), new_key());
    for _ in 0..2 {
        assert_eq!(identity(&next, ask(&renewal, frame(&next, Some("n1"))).unwrap()).subject(), first.subject());
    }
    assert!(keys_of(&cluster, "new").iter().all(|(.., is_reused)| !is_reused));
    assert_refused(ask(&renewal, frame(&new_key(), None)), Code::NotAuthorised, "already been renewed");
    assert!(keys_of(&cluster, "new").contains(&(next.hash(), CredentialState::Active, true)));

    let voters = cluster.status(&cluster.leader()).unwrap().voters;
    wait_for_signing_key(&cluster, &voters.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(signing_keys(&cluster, &via).is_empty());
}

#[test]
fn signing_key_follows_the_vote_and_an_agent_that_missed_a_rotation_returns() {
    let mut cluster = OwnCluster::of(2);
    assert_eq!(authority(&cluster).holders, ["n1"], "a learner is no holder");
    cluster.stop("n2");
    cluster.rotate();
    wait_for_renewal(&cluster, "n1");

    // The only holder leaves. Its successor is unknown to n2, and has a certificate of the new authority.
    cluster.add("n3", &[]);
    cluster.wait_group(1, 2);
    cluster.run_via("n1", &["leave", "--timeout", "60s"]).ok();
    assert_eq!(cluster.wait_exit("n1"), 0);
    assert!(signing_keys(&cluster, "n1").is_empty());
    wait_for_signing_key(&cluster, &["n3"]);
    let seed = cluster.addrs();
    cluster.restart("n2", &["--join", &seed]);
    wait_for_renewal(&cluster, "n2");

    cluster.add("n4", &[]);
    cluster.add("n5", &[]);
    let leader = cluster.wait_group(3, 1);
    let status = cluster.status(&leader).unwrap();
    wait_for_signing_key(&cluster, &status.voters.iter().map(String::as_str).collect::<Vec<_>>());
    let (former, learner) = (status.voters.iter().find(|it| **it != leader).unwrap(), &status.learners[0]);
    #[cfg(unix)]
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&cluster.data(former).join("ca.key").metadata().unwrap()) & 0o777,
        0o600
    );
    cluster.run_via(&leader, &["drain", former, "--timeout", "60s"]).ok();
    wait_for_signing_key(&cluster, &[learner]);
    wait_until("the former voter deletes the key", || (!cluster.data(former).join("ca.key").exists()).then_some(()));

    // It still counts as a holder, because its disk may have been copied.
    let (client, target) = (cluster.client(&leader), RevokeTarget::Name(former.clone()));
    wait_until("the revocation rotates", || cluster.block_on(client.revoke(&target)).ok().filter(|it| it.rotated));
    let rotated = wait_until("the authority is shown", || cluster.block_on(client.authority()).ok()?);
    assert!(rotated.generation == 3 && !rotated.holders.contains(former), "{:?}", rotated.holders);
}

#[test]
fn rotation_needs_a_majority_and_survives_a_killed_leader_under_load() {
    let mut cluster = OwnCluster::of(3);
    let all = ["n1", "n2", "n3"];
    wait_for_signing_key(&cluster, &all);
    let (is_done, appended) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let load = cluster.spawn_task({
        let (client, is_done, appended) = (cluster.client("n1"), is_done.clone(), appended.clone());
        async move {
            let mut offsets = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                match client.append_once(&offsets.len().to_string(), &[Record::of("value")]).await {
                    Ok(done) => offsets.push(done.first),
                    Err(error) => eprintln!("{error}"),
                }
                appended.store(offsets.len() as u64, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            offsets
        }
    });
    let wait_for_appends = || {
        let before = appended.load(Ordering::Relaxed);
        wait_until("appends continue", || (appended.load(Ordering::Relaxed) > before + 5).then_some(()));
    };

    // A directory in place of the temporary file keeps the followers from storing the new key.
    let leader = cluster.leader();
    let followers: Vec<_> = all.into_iter().filter(|name| *name != leader).collect();
    let obstacles: Vec<_> = followers.iter().map(|name| cluster.data(name).join("ca.key.new")).collect();
    obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());
    let rotations = all.map(|name| {
        let client = cluster.client(name);
        cluster.spawn_task(async move {
            loop {
                match client.rotate_authority(1).await {
                    Ok(authority) => return authority,
                    Err(error) => eprintln!("{error}"),
                }
            }
        })
    });
    for name in &followers {
        cluster.wait_log(name, &["the file of the signing key cannot be updated"]);
    }
    wait_until("the leader has stored both keys", || (signing_keys(&cluster, &leader).len() == 2).then_some(()));
    wait_for_appends();
    assert_eq!(authority(&cluster).generation, 1);
    cluster.kill(&leader);
    obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());

    let results = rotations.map(|task| cluster.block_on(task).unwrap());
    assert!(results.iter().all(|it| it.generation == 2 && it.certificate == results[0].certificate));
    cluster.restart(&leader, &[]);
    wait_for_signing_key(&cluster, &all);
    all.iter().for_each(|name| wait_for_renewal(&cluster, name));
    wait_for_appends();
    is_done.store(true, Ordering::Relaxed);
    let offsets = cluster.block_on(load).unwrap();
    assert!(offsets.windows(2).all(|pair| pair[1] == pair[0] + 1), "{offsets:?}");
    // This is a new connection, by a client that has only the first `ca.pem`.
    assert_eq!(authority(&cluster).generation, 2);

    // A key that has reached a voter is abandoned when that voter is revoked.
    let leader = cluster.leader();
    let followers: Vec<_> = all.into_iter().filter(|name| *name != leader).collect();
    let obstacles: Vec<_> = followers.iter().map(|name| cluster.data(name).join("ca.key.new")).collect();
    obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());
    let client = cluster.client(&leader);
    let requester = client.clone();
    cluster.spawn_task(async move { while requester.rotate_authority(2).await.is_err() {} });
    let candidate = || signing_keys(&cluster, &leader).get(1).map(PrivateKey::hash);
    let exposed = wait_until("the leader has stored a third key", candidate);
    let (requester, target) = (client.clone(), RevokeTarget::Name(followers[0].into()));
    cluster.spawn_task(async move { while requester.revoke(&target).await.is_err() {} });
    wait_until("the leader replaces that key", || (candidate() != Some(exposed)).then_some(()));
    fs::remove_dir(&obstacles[1]).unwrap();
    let is_rotated = |it: &AuthorityInfo| it.generation == 3;
    let rotated = wait_until("the rotation ends", || cluster.block_on(client.authority()).ok()?.filter(is_rotated));
    assert_ne!(KeyHash::of_certificate(&rotated.certificate), Some(exposed));
    assert!(rotated.holders.iter().all(|name| name != followers[0]), "{:?}", rotated.holders);
}

#[test]
fn certificate_made_with_a_stolen_signing_key_gets_no_signing_key() {
    let mut cluster = OwnCluster::of(2);
    let stolen = OwnAuthority::new(signing_keys(&cluster, "n1").remove(0), &authority(&cluster).certificate).unwrap();
    let forge = |name: &str, certs: &Path| {
        let (key, principal) = (new_key(), Subject::agent(stolen.cluster(), name_of(name)).into());
        let certificate = stolen.sign(key.public(), &principal, Validity::default()).unwrap();
        Issued::from_parts(&key, &[certificate], stolen.certificate()).save(certs).unwrap();
    };
    let launch_forged = |cluster: &mut OwnCluster, name: &str| {
        let certs = cluster.path(&format!("forged-{name}"));
        forge(name, &certs);
        let args = ["--certs", certs.to_str().unwrap(), "--join", &cluster.addrs()];
        cluster.launch(name, |cluster| cluster.agent(name, &args)).unwrap();
    };

    // A new node cannot take a name for which another key is listed.
    let token = joiner(&cluster.token(JoinTokenOptions::agent()));
    enrol(&cluster, "n1", &token, frame(&new_key(), Some("absent"))).unwrap();
    launch_forged(&mut cluster, "absent");
    cluster.wait_log("n1", &["agent absent", "is not admitted", "has issued another key"]);
    cluster.kill("absent");

    // A voter whose name has no listed key is no holder.
    launch_forged(&mut cluster, "unlisted");
    cluster.wait_group(3, 0);
    wait_for_signing_key(&cluster, &["n1", "n2"]);
    assert_eq!(authority(&cluster).holders, ["n1", "n2"]);
    cluster.rotate();
    wait_for_signing_key(&cluster, &["n1", "n2"]);
    assert_eq!(authority(&cluster).holders, ["n1", "n2"]);
    assert!(signing_keys(&cluster, "unlisted").is_empty());
}

#[test]
fn holder_that_connects_with_an_unlisted_key_gets_no_signing_key() {
    let mut cluster = OwnCluster::of(3);
    wait_for_signing_key(&cluster, &["n1", "n2", "n3"]);
    let stolen = OwnAuthority::new(signing_keys(&cluster, "n3").remove(0), &authority(&cluster).certificate).unwrap();
    cluster.stop("n3");
    let (key, principal) = (new_key(), Subject::agent(stolen.cluster(), name_of("n3")).into());
    let certificate = stolen.sign(key.public(), &principal, Validity::default()).unwrap();
    fs::remove_dir_all(cluster.identity_dir("n3")).unwrap();
    Issued::from_parts(&key, &[certificate], stolen.certificate()).save(&cluster.identity_dir("n3")).unwrap();
    fs::remove_file(cluster.data("n3").join("ca.key")).unwrap();

    // It has the name and the node id of a holder, and asks for the key as soon as it has joined.
    cluster.restart("n3", &[]);
    cluster.wait_group(3, 0);
    let client = cluster.pinned("n3");
    wait_until("n3 forwards an append", || cluster.block_on(client.append_once("id", &[Record::of("value")])).ok());
    cluster.rotate();
    wait_for_signing_key(&cluster, &["n1", "n2"]);
    assert_eq!(authority(&cluster).holders, ["n1", "n2"]);
    assert!(signing_keys(&cluster, "n3").is_empty());
}

#[test]
fn wait_for_voters_ends_once_two_have_stored_the_signing_key() {
    let mut cluster = OwnCluster::of(3);
    wait_for_signing_key(&cluster, &["n1", "n2", "n3"]);
    for name in ["n2", "n3"] {
        cluster.stop(name);
        fs::remove_file(cluster.data(name).join("ca.key")).unwrap();
        fs::create_dir(cluster.data(name).join("ca.key.new")).unwrap();
        cluster.restart(name, &[]);
    }
    cluster.wait_group(3, 0);
    let wait = |timeout| cluster.run_via("n2", &["members", "--wait", "alive=3,voters=3", "--timeout", timeout]);
    wait_until("the wait names the key", || wait("1s").one_error(124).contains("signing key").then_some(()));
    fs::remove_dir(cluster.data("n3").join("ca.key.new")).unwrap();
    wait("60s").ok();
    assert_eq!(signing_keys(&cluster, "n3").len(), 1);
}

#[test]
fn restored_signing_key_is_used_without_a_restart() {
    let mut cluster = OwnCluster::of(1);
    let (file, saved) = (cluster.data("n1").join("ca.key"), cluster.path("saved.key"));
    cluster.stop("n1");
    fs::rename(&file, &saved).unwrap();
    cluster.restart("n1", &[]);
    cluster.wait_log("n1", &["no voter has the signing key"]);
    fs::write(&file, format!("Quorate signing key, generation 1\n{}", new_key().pem())).unwrap();
    cluster.wait_log("n1", &["lacks this cluster's key of generation 1"]);
    let is_reported = || cluster.run(&["doctor", "--timeout", "60s"]).out.contains("[E0185]");
    assert!(is_reported());
    fs::rename(&saved, &file).unwrap();
    enrol(&cluster, "n1", &client_token(&cluster, "app"), frame(&new_key(), None)).unwrap();
    assert!(!is_reported());
}

#[test]
fn fifth_rotation_names_the_idle_client_and_the_outdated_ca_file() {
    let mut cluster = OwnCluster::of(1);
    let idle = cluster.login("idle", JoinTokenOptions::client(Owner::new("idle", OwnerRole::Read)));
    let remaining = ["1, works for 3", "1, works for 2", "1, works for 1", "1, stops working", "2, stops working"];
    for (rotation, remaining) in (1..).zip(remaining) {
        let rotated = cluster.run_via("n1", &["ca", "rotate", "--yes", "--timeout", "60s"]);
        assert_eq!((rotated.code, rotated.err.contains("locks out idle (")), (0, rotation == 5), "{}", rotated.err);
        assert_eq!(rotated.err.contains("ca.pem of generation 1 or older"), rotation == 5, "{}", rotated.err);
        assert!(rotated.err.contains("the new ca.pem"), "{}", rotated.err);
        wait_until("n1 has renewed", || {
            (cluster.log("n1").matches("certificate was renewed").count() >= rotation).then_some(())
        });
        let shown = cluster.run(&["ca", "show", "--timeout", "60s"]);
        assert!(shown.err.contains(remaining), "{}", shown.err);
        let list = cluster.retry_on("n1", &["access", "list"]);
        let key = list["credentials"].as_array().unwrap().iter().find(|it| it["name"] == "idle" && it["kind"] == "key");
        assert_eq!(key.unwrap()["locked_out"], rotation == 5);
    }
    let doctor = cluster.run_via_as("n1", &idle, &["doctor", "--timeout", "60s"]);
    assert!(doctor.one_error(4).contains("missed five rotations"), "{}", doctor.err);

    cluster.log_in_admin();
    ["n2", "n3"].into_iter().for_each(|name| cluster.add(name, &[]));
    wait_for_signing_key(&cluster, &["n1", "n2", "n3"]);
    let revoked = wait_until("n3 is revoked", || {
        Some(cluster.run(&["--agent", "n1", "revoke", "n3", "--yes", "--format", "json"])).filter(|it| it.code == 0)
    });
    assert!(revoked.err.contains(r#""code":"ca_outdated""#), "{}", revoked.err);
}

#[test]
fn lost_signing_key_is_replaced_by_a_rotation() {
    let mut cluster = OwnCluster::of(1);
    cluster.stop("n1");
    fs::remove_file(cluster.data("n1").join("ca.key")).unwrap();
    cluster.restart("n1", &[]);
    cluster.wait_log("n1", &["no voter has the signing key"]);
    assert!(cluster.run(&["doctor", "--timeout", "60s"]).out.contains("[E0185]"));
    let rotated = cluster.run(&["ca", "rotate", "--yes", "--timeout", "60s"]);
    assert!(rotated.code == 0 && rotated.err.contains("must join again"), "{}", rotated.err);
    assert!(rotated.err.contains("locks out admin ("), "{}", rotated.err);
    assert!(rotated.err.contains("ca.pem of generation 1 or older"), "{}", rotated.err);
    cluster.wait_log("n1", &["the certificate was renewed"]);
    assert!(!cluster.run(&["doctor", "--timeout", "60s"]).out.contains("[E0185]"));
    assert!(cluster.run_via("n1", &["members"]).one_error(4).contains("`quorate login`"));
    fs::remove_dir_all(cluster.path("pki").join("admin")).unwrap();
    cluster.log_in_admin();
    wait_for_signing_key(&cluster, &["n1"]);
}

#[test]
#[ignore = "waits for 30 seconds"]
fn new_disk_gets_the_name_of_a_silent_agent_whose_key_is_then_revoked() {
    // The silence is counted from the last election, and a sole voter holds no further one.
    let (mut cluster, name) = (OwnCluster::of(2), "n2".to_owned());
    let old = Identity::load(&cluster.identity_dir(&name)).unwrap().key_hash();
    let (token, key) = (cluster.token(JoinTokenOptions::agent().uses(3)), new_key());
    let reserved = || enrol(&cluster, &name, &joiner(&token), frame(&new_key(), Some("reserved")));
    reserved().unwrap();
    assert_refused(reserved(), Code::Conflict, "the name reserved belongs to");

    let killed_at = Instant::now();
    cluster.kill(&name);
    fs::remove_dir_all(cluster.data(&name)).unwrap();
    cluster.launch(&name, |cluster| cluster.joiner(&name, &token)).unwrap();
    assert!(killed_at.elapsed() >= Duration::from_secs(29), "the name was reserved for {:?}", killed_at.elapsed());
    assert!(keys_of(&cluster, &name).contains(&(old, CredentialState::Revoked, false)));
    let is_registered =
        || cluster.status(&name).ok().filter(|it| it.voters.contains(&name) || it.learners.contains(&name));
    wait_until("the new disk is a member", is_registered);
    let reserved = || enrol(&cluster, &name, &joiner(&token), frame(&key, Some("reserved"))).ok();
    wait_until("the name of an agent that never connected is free again", reserved);
}
