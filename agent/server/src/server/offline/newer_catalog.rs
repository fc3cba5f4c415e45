//! Takes an agent's copy of the catalog into a recovered or restored main log whose own catalog is older.

use crate::server::data_dir::catalog_file;
use crate::server::error::Error;
use quorate_client::named_file::Rights;
use quorate_node::machine::catalog::Catalog;
use quorate_node::machine::catalog_command::CatalogCommand;
use quorate_node::machine::registry::{Command, Registration, Registry};
use quorate_node::node::level::FEATURE_LEVEL;
use quorate_raft::NodeId;
use std::path::{Path, PathBuf};

/// The catalog in a file that an operator has copied from a data directory.
#[derive(Debug)]
pub struct CatalogSource {
    path: PathBuf,
    main_log: Option<[u8; 16]>,
    catalog: Catalog,
}

impl CatalogSource {
    /// Reads `path`, a copy of the file `catalog` or `catalog.copy` from the data directory of an agent.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let unusable = |why: String| Error::Foreign {
            path: path.into(),
            what: format!("is not a usable catalog ({why})"),
            next: "give a copy of the file `catalog` or `catalog.copy` from the data directory of an agent",
        };
        let rights = Rights::after(path, &std::fs::File::open(path)).map_err(|why| unusable(why.to_string()))?;
        let stored = rights.run(|| catalog_file::read_copy(path)).map_err(|why| unusable(why.to_string()))?.content;
        let level = stored.catalog.content().level;
        if level > FEATURE_LEVEL {
            return Err(unusable(format!("it has feature level {level}, and this program supports {FEATURE_LEVEL}")));
        }
        Ok(Self { path: path.into(), main_log: stored.main_log, catalog: stored.catalog })
    }

    /// Returns the catalog, if it belongs to the main log `log_id`.
    pub fn of_log(&self, log_id: &[u8; 16]) -> Result<&Catalog, Error> {
        if self.main_log.as_ref() == Some(log_id) {
            return Ok(&self.catalog);
        }
        Err(Error::Foreign {
            path: self.path.clone(),
            what: format!("is not a catalog of the main log {}", hex::encode(log_id)),
            next: "give the file of an agent of this cluster; after `recover --rejoin` it is in DATA/recovered-TIME/",
        })
    }
}

/// Returns the commands that install `catalog` in the log of the node `me`. The catalog copies the level, the settings and
/// the state of its holders from the registry, so they bring `registry` up to date first.
pub(super) fn commands(catalog: &Catalog, registry: &Registry, me: NodeId) -> Vec<Command> {
    let content = catalog.content();
    let own_name = registry.node(me).map(|own| &own.name);
    let others = || content.holders.iter().filter(|(node, _)| **node != me && !registry.has_departed(**node));
    let gone = others().filter(|(node, holder)| holder.is_gone && registry.node(**node).is_some());
    let new = others().filter(|(node, holder)| !holder.is_gone && registry.node(**node).is_none());
    let new = new.filter(|(_, holder)| Some(&holder.name) != own_name);

    let mut commands = vec![Command::RaiseLevel { level: content.level }];
    commands.extend(content.settings.clone().map(Command::Configure));
    commands.extend(gone.map(|(node, holder)| Command::Forget { node: *node, name: holder.name.clone() }));
    // Epoch zero names no boot. The leader registers the current one when the agent connects.
    commands.extend(
        new.map(|(node, it)| Command::Register(Registration { node: *node, name: it.name.clone(), epoch: 0, boot: 0 })),
    );
    commands.push(Command::Catalog(CatalogCommand::Replace { catalog: catalog.encode() }));
    commands
}
