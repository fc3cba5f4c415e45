//! The operations of the API.

mod append;
mod cluster;
mod consumers;
mod events;
mod keys;
mod lists;
mod locks;
mod read;
mod services;
mod store;
mod topics;

use crate::gateway::route_table::Routes;

/// Returns all routes that need a token.
pub(super) fn all() -> Routes {
    Routes::default()
        .merge(append::routes())
        .merge(consumers::routes())
        .merge(read::routes())
        .merge(keys::routes())
        .merge(locks::routes())
        .merge(lists::routes())
        .merge(cluster::routes())
        .merge(services::routes())
        .merge(topics::routes())
        .merge(events::routes())
}
