//! The store that a request for keys or locks selects.

use crate::gateway::call::Call;
use crate::gateway::cursor::LogTag;
use crate::gateway::problem::Problem;
use quorate_client::client::{Client, Kv};
use quorate_protocol::kv::{STORE_DEFAULT, check_store};
use serde::Deserialize;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct StoreParams {
    /// The store; `default` by default. Each store has its own keys and locks.
    #[cfg_attr(test, param(pattern = "^[A-Za-z0-9._:/-]{1,64}$"))]
    store: Option<String>,
}

impl StoreParams {
    pub(super) fn open(&self, client: &Client) -> Result<Kv, Problem> {
        let store = self.store.as_deref().unwrap_or(STORE_DEFAULT);
        check_store(store)?;
        Ok(client.kv(store))
    }
}

/// Returns the tag of the main log, and a client that uses no other log.
pub(super) async fn bind<P: Sync>(call: &Call<P>) -> Result<(LogTag, Client), Problem> {
    let id = call.client.log_id().await.map_err(Problem::of_read)?;
    Ok((LogTag::of(&[&id]), call.client.of_log(&id)))
}
