//! The operations of the API.

mod append;
mod cluster;
mod consumers;
mod events;
mod keys;
mod lists;
mod locks;
mod read;
mod store;

use utoipa_axum::router::OpenApiRouter;

/// Returns all routes that need a token, with their descriptions.
pub(super) fn all() -> OpenApiRouter {
    OpenApiRouter::new()
        .merge(append::routes())
        .merge(consumers::routes())
        .merge(read::routes())
        .merge(keys::routes())
        .merge(locks::routes())
        .merge(lists::routes())
        .merge(cluster::routes())
        .merge(events::routes())
}
