//! Administrative requests: membership changes, leadership transfer, tags and autopilot settings.
//!
//! A request that could take effect twice is never resent.

use super::error::ClientError;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::{
    AutopilotExplained, AutopilotRequest, AutopilotResponse, AutopilotState, Operated, Repeat, RequestKind,
    ResponseKind, TagsChange, TagsOf, Transferred, Verb,
};
use quorate_protocol::wire::rpc::{Request, Response};
use tokio::time::Instant;

impl Client {
    /// Returns the highest feature level (cluster-wide format version) that the connected agent announced in its
    /// handshake, or `None` if the client is not connected.
    #[doc(hidden)]
    pub async fn supported_level(&self) -> Option<u64> {
        self.shared.session.lock().await.as_ref().map(|session| session.level().into())
    }

    /// Makes the connected agent leave the cluster permanently. Use a [pinned](super::ConnectOptions::pinned) client to
    /// control which agent that is.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agent may still leave.
    pub async fn leave(&self) -> Result<(), ClientError> {
        let deadline = Instant::now() + self.timeout;
        let kind = |timeout_ms| RequestKind::Leave { timeout_ms };
        match self.main_log().request(Retries::once(deadline).local(), kind).await? {
            Response::Answer(ResponseKind::Removed) => Ok(()),
            _ => Err(unexpected("leave")),
        }
    }

    /// Transfers leadership to the agent named `to`, or to the most up-to-date healthy voter if `to` is `None`.
    ///
    /// # Cancel safety
    /// If the future is dropped, leadership may still be transferred.
    pub async fn transfer(&self, to: Option<&str>) -> Result<Transferred, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let kind = |timeout_ms| RequestKind::Transfer { to: to.map(str::to_owned), timeout_ms };
        match self.request(Retries::once(deadline), kind).await.map_err(|error| error.advised(Repeat::TRANSFER))? {
            Response::Answer(ResponseKind::Transferred(transferred)) => Ok(transferred),
            _ => Err(unexpected("transfer")),
        }
    }

    /// Applies the settings in `set` to the autopilot, the part of the leader that chooses the voters. The settings
    /// hold for the whole cluster. Returns all settings as keys and values. Pass an empty list to only read them.
    ///
    /// # Cancel safety
    /// If the future is dropped, the settings may still be changed.
    pub async fn autopilot_config(&self, set: Vec<(String, String)>) -> Result<Vec<(String, String)>, ClientError> {
        match self.autopilot(AutopilotRequest::Config { set }).await? {
            AutopilotResponse::Config { settings } => Ok(settings),
            _ => Err(unexpected("autopilot config")),
        }
    }

    /// Returns the state of the autopilot, the part of the leader that chooses the voters: what it knows about each
    /// member, the members' desired roles, and its recent decisions.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn autopilot_state(&self) -> Result<AutopilotState, ClientError> {
        match self.autopilot(AutopilotRequest::State).await? {
            AutopilotResponse::State(state) => Ok(state),
            _ => Err(unexpected("autopilot state")),
        }
    }

    /// Asks the autopilot, the part of the leader that chooses the voters, why the agent `name` has its current role.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn autopilot_explain(&self, name: &str) -> Result<AutopilotExplained, ClientError> {
        match self.autopilot(AutopilotRequest::Explain { name: name.to_owned() }).await? {
            AutopilotResponse::Explained(explained) => Ok(explained),
            _ => Err(unexpected("autopilot explain")),
        }
    }

    async fn autopilot(&self, request: AutopilotRequest) -> Result<AutopilotResponse, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let kind = |timeout_ms| RequestKind::Autopilot { ask: request.clone(), timeout_ms };
        match self.request(Retries::repeatable(!request.changes(), deadline), kind).await? {
            Response::Answer(ResponseKind::Autopilot(answer)) => Ok(*answer),
            _ => Err(unexpected("autopilot")),
        }
    }

    /// Permanently removes (forgets) the failed agent `name`. Returns the ids of all nodes that were ever forgotten
    /// under that name. A node is one data directory, so a name can belong to several nodes over time.
    ///
    /// The agent may rejoin as a new node. Its certificate is revoked if the cluster has its own authority.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agent may still be forgotten.
    pub async fn forget(&self, name: &str) -> Result<Vec<u64>, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let kind = |timeout_ms| RequestKind::Forget { name: name.to_owned(), timeout_ms };
        match self.request(Retries::idempotent(deadline), kind).await? {
            Response::Answer(ResponseKind::Forgotten { nodes, .. }) => Ok(nodes),
            _ => Err(unexpected("forget")),
        }
    }

    /// Applies `change` to the tags of the agent `name` (the connected agent if `None`), and returns the resulting
    /// tags. Changes persist across restarts of that agent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the tags may still be changed.
    pub async fn tags(&self, name: Option<&str>, change: &TagsChange) -> Result<TagsOf, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let kind = |timeout_ms| {
            let (name, change) = (name.map(str::to_owned), change.clone());
            RequestKind::Tags { name, change, timeout_ms }
        };
        let retries = if change.is_empty() { Retries::read(deadline) } else { Retries::once(deadline) };
        match self.main_log().request(retries.local(), kind).await? {
            Response::Answer(ResponseKind::Tags(tags)) => Ok(tags),
            _ => Err(unexpected("tags")),
        }
    }

    /// Performs the operation `verb` (such as drain, promote or remove) on the agent `name`, and waits until the
    /// operation is complete.
    ///
    /// If the connection is lost, the client resends every operation except a removal, because those operations are
    /// idempotent. A resent removal could remove a new agent that has joined under the same name in the meantime.
    ///
    /// # Cancel safety
    /// If the future is dropped, the operation may still be carried out.
    pub async fn operate(&self, name: &str, verb: Verb) -> Result<Operated, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let repeat = Repeat::of_operation(&verb);
        let frame = |id: u64, timeout_ms: u32, _| {
            let (name, verb) = (name.to_owned(), verb.clone());
            Request::Ask(RequestKind::Operate { name, verb, timeout_ms }).encode(id)
        };
        let mut retries = if repeat == Repeat::Safe { Retries::idempotent(deadline) } else { Retries::once(deadline) };
        match self.retry(&mut retries, frame).await.map_err(|error| error.after(retries.effect).advised(repeat))? {
            // An earlier attempt without a response may have made the change.
            Response::Answer(ResponseKind::Operated(done)) => {
                Ok(Operated { changed: done.changed || retries.effect.is_possible(), ..done })
            }
            _ => Err(unexpected("operator")),
        }
    }
}
