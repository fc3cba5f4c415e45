//! Ends the lock of another client.

use super::contender::{invalid, refusal};
use crate::client::Client;
use crate::client::error::ClientError;
use crate::client::retries::Retries;
use quorate_protocol::api::MachineRequest;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockError, LockName, LockProtocol};
use tokio::time::Instant;

/// Returns whether this call has ended the lease, or may have done so in an attempt without a response.
pub(in crate::client) async fn unlock(client: &Client, lock: LockName, token: u64) -> Result<bool, ClientError> {
    lock.check().map_err(invalid)?;
    let command = LockCommand { lock, lease: 0, action: LockAction::ReleaseHeld { token } };
    let mut request = MachineRequest::command::<LockProtocol>(&command);
    request.overrides_owner = true;
    let mut retries = Retries::idempotent(Instant::now() + client.timeout).with_short_attempts();
    let result = client.submit_request::<LockProtocol>(request, &mut retries).await;
    match result.map_err(|error| error.after(retries.effect))? {
        Ok(_) => Ok(true),
        Err(LockError::NotHeld) => Ok(retries.effect.is_possible()),
        Err(error) => Err(refusal(error).after(retries.effect)),
    }
}
