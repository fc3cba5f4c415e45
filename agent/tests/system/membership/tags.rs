//! Tests that tags can be shown and changed at run time, reach every member, and survive a restart.

use crate::harness::cluster::{Cluster, wait_until};
use quorate_certs::Role;

/// `quorate tags` shows, sets and deletes the tags of the contacted agent or of a named one, in text and JSON. Changes
/// reach every member and survive a crash, unless a `--tag` flag overrides them.
#[test]
fn runtime_tag_changes_propagate_and_survive_restart() {
    let mut cluster = Cluster::of(3);
    let none = cluster.run_via("n1", &["tags"]);
    assert_eq!(none.ok(), "");
    assert_eq!(none.err, "n1 has no tags; set one with `quorate tags --set KEY=VALUE`\n");
    let set = cluster.run_via("n1", &["tags", "--set", "zone=a", "--set", "note=one, two=2"]);
    assert_eq!(set.ok(), "note=one, two=2\nzone=a\n");
    // Change the tags of `n3` through `n2`.
    let large = "x".repeat(20_000);
    let set = cluster
        .run_via("n2", &["tags", "n3", "--set", &format!("inventory={large}"), "--set", "zone=b", "--format", "json"]);
    let updated = set.json();
    assert_eq!((&updated["v"], &updated["name"], &updated["tags"]["zone"]), (&1.into(), &"n3".into(), &"b".into()));
    assert_eq!(updated["tags"]["inventory"].as_str().map(str::len), Some(20_000));
    for at in ["n1", "n2", "n3"] {
        cluster.wait_member(at, "the tags of all", |all| {
            let tag = |name: &str, key: &str| {
                all.iter().find(|m| m.name == name).and_then(|m| m.tags.get(key)).cloned().unwrap_or_default()
            };
            tag("n1", "zone") == "a" && tag("n3", "zone") == "b" && tag("n3", "inventory") == large
        });
        let matching = cluster.run_via(at, &["members", "--tag", "zone=b", "--format", "json"]).json();
        let names: Vec<_> = matching["members"].as_array().unwrap().iter().map(|m| m["name"].clone()).collect();
        assert_eq!(names, ["n3"]);
    }
    let deleted = cluster.run_via("n1", &["tags", "--delete", "note", "--delete", "never-was"]);
    assert_eq!((deleted.ok(), deleted.err.as_str()), ("zone=a\n", "n1 had no tag never-was\n"));

    cluster.kill("n1");
    cluster.kill("n3");
    cluster.restart("n1", &[]);
    // A `--tag` flag overrides only its own key.
    cluster.restart("n3", &["--tag", "zone=c"]);
    let restored =
        wait_until("n1 answers", || Some(cluster.run_via("n1", &["tags"])).filter(|output| output.code == 0));
    assert_eq!(restored.ok(), "zone=a\n");
    let restored =
        wait_until("n3 answers", || Some(cluster.run_via("n3", &["tags"])).filter(|output| output.code == 0));
    assert_eq!(restored.ok(), format!("inventory={large}\nzone=c\n"));
    let set = cluster.run_via("n3", &["tags", "--set", "zone=d"]);
    assert_eq!(set.ok(), format!("inventory={large}\nzone=d\n"));
    assert_eq!(set.err, "n3 is started with --tag zone=c, so its next start sets that value again\n");
}

/// Each invalid use of `tags` has its own exit code, and the error names the key, the limit and the remedy.
#[test]
fn invalid_tags_are_rejected_with_specific_errors() {
    let mut cluster = Cluster::of(3);
    let usage = |args: &[&str]| {
        let output = cluster.run_via("n1", args);
        assert_eq!(output.code, 2, "{args:?}: {}", output.err);
        output.err
    };
    assert!(usage(&["tags", "--set", "zone"]).contains("key=value"));
    assert!(
        usage(&["tags", "--set", "a b=c"])
            .contains("\"a b\" is not valid: use 1 to 64 of the characters A-Z a-z 0-9 . _ -")
    );
    assert!(usage(&["tags", "--delete", "zone=a"]).contains("--delete zone"));
    assert!(usage(&["tags", "--set", "zone=a", "--set", "zone=b"]).contains("the tag zone is set twice"));
    assert!(usage(&["tags", "--set", "zone=a", "--delete", "zone"]).contains("both set and deleted"));
    assert!(usage(&["tags", "--set", &format!("k{}=v", "k".repeat(64))]).contains("1 to 64 of the characters"));
    let long = usage(&["tags", "--set", &format!("blob={}", "x".repeat(61_441))]);
    assert!(long.contains("at most 61440 bytes, this has 61441, in the tag blob"), "{long}");
    assert!(usage(&["tags", "--set", "zone=\u{1b}[31m"]).contains("control characters"));

    // A tag that pushes the total size over the limit is rejected, and nothing changes.
    cluster.run_via("n1", &["tags", "--set", &format!("blob={}", "x".repeat(40_000))]).ok();
    let more = format!("more={}", "y".repeat(40_000));
    let output = cluster.run_via("n1", &["tags", "--set", &more]);
    let output = output.one_error(1);
    assert!(output.contains("at most 65536 bytes together") && output.contains("`quorate tags n1`"), "{output}");
    let error = cluster.run_via("n1", &["tags", "--set", &more, "--format", "json"]).json_error(1);
    assert_eq!(error["outcome"], "not_applied");
    assert!(cluster.run_via("n1", &["tags"]).ok().starts_with("blob=xxx"));
    assert_eq!(cluster.run_via("n1", &["tags"]).ok().lines().count(), 1);

    assert!(cluster.run_via("n1", &["tags", "nobody"]).one_error(8).contains("nobody"));
    assert_eq!(cluster.run_via("n1", &["tags", "No_Name"]).code, 2);
    // Reading tags needs the read role, and changing them the admin role.
    let reader = cluster.client_certs("reader", Role::Read);
    assert!(cluster.run_via_as("n1", &reader, &["tags", "n2"]).ok().is_empty());
    assert!(cluster.run_via_as("n1", &reader, &["tags", "--set", "zone=a"]).one_error(4).contains("admin"));

    cluster.kill("n3");
    let output = wait_until("it is not reachable", || {
        let output = cluster.run_via("n1", &["tags", "n3", "--set", "zone=a", "--timeout", "2s"]);
        // The client tries the other running agent before it reports the error, so the error may name either `n1` or
        // `n2`.
        output.err.contains("cannot be reached from n").then_some(output)
    });
    assert!(output.one_error(6).contains("quorate members n3"), "{}", output.err);
}
