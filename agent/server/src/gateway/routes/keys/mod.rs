//! The routes for keys.

mod list;
mod single;
mod txn;
mod watch;

use utoipa_axum::router::OpenApiRouter;

pub(super) fn routes() -> OpenApiRouter {
    OpenApiRouter::new().merge(single::routes()).merge(list::routes()).merge(watch::routes()).merge(txn::routes())
}
