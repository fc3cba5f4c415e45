//! What operators ask for: who leaves, leads and votes, tags, and the settings of the autopilot.
//!
//! It never repeats what might be done twice.

use super::error::ClientError;
use super::{Client, RETRY_PAUSE, RETRY_PAUSE_MAX, is_no_verdict, unexpected};
use crate::api::{
    Answer, Ask, AutopilotAnswer, AutopilotAsk, AutopilotExplained, AutopilotState, Code, Effect, Failure, Operated,
    TagsChange, TagsOf, Transferred, Verb,
};
use crate::wire::rpc::{Request, Response};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The least time that is worth a retry. Agents answer up to half a second early when a request times out.
const RETRY_TIME_MIN: Duration = Duration::from_secs(1);

impl Client {
    /// The highest feature level that the connected agent supports, from its handshake. `None` without a connection.
    #[cfg(feature = "cli")]
    pub(crate) async fn supported_level(&self) -> Option<u64> {
        self.shared.session.lock().await.as_ref().map(|session| session.level())
    }

    /// Makes the answering agent leave the cluster for good. Use a pinned client: which agent answers matters here.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agent may still leave.
    pub async fn leave(&self) -> Result<(), ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame = |id: u64, timeout_ms: u32| Request::Ask(Ask::Leave { timeout_ms }).encode(id);
        match self.request(frame, deadline, false).await? {
            Response::Answer(Answer::Removed) => Ok(()),
            _ => Err(unexpected("leave")),
        }
    }

    /// Hands leadership over to the agent of that name, or to the most caught-up healthy voter.
    ///
    /// # Cancel safety
    /// If the future is dropped, leadership may still be transferred.
    pub async fn transfer(&self, to: Option<&str>) -> Result<Transferred, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame =
            |id: u64, timeout_ms: u32| Request::Ask(Ask::Transfer { to: to.map(str::to_owned), timeout_ms }).encode(id);
        match self.request(frame, deadline, false).await? {
            Response::Answer(Answer::Transferred(transferred)) => Ok(transferred),
            _ => Err(unexpected("transfer")),
        }
    }

    /// The settings of the autopilot, key and value of each, after these were set for the whole cluster.
    ///
    /// # Cancel safety
    /// If the future is dropped, the settings may still be changed.
    pub async fn autopilot_config(&self, set: Vec<(String, String)>) -> Result<Vec<(String, String)>, ClientError> {
        match self.autopilot(AutopilotAsk::Config { set }).await? {
            AutopilotAnswer::Config { settings } => Ok(settings),
            _ => Err(unexpected("autopilot config")),
        }
    }

    /// What the autopilot of the leader sees and wants.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn autopilot_state(&self) -> Result<AutopilotState, ClientError> {
        match self.autopilot(AutopilotAsk::State).await? {
            AutopilotAnswer::State(state) => Ok(state),
            _ => Err(unexpected("autopilot state")),
        }
    }

    /// Why the agent of that name has the role that it has.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn autopilot_explain(&self, name: &str) -> Result<AutopilotExplained, ClientError> {
        match self.autopilot(AutopilotAsk::Explain { name: name.to_owned() }).await? {
            AutopilotAnswer::Explained(explained) => Ok(explained),
            _ => Err(unexpected("autopilot explain")),
        }
    }

    async fn autopilot(&self, ask: AutopilotAsk) -> Result<AutopilotAnswer, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame = |id: u64, timeout_ms: u32| Request::Ask(Ask::Autopilot { ask: ask.clone(), timeout_ms }).encode(id);
        match self.request_across_leaders(frame, deadline).await? {
            Response::Answer(Answer::Autopilot(answer)) => Ok(*answer),
            _ => Err(unexpected("autopilot")),
        }
    }

    /// Sends an idempotent request, and sends it again if the leader is lost before it answers.
    async fn request_across_leaders(
        &self,
        frame: impl Fn(u64, u32) -> Vec<Bytes> + Copy,
        deadline: Instant,
    ) -> Result<Response, ClientError> {
        let mut unknown = None;
        loop {
            match self.request(frame, deadline, false).await {
                Err(error @ ClientError::Failed(Failure { code: Code::NoQuorum, effect: Effect::Unknown, .. }))
                    if Instant::now() + RETRY_TIME_MIN < deadline =>
                {
                    unknown = Some(error);
                    sleep(RETRY_PAUSE).await;
                }
                // The earlier attempt may have been applied, whatever became of this one.
                Err(error) if is_no_verdict(&error) && error.is_safe_to_repeat() => {
                    return Err(unknown.unwrap_or(error));
                }
                result => return result,
            }
        }
    }

    /// Drops the failed agent of that name for good: all nodes that were ever forgotten under it. Its certificate stays
    /// valid: it may join again as a new node.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agent may still be forgotten.
    pub async fn forget(&self, name: &str) -> Result<Vec<u64>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame =
            |id: u64, timeout_ms: u32| Request::Ask(Ask::Forget { name: name.to_owned(), timeout_ms }).encode(id);
        match self.request_across_leaders(frame, deadline).await? {
            Response::Answer(Answer::Forgotten { nodes, .. }) => Ok(nodes),
            _ => Err(unexpected("forget")),
        }
    }

    /// The tags of the agent of that name, or of the answering one, after this change. Changed tags are saved for the next
    /// start of that agent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the tags may still be changed.
    pub async fn tags(&self, name: Option<&str>, change: &TagsChange) -> Result<TagsOf, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let frame = |id: u64, timeout_ms: u32| {
            let (name, change) = (name.map(str::to_owned), change.clone());
            Request::Ask(Ask::Tags { name, change, timeout_ms }).encode(id)
        };
        match self.request(frame, deadline, change.is_empty()).await? {
            Response::Answer(Answer::Tags(tags)) => Ok(tags),
            _ => Err(unexpected("tags")),
        }
    }

    /// Does something with the agent of that name, and answers when that is done. A connection that is lost costs nothing:
    /// what is asked again is done once. Only a removal is not asked again, for the name may be another disk's by then.
    ///
    /// # Cancel safety
    /// If the future is dropped, the operation may still be carried out.
    pub async fn operate(&self, name: &str, verb: Verb) -> Result<Operated, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let again = !matches!(verb, Verb::Remove { .. });
        let frame = |id: u64, timeout_ms: u32| {
            let (name, verb) = (name.to_owned(), verb.clone());
            Request::Ask(Ask::Operate { name, verb, timeout_ms }).encode(id)
        };
        let mut unknown = None;
        loop {
            match self.request(frame, deadline, false).await {
                Ok(Response::Answer(Answer::Operated(done))) => {
                    // What a lost answer told of was done for this very call.
                    return Ok(Operated { changed: done.changed || unknown.is_some(), ..done });
                }
                Ok(_) => return Err(unexpected("operator")),
                Err(error @ ClientError::Unknown { .. }) if again && Instant::now() + RETRY_PAUSE_MAX < deadline => {
                    unknown = Some(error);
                    sleep(RETRY_PAUSE_MAX).await;
                }
                // Nothing was done now; of the time before nobody can say.
                Err(error) if unknown.is_some() && is_no_verdict(&error) => {
                    return Err(unknown.unwrap_or_else(|| unexpected("operator")));
                }
                Err(error) => return Err(error),
            }
        }
    }
}
