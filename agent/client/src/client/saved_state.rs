//! Downloads an agent's state snapshot for a backup.

use super::error::ClientError;
use super::pool::Lane;
use super::session::Session;
use super::{Client, backoff, error_from_failure, unexpected};
use quorate_protocol::api::RequestKind;
use quorate_protocol::wire::rpc::{Request, Response};
use tokio::time::Instant;

impl Client {
    /// Returns a checkpoint (snapshot) of the replicated state. The checkpoint includes everything that was
    /// acknowledged before the call.
    #[doc(hidden)]
    pub async fn saved_state(&self) -> Result<Vec<u8>, ClientError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            self.barrier().await?;
            let session = self.session(deadline).await?;
            match download_state(&session, deadline).await {
                // Try another agent, because this one may have no copy of the log.
                Err(error) if error.is_temporary() && backoff::pause_before(deadline).await => {
                    self.shared.switch_agent(&session).await;
                }
                result => return result,
            }
        }
    }
}

async fn download_state(session: &Session, deadline: Instant) -> Result<Vec<u8>, ClientError> {
    let mut state = Vec::new();
    let lost = |why: String| ClientError::Unreachable { why };
    let (mut stream, _slot) = session.open_stream(Lane::Readers, deadline).await?;
    stream.send(Request::Ask(RequestKind::SavedState).encode(0)).await.map_err(|error| lost(error.to_string()))?;
    loop {
        let frame = stream.recv().await.map_err(|error| lost(error.to_string()))?;
        match Response::decode(frame.ok_or_else(|| lost("the agent ended the stream".into()))?) {
            Ok((_, Response::State { len, bytes })) => {
                state.extend_from_slice(&bytes);
                if state.len() as u64 >= len || bytes.is_empty() {
                    return Ok(state);
                }
            }
            Ok((_, Response::Failed(failure))) => return Err(error_from_failure(failure)),
            _ => return Err(unexpected("saved state")),
        }
    }
}
