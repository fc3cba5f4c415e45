//! Shards whose catalog an older release has written.

use super::{TIMEOUT_US, topic_plan};
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::registry::Command;
use crate::node::StoredCatalog;
use crate::sim::boot::RECORD_BYTES_MAX;
use crate::sim::client::{OperationKind, topic_name};
use crate::sim::history::LOG_ID;
use crate::sim::logs::LogName;
use crate::sim::shard_files;
use crate::sim::world::World;
use quorate_protocol::levels::LEVEL_MIN;

/// Two of the five voters of the main log run, and both hold the shard.
#[test]
fn shard_rises_and_serves_without_a_quorum_of_the_main_log() {
    const CATALOG_LEVEL: u32 = 8;
    let mut stored = StoredCatalog { main_log: Some(LOG_ID), ..StoredCatalog::default() };
    let mut plan = topic_plan(5);
    plan.knobs.replicas_max = 5;
    let mut w = World::with_old_log(plan, 5, CATALOG_LEVEL, |history| {
        let holder = |name| history.state.registry.holder(name).unwrap().node;
        let create = CatalogCommand::Create {
            name: topic_name(0),
            replicas: 3,
            nonce: [1; 16],
            record_bytes_max: RECORD_BYTES_MAX as u64,
            placement: vec![["a", "b", "c"].map(holder).to_vec()],
            traits: Box::default(),
        };
        for command in [CatalogCommand::Enable, create] {
            history.push_registry(&Command::Catalog(command));
        }
        stored.catalog = history.state.catalog.clone();
    });
    for machine in &w.machines {
        shard_files::save_catalog(&machine.disk, &stored).unwrap();
    }
    (2..5).for_each(|agent| w.hold_down(agent));
    let shard = w.shards_of(0)[0];
    let level_of_shard = |w: &World| Some(w.shard_checkers.get(&shard)?.level()?.0);
    w.wait_for("the shard rises", TIMEOUT_US, |w| level_of_shard(w) == Some(LEVEL_MIN));
    w.ask_log(1, LogName::Shard(shard), OperationKind::IdempotentAppend { first: 1_000, count: 1 }).unwrap();
    assert_eq!((w.leader(), w.level()), (None, CATALOG_LEVEL));

    w.release_held(3);
    w.wait_for("the catalog rises", TIMEOUT_US, |w| w.checker.catalog().level == LEVEL_MIN);
    w.assert_shard_serves(shard, &[]);
}
