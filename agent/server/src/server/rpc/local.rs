//! Connects a client in this process to the dispatcher.

use super::caller::Caller;
use super::context::Context;
use super::dispatcher;
use super::sink::{Closed, ResponseSink};
use super::source::{DecodedRequest, RequestSource, decode};
use bytes::Bytes;
use quorate_certs::AgentName;
use quorate_client::client::local::{FrameReceiver, FrameSender, LocalAgent};
use quorate_protocol::api::Failure;
use quorate_protocol::wire::rpc::Response;
use quorate_transport::rpc::RpcWelcome;

/// Serves streams on behalf of one caller.
pub(in crate::server) struct LocalConnection {
    pub(in crate::server) caller: Caller,
    pub(in crate::server) context: Context,
    pub(in crate::server) welcome: RpcWelcome,
}

/// Fails unless `caller` has `privilege`.
#[cfg(feature = "kafka")]
pub(in crate::server) fn authorize(
    caller: &Caller,
    context: &Context,
    privilege: quorate_gateway::gateway::kafka::Privilege<'_>,
) -> Result<(), Failure> {
    use super::authorize::{Verdict, authorize_privilege};
    use quorate_protocol::api::{Code, not_applied};

    let mut permissions = super::permissions::PermissionsWatch::new(caller, context);
    match authorize_privilege(caller, permissions.current(), privilege)? {
        Verdict::Wait => {
            let what = "this agent cannot check rights until it hears a leader";
            Err(not_applied(Code::Unavailable, what, "ask another agent"))
        }
        _ => Ok(()),
    }
}

impl LocalAgent for LocalConnection {
    fn welcome(&self) -> &RpcWelcome {
        &self.welcome
    }

    fn team(&self) -> Option<AgentName> {
        self.caller.principal.team().cloned()
    }

    fn log_id(&self) -> Option<[u8; 16]> {
        self.context.published.borrow().log_id
    }

    fn is_stopped(&self) -> bool {
        *self.context.stop.borrow()
    }

    fn serve(&self, requests: FrameReceiver, responses: FrameSender) {
        tokio::spawn(dispatcher::serve(self.caller.clone(), requests, responses, self.context.clone()));
    }
}

impl RequestSource for FrameReceiver {
    async fn next(&mut self) -> Option<Result<DecodedRequest, Failure>> {
        self.recv().await.map(decode)
    }

    fn ready(&mut self) -> Option<Result<DecodedRequest, Failure>> {
        Self::ready(self).map(decode)
    }

    fn into_idle(self) -> Option<Self> {
        None
    }
}

impl ResponseSink for FrameSender {
    fn queue(&mut self, id: u64, response: Response) -> Result<(), Closed> {
        Self::queue(self, response.encode(id));
        Ok(())
    }

    fn queue_encoded(&mut self, frame: Bytes) -> Result<(), Closed> {
        Self::queue(self, vec![frame]);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Closed> {
        Self::flush(self).await.map_err(|_| Closed)
    }

    async fn flush_and_free(&mut self) -> Result<(), Closed> {
        Self::flush(self).await.map_err(|_| Closed)?;
        self.received().await.map_err(|_| Closed)
    }

    async fn closed(&mut self) {
        Self::closed(self).await;
    }

    async fn finish(&mut self) {
        let _ = Self::flush(self).await;
        self.close();
    }

    fn abort(&mut self) {
        self.close();
    }
}
