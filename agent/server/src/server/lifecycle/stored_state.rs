//! Reads what an agent has stored in its data directory, for its next boot.

use super::boot::Boot;
use crate::server::data_dir::catalog_file::CatalogStore;
use crate::server::data_dir::shard_folders::ShardFolders;
use crate::server::data_dir::{
    DataDir, access_file, gossip_state, lineage_files, log_folder, recovered_shards, rejoin_file,
};
use crate::server::error::Error;
use crate::server::open_files::{check_open_files, within_open_files};
use quorate_node::checkpoint::Store;
use quorate_node::machine::access::AccessTable;
use quorate_node::node::{AccessFile, ShardBoot, Start};
use quorate_node::start::{PersistedState, RecoveredStorage};
use quorate_protocol::kafka_settings::KafkaTopics;
use quorate_protocol::log;

/// The contents of a data directory.
pub(super) struct StoredState {
    /// The number of times that the log has been opened.
    pub(super) boot_epoch: u64,
    pub(super) log_id: Option<[u8; 16]>,
    pub(super) main_log: RecoveredStorage,
    /// What the node needs besides the main log.
    pub(super) persisted: PersistedState,
    pub(super) stores: Stores,
}

/// The files that the running agent writes besides its logs.
pub(super) struct Stores {
    /// The store of the main log's checkpoints, or why it cannot be used.
    pub(super) checkpoints: Result<Store, String>,
    pub(super) catalog: CatalogStore,
    pub(super) shard_folders: ShardFolders,
}

impl StoredState {
    /// Opens the main log, which increments the boot epoch, and reads the other files.
    ///
    /// The agent will hold at most `replicas_max` replicas of shards, and fewer if the gateway's `gateway_files` leave
    /// too few open files.
    pub(super) fn open(data: &DataDir, boot: &Boot, replicas_max: u32, gateway_files: u64) -> Result<Self, Error> {
        let cluster = boot.identity.cluster();
        let opened = data.open_log(cluster, boot.entropy.log_seed)?;
        if let bytes @ 1.. = opened.recovered.torn_bytes_cut {
            log::info!(bytes, "removed {bytes} bytes from the end of the log, which were never synced");
        }
        for (file, what) in &opened.recovered.mended {
            log::warn!("{file} was damaged and has been repaired: {what}");
        }
        let boot_epoch = opened.meta.boot_epoch;
        let log_id = opened.meta.log_id;
        let record = data.bootstrap_record(opened.recovered.last.is_some())?;
        let (catalog_store, catalog) = CatalogStore::open(data.path(), opened.writer.has_shards())?;
        let checkpoints = log_folder::checkpoint_store(data.path());
        let main_log = data.read(opened, checkpoints.as_ref())?;
        data.refuse_unrepairable(&main_log)?;

        let shard_folders = ShardFolders::new(data.path(), cluster.to_bytes(), data.node());
        let folders = shard_folders.recover();
        check_open_files(folders.len())?;
        let replicas_max = within_open_files(replicas_max, gateway_files);
        let shard_folders = shard_folders.for_replicas(replicas_max.max(folders.len() as u32));
        let offered = folders.iter().filter_map(|key| Some((*key, recovered_shards::offered_log(data.path(), *key)?)));
        let shards = ShardBoot {
            catalog,
            offered: offered.collect(),
            folders,
            replicas_max,
            set_aside: recovered_shards::list_superseded(data.path()),
            rejoins: rejoin_file::read(data.path())?,
            wants_own_kafka_topics: boot.options.config.kafka_topics == Some(KafkaTopics::Own),
        };
        let start = Start { epoch: boot_epoch, boot: boot.entropy.boot_id };
        let persisted = PersistedState {
            lineage: lineage_files::begin(data.path(), data.node(), &boot.options.name, start),
            access: access_file::read(data.path()),
            known: data.cached_peers(),
            tags: gossip_state::read_tags(data.path()),
            record,
            facts: gossip_state::read_facts(data.path()),
            shards,
            is_light: boot.options.config.light,
        };
        let checkpoints = checkpoints.map_err(|rejected| rejected.why);
        let stores = Stores { checkpoints, catalog: catalog_store, shard_folders };
        Ok(Self { boot_epoch, log_id, main_log, persisted, stores })
    }

    /// Returns the agent's copy of the access table, if it has a valid one.
    pub(super) fn access_table(&self) -> Option<AccessTable> {
        if let AccessFile::Valid(copy) = &self.persisted.access { Some(copy.table.clone()) } else { None }
    }
}
