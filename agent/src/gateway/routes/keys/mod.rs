//! The routes for keys.

mod list;
mod single;
mod txn;
mod watch;

use crate::client::{Client, Kv};
use crate::gateway::call::Call;
use crate::gateway::cursor::LogTag;
use crate::gateway::problem::Problem;
use crate::kv::{STORE_DEFAULT, check_store};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

pub(super) fn routes() -> OpenApiRouter {
    OpenApiRouter::new().merge(single::routes()).merge(list::routes()).merge(watch::routes()).merge(txn::routes())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct StoreParams {
    /// The store; `default` by default. Each store has its own keys and locks.
    #[param(pattern = "^[A-Za-z0-9._:/-]{1,64}$")]
    store: Option<String>,
}

impl StoreParams {
    fn name(&self) -> Result<&str, Problem> {
        let store = self.store.as_deref().unwrap_or(STORE_DEFAULT);
        Ok(check_store(store).map(|()| store)?)
    }

    pub(super) fn open(&self, client: &Client) -> Result<Kv, Problem> {
        Ok(client.kv(self.name()?))
    }
}

/// Returns the tag of the main log, and a client that uses no other log.
async fn bind<P: Sync>(call: &Call<P>) -> Result<(LogTag, Client), Problem> {
    let id = call.client.log_id().await.map_err(Problem::of_read)?;
    Ok((LogTag::of(&[&id]), call.client.of_log(&id)))
}
