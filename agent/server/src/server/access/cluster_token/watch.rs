//! Repeats the inquiry at the join addresses while an agent runs, and rereads its file of tokens.
//!
//! An agent that waits to found a cluster thereby learns that it must join one instead, or use another token. A member learns that its token has
//! founded a second cluster.

use super::inquiry::Answers;
use crate::config::Config;
use crate::config::token::TokenSource;
use crate::server::access::{signer, situation};
use quorate_certs::ClusterId;
use quorate_node::entry::{Step, Survey};
use quorate_node::node::{Input, SigningInput};
use quorate_primitives::Backoff;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::Problem;
use quorate_protocol::log;
use quorate_transport::Endpoint;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The shortest and the longest interval between two inquiries of an agent that waits to found a cluster. Each may take
/// that long, so slow links answer in the end.
const FOUNDING_INTERVALS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
const MEMBER_INTERVAL: Duration = Duration::from_secs(15);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(4);
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// A join address at which an agent of another log has proved this agent's token. Clones share it.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct TokenFindings(Arc<Mutex<Option<SocketAddr>>>);

impl TokenFindings {
    pub(in crate::server) fn problem(&self) -> Option<Problem> {
        let addr = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        let text = format!(
            "the agent at the join address {addr} has the same token, but belongs to another cluster with its own log, so new machines wait instead of joining either"
        );
        Some(Problem { code: Some(Cause::TwoHistories.code()), text })
    }
}

/// The background work of an agent that was given a token.
pub(in crate::server) struct Watch {
    pub(in crate::server) data: PathBuf,
    pub(in crate::server) cluster: ClusterId,
    pub(in crate::server) config: Config,
    pub(in crate::server) inputs: mpsc::UnboundedSender<Input>,
    pub(in crate::server) tokens: Arc<TokenSource>,
    pub(in crate::server) endpoint: Endpoint,
    pub(in crate::server) is_founding: bool,
    pub(in crate::server) log_id: watch::Receiver<Option<[u8; 16]>>,
    pub(in crate::server) findings: TokenFindings,
}

impl Watch {
    /// Returns only if the agent must stop and enter again, with the answers that it has last received.
    pub(in crate::server) async fn run(self) -> Survey {
        tokio::select! {
            never = self.refresh_tokens() => never,
            survey = self.inquire() => survey,
        }
    }

    async fn refresh_tokens(&self) -> ! {
        let mut last_error = None;
        loop {
            sleep(REFRESH_INTERVAL).await;
            let tokens = Arc::clone(&self.tokens);
            let result = tokio::task::spawn_blocking(move || tokens.refresh()).await;
            let error = result.ok().and_then(Result::err).filter(|_| !self.tokens.cluster_tokens().is_empty());
            let error = error.map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                log::warn!("{error}; the agent keeps its earlier tokens");
            }
            last_error = error;
            if self.is_founding {
                let tokens = signer::cluster_tokens(&self.tokens.cluster_tokens());
                let _ = self.inputs.send(Input::Signing(SigningInput::ClusterTokens(tokens)));
            }
        }
    }

    async fn inquire(&self) -> Survey {
        let (mut intervals, mut has_warned) = (FOUNDING_INTERVALS, false);
        while self.is_founding && self.log_id.borrow().is_none() {
            let interval = intervals.advance();
            let next = Instant::now() + interval;
            let answers = Answers::collect(&self.config.join, &self.tokens.own_cluster_tokens(), interval).await;
            // The directory is read after the answers have arrived, so it has the vote for any log that they name.
            let survey = answers.survey(Some(self.cluster));
            let step = situation::observe(&self.config, &self.data, &self.tokens, Some(survey.clone())).next_step();
            if self.log_id.borrow().is_none() && !matches!(step, Step::Run(_)) {
                if step == Step::RecordMeeting {
                    log::info!("a join address belongs to a cluster, so this agent joins it instead of founding one");
                } else {
                    log::info!("the token or the clock has changed, so this agent begins its founding again");
                }
                return survey;
            }
            if let Some(addr) = answers.stranger().filter(|_| !has_warned) {
                has_warned = true;
                log::warn!(
                    "the agent at the join address {addr} does not have this token, and may belong to a cluster, so this agent founds none; give both the same token, or correct --join"
                );
            }
            sleep_until(next).await;
        }
        loop {
            // The first wait lets the agent connect to its peers.
            sleep(MEMBER_INTERVAL).await;
            // Only the few agents with the log ask, so a large fleet adds no load.
            let own = *self.log_id.borrow();
            if let Some(own) = own {
                // A connected member has this log, and would log a refusal if it does not have the token.
                let peers = self.endpoint.peers().into_iter().flat_map(|it| [Some(it.remote), it.advertised]);
                let (peers, tokens) = (Vec::from_iter(peers.flatten()), self.tokens.own_cluster_tokens());
                let answers = Answers::collect_except(&peers, &self.config.join, &tokens, MEMBER_TIMEOUT).await;
                let other = answers.logs().into_iter().find(|(log, _)| *log != own).map(|(_, addr)| addr);
                *self.findings.0.lock().unwrap_or_else(PoisonError::into_inner) = other;
            }
        }
    }
}
