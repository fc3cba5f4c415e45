//! Tests `agent --init`, joining with a token, and `login`.

use crate::harness::api::{self, API, Api};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::harness::program::Program;
use quorate::access::{Owner, OwnerRole};
use quorate::client::JoinTokenOptions;
use quorate::config::Config;
use quorate::server::Agent;
use quorate_certs::{Identity, JoinToken, KeyHash, Role};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The offset of the scalar in a P-256 key in PKCS #8.
const SCALAR_OFFSET: usize = 36;
const LAST_RECORD: &str = "the last record";

fn client(name: &str) -> JoinTokenOptions {
    JoinTokenOptions::client(Owner::new(name, OwnerRole::Append))
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Returns the forms in which a secret could appear: raw, in hexadecimal, and as `Debug` prints bytes.
fn encodings(secret: &[u8]) -> Vec<Vec<u8>> {
    let listed = format!("{secret:?}").trim_matches(['[', ']']).to_owned();
    let texts = [hex::encode(secret), hex::encode_upper(secret), listed.replace(' ', ""), listed];
    texts.map(String::into_bytes).into_iter().chain([secret.to_vec()]).collect()
}

fn secrets_of_token(token: &str) -> Vec<Vec<u8>> {
    encodings(&hex::decode(&token.rsplit('_').next().unwrap()[..64]).unwrap())
}

fn secrets_of_key(file: &Path) -> Vec<Vec<u8>> {
    let key = PrivateKeyDer::from_pem_file(file).unwrap();
    assert_eq!(key.secret_der()[SCALAR_OFFSET - 2..SCALAR_OFFSET], [4, 32], "{}", file.display());
    let text = fs::read_to_string(file).unwrap();
    // The second line of the Base64 text begins inside the scalar.
    let base64 = text.lines().skip_while(|line| !line.starts_with("-----BEGIN")).nth(2).unwrap()[..24].into();
    encodings(&key.secret_der()[SCALAR_OFFSET..][..32]).into_iter().chain([base64]).collect()
}

fn contains_any(bytes: &[u8], secrets: &[Vec<u8>]) -> bool {
    let (text, as_text) = (String::from_utf8_lossy(bytes), std::str::from_utf8);
    secrets.iter().any(|secret| match as_text(secret) {
        Ok(secret) => text.contains(secret),
        Err(_) => bytes.windows(secret.len()).any(|window| window == &secret[..]),
    })
}

/// Follows the line that `--init` prints on a terminal. The first agent is not needed afterwards.
#[cfg(target_os = "linux")]
#[test]
fn printed_command_adds_four_agents_even_after_first_agent_is_killed() {
    use crate::harness::terminal::Session;
    if !Session::is_available() {
        return;
    }
    let mut cluster = OwnCluster(Cluster::new());
    let mut terminal = Session::start(&cluster);
    terminal.send("sh -c 'echo $$ >pid; exec $PROGRAM agent --init --name n1 --bind 127.0.0.1:0 --data \"my data\"'\n");
    terminal.expect("--data 'my data' --join 127.0.0.1:");
    terminal.expect("\n");
    let screen = terminal.read("screen");
    let line = screen.lines().find_map(|line| line.trim().strip_prefix("QUORATE_TOKEN=")).unwrap();
    let (token, addr) = (line.split(' ').next().unwrap(), line.rsplit(' ').next().unwrap());
    assert_eq!(line, format!("{token} quorate agent --data 'my data' --join {addr}"));
    assert_eq!(screen.matches(token).count(), 1, "{screen}");

    for name in ["n2", "n3"] {
        let mut command = cluster.agent(name, &["--join", addr]);
        command.env("QUORATE_TOKEN", token);
        cluster.spawn(name, command).unwrap();
    }
    cluster.run(&["members", "--wait", "voters=3", "--timeout", "60s"]).ok();
    wait_until("the voters hold the signing key", || {
        ["n2", "n3"].iter().all(|name| cluster.data(name).join("ca.key").exists()).then_some(())
    });
    let first = rustix::process::Pid::from_raw(terminal.read("pid").parse().unwrap()).unwrap();
    rustix::process::kill_process(first, rustix::process::Signal::KILL).unwrap();

    fs::write(cluster.path("token"), format!("{token}\r\n")).unwrap();
    let mut command = cluster.agent("n4", &["--join", &format!("{addr},{}", cluster.addrs()), "--token-file"]);
    command.arg(cluster.path("token"));
    cluster.spawn("n4", command).unwrap();
    cluster.run(&["--agent", "n4", "append", "hello", "--id", "hello", "--timeout", "60s"]).ok();
    cluster.launch("n5", |cluster| cluster.joiner("n5", token)).unwrap();
    assert_eq!(cluster.launch("n6", |cluster| cluster.joiner("n6", token)), Err(78));
    cluster.wait_log("n6", &["cannot join", "no uses left"]);
}

/// Sends `token` to every agent in the right way and in the wrong ones, and returns each request with its reply.
fn misuse_over_http(cluster: &OwnCluster, token: &str, join_token: &str) -> Vec<(String, api::Reply)> {
    let bearer = format!("Bearer {token}");
    let requests = [
        ("POST", "/v1/records?stream=orders", bearer.clone()),
        ("GET", "/v1/records", bearer.clone()),
        ("GET", "/v1/status", bearer.clone()),
        ("GET", "/v1/status?access_token={token}", bearer.clone()),
        ("GET", "/v1/status?{token}", bearer.clone()),
        ("GET", "/v1/members?name={token}", bearer.clone()),
        ("GET", "/v1/streams?limit={token}", bearer.clone()),
        ("GET", "/v1/{token}", bearer.clone()),
        ("GET", "/v1/status", format!("{bearer}x")),
        ("GET", "/v1/status", format!("Basic {token}")),
        ("GET", "/v1/status", token.to_owned()),
        ("GET", "/v1/status", format!("Bearer {join_token}")),
    ];
    let mut replies = Vec::new();
    for agent in cluster.running() {
        let api = Api::new(Api::at(cluster, &agent, token).addr, None);
        for (method, path, authorization) in &requests {
            let reply = api.send(method, &path.replace("{token}", token), &[("Authorization", authorization)], b"paid");
            replies.push((format!("{method} {path}"), reply));
        }
    }
    replies
}

#[test]
fn no_token_or_key_reaches_children_logs_backups_or_output() {
    let mut cluster = OwnCluster::with(1, &["--log", "trace", API[0], API[1]]);
    assert!(cluster.log("n1").contains("run `quorate token create agent --uses 2`"));
    let (agent_token, client_token) = (cluster.token(JoinTokenOptions::agent()), cluster.token(client("app")));
    let dump = |name: &str| format!("env >{0}.new; mv {0}.new {0}", cluster.path(name).display());
    let (handler, check) = (dump("handler.env"), dump("check.env"));
    let (lock, consumer) = (dump("lock.env"), dump("consumer.env"));
    let config = format!(
        "handler = [{{ command = '{handler}' }}]\nservice = [{{ name = 'web', address = ':1', command = '{check}' }}]"
    );
    fs::write(cluster.path("config.toml"), config).unwrap();
    let mut command = cluster.joiner("n2", &agent_token);
    command.args(API).args(["--log", "trace", "--config"]).arg(cluster.path("config.toml"));
    cluster.spawn("n2", command).unwrap();
    cluster.wait_group(1, 1);

    let (app, backup) = (cluster.path("app"), cluster.path("backup"));
    let mut outputs = Vec::new();
    let mut run = |certs: &Path, args: &[&str]| {
        let mut command = cluster.command_via("n1", certs, args);
        let output = CommandOutput::run(command.env("QUORATE_TOKEN", &client_token).env("QUORATE_LOG", "trace"));
        outputs.push((format!("{:?}", args[0]), format!("{}{}", output.out, output.err).into_bytes()));
        output.code
    };
    assert_eq!(run(&app, &["login"]), 0);
    assert_eq!(run(&app, &["login", &client_token]), 2);
    assert_eq!(run(&app, &["login", &format!("--token={client_token}")]), 2);
    assert_eq!(run(&app, &["login", "--token-file", &client_token]), 2);
    assert_eq!(run(&app, &["append", "hello"]), 0);
    assert_eq!(run(&app, &["lock", "job", "--", "sh", "-c", &lock]), 0);
    assert_eq!(run(&app, &["consume", "reader", "-o", "start", "--until-end", "--exec", &consumer]), 0);
    let keys = [cluster.data("n1").join("ca.key"), app.join("key.pem")];
    let keys = keys.into_iter().chain(["n1", "n2"].map(|name| cluster.identity_dir(name).join("key.pem")));
    let mut secrets: Vec<_> = keys.clone().flat_map(|key| secrets_of_key(&key)).collect();
    let old_ca = fs::read(app.join("ca.pem")).unwrap();
    cluster.rotate();
    for dir in [cluster.identity_dir("n1"), cluster.identity_dir("n2"), app.clone()] {
        wait_until("the certificate is renewed", || {
            (dir == app).then(|| run(&app, &["members"]));
            let ca = fs::read(dir.join("ca.pem")).unwrap();
            (!ca.starts_with(&old_ca[..old_ca.len() - 1]) && !dir.join("pending.key").exists()).then_some(())
        });
    }
    let admin = cluster.path("pki/admin");
    let api_token = api::token(&cluster, "web", &["--role", "append"]);
    let mut replies = misuse_over_http(&cluster, &api_token, &client_token);
    assert_eq!(run(&admin, &["revoke", "web"]), 0);
    replies.extend(misuse_over_http(&cluster, &api_token, &client_token));
    assert_eq!(run(&admin, &["append", LAST_RECORD]), 0);
    assert_eq!(run(&admin, &["backup", backup.to_str().unwrap()]), 0);
    for args in [&["access", "list"][..], &["ca", "show"], &["status"], &["doctor", "--format", "json"]] {
        assert!([0, 9].contains(&run(&admin, args)), "{args:?}");
    }

    assert!([200, 400, 401, 404].iter().all(|status| replies.iter().any(|(_, reply)| reply.status == *status)));
    outputs
        .extend(replies.into_iter().map(|(path, it)| (path, format!("{:?} {}", it.headers, it.text()).into_bytes())));
    secrets.extend(keys.flat_map(|key| secrets_of_key(&key)));
    secrets.extend([&agent_token, &client_token, &api_token].into_iter().flat_map(|token| secrets_of_token(token)));
    assert!([agent_token, api_token].iter().all(|token| contains_any(token.as_bytes(), &secrets)));
    assert!(contains_any(&fs::read(app.join("key.pem")).unwrap(), &secrets));
    let environments = ["handler.env", "check.env", "lock.env", "consumer.env"].map(|name| cluster.path(name));
    wait_until("the children have run", || environments.iter().all(|file| file.exists()).then_some(()));
    ["n2", "n1"].iter().for_each(|name| cluster.stop(name));
    let is_key = |file: &PathBuf| file.ends_with("key.pem") || file.ends_with("ca.key");
    let stored = files_below(&cluster.path("data")).into_iter().filter(|file| !is_key(file));
    for file in stored.chain(environments).chain([backup, cluster.path("n1.log"), cluster.path("n2.log")]) {
        // Segments are preallocated, and these agents have written only the start of one.
        let mut bytes = Vec::new();
        let limit = if file.starts_with(cluster.path("data")) { 256 << 10 } else { u64::MAX };
        std::io::Read::read_to_end(&mut std::io::Read::take(fs::File::open(&file).unwrap(), limit), &mut bytes)
            .unwrap();
        outputs.push((file.display().to_string(), bytes));
    }
    // The search would be in vain if it missed the end of a log, if a file were compressed, or without traces.
    for (part, expected) in
        [("/n1/log/", LAST_RECORD), ("/backup", LAST_RECORD), ("n2.log", "TRACE"), (".env", "TMPDIR")]
    {
        let is_found =
            |(origin, bytes): &(String, Vec<u8>)| origin.contains(part) && contains_any(bytes, &[expected.into()]);
        assert!(outputs.iter().any(is_found), "{part} lacks {expected}");
    }
    for (origin, bytes) in outputs {
        assert!(!contains_any(&bytes, &secrets), "{origin} contains a secret");
    }
}

#[test]
fn unusable_tokens_are_refused_with_their_reason() {
    let mut cluster = OwnCluster::of(1);
    let expired = cluster.token(JoinTokenOptions::agent().ttl(Duration::from_secs(1)));
    let (for_agent, for_client) = (cluster.token(JoinTokenOptions::agent()), cluster.token(client("app")));
    let authority = for_agent.parse::<JoinToken>().unwrap().authority();
    let unknown = JoinToken::generate(authority).unwrap().reveal();
    let foreign = JoinToken::generate(KeyHash::from_bytes([1; 32])).unwrap().reveal();
    let refusals = [
        ("cut", &for_agent[..100], "characters instead of"),
        ("other-kind", &for_client, "client"),
        ("unknown", &unknown, "does not know the token"),
        ("foreign", &foreign, "belongs to another cluster"),
    ];
    for (name, command) in refusals.map(|(name, token, _)| (name, cluster.joiner(name, token))) {
        cluster.spawn_without_waiting(name, command);
    }
    for (name, _, reason) in refusals {
        assert_eq!(cluster.wait_exit(name), 78, "{name}");
        assert!(cluster.log(name).contains(reason), "{}", cluster.log(name));
    }
    assert_eq!(cluster.launch("late", |cluster| cluster.joiner("late", &expired)), Err(78));
    cluster.wait_log("late", &["expired"]);

    let outside = cluster.client_certs("outside", Role::Read);
    let before = files_below(&outside).into_iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>();
    assert!(cluster.login_with(&for_client, &outside).one_error(10).contains("outside authority"));
    assert_eq!(files_below(&outside).into_iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>(), before);
    assert!(cluster.login_with(&for_client, &cluster.identity_dir("n1")).one_error(10).contains("of an agent"));
    assert!(cluster.login_with("", &cluster.path("app")).one_error(2).contains("QUORATE_TOKEN"));
    let refused = cluster.login_with(&for_agent, &cluster.path("app"));
    assert!(refused.code != 0 && refused.err.contains("agent"), "{}", refused.err);

    // None of these attempts has spent a use.
    let mut login = cluster.command_via("n1", &cluster.path("app"), &["login", "--format", "json"]);
    let object = CommandOutput::run(login.env("QUORATE_TOKEN", &for_client)).json();
    let expires = Identity::load(&cluster.path("app")).unwrap().not_after().to_string();
    assert_eq!(object, serde_json::json!({"v": 1, "name": "app", "role": "append", "expires": expires}));
    assert_eq!(files_below(&cluster.path("app")).len(), 3);
    assert!(cluster.login_with(&for_client, &cluster.path("second")).one_error(4).contains("no uses left"));

    let mut namesake = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--name", "n1", "--join", &cluster.addrs()]);
    namesake.arg("--data").arg(cluster.data("namesake")).env("QUORATE_TOKEN", &for_agent);
    let command = cluster.joiner("n2", &for_agent);
    cluster.spawn_without_waiting("namesake", namesake);
    cluster.wait_log("namesake", &["is waiting", "the name n1 belongs to an agent that is alive"]);
    cluster.stop("namesake");
    cluster.spawn("n2", command).unwrap();
}

/// The cluster has listed the saved key for the first token, as after a login whose response was lost.
#[test]
fn login_replaces_saved_key_only_for_another_token() {
    let cluster = OwnCluster::of(1);
    let (first, certs) = (cluster.token(client("first")), cluster.path("app"));
    cluster.login_with(&first, &certs).ok();
    let key = Identity::load(&certs).unwrap().key_hash();
    let lose_response = || {
        fs::rename(certs.join("key.pem"), certs.join("pending.key")).unwrap();
        ["cert.pem", "ca.pem"].iter().for_each(|name| fs::remove_file(certs.join(name)).unwrap());
    };
    lose_response();
    cluster.login_with(&first, &certs).ok();
    assert_eq!(Identity::load(&certs).unwrap().key_hash(), key);
    lose_response();
    assert!(cluster.login_with(&cluster.token(client("second")), &certs).ok().contains("second"));
    assert_ne!(Identity::load(&certs).unwrap().key_hash(), key);
}

#[test]
fn joiner_waits_for_cluster_then_needs_only_its_directory_until_it_leaves() {
    let mut cluster = OwnCluster::of(1);
    let token = cluster.token(JoinTokenOptions::agent());
    let command = cluster.joiner("n2", &token);
    cluster.stop("n1");
    cluster.spawn_without_waiting("n2", command);
    let pending = cluster.identity_dir("n2").join("pending.key");
    wait_until("the new key is saved", || pending.exists().then_some(()));
    // `--init` is ignored, and a volume manager has made the keys readable.
    let keys = [cluster.data("n1").join("ca.key"), cluster.identity_dir("n1").join("key.pem")];
    keys.iter().for_each(|key| fs::set_permissions(key, fs::Permissions::from_mode(0o660)).unwrap());
    cluster.restart("n1", &["--init"]);
    assert!(keys.iter().all(|key| fs::metadata(key).unwrap().permissions().mode() & 0o077 == 0));
    assert_eq!(cluster.log("n1").matches("token create agent").count(), 1);
    cluster.wait_status("n1", "a learner", |status| status.learners.len() == 1);
    wait_until("the addresses are stored", || cluster.data("n2").join("peers.json").exists().then_some(()));

    cluster.stop("n2");
    cluster.launch("n2", |cluster| cluster.agent("n2", &[])).unwrap();
    cluster.wait_group(1, 1);
    cluster.stop("n2");
    cluster.restart("n2", &["--token-file", "deleted"]);
    cluster.wait_group(1, 1);

    cluster.run(&["--agent", "n2", "leave", "--timeout", "60s"]).ok();
    assert_eq!(cluster.wait_exit("n2"), 0);
    assert!(!cluster.identity_dir("n2").exists());
    assert!(files_below(&cluster.data("n2")).iter().any(|file| file.ends_with("identity/cert.pem")));
    cluster.add("n2", &[]);
    cluster.wait_group(1, 1);
}

#[test]
fn interrupted_init_is_completed_and_never_repeated() {
    let mut cluster = OwnCluster(Cluster::new());
    let (data, certs) = (cluster.data("n1"), cluster.identity_dir("n1"));
    // A port that is in use holds the agent between its certificate and its log.
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let interrupt = |cluster: &mut OwnCluster| {
        let mut command = cluster.command(&["agent", "--init", "--bind", &taken.local_addr().unwrap().to_string()]);
        command.args(["--name", "n1", "--data"]).arg(&data);
        cluster.spawn_without_waiting("n1", command);
        let identity = wait_until("the certificate is stored", || Identity::load(&certs).ok());
        cluster.kill("n1");
        identity.cluster()
    };
    let first = interrupt(&mut cluster);
    fs::remove_file(certs.join("cert.pem")).unwrap();
    let second = interrupt(&mut cluster);
    assert!(first != second && !data.join("log").exists());

    cluster.launch("n1", |cluster| cluster.agent("n1", &[])).unwrap();
    cluster.log_in_admin();
    assert_eq!(cluster.status("n1").unwrap().cluster, second.to_string());
    wait_until("the marker is removed", || (!data.join("INIT").exists()).then_some(()));

    // An agent that has lost its log must wait for the others, although it has `--init` and the signing key.
    cluster.stop("n1");
    fs::remove_dir_all(data.join("log")).unwrap();
    let _ = fs::remove_dir_all(data.join("checkpoints"));
    cluster.restart("n1", &["--init"]);
    assert_eq!(cluster.run(&["append", "hello", "--timeout", "1500ms"]).code, 6);
    assert_eq!(cluster.status("n1").unwrap().log_id, None);
}

#[test]
fn embedded_agents_create_and_join_cluster() {
    let cluster = Cluster::new();
    let config = |name: &str| Config {
        name: Some(name.into()),
        data: Some(cluster.data(name)),
        bind: ([127, 0, 0, 1], 0).into(),
        ..Config::default()
    };
    let first = Agent::from_config(&Config { init: true, ..config("n1") }).unwrap();
    let client = cluster.block_on(async { first.client() }).unwrap();
    let token =
        wait_until("there is a token", || cluster.block_on(client.create_join_token(JoinTokenOptions::agent())).ok());
    fs::write(cluster.path("token"), token.secret()).unwrap();
    let joiner =
        Config { join: vec![first.addr().to_string()], token_file: Some(cluster.path("token")), ..config("n2") };
    let second =
        wait_until("the agent has a certificate", || match cluster.block_on(async { Agent::from_config(&joiner) }) {
            Err(error) if error.is_passing() => None,
            started => Some(started.unwrap()),
        });
    let client = cluster.block_on(async { second.client() }).unwrap();
    wait_until("it serves", || cluster.block_on(client.barrier()).ok());
}

#[test]
fn init_and_tokens_are_refused_with_conflicting_settings_or_another_log() {
    let mut cluster = OwnCluster(Cluster::of(1));
    cluster.stop("n1");
    let token = JoinToken::generate(KeyHash::from_bytes([1; 32])).unwrap().reveal();
    let refusal = |mut command: Command| {
        let output = Program::start(command.stderr(std::process::Stdio::piped())).wait_with_output();
        assert_eq!(output.status.code(), Some(78));
        String::from_utf8(output.stderr).unwrap()
    };
    let addr = cluster.addr("n1").to_string();
    for flags in [&["--expect", "3"][..], &["--certs", "pki"], &["--dev"], &["--token-file", "t"]] {
        let mut command = cluster.agent("new", &["--init"]);
        command.args(flags);
        assert!(refusal(command).contains(&format!("together with {}", flags[0])), "{flags:?}");
    }
    assert!(refusal(cluster.agent("new", &["--init", "--cert-ttl", "9s"])).contains("--cert-ttl"));
    assert!(refusal(cluster.agent("new", &[])).contains("--init"));
    assert!(!cluster.data("new").exists());

    let with_token = |name, args: &[&str]| {
        let mut command = cluster.agent(name, args);
        command.env("QUORATE_TOKEN", &token);
        refusal(command)
    };
    assert!(with_token("new", &[]).contains("--join is missing"));
    assert!(with_token("new", &["--join", &addr, "--bootstrap"]).contains("--bootstrap"));
    assert!(with_token("n1", &["--join", &addr]).contains("contains a log"));
    assert!(refusal(cluster.agent("n1", &["--init"])).contains("contains a log"));
    assert!(!cluster.data("n1").join("ca.key").exists() && !cluster.identity_dir("n1").exists());
}
