//! Tests `kv import`, `kv export` and lists of many pages against a real agent. `.ci/etcd-import` uses a real etcd.

use crate::harness::cluster::Cluster;
use crate::harness::team_member::Member;
use crate::keys::kv_commands::{get_bytes, json_lines, run, run_with_input};
use serde_json::json;
use std::fs;

#[test]
fn kv_import_is_validated_first_and_round_trips_with_export() {
    let cluster = Cluster::of(1);
    import_respects_the_total_limit(&cluster);
    refused_import_of_a_team_writes_nothing(&cluster);
    export_preserves_bytes_and_time_to_live(&cluster);
    many_keys_are_imported_and_listed_in_pages(&cluster);

    let consul = "\u{feff}[\r\n{\"key\":\"dir/\",\"flags\":0,\"value\":null},\r\n{\"key\":\"dir/a\",\"flags\":7,\"value\":\"eA==\"}]";
    assert!(run_with_input(&cluster, "kv import --store consul", consul).one_error(10).contains("--allow-loss"));
    let imported = run_with_input(&cluster, "kv import --store consul --format json --allow-loss", consul);
    assert_eq!(imported.json(), json!({"v": 1, "keys": 2}));
    assert_eq!(json_lines(&imported.err)[0]["warning"]["code"], "dropped_fields");
    assert_eq!([get_bytes(&cluster, "consul", "dir/"), get_bytes(&cluster, "consul", "dir/a")], [&b""[..], b"x"]);
}

fn line(key: &str, value: &str) -> String {
    format!("{}\n", json!({"key": key, "value": value}))
}

fn import_respects_the_total_limit(cluster: &Cluster) {
    let import = |input: &str| run_with_input(cluster, "kv import --store full", input);
    let small: String = (0..200).map(|n| line(&format!("a{n:03}"), "")).collect();
    let large = "x".repeat(200 * 68);
    run(cluster, &format!("kv limit {}B", 200 * 68 + 65)).ok();
    let exact = line("z", &large);
    assert_eq!(import(&exact).ok(), "1 key imported\n");
    assert_eq!(import(&exact).ok(), "1 key imported\n", "an overwritten key counts once");
    assert!(import(&(small.clone() + &line("z", "x"))).one_error(10).contains("by 1 B"));
    assert_eq!(run(cluster, "kv list --keys-only --store full").ok(), "z\n");
    // The small keys fit only after the last key has shrunk.
    assert_eq!(import(&(small + &line("z", ""))).ok(), "201 keys imported\n");
    run(cluster, "kv limit 256MiB").ok();
}

fn refused_import_of_a_team_writes_nothing(cluster: &Cluster) {
    let member = Member::new(cluster, "red/app");
    let _served = member.client("n1");
    let import = |input: &str| member.run_with_input("n1", &["kv", "import", "--store", "team"], input);
    let stored = || run(cluster, "kv list --keys-only --store team").ok().lines().count();
    // These 250 keys of 100 bytes need two transactions, and fill a share exactly.
    let full = |prefix: &str| (0..250).map(|n| line(&format!("{prefix}/{n:03}"), &"x".repeat(29))).collect::<String>();
    run(cluster, "kv limit 100000B").ok();
    run(cluster, "grant red read --key web/ --store team").ok();
    run(cluster, "grant red write --key web/ --store other").ok();
    for share in ["100%", "25%"] {
        run(cluster, &format!("access share {share}")).ok();
        let refused = import(&(full("red") + &line("web/a", "")));
        assert_eq!(stored(), 0);
        assert!(refused.one_error(4).contains("web/a"));
    }
    run(cluster, "grant red write --key web/ --store team").ok();
    let both = full("red") + &full("web");
    for key in ["red/249", "web/249"] {
        assert!(import(&(both.clone() + &line(key, &"x".repeat(30)))).one_error(10).contains("share of keys by 1 B"));
        assert_eq!(stored(), 0);
    }
    assert_eq!(import(&both).ok(), "500 keys imported\n");
    // The first key can grow only after the last one has shrunk.
    import(&(both + &line("red/000", &"x".repeat(58)) + &line("red/249", ""))).ok();
    run(cluster, "kv limit 256MiB").ok();
}

fn export_preserves_bytes_and_time_to_live(cluster: &Cluster) {
    let json_with_controls = "{\"a\":\t\"\u{9b}\"}".as_bytes();
    let values: [&[u8]; 7] = [b"", b"null", b"1.50", b"\"quoted\"", b"{\"a\": 1}\n", json_with_controls, b"\xff\0"];
    for (n, value) in values.iter().enumerate() {
        run_with_input(cluster, &format!("kv put --store from é/{n} -"), value).ok();
    }
    run(cluster, "kv put --store from é/ttl x --ttl 1h").ok();
    run(cluster, "kv put --store from unselected x").ok();
    let file = cluster.path("keys.ndjson").display().to_string();
    let export = || cluster.run(&["kv", "export", &file, "--store", "from", "--prefix", "é/", "--format", "json"]);
    assert_eq!(export().json(), json!({"v": 1, "keys": 8}));
    export().json_error(10);
    assert_eq!(cluster.run(&["kv", "import", &file, "--store", "to"]).ok(), "8 keys imported\n");
    for (n, value) in values.iter().enumerate() {
        assert_eq!(get_bytes(cluster, "to", &format!("é/{n}")), *value);
    }
    let copied = json_lines(run(cluster, "kv export --store to").ok());
    let original = json_lines(&fs::read_to_string(&file).unwrap());
    assert!(copied[..7].iter().all(|key| key["ttl_s"].is_null()));
    assert!((1..=original[7]["ttl_s"].as_u64().unwrap()).contains(&copied[7]["ttl_s"].as_u64().unwrap()));
}

fn many_keys_are_imported_and_listed_in_pages(cluster: &Cluster) {
    let keys: Vec<String> = (0..2_100).map(|n| format!("k{n:04}")).collect();
    let lines = |value| keys.iter().map(|key| line(key, value)).collect::<String>();
    let input = lines("old") + &lines("new");
    let invalid = run_with_input(cluster, "kv import --store many --format json", input.clone() + &line("a\tb", ""));
    let error = invalid.json_error(1);
    assert_eq!((&error["line"], &error["outcome"]), (&json!(4_201), &json!("not_applied")));
    assert_eq!(run(cluster, "kv list --keys-only --store many").ok(), "");

    assert_eq!(run_with_input(cluster, "kv import --store many", input).ok(), "2,100 keys imported\n");
    assert!(run(cluster, "kv list --keys-only --store many").ok().lines().eq(&keys));
    let all = run(cluster, "kv list --store many --format json").json();
    let listed = all["keys"].as_array().unwrap();
    assert!(listed.len() == keys.len() && listed.iter().all(|key| key["value"] == "new") && all["more"] == false);
    assert_eq!(listed.iter().filter_map(|key| key["revision"].as_u64()).max(), all["revision"].as_u64());
    let part = run(cluster, "kv list --store many --after k0009 --limit 1001 --format json").json();
    let listed = part["keys"].as_array().unwrap();
    assert_eq!((listed.len(), &listed[0]["key"], &part["more"]), (1_001, &json!("k0010"), &json!(true)));
}
