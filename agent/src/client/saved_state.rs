//! The state of an agent, for a backup.

use super::error::ClientError;
use super::session::Session;
use super::{Client, RETRY_PAUSE_MAX, of_failure, unexpected};
use crate::api::Ask;
use crate::wire::rpc::{Request, Response};
use tokio::time::{Instant, sleep};

/// Agents from this feature level on give it.
const LEVEL_STATE: u64 = 3;

impl Client {
    /// The state with everything that was acknowledged before the call, as a checkpoint. Empty from an older agent, whose log is
    /// never trimmed.
    pub(crate) async fn saved_state(&self) -> Result<Vec<u8>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        loop {
            self.barrier().await?;
            let session = self.session(deadline).await?;
            match state_of(&session).await {
                // It may have no copy of the log.
                Err(error) if error.is_temporary() && Instant::now() + RETRY_PAUSE_MAX < deadline => {
                    sleep(RETRY_PAUSE_MAX).await;
                    self.shared.leave(&session).await;
                }
                ended => return ended,
            }
        }
    }
}

async fn state_of(session: &Session) -> Result<Vec<u8>, ClientError> {
    let mut state = Vec::new();
    if session.level() < LEVEL_STATE {
        return Ok(state);
    }
    let lost = |why: String| ClientError::Unreachable { why };
    let mut stream = session.connection().open().await.map_err(|error| lost(error.to_string()))?;
    stream.send(Request::Ask(Ask::SavedState).encode(0)).await.map_err(|error| lost(error.to_string()))?;
    loop {
        let frame = stream.recv().await.map_err(|error| lost(error.to_string()))?;
        match Response::decode(frame.ok_or_else(|| lost("the agent ended the stream".into()))?) {
            Ok((_, Response::State { len, bytes })) => {
                state.extend_from_slice(&bytes);
                if state.len() as u64 >= len || bytes.is_empty() {
                    return Ok(state);
                }
            }
            Ok((_, Response::Failed(failure))) => return Err(of_failure(failure)),
            _ => return Err(unexpected("saved state")),
        }
    }
}
