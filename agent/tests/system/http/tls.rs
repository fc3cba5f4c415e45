//! Tests the API's certificates with curl and openssl: those of the cluster's own authority, and `--api-certs`.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::http::port::{Raw, api_addr, api_token};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const ALL_ADDRESSES: [&str; 2] = ["--api", "0.0.0.0:0"];

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Requests `path` with curl. The output ends with the HTTP version and the status.
fn curl(addr: SocketAddr, ca: &Path, path: &str, args: &[&str]) -> CommandOutput {
    let mut command = Command::new("curl");
    command.args(["-qsS", "--noproxy", "*", "-m", "60", "-w", "\n%{http_version} %{http_code}", "--cacert", text(ca)]);
    CommandOutput::run(command.args(args).arg(format!("https://{addr}{path}")))
}

/// Returns whether curl accepts the API's certificate.
fn is_trusted(addr: SocketAddr, ca: &Path) -> bool {
    curl(addr, ca, "/v1/status", &[]).out.ends_with(" 401")
}

/// Returns the certificates that the API presents, in PEM.
fn presented(addr: SocketAddr) -> Vec<String> {
    let shown = Command::new("openssl").args(["s_client", "-showcerts", "-connect", &addr.to_string()]).output();
    let shown = String::from_utf8_lossy(&shown.unwrap().stdout).into_owned();
    let blocks = shown.split_inclusive("-----END CERTIFICATE-----\n");
    blocks.filter_map(|block| Some(block[block.find("-----BEGIN CERTIFICATE")?..].to_owned())).collect()
}

#[track_caller]
fn assert_openssl_verifies(cluster: &Cluster, addr: SocketAddr, ca: &Path) {
    let chain = cluster.path("chain.pem");
    fs::write(&chain, presented(addr).concat()).unwrap();
    let mut verify = Command::new("openssl");
    verify.args(["verify", "-x509_strict", "-purpose", "sslserver", "-verify_ip", "127.0.0.1", "-CAfile", text(ca)]);
    CommandOutput::run(verify.args(["-untrusted", text(&chain), text(&chain)])).ok();
}

fn save_authority(cluster: &Cluster, file: &str) -> PathBuf {
    let shown =
        wait_until("the authority is shown", || Some(cluster.run_via("n1", &["ca", "show"])).filter(|it| it.code == 0));
    fs::write(cluster.path(file), shown.out).unwrap();
    cluster.path(file)
}

#[test]
fn own_authority_certifies_every_agent_across_rotations() {
    let mut cluster = OwnCluster::with(1, &ALL_ADDRESSES);
    cluster.add("n2", &ALL_ADDRESSES);
    let (first, addrs) = (save_authority(&cluster, "first.pem"), ["n1", "n2"].map(|name| api_addr(&cluster, name)));
    cluster.wait_log("n2", &["the HTTP API is served at https://0.0.0.0:"]);
    let bearer = format!("Authorization: Bearer {}", api_token(&cluster, "n1"));
    for (flag, version) in [("--http2", "2"), ("--http1.1", "1.1"), ("--http1.0", "1")] {
        let appended = curl(addrs[1], &first, "/v1/records", &[flag, "-H", &bearer, "-d", "x"]);
        let last_line = appended.ok().lines().last().unwrap();
        assert!(last_line.starts_with(version) && last_line.contains(" 20"), "{}", appended.out);
    }
    assert_eq!(curl(addrs[1], &first, "/v1/status", &["--tls-max", "1.2"]).code, 35);
    let plain = Raw::connect(addrs[1]).request("GET /v1/status", "").response();
    assert!(plain.starts_with("HTTP/1.1 400") && plain.contains("use https://"), "{plain}");
    assert!(serde_json::from_str::<serde_json::Value>(plain.split_once("\r\n\r\n").unwrap().1).is_ok());

    for links in 1..=4 {
        cluster.rotate();
        let newest = save_authority(&cluster, "newest.pem");
        for addr in addrs {
            wait_until("the new authority has signed the certificate", || is_trusted(addr, &newest).then_some(()));
            assert!(is_trusted(addr, &first));
            assert_eq!(presented(addr).len(), 1 + links);
            assert_openssl_verifies(&cluster, addr, &first);
        }
    }
}

#[test]
fn issued_certificate_has_exactly_the_allowed_dns_names() {
    let args = ["--api", "0.0.0.0:0", "--kafka", "0.0.0.0:0", "--kafka-advertise", "n1.brokers.test:9092"];
    let cluster = OwnCluster::with(1, &args);
    let (ca, addr) = (save_authority(&cluster, "ca.pem"), api_addr(&cluster, "n1"));
    let covers = |host: &str| {
        let mut client = Command::new("openssl");
        client.args(["s_client", "-verify_return_error", "-verify_hostname", host, "-CAfile", text(&ca)]);
        client.args(["-connect", &addr.to_string()]).output().unwrap().status.success()
    };
    cluster.wait_log("n1", &["run `quorate ca names --add n1.brokers.test`"]);
    assert!(!covers("n1.brokers.test"));

    let added = cluster.run_via("n1", &["ca", "names", "--add", "My_API.", "--add", "*.brokers.test"]);
    assert_eq!(Vec::from_iter(added.ok().lines()), ["*.brokers.test", "my_api"]);
    wait_until("the names are certified", || covers("my_api").then_some(()));

    cluster.rotate();
    let removed = cluster.run_via("n1", &["ca", "names", "--remove", "my_api", "--format", "json"]);
    assert_eq!(removed.json(), serde_json::json!({"v": 1, "names": ["*.brokers.test"]}));
    wait_until("the name is removed", || (!covers("my_api")).then_some(()));
    assert!(covers("n1.brokers.test") && is_trusted(addr, &ca));
    assert_eq!(cluster.log("n1").matches("ca names --add").count(), 1);
}

#[test]
fn issued_certificate_is_renewed_before_it_expires() {
    let cluster = OwnCluster::with(1, &[&ALL_ADDRESSES[..], &["--cert-ttl", "10s"]].concat());
    let (ca, addr) = (cluster.identity_dir("n1").join("ca.pem"), api_addr(&cluster, "n1"));
    let first = presented(addr);
    assert_eq!(first.len(), 1);
    wait_until("the certificate is renewed", || (presented(addr) != first).then_some(()));
    assert!(is_trusted(addr, &ca));
    assert!(cluster.log("n1").matches("was issued until").count() <= 3, "{}", cluster.log("n1"));
}

#[test]
fn issued_certificate_survives_a_restart_without_quorum_and_identifies_no_member() {
    let mut cluster = OwnCluster::with(3, &ALL_ADDRESSES);
    let (ca, stored) = (save_authority(&cluster, "ca.pem"), cluster.data("n1").join("api.pem"));
    let before = wait_until("it is issued", || Some(presented(api_addr(&cluster, "n1"))).filter(|it| !it.is_empty()));
    assert_eq!(fs::metadata(&stored).unwrap().permissions().mode() & 0o777, 0o600);

    let identity = cluster.path("identity");
    fs::create_dir(&identity).unwrap();
    for (from, to) in [(&stored, "cert.pem"), (&stored, "key.pem"), (&ca, "ca.pem")] {
        fs::copy(from, identity.join(to)).unwrap();
    }
    let refused = cluster.run_via_as("n1", &identity, &["status"]);
    assert!(refused.code != 0 && refused.err.contains("not a certificate of an agent or a client"), "{}", refused.err);

    ["n3", "n2", "n1"].into_iter().for_each(|name| cluster.kill(name));
    cluster.restart("n1", &ALL_ADDRESSES);
    wait_until("the stored certificate is served", || (presented(api_addr(&cluster, "n1")) == before).then_some(()));

    cluster.kill("n1");
    fs::write(&stored, "damaged").unwrap();
    cluster.restart("n1", &ALL_ADDRESSES);
    cluster.wait_log("n1", &["api.pem cannot be used", "requests a new certificate"]);
    cluster.restart("n2", &[]);
    wait_until("a new certificate is served", || is_trusted(api_addr(&cluster, "n1"), &ca).then_some(()));
}

#[test]
fn api_certificate_is_issued_renewed_and_reloaded() {
    let mut cluster = Cluster::new();
    let (pki, dir) = (cluster.path("offline"), cluster.path("offline/web"));
    let (ca, cert) = (pki.join("ca.pem"), dir.join("cert.pem"));
    let certs = |cluster: &Cluster, args: &[&str]| cluster.run(&[&["certs"], args, &["--out", text(&pki)]].concat());
    let authority = certs(&cluster, &["init", "--format", "json"]).json();
    let host = format!("api.{}.quorate.internal", authority["cluster"].as_str().unwrap());
    let issue = ["issue", "api", "web", "--ip", "127.0.0.1,::1", "--host", &host, "--format", "json"];
    let issued = certs(&cluster, &issue).json();
    assert_eq!((&issued["kind"], &issued["hosts"]), (&"api".into(), &vec!["127.0.0.1", "::1", &host].into()));
    assert!(cluster.run(&["certs", "verify", text(&pki)]).ok().contains("the HTTP API web at 127.0.0.1, ::1"));
    // Not even root can read a link to itself.
    std::os::unix::fs::symlink("loop", cluster.path("loop")).unwrap();
    let unreadable = cluster.run(&["certs", "verify", text(&cluster.path("loop"))]);
    assert!(unreadable.out.contains("symbolic links"), "{}{}", unreadable.out, unreadable.err);
    for (args, code, reason) in [
        (&["other", "--host", "api.example.com"][..], 2, "limited to host names that end in"),
        (&["other", "--ip", "0.0.0.0"], 2, "not the one to listen on"),
        (&["other", "--ip", "10.0.0.1:7381"], 2, "without a port"),
        (&["other"], 2, "--ip"),
        (&["web", "--ip", "10.0.0.1"], 10, "choose another name"),
    ] {
        let refused = certs(&cluster, &[&["issue", "api"], args].concat());
        assert!(refused.code == code && refused.err.contains(reason), "{args:?}: {} {}", refused.code, refused.err);
    }

    cluster.start("n1", &[&ALL_ADDRESSES[..], &["--bootstrap", "--api-certs", text(&dir)]].concat());
    let addr = api_addr(&cluster, "n1");
    assert_openssl_verifies(&cluster, addr, &ca);
    let first = presented(addr);

    let renewed = certs(&cluster, &["renew", "web", "--yes", "--format", "json"]).json();
    assert!(renewed["hosts"] == issued["hosts"] && renewed["serial"] != issued["serial"], "{renewed}");
    let second = fs::read_to_string(&cert).unwrap();
    fs::write(&cert, &first[0]).unwrap();
    cluster.signal("n1", "HUP");
    cluster.wait_log("n1", &["HTTP API cannot be used, the agent keeps the old one", "is not the key of"]);
    assert!(is_trusted(addr, &ca) && presented(addr) == first);

    fs::write(&cert, &second).unwrap();
    cluster.signal("n1", "HUP");
    cluster.wait_log("n1", &["the certificate of the HTTP API was reloaded"]);
    assert!(is_trusted(addr, &ca) && presented(addr) == [second]);
}

#[test]
fn rsa_certificate_of_another_authority_is_served_on_loopback() {
    let mut cluster = Cluster::new();
    let dir = cluster.path("rsa");
    fs::create_dir(&dir).unwrap();
    let request = "req -x509 -newkey rsa:2048 -nodes -days 1 -keyout key.pem -out cert.pem -subj /CN=api -addext subjectAltName=IP:127.0.0.1";
    CommandOutput::run(Command::new("openssl").args(request.split(' ')).current_dir(&dir)).ok();
    let args = ["--bootstrap", "--api", "0", "--api-certs", text(&dir)];
    let set_mode = |mode| fs::set_permissions(dir.join("key.pem"), fs::Permissions::from_mode(mode)).unwrap();
    set_mode(0o644);
    let refused = CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &args));
    assert!(refused.code == 78 && refused.err.contains("chmod"), "{}", refused.err);
    set_mode(0o600);
    cluster.start("n1", &args);
    let (addr, ca, body) = (api_addr(&cluster, "n1"), dir.join("cert.pem"), cluster.path("body"));
    assert!(is_trusted(addr, &ca));

    // Some clients send an IP address as the server name, which makes rustls warn.
    let named = ["s_client", "-servername", "127.0.0.1", "-connect", &addr.to_string()];
    assert!(Command::new("openssl").args(named).output().unwrap().status.success());
    cluster.signal("n1", "HUP");
    cluster.wait_log("n1", &["the certificate of the HTTP API was reloaded"]);
    assert!(!cluster.log("n1").contains("rustls"), "{}", cluster.log("n1"));

    // The refusal is sent before the body is read.
    fs::write(&body, vec![b'x'; 6 << 20]).unwrap();
    for version in ["--http1.1", "--http2"] {
        let refused = curl(addr, &ca, "/v1/records", &[version, "--data-binary", &format!("@{}", text(&body))]);
        assert!(refused.ok().contains("not_authorised") && refused.out.ends_with(" 401"), "{}", refused.out);
    }
}
