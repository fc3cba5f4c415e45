//! Sends commands and queries to a replicated state machine.

use super::error::ClientError;
use super::level::RequiredLevel;
use super::retries::Retries;
use super::session::Expectation;
use super::{Client, unexpected};
use crate::api::{MachineRequest, Protocol, RequestKind};
use crate::codec;
use crate::wire::rpc::{Request, Response};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::Instant;

impl Client {
    /// Applies `command` at most once, and returns the state machine's result. `limits` is the time for one agent and
    /// the deadline.
    ///
    /// The command is retried only while it certainly had no effect. Otherwise the error says that the outcome is unknown.
    pub(crate) async fn submit_once<P: Protocol>(
        &self,
        command: &P::Command,
        limits: (Duration, Instant),
    ) -> Result<Result<P::Output, P::Error>, ClientError> {
        self.call_machine(MachineRequest::command::<P>(command), P::LEVEL, limits, Expectation::Prompt).await
    }

    /// Runs a linearizable query.
    pub(crate) async fn query_machine<P: Protocol>(&self, query: &P::Query) -> Result<P::Response, ClientError> {
        let mut retries = Retries::until(Instant::now() + self.timeout);
        loop {
            let request = MachineRequest::query::<P>(query);
            match self.call_machine(request, P::LEVEL, retries.limits(), Expectation::Prompt).await {
                Ok(response) => return Ok(response),
                Err(error) => retries.after(error).await?,
            }
        }
    }

    /// Runs a query that waits for a change. Returns `None` if there was none within about `timeout`.
    pub(crate) async fn await_machine<P: Protocol>(
        &self,
        query: &P::Query,
        timeout: Duration,
    ) -> Result<Option<P::Response>, ClientError> {
        let limits = (timeout, Instant::now() + timeout);
        match self.call_machine(MachineRequest::query::<P>(query), P::LEVEL, limits, Expectation::Delayed).await {
            Err(error) if error.is_late() => Ok(None),
            result => result.map(Some),
        }
    }

    async fn call_machine<T: DeserializeOwned>(
        &self,
        request: MachineRequest,
        level: u32,
        limits: (Duration, Instant),
        expectation: Expectation,
    ) -> Result<T, ClientError> {
        let needed = RequiredLevel { level: level.into(), what: "serve this request" };
        let frame =
            |id, timeout_ms| Request::Ask(RequestKind::Machine { request: request.clone(), timeout_ms }).encode(id);
        match self.attempt(needed, frame, limits, request.is_query, expectation).await? {
            Response::Machine(body) => codec::decode(&body, "response").map_err(|_| unexpected("command")),
            _ => Err(unexpected("command")),
        }
    }
}
