//! Tests the input, the output and the exit codes of `token`, `grant`, `access`, `revoke` and `ca`, in a cluster with an
//! outside authority.

use crate::harness::cluster::Cluster;
use quorate_certs::{ApiToken, Role};
use serde_json::{Value, json};

/// Returns the field `name` of each object in `list`.
pub(crate) fn column<'a>(list: &'a Value, name: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|row| row[name].as_str().unwrap_or("null")).collect()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn json_of(cluster: &Cluster, line: &str) -> Value {
    cluster.run_via("n1", &words(&format!("{line} --format json"))).json()
}

#[test]
fn access_commands_report_results_and_refuse_bad_input() {
    let cluster = Cluster::of(1);
    assert_eq!(json_of(&cluster, "access list"), json!({"v": 1, "grants": [], "credentials": []}));
    bad_input_changes_nothing(&cluster);
    grants_are_added_and_removed(&cluster);
    api_tokens_are_listed_and_revoked(&cluster);
    keys_and_names_are_revoked(&cluster);
    #[cfg(target_os = "linux")]
    revocation_asks_on_a_terminal(&cluster);
}

fn bad_input_changes_nothing(cluster: &Cluster) {
    for line in [
        "token create agent --uses 0",
        "token create agent --ttl 500ms",
        "token create client app --role read --cert-ttl 9s",
        "token create client App --role read",
        "token create client red/app --role admin",
        "token create api quorate/app --role read",
        "token create api a/b/c --role read",
        "grant red read",
        "grant red read --stream a --lock b",
        "grant red read --stream a --store b",
        "grant red/app read --stream a",
        "grant red own --stream a",
        "revoke",
        "revoke app --id 0011223344556677",
        "revoke --id 0011",
        "revoke red/",
    ] {
        let output = cluster.run_via("n1", &words(line));
        assert_eq!((output.code, output.out.as_str()), (2, ""), "{line}: {}", output.err);
    }
    for (line, code, part) in [
        ("token create agent", 10, "certs issue"),
        ("ca show", 10, "outside"),
        ("ca rotate", 10, "outside"),
        ("revoke --id 0011223344556677", 8, "access list"),
        ("revoke --cert nowhere.pem", 78, "nowhere.pem"),
        ("revoke n1", 10, "are needed"),
    ] {
        assert!(cluster.run_via("n1", &words(line)).one_error(code).contains(part), "{line}");
    }
    let foreign = Cluster::new();
    for file in [foreign.client_certs("app", Role::Read), cluster.certs("n1").join("ca.pem")] {
        cluster.run_via("n1", &["revoke", "--cert", file.to_str().unwrap()]).one_error(2);
    }
    let writer = cluster.client_certs("writer", Role::Append);
    for line in ["access list", "revoke admin", "grant red read --stream a", "token create api app --role read"] {
        cluster.run_via_as("n1", &writer, &words(line)).one_error(4);
    }
    assert_eq!(json_of(cluster, "access list"), json!({"v": 1, "grants": [], "credentials": []}));
}

fn grants_are_added_and_removed(cluster: &Cluster) {
    let grant = json!({"team": "red", "right": "write", "kind": "key", "prefix": "app/", "store": "config"});
    let line = "grant red write --key app/ --store config";
    assert_eq!(json_of(cluster, line), json!({"v": 1, "changed": true, "grants": [grant]}));
    assert_eq!(json_of(cluster, line), json!({"v": 1, "changed": false, "grants": [grant]}));
    let other = cluster.run_via("n1", &["grant", "blue", "read", "--lock", "\u{1b}[2J"]);
    assert!(other.ok().contains("\\u{1b}[2J") && !other.out.contains("red"), "{}", other.out);

    let narrower = cluster.run_via("n1", &words("grant red read --key app/x --store config --remove"));
    assert!(narrower.code == 10 && narrower.err.contains("through its grant for \"app/\""), "{}", narrower.err);
    assert_eq!(json_of(cluster, &format!("{line} --remove")), json!({"v": 1, "changed": true, "grants": []}));
    assert_eq!(column(&json_of(cluster, "access list")["grants"], "team"), ["blue"]);
}

fn api_tokens_are_listed_and_revoked(cluster: &Cluster) {
    let created = json_of(cluster, "token create api red/web --role append --ttl 1d");
    let (id, secret) = (created["id"].as_str().unwrap(), created["token"].as_str().unwrap());
    assert!(secret.parse::<ApiToken>().unwrap().hash().to_string().starts_with(id));
    let second = cluster.run_via("n1", &words("token create api red/web --role append --log trace"));
    assert!(second.ok().parse::<ApiToken>().is_ok() && !second.err.contains(second.out.trim()), "{}", second.err);
    assert!(second.err.contains("curl -H 'Authorization: Bearer TOKEN'"), "{}", second.err);
    let row = json!({
        "id": id, "kind": "api_token", "name": "red/web", "role": "append", "state": "active",
        "expires": created["expires"], "by": "admin", "reused": false, "locked_out": false,
    });
    assert_eq!(json_of(cluster, "access list")["credentials"][0], row);

    for args in [&["revoke", secret][..], &["revoke", "--id", secret]] {
        assert!(!cluster.run_via("n1", args).one_error(2).contains(secret));
    }
    let revoked = json_of(cluster, &format!("revoke --id {id}"));
    assert_eq!((column(&revoked["revoked"], "id"), &revoked["confirmed"]), (vec![id], &json!(["n1"])));
    assert_eq!(column(&json_of(cluster, "access list")["credentials"], "state"), ["revoked", "active"]);
}

fn keys_and_names_are_revoked(cluster: &Cluster) {
    let [leaked, boss, careless] = ["leaked", "boss", "careless"].map(|name| cluster.client_certs(name, Role::Admin));
    let revoked = json_of(cluster, &format!("revoke --cert {}", leaked.join("cert.pem").display()));
    assert_eq!(
        (column(&revoked["revoked"], "kind"), column(&revoked["revoked"], "name")),
        (vec!["key"], vec!["leaked"])
    );
    assert!(cluster.run_via_as("n1", &leaked, &["status"]).one_error(4).contains("revoked"));

    cluster.run_via_as("n1", &boss, &words("token create api spare --role admin")).ok();
    let revoked = json_of(cluster, "revoke boss");
    assert_eq!((column(&revoked["revoked"], "kind"), column(&revoked["made"], "name")), (vec!["name"], vec!["spare"]));
    assert_eq!(json_of(cluster, "revoke boss"), revoked);
    cluster.run_via_as("n1", &boss, &["status"]).one_error(4);

    cluster.run_via_as("n1", &careless, &["revoke", "careless"]).ok();
    cluster.run_via_as("n1", &careless, &["revoke", "careless"]).one_error(4);
}

#[cfg(target_os = "linux")]
fn revocation_asks_on_a_terminal(cluster: &Cluster) {
    use crate::harness::terminal::Session;
    if !Session::is_available() {
        return;
    }
    let (mut session, spared) = (Session::start(cluster), cluster.client_certs("spared", Role::Read));
    for (answer, exit, status) in [("n\n", "exit=10;", 0), ("y\n", "exit=0;", 4)] {
        session.send("$PROGRAM revoke spared --format json\n");
        session.expect("never be used again. Continue?");
        session.send(answer);
        session.expect(exit);
        assert_eq!(cluster.run_via_as("n1", &spared, &["status"]).code, status);
    }
}
