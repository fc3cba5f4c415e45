//! Sends commands and queries to a replicated state machine.

use super::error::ClientError;
use super::retries::Retries;
use super::session::Expectation;
use super::{Client, unexpected};
use quorate_protocol::access::Resource;
use quorate_protocol::api::allowances::{Allowance, AllowanceProtocol};
use quorate_protocol::api::brokers::BrokerIdProtocol;
use quorate_protocol::api::{Code, CommandProtocol, Failure, MachineRequest, QueryProtocol, RequestKind};
use quorate_protocol::codec;
use quorate_protocol::wire::rpc::{Request, Response};
use std::time::Duration;
use tokio::time::Instant;

impl Client {
    /// Sends `command`, and returns the state machine's result. `retries` must not resend a command that could take
    /// effect twice. Afterwards it has the effect of the failed attempts, which the error does not include.
    pub(super) async fn submit<P: CommandProtocol>(
        &self,
        command: &P::Command,
        retries: &mut Retries,
    ) -> Result<Result<P::Output, P::Error>, ClientError> {
        self.submit_request::<P>(MachineRequest::command::<P>(command), retries).await
    }

    /// Like [`submit`](Self::submit), for a request that the caller has built.
    pub(super) async fn submit_request<P: CommandProtocol>(
        &self,
        request: MachineRequest,
        retries: &mut Retries,
    ) -> Result<Result<P::Output, P::Error>, ClientError> {
        let body = self.call_machine(request, retries).await?;
        P::decode_result(&body).map_err(|_| unexpected("command"))
    }

    /// Returns the Kafka broker ids of `agents`, and assigns those that are missing.
    #[doc(hidden)]
    pub async fn assign_broker_ids(&self, agents: Vec<String>) -> Result<Vec<i32>, ClientError> {
        let mut retries = Retries::idempotent(Instant::now() + self.timeout);
        let Ok(ids) = self.submit::<BrokerIdProtocol>(&agents, &mut retries).await?;
        Ok(ids)
    }

    /// Returns what this client may write to its log. A name counts towards the first allowance that covers it.
    #[doc(hidden)]
    pub async fn allowances(&self, kind: Resource, store: &str) -> Result<Vec<Allowance>, ClientError> {
        let of_team = match self.query_machine::<AllowanceProtocol>(&(kind, store.into())).await {
            // The response is too large. The writes themselves are still validated.
            Err(ClientError::Failed(Failure { code: Code::Invalid, .. })) => None,
            result => result?,
        };
        Ok(of_team.map_or_else(|| vec![Allowance { prefixes: vec![String::new()], free: i64::MAX }], Vec::from))
    }

    /// Runs a linearizable query.
    #[doc(hidden)]
    pub async fn query_machine<P: QueryProtocol>(&self, query: &P::Query) -> Result<P::Response, ClientError> {
        let mut retries = Retries::read(Instant::now() + self.timeout).with_short_attempts();
        self.send_query::<P>(query, &mut retries).await
    }

    /// Runs a query that may wait behind thousands of others. Its delay is no reason to reconnect, which would fail them all.
    #[doc(hidden)]
    pub async fn query_machine_in_bulk<P: QueryProtocol>(&self, query: &P::Query) -> Result<P::Response, ClientError> {
        let mut retries = Retries::read(Instant::now() + self.timeout).expecting(Expectation::Delayed);
        self.send_query::<P>(query, &mut retries).await
    }

    /// Runs a query that waits for a change. Returns `None` if there was none within about `timeout`.
    pub(crate) async fn await_machine<P: QueryProtocol>(
        &self,
        query: &P::Query,
        timeout: Duration,
    ) -> Result<Option<P::Response>, ClientError> {
        let mut retries =
            Retries::read(Instant::now() + timeout).with_attempt_timeout(timeout).expecting(Expectation::Delayed);
        match self.send_query::<P>(query, &mut retries).await {
            Err(error) if error.is_late() => Ok(None),
            result => result.map(Some),
        }
    }

    async fn send_query<P: QueryProtocol>(
        &self,
        query: &P::Query,
        retries: &mut Retries,
    ) -> Result<P::Response, ClientError> {
        let body = self.call_machine(MachineRequest::query::<P>(query), retries).await?;
        codec::decode(&body, "response").map_err(|_| unexpected("command"))
    }

    /// Sends a command or query, and returns the encoded response.
    async fn call_machine(&self, request: MachineRequest, retries: &mut Retries) -> Result<bytes::Bytes, ClientError> {
        let frame =
            |id, timeout_ms, _| Request::Ask(RequestKind::Machine { request: request.clone(), timeout_ms }).encode(id);
        match self.retry(retries, frame).await? {
            Response::Machine(body) => Ok(body),
            _ => Err(unexpected("command")),
        }
    }
}
