//! Tests the catalog's commands, and its checkpoint section.

use super::*;
use crate::id_for_tests::node_id;
use crate::machine::registry::{Command, Registration};

/// A catalog with the registry that it follows.
#[derive(Default)]
struct Cluster {
    registry: Registry,
    catalog: Catalog,
}

impl Cluster {
    /// Registers the agents `n1` to `n3`, and creates the topic `orders` with two shards on them.
    fn with_topic() -> Self {
        let mut cluster = Self::default();
        for node in 1..=3 {
            cluster.apply(Command::Register(Registration {
                node: node_id(node),
                name: format!("n{node}"),
                epoch: 1,
                boot: 1,
            }));
        }
        assert!(!cluster.catalog.is_enabled(), "only a command for the catalog enables it");
        cluster.create("orders", 7);
        cluster
    }

    fn apply(&mut self, command: Command) {
        self.registry.command(command.clone());
        let command = if let Command::Catalog(command) = command { Some(command) } else { None };
        self.catalog.apply_registry_entry(&self.registry, Wall(1_000), command);
    }

    fn create(&mut self, name: &str, nonce: u8) {
        let (name, nonce, placement) =
            (name.into(), [nonce; 16], [[1, 2, 3], [2, 3, 1]].map(|it| it.map(node_id).to_vec()).to_vec());
        self.apply(Command::Catalog(CatalogCommand::Create {
            traits: Default::default(),
            name,
            replicas: 3,
            nonce,
            record_bytes_max: 9,
            placement,
        }));
    }

    fn release(&mut self, node: NodeId) {
        self.apply(Command::Catalog(CatalogCommand::Released { node, shards: vec![1, 2] }));
    }

    fn numbers(&self) -> Vec<u32> {
        self.catalog.content().shards.keys().copied().collect()
    }
}

#[test]
fn version_rises_with_each_change_and_only_then() {
    let mut cluster = Cluster::with_topic();
    let created = cluster.catalog.clone();
    cluster.create("orders", 8);
    cluster.release(node_id(1));
    cluster.apply(Command::Register(Registration { node: node_id(9), name: "n9".into(), epoch: 1, boot: 1 }));
    assert_eq!(cluster.catalog, created);
    cluster.apply(Command::Drain { node: node_id(2), on: true });
    assert_eq!((created.version(), cluster.catalog.version()), (1_000, 1_001));
    assert!(cluster.catalog.content().is_draining(node_id(2)));
}

#[test]
fn name_is_free_once_most_replicas_are_gone_and_tombstones_stay_until_all_are() {
    let mut cluster = Cluster::with_topic();
    let old_id = cluster.catalog.content().shards[&1].log_id;
    cluster.apply(Command::Catalog(CatalogCommand::Delete { first_shard: 1 }));
    cluster.release(node_id(1));
    cluster.create("orders", 7);
    assert_eq!((cluster.catalog.content().topics["orders"].phase, cluster.numbers()), (Phase::Deleting, vec![1, 2]));
    cluster.release(node_id(2));
    cluster.create("orders", 7);
    assert_eq!((cluster.catalog.content().topics["orders"].first_shard, cluster.numbers()), (3, vec![1, 2, 3, 4]));
    assert_ne!(cluster.catalog.content().shards[&3].log_id, old_id, "even with the same random bytes");
    cluster.apply(Command::Catalog(CatalogCommand::Delete { first_shard: 1 }));
    cluster.apply(Command::Remove { node: node_id(3), name: "n3".into(), heir: None });
    assert_eq!(cluster.numbers(), [3, 4]);
    assert_eq!(
        cluster.catalog.content().holders[&node_id(3)],
        Holder { name: "n3".into(), is_draining: false, is_gone: true }
    );
}

#[test]
fn removed_holder_keeps_the_name_taken_while_it_could_form_a_majority_with_another() {
    let mut cluster = Cluster::with_topic();
    cluster.apply(Command::Catalog(CatalogCommand::Delete { first_shard: 1 }));
    cluster.release(node_id(1));
    cluster.apply(Command::Remove { node: node_id(3), name: "n3".into(), heir: None });
    assert_eq!(cluster.catalog.content().topics["orders"].phase, Phase::Deleting);
    cluster.release(node_id(2));
    assert!(cluster.catalog.content().topics.is_empty() && cluster.numbers().is_empty());
}

#[test]
fn catalog_round_trips_through_checkpoint_and_frame() {
    let mut cluster = Cluster::with_topic();
    cluster.create("shop.Payments", 8);
    cluster.apply(Command::Catalog(CatalogCommand::Delete { first_shard: 1 }));
    let (mut loaded, mut items) = (Catalog::default(), 0);
    let mut load = |item: &[u8]| {
        items += 1;
        loaded.load(item).ok_or(())
    };
    cluster.catalog.save(&mut load).unwrap();
    assert_eq!((&loaded, items), (&cluster.catalog, cluster.catalog.items()));
    assert_eq!(Catalog::decode(&cluster.catalog.encode()), Ok(loaded));
}

#[test]
fn similar_kafka_names_get_different_native_names_and_invalid_ones_get_none() {
    let mut cluster = Cluster::with_topic();
    let long = ["a", "b"].map(|last| "n".repeat(127) + last);
    let aliases = ["Orders", "orders_", "orders.", "orders-", "_orders", "-", "...", &long[0], &long[1]];
    for name in aliases.into_iter().chain(["Orders", "", "..", "a/b", "é", &"n".repeat(129)]) {
        cluster.create(name, 8);
    }
    let topics = &cluster.catalog.content().topics;
    assert_eq!((topics.len(), &topics["orders"].alias), (aliases.len() + 1, &None));
    for alias in aliases {
        assert_eq!(topics[&*kafka_names::native(alias)].alias.as_deref(), Some(alias));
    }
}

#[test]
fn catalog_that_lacks_a_shard_of_a_topic_is_malformed() {
    let mut content = Cluster::with_topic().catalog.content().clone();
    content.shards.remove(&2);
    assert!(Catalog::decode(&codec::encode_named(&content)).is_err());
}

/// Shards are created on each holder from these values, so every later version must derive the same ones.
#[test]
fn log_ids_never_change() {
    let cluster = Cluster::with_topic();
    assert_eq!(hex::encode(cluster.catalog.content().shards[&1].log_id), "5b2fe66048a2b02cb9838081a7806aa2");
}

impl Cluster {
    fn execute(&mut self, command: CatalogCommand) {
        self.apply(Command::Catalog(command));
    }

    /// Registers `n4`, and changes the target of the first shard. Returns the shard.
    fn retarget(&mut self, target: &[u64]) -> Shard {
        self.apply(Command::Register(Registration { node: node_id(4), name: "n4".into(), epoch: 1, boot: 1 }));
        self.execute(CatalogCommand::Place(vec![TargetChange {
            shard: 1,
            target: target.iter().copied().map(node_id).collect(),
            lost: Vec::new(),
        }]));
        self.first()
    }

    fn first(&self) -> Shard {
        self.catalog.content().shards[&1].clone()
    }
}

#[test]
fn old_holder_is_dropped_only_when_the_current_move_has_finished() {
    let mut cluster = Cluster::with_topic();
    assert!(!cluster.retarget(&[3, 2, 1]).is_moving(), "another order is no move");
    let abandoned = cluster.retarget(&[1, 2, 4]).placed;
    let current = cluster.retarget(&[1, 3, 4]);
    assert_eq!(
        (&current.holders, &current.previous),
        (&[1, 2, 3, 4].map(node_id).into(), &[1, 2, 3].map(node_id).into())
    );
    cluster.execute(CatalogCommand::Settled(vec![(1, abandoned)]));
    cluster.release(node_id(2));
    assert_eq!(cluster.first(), current);
    cluster.execute(CatalogCommand::Settled(vec![(1, current.placed)]));
    assert_eq!((cluster.first().holders, cluster.first().former), ([1, 3, 4].map(node_id).into(), [node_id(2)].into()));

    cluster.execute(CatalogCommand::Delete { first_shard: 1 });
    [1, 3, 4].map(node_id).into_iter().for_each(|node| cluster.release(node));
    assert!(cluster.numbers().contains(&1), "the former holder still has its replica");
    cluster.release(node_id(2));
    assert!(cluster.numbers().is_empty());
}

#[test]
fn recovered_catalog_overtakes_a_placement_from_the_future() {
    let mut cluster = Cluster::with_topic();
    let placement = Placement { version: 9_000_000, target: vec![node_id(4), node_id(2), node_id(3)] };
    cluster.execute(CatalogCommand::Follow { shard: 1, placement, members: vec![node_id(2), node_id(3), node_id(4)] });
    assert_eq!((cluster.first().placed, cluster.first().holders), (9_000_000, [1, 2, 3, 4].map(node_id).into()));
    assert!(cluster.retarget(&[1, 2, 3]).placed > 9_000_000);
}
