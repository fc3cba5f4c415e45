//! Busy shards across a rolling upgrade, and the creation of more afterwards.

use super::keyed_load::KeyedLoad;
use super::{replace, wait_for_raise};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::programs::{current_build, released};
use quorate::client::{Client, ConnectOptions};
use quorate_certs::{Identity, Role};
use std::time::Duration;

/// `QUORATE_SHARDS` sets the number of shards at the end.
#[test]
fn busy_shards_survive_an_upgrade_after_which_more_can_be_created() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let total: u32 = std::env::var("QUORATE_SHARDS").map_or(16, |text| text.parse().unwrap());
    let (new, names, busy) = (current_build(&cluster), ["n1", "n2", "n3"], if total >= 1_000 { 60 } else { 12 });
    let create = |cluster: &Cluster, topic: &str, shards: u32| {
        new.run(cluster, "n1", &["topic", "create", topic, "--shards", &shards.to_string(), "--timeout", "120s"])
    };
    old.bootstrap(&mut cluster, &names);
    wait_until("topics can be created", || (create(&cluster, "busy", busy).code == 0).then_some(()));
    let identity = Identity::load(&cluster.client_certs("load", Role::Admin)).unwrap();
    let options = ConnectOptions::new(names.map(|name| cluster.addr(name).to_string()), identity);
    let load = cluster.block_on(async {
        let client = Client::new(options.timeout(Duration::from_mins(2))).unwrap();
        KeyedLoad::start(client.topic("busy").await.unwrap(), Duration::from_millis(200))
    });
    for name in names {
        replace(&mut cluster, name, &new, &[]);
        let acked = load.acked();
        wait_until("the load continues", || (load.acked() > acked + 300).then_some(()));
    }
    wait_for_raise(&cluster);
    for first in (busy..total).step_by(128) {
        create(&cluster, &format!("idle-{first}"), (total - first).min(128)).ok();
    }
    let verdict = cluster.block_on(load.finish()).unwrap_or_else(|error| panic!("{error}"));
    assert!(verdict.is_clean(), "{verdict:?}");
    let listed = old.run(&cluster, "n2", &["topic", "list", "--format", "json", "--timeout", "60s"]).json();
    let shards = listed["topics"].as_array().unwrap().iter().map(|topic| topic["shards"].as_array().unwrap().len());
    assert_eq!(shards.sum::<usize>(), total as usize, "a released client lists all");
    println!("figure: {busy} busy shards were upgraded with {verdict:?}, and the cluster then had {total}");
}
