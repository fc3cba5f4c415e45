//! Tests how the access table reaches every agent, and how agents store it.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::access::{Grant, Resource, RevokeTarget, Right};
use quorate_server::server::offline::access::stored_table;
use std::fs;

#[test]
fn large_table_reaches_agents_that_were_down_or_lost_their_copy() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let (client, absent) = (cluster.client(&leader), cluster.other_than(&leader));
    let file = cluster.data(&absent).join("access");
    assert!(!file.exists(), "a cluster that does not use the table has no file");

    // Together these need several chunks, and several pages of the list.
    let grant = |number: u32| Grant::new("red", Right::Read, Resource::Lock, format!("{number:01000}"));
    let grants: Vec<Grant> = (0..100).map(grant).collect();
    let add =
        |cluster: &Cluster, grant| wait_until("the grant is added", || cluster.block_on(client.grant(grant)).ok());
    assert!(add(&cluster, &grants[0]));
    assert!(!add(&cluster, &grants[0]));
    cluster.stop(&absent);
    let tasks: Vec<_> = grants[1..].iter().cloned().map(|grant| (client.clone(), grant)).collect();
    let tasks: Vec<_> =
        tasks.into_iter().map(|(client, it)| cluster.spawn_task(async move { client.grant(&it).await })).collect();
    for task in tasks {
        let _ = cluster.block_on(task).unwrap();
    }
    let listed = cluster.block_on(client.access_list()).unwrap().grants;
    for missing in grants.iter().filter(|grant| !listed.contains(grant)) {
        add(&cluster, missing);
    }
    assert_eq!(cluster.block_on(client.access_list()).unwrap().grants, grants);

    let target = RevokeTarget::Name("app".into());
    let revoked = cluster.block_on(client.revoke(&target)).unwrap();
    assert!(revoked.silent.contains(&absent) && revoked.revoked.len() == 1, "{revoked:?}");

    fs::write(&file, b"damaged").unwrap();
    cluster.restart(&absent, &[]);
    cluster.wait_log(&absent, &["access is damaged"]);
    wait_until("all agents confirm", || {
        cluster.block_on(client.revoke(&target)).ok().filter(|it| it.confirmed.len() == 3)
    });
    assert_eq!(stored_table(&cluster.data(&absent)).unwrap(), stored_table(&cluster.data(&leader)).unwrap());
    let [own, leaders] = [file, cluster.data(&leader).join("access")].map(|path| fs::read(path).unwrap());
    assert_eq!((own[8], leaders[8]), (2, 2), "the version to which changes are appended");
    assert_eq!(own[24..40], leaders[24..40], "the id of the log");
}
