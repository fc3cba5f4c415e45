//! Tests that the records of the key-value store reach only the readers that name their stream.

use crate::harness::api::{self, Api, encoded};
use crate::harness::cluster::wait_until;
use crate::harness::database::Db;
use crate::keys::kv_commands::run;
use quorate::client::TailFrom;

#[test]
fn deleted_value_reaches_only_readers_that_name_its_stream() {
    let cluster = api::cluster_of(1);
    let api = Api::at(&cluster, "n1", &api::token(&cluster, "app", &["--role", "append"]));
    for line in ["append first", "kv put password hunter2", "append last", "kv delete password"] {
        run(&cluster, line).ok();
    }
    for line in ["tail", "tail -o -2", "export -", "consume printer -o start --until-end"] {
        let output = run(&cluster, line);
        assert!(output.ok().lines().count() == 2 && !output.out.contains("hunter2"), "{line}: {}", output.out);
    }
    assert_eq!(api.get("/v1/records").ok()["records"].as_array().unwrap().len(), 2);
    let mut tail = cluster.client("n1").tail(TailFrom::default());
    let offsets = Vec::from_iter(std::iter::from_fn(|| cluster.block_on(tail.next())).map(|item| item.unwrap().offset));
    assert_eq!(offsets, [0, 2]);

    let file = cluster.path("views.db");
    let (db, view) = (Db::sqlite(&file), format!("view sqlite --url {} --until-end --name", file.display()));
    run(&cluster, &format!("{view} everything")).ok();
    run(&cluster, &format!("{view} changes --stream $kv/default")).ok();
    assert_eq!(db.query("SELECT stream FROM everything"), ["default", "default"]);
    assert_eq!(db.query("SELECT key FROM changes"), ["password", "password"]);
    assert!(run(&cluster, "tail --stream $kv/default").ok().contains("hunter2"));
    assert!(api.get(&format!("/v1/records?stream={}", encoded("$kv/default"))).text().contains("hunter2"));

    for line in ["kv put a 1", "append more", "kv put b 2"] {
        run(&cluster, line).ok();
    }
    let lag = || run(&cluster, "consumer show printer --format json").json()["consumers"][0]["lag"].clone();
    wait_until("only the record counts as lag", || (lag() == 1).then_some(()));
    run(&cluster, "consume printer -n 1").ok();
    assert_eq!(lag(), 0);
}
