//! Tests concurrent plain appends, which a client merges into fewer requests, with real agents.

use crate::harness::cluster::Cluster;
use futures_util::future::join_all;
use quorate::client::{ReadLevel, TailFrom};
use quorate::record::Record;

const APPENDS: u64 = 500;

#[test]
fn each_append_gets_its_offset_and_is_counted_at_leader_and_follower() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let overview = |name: &str| cluster.block_on(cluster.pinned(name).overview()).unwrap();
    for name in [leader.clone(), cluster.other_than(&leader)] {
        let (client, before) = (cluster.pinned(&name), overview(&leader).total.count);
        let record = |number: u64| Record { stream: name.clone(), ..Record::of(number.to_string()) };
        let append = async |number| client.append(&[record(number)]).await.unwrap().first;
        cluster.block_on(client.barrier()).unwrap();
        let offsets = cluster.block_on(join_all((0..APPENDS).map(append)));

        let mut tail =
            client.tail(TailFrom { stream: Some(name.clone()), read: ReadLevel::Linear, ..TailFrom::default() });
        let mut stored = 0;
        while let Some(item) = cluster.block_on(tail.next()) {
            let item = item.unwrap();
            let number: usize = std::str::from_utf8(&item.stored.record.value).unwrap().parse().unwrap();
            assert_eq!(offsets[number], item.offset);
            stored += 1;
        }
        let counted = (overview(&name).counts.appends_acked, overview(&leader).total.count - before);
        assert_eq!((stored, counted), (APPENDS, (APPENDS, APPENDS)), "{name}");
    }
}
