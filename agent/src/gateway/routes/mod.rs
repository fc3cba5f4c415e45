//! The operations of the API.

mod append;
mod consumers;
mod read;

use utoipa_axum::router::OpenApiRouter;

/// Returns all routes that need a token, with their descriptions.
pub(super) fn all() -> OpenApiRouter {
    OpenApiRouter::new().merge(append::routes()).merge(consumers::routes()).merge(read::routes())
}
