//! Makes the connected agent join others, or reload its files.

use super::error::ClientError;
use super::{Client, error_from_failure, unexpected};
use quorate_protocol::api::RequestKind;
use quorate_protocol::api::control::{Contact, ControlRequest, ReloadReport};
use quorate_protocol::codec::decode;
use quorate_protocol::wire::rpc::Response;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

#[doc(hidden)]
impl Client {
    /// Makes the connected agent connect to the agents at the join addresses `addresses`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agent may still connect.
    pub async fn join(&self, addresses: Vec<String>) -> Result<Vec<Contact>, ClientError> {
        self.control(ControlRequest::Join(addresses)).await
    }

    /// Makes the connected agent reload its configuration and its certificates, as on SIGHUP.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agent may still reload them.
    pub async fn reload(&self) -> Result<ReloadReport, ClientError> {
        self.control(ControlRequest::Reload).await
    }

    async fn control<T: DeserializeOwned>(&self, request: ControlRequest) -> Result<T, ClientError> {
        let deadline = Instant::now() + self.timeout;
        // The agent gets only the time that remains after connecting.
        self.main_log().shared.session(deadline).await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        let kind = RequestKind::Control { request, timeout_ms: remaining.as_millis().try_into().unwrap_or(u32::MAX) };
        let (mut recv, _send) = self.open_stream(kind, deadline).await?;
        let unknown = |why: &str| ClientError::Unknown { why: why.into() };
        let frame =
            timeout_at(deadline, recv.recv()).await.map_err(|_| unknown("the agent has not responded in time"))?;
        let frame = frame.ok().flatten().ok_or_else(|| unknown("the connection ended before the response"))?;
        match Response::decode(frame) {
            Ok((_, Response::Machine(body))) => decode(&body, "response").map_err(|_| unexpected("control")),
            Ok((_, Response::Failed(failure))) => Err(error_from_failure(failure)),
            _ => Err(unexpected("control")),
        }
    }
}
