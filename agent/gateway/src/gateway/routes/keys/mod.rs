//! The routes for keys.

mod list;
mod single;
mod txn;
mod watch;

use crate::gateway::route_table::Routes;

pub(super) fn routes() -> Routes {
    Routes::default().merge(single::routes()).merge(list::routes()).merge(watch::routes()).merge(txn::routes())
}
