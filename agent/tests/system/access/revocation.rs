//! Tests that `revoke` disconnects a client from every agent, by QUIC and by HTTP, and that no crash, trim, recovery or
//! restore undoes it.
//!
//! `QUORATE_REVOCATIONS=20` revokes that many clients of an outside authority in a cluster of nine agents, two of which
//! have no log. An ignored test does the same with an own authority.

use crate::access::commands::column;
use crate::harness::api::{API, Api, addr_in, cluster_of};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::{LARGE, OwnCluster, agents_without_log};
use crate::harness::program::Program;
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate_certs::{Identity, Issued, OwnAuthority, Principal, PrivateKey, Role, Validity};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Repeats an idempotent command until it succeeds, and returns its JSON.
#[track_caller]
fn retry(cluster: &Cluster, via: &str, args: &[&str]) -> Value {
    wait_until(&format!("{args:?} succeeds"), || {
        let output = cluster.run_via(via, &[args, &["--format", "json"]].concat());
        assert!([0, 3, 6, 7, 10, 124].contains(&output.code), "{args:?}: {}", output.err);
        (output.code == 0).then(|| output.json())
    })
}

/// A client with the role `read`, which has a certificate for QUIC and a token for HTTP.
struct Reader {
    name: String,
    certs: PathBuf,
    token: String,
}

impl Reader {
    /// Creates the token, and the certificate unless a login has done so. Waits until all agents accept the token.
    fn new(cluster: &Cluster, name: &str) -> Self {
        let created = retry(cluster, &cluster.running()[0], &["token", "create", "api", name, "--role", "read"]);
        let token = created["token"].as_str().unwrap().to_owned();
        let reader = Self { name: name.into(), certs: cluster.client_certs(name, Role::Read), token };
        for agent in cluster.running() {
            let api = reader.api(cluster, &agent);
            wait_until("the agent knows the token", || (api.get("/v1/members").status == 200).then_some(()));
        }
        reader
    }

    fn api(&self, cluster: &Cluster, agent: &str) -> Api {
        Api::new(wait_until("the agent serves the API", || addr_in(&cluster.log(agent))), Some(&self.token))
    }

    fn curl(&self, cluster: &Cluster, agent: &str) -> Command {
        let url = format!("http://{}/v1/records/follow?offset=start", self.api(cluster, agent).addr);
        let mut command = Command::new("curl");
        command.args(["-q", "-sSN", "--noproxy", "*", "-H", &format!("Authorization: Bearer {}", self.token), &url]);
        command
    }

    /// Asserts that `agent` refuses the certificate and the token, with messages that contain `why`.
    #[track_caller]
    fn assert_refused_by(&self, cluster: &Cluster, agent: &str, why: &str) {
        assert!(cluster.run_via_as(agent, &self.certs, &["tail"]).one_error(4).contains(why), "{agent}");
        let problem = self.api(cluster, agent).get("/v1/records/follow").problem(401, "not_authorised");
        assert!(problem["detail"].as_str().unwrap().contains(why), "{agent}: {problem}");
    }
}

/// Opens tails by QUIC and by curl on every agent, revokes their client, and waits until all tails have failed.
fn revoke_while_tailing(cluster: &Cluster, reader: &Reader) {
    let agents = cluster.running();
    let start = |mut command: Command| {
        let mut tail = Program::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        assert!(BufReader::new(tail.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap() > 0);
        tail
    };
    let quic = agents.iter().map(|agent| cluster.command_via(agent, &reader.certs, &["tail", "-f"]));
    let tails: Vec<_> = quic.chain(agents.iter().map(|agent| reader.curl(cluster, agent))).map(start).collect();
    let started = Instant::now();
    let wait = |tail: Program| std::thread::spawn(move || (tail.wait_with_output(), started.elapsed()));
    let tails: Vec<_> = tails.into_iter().map(wait).collect();
    retry(cluster, "n1", &["revoke", &reader.name]);
    let returned = started.elapsed().as_millis();
    let tails: Vec<_> = tails.into_iter().map(|tail| tail.join().unwrap()).collect();
    let (quic, http) = tails.split_at(agents.len());
    for (output, _) in quic {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(4) && error.contains("revoked"), "{:?}: {error}", output.status);
    }
    for (output, _) in http {
        let events = String::from_utf8_lossy(&output.stdout);
        assert!(events.rsplit_once("event: problem\n").is_some_and(|(_, last)| last.contains("revoked")), "{events}");
    }
    let [quic, http] = [quic, http].map(|tails| tails.iter().map(|(_, after)| after.as_millis()).max().unwrap());
    println!(
        "figure: on {} agents, tails ended {quic} ms (QUIC) and {http} ms (curl) after the start of revoke, which \
         returned after {returned} ms",
        agents.len()
    );
}

/// Asserts that every running agent refuses the `revoked` clients, but serves the `honest` one.
#[track_caller]
fn assert_refused(cluster: &Cluster, revoked: &[&Reader], honest: &Reader) {
    for agent in cluster.running() {
        revoked.iter().for_each(|reader| reader.assert_refused_by(cluster, &agent, "revoked"));
        assert_eq!(cluster.run_via_as(&agent, &honest.certs, &["members"]).code, 0, "{agent}");
        honest.api(cluster, &agent).get("/v1/members").ok();
    }
}

fn kill_all(cluster: &mut Cluster) {
    cluster.running().iter().for_each(|agent| cluster.kill(agent));
}

#[test]
fn revoked_client_is_disconnected_everywhere_and_stays_refused() {
    let rounds = std::env::var("QUORATE_REVOCATIONS").ok().map(|rounds| rounds.parse::<usize>().unwrap());
    let mut cluster = Cluster::of_with(if rounds.is_some() { LARGE } else { 3 }, &API);
    if rounds.is_some() {
        agents_without_log(&cluster);
    }
    let agents = cluster.running();
    retry(&cluster, "n1", &["append", "first"]);
    // This waits for the feature level, which the figures should not include.
    retry(&cluster, "n1", &["grant", "red", "read", "--stream", "shared"]);
    let readers: Vec<_> =
        (0..rounds.unwrap_or(1)).map(|round| Reader::new(&cluster, &format!("app-{round}"))).collect();
    readers.iter().for_each(|reader| revoke_while_tailing(&cluster, reader));
    let (early, late, honest) = (&readers[0], Reader::new(&cluster, "late"), Reader::new(&cluster, "honest"));
    wait_until("all have confirmed", || {
        (retry(&cluster, "n1", &["revoke", "app-0"])["silent"] == json!([])).then_some(())
    });

    // Each agent refuses the client by itself, before there is a leader.
    kill_all(&mut cluster);
    for agent in &agents {
        cluster.restart(agent, &API);
        early.assert_refused_by(&cluster, agent, "revoked");
    }
    retry(&cluster, "n1", &["append", "second"]);
    retry(&cluster, "n1", &["log", "trim", "--before", "end", "--yes"]);
    assert_refused(&cluster, &[early], &honest);

    let token = retry(&cluster, "n1", &["token", "create", "api", "web", "--role", "read"]);
    let backup = cluster.path("backup").display().to_string();
    retry(&cluster, "n1", &["backup", &backup]);

    // Only the file `access` of the survivor has the last revocation, as if its log had been behind.
    let status = cluster.wait_status("n1", "a leader", |status| status.leader.is_some());
    let survivor = status.voters.iter().find(|voter| *voter != "n1").unwrap();
    cluster.kill(survivor);
    let output = wait_until("n1 confirms", || {
        let output = cluster.run_via("n1", &["revoke", "late", "--format", "json"]);
        (output.code == 0 && output.json()["confirmed"][0] == "n1").then_some(output)
    });
    assert!(output.json()["silent"].as_array().unwrap().contains(&json!(survivor)), "{}", output.out);
    assert!(output.err.contains(r#""code":"unconfirmed""#), "{}", output.err);
    kill_all(&mut cluster);
    let data = cluster.data(survivor).display().to_string();
    fs::copy(cluster.data("n1").join("access"), cluster.data(survivor).join("access")).unwrap();
    let log_id = status.log_id.unwrap();
    let recovered = cluster.run(&["recover", "--data", &data, "--confirm", &log_id, "--format", "json"]).json();
    assert_eq!(recovered["access"]["authority"], "outside");
    cluster.restart(survivor, &API);
    assert_refused(&cluster, &[early, &late], &honest);
    assert!(column(&retry(&cluster, survivor, &["access", "list"])["credentials"], "name").contains(&"late"));
    cluster.stop(survivor);
    cluster.run(&["verify", "--data", &data]).ok();

    let has_token = |cluster: &Cluster, agent: &str| {
        let listed = retry(cluster, agent, &["access", "list"]);
        assert_eq!(column(&listed["grants"], "prefix"), ["shared"]);
        column(&listed["credentials"], "id").contains(&token["id"].as_str().unwrap())
    };
    let target = cluster.data("with").display().to_string();
    let restored = cluster.run(&["restore", &backup, "--data", &target, "--access-from", &data, "--format", "json"]);
    assert_eq!((&restored.json()["access"]["tokens_void"], restored.err.as_str()), (&json!(false), ""));
    cluster.start("with", &API);
    assert_refused(&cluster, &[early, &late], &honest);
    assert!(has_token(&cluster, "with"));
    cluster.kill("with");

    let restored = cluster.run(&["restore", &backup, "--data", cluster.data("without").to_str().unwrap()]);
    assert!(restored.code == 0 && restored.err.contains("repeat each revocation"), "{}", restored.err);
    cluster.start("without", &API);
    assert_refused(&cluster, &[early], &Reader::new(&cluster, "honest"));
    assert!(!has_token(&cluster, "without"));
    cluster.run_via_as("without", &late.certs, &["members"]).ok();
    late.api(&cluster, "without").get("/v1/members").problem(401, "not_authorised");
}

#[test]
#[ignore = "needs nine agents"]
fn twenty_revocations_with_an_own_authority_reach_nine_agents_and_are_permanent() {
    let mut cluster = cluster_of(LARGE);
    agents_without_log(&cluster);
    let (agents, backup) = (cluster.running(), cluster.path("backup").display().to_string());
    let login = |cluster: &OwnCluster, name: &str| {
        cluster.login(name, JoinTokenOptions::client(Owner::new(name, OwnerRole::Read)));
        Reader::new(cluster, name)
    };
    let honest = login(&cluster, "honest");
    retry(&cluster, "n1", &["append", "first"]);
    let names: Vec<_> = (0..20).map(|round| format!("app-{round}")).collect();
    let revoked: Vec<_> = names.iter().map(|name| login(&cluster, name)).collect();
    let revoked: Vec<_> = revoked.iter().collect();
    // The backup lists all twenty keys and tokens as valid.
    retry(&cluster, "n1", &["backup", &backup]);
    revoked.iter().for_each(|reader| revoke_while_tailing(&cluster, reader));
    wait_until("all have confirmed", || {
        (retry(&cluster, "n1", &["revoke", "app-19"])["silent"] == json!([])).then_some(())
    });

    // Each agent runs alone, so only its own disk can know the revocation.
    kill_all(&mut cluster);
    for agent in &agents {
        cluster.restart(agent, &API);
        assert_refused(&cluster, &revoked[19..], &honest);
        cluster.kill(agent);
    }
    agents.iter().for_each(|agent| cluster.restart(agent, &API));
    assert_refused(&cluster, &revoked, &honest);

    // Without the entries and the files, the revocations can come only from a checkpoint.
    retry(&cluster, "n1", &["append", "second"]);
    retry(&cluster, "n1", &["log", "trim", "--before", "end", "--yes"]);
    let wait_for_empty_tails = |cluster: &OwnCluster| {
        for agent in &agents {
            let tail = || cluster.run_via_as(agent, &honest.certs, &["tail"]);
            wait_until("the agent serves the trimmed log", || {
                Some(tail()).filter(|it| it.code == 0 && it.out.is_empty())
            });
        }
    };
    wait_for_empty_tails(&cluster);
    kill_all(&mut cluster);
    for agent in &agents {
        fs::remove_file(cluster.data(agent).join("access")).unwrap();
        cluster.restart(agent, &API);
    }
    wait_for_empty_tails(&cluster);
    assert_refused(&cluster, &revoked, &honest);

    let survivor = cluster.leader();
    let (data, log_id) = (cluster.data(&survivor).display().to_string(), cluster.status(&survivor).unwrap().log_id);
    kill_all(&mut cluster);
    assert_eq!(cluster.restore(&backup, "with", &["--access-from", &data])["access"]["authority"], "kept");
    assert_eq!(cluster.restore(&backup, "without", &[])["access"]["authority"], "new");
    cluster.run(&["recover", "--data", &data, "--confirm", &log_id.unwrap()]).ok();
    for agent in [&survivor, "with"] {
        cluster.launch(agent, |cluster| cluster.agent(agent, &API)).unwrap();
        cluster.retry_on(agent, &["append", "again"]);
        assert_refused(&cluster, &revoked, &honest);
        cluster.kill(agent);
    }
    cluster.launch("without", |cluster| cluster.agent("without", &API)).unwrap();
    cluster.retry_on("without", &["append", "again"]);
    for reader in revoked.into_iter().chain([&honest]) {
        reader.assert_refused_by(&cluster, "without", "");
    }
}

#[test]
fn old_signing_key_cannot_raise_the_role_of_a_listed_key() {
    let cluster = OwnCluster::of(1);
    let reader = cluster.login("app", JoinTokenOptions::client(Owner::new("app", OwnerRole::Read)));
    let authority = quorate_certs::read_certificate(&reader.join("ca.pem")).unwrap();
    let stolen = OwnAuthority::new(PrivateKey::load(&cluster.data("n1").join("ca.key")).unwrap(), &authority).unwrap();
    let key = PrivateKey::load(&reader.join("key.pem")).unwrap();
    let is_accepted_as = |role| {
        let principal = Principal::client(stolen.cluster(), role, "app").unwrap();
        let certificate = stolen.sign(key.public(), &principal, Validity::default()).unwrap();
        let identity = Identity::from_issued(&Issued::from_parts(&key, &[certificate], &authority)).unwrap();
        cluster.block_on(cluster.client_as("n1", identity).members()).is_ok()
    };
    wait_until("the open authority can issue any role", || is_accepted_as(Role::Admin).then_some(()));
    cluster.rotate();
    wait_until("the listed role is accepted", || is_accepted_as(Role::Read).then_some(()));
    assert!(!is_accepted_as(Role::Admin));
}

/// An agent whose copy of the table is damaged reports that until it has a new one.
#[test]
fn damaged_access_table_is_reported_by_verify_and_doctor() {
    let mut cluster = Cluster::of(2);
    retry(&cluster, "n1", &["revoke", "app"]);
    kill_all(&mut cluster);
    let data = cluster.data("n2");
    fs::write(data.join("access"), "damaged").unwrap();
    let verified = cluster.run(&["verify", "--data", data.to_str().unwrap()]);
    assert!(verified.code == 11 && verified.out.contains("access at byte 0"), "{}", verified.out);
    cluster.restart("n2", &[]);
    let is_reported = |cluster: &Cluster| cluster.status("n2").unwrap().codes.contains(&Some("E0183".into()));
    assert!(is_reported(&cluster));
    assert!(cluster.run_via("n2", &["doctor", "--timeout", "50s"]).out.contains("[E0183]"));
    cluster.restart("n1", &[]);
    wait_until("the table is replaced", || (!is_reported(&cluster)).then_some(()));
}

#[cfg(target_os = "linux")]
#[test]
fn revocation_commits_when_all_disks_are_full() {
    use crate::harness::small_disk::{SmallDisk, start};
    let mut cluster = Cluster::new();
    let names = ["n1", "n2", "n3"];
    let Some(disks) = names.iter().map(|name| SmallDisk::on(cluster.data(name))).collect::<Option<Vec<_>>>() else {
        return;
    };
    start(&mut cluster, &disks[0], "n1", "127.0.0.1:0", &["--bootstrap", API[0], API[1]]);
    let seed = cluster.addr("n1").to_string();
    for (name, disk) in names.iter().zip(&disks).skip(1) {
        start(&mut cluster, disk, name, "127.0.0.1:0", &["--join", &seed, API[0], API[1]]);
    }
    cluster.wait_group(3, 0);
    retry(&cluster, "n1", &["append", "first"]);
    retry(&cluster, "n1", &["grant", "red", "read", "--stream", "shared"]);
    let (reader, honest) = (Reader::new(&cluster, "app"), Reader::new(&cluster, "honest"));
    for (name, disk) in names.iter().zip(&disks) {
        disk.leave_free(1 << 20);
        cluster.wait_status(name, "a full disk", |status| status.space.full);
    }
    wait_until("appends lack space", || {
        let output = cluster.run_via("n1", &["append", "second", "--format", "json", "--timeout", "2s"]);
        output.err.contains("no_space").then_some(())
    });
    revoke_while_tailing(&cluster, &reader);
    assert_refused(&cluster, &[&reader], &honest);
}
