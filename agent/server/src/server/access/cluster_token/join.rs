//! Exchanges a cluster token for a certificate, at the join addresses that have proved the token.

use super::inquiry::{Answer, Answers, Reply};
use crate::config::token::TokenSource;
use crate::server::access::identity_files::{ATTEMPT_TIMEOUT, block_on, enrol_agent, failure};
use crate::server::data_dir::DataDir;
use crate::server::data_dir::archive::JOINING;
use crate::server::error::Error;
use quorate_certs::{AgentName, ClusterToken, Identity, IdentityDir, Joiner};
use quorate_client::client::enrol::{EnrolError, Enrolment};
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::wire::enrol::Applicant;
use std::sync::Arc;
use std::time::Duration;

/// How long a joining agent waits for the answers of all join addresses, to see whether they agree.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Handshakes between regions, or with a busy agent, can take longer than that.
const SLOW_INQUIRY_TIMEOUT: Duration = Duration::from_secs(4);

/// Makes one attempt to get the first certificate of the agent in `dir`.
pub(in crate::server) fn join(
    dir: &DataDir,
    hosts: &[String],
    name: &AgentName,
    tokens: &TokenSource,
) -> Result<(), Error> {
    let result = enrol_agent(dir, name, |identity, applicant| {
        block_on(enrol(identity, hosts, name, Some(applicant), &tokens.own_cluster_tokens()))?
    });
    result.map_err(|error| match error {
        Error::Enrolment { what, next, is_temporary: true } if dir.path().join(JOINING).exists() => {
            let next = format!(
                "{next}; this agent has met its cluster, so it founds no other unless it starts with an empty --data"
            );
            Error::Enrolment { what, next, is_temporary: true }
        }
        other => other,
    })
}

/// Makes one attempt to get a certificate for the agent `name` into `dir`, with the first of `tokens` that the cluster
/// accepts.
pub(in crate::server) async fn enrol(
    dir: Arc<IdentityDir>,
    hosts: &[String],
    name: &AgentName,
    applicant: Option<Applicant>,
    tokens: &[ClusterToken],
) -> Result<Identity, Error> {
    let mut answers = Answers::collect(hosts, tokens, INQUIRY_TIMEOUT).await;
    if answers.all.is_empty() {
        answers = Answers::collect(hosts, tokens, SLOW_INQUIRY_TIMEOUT).await;
    }
    let logs = answers.logs();
    if let Some(((_, a), (_, b))) = logs.first().zip(logs.last()).filter(|(a, b)| a.0 != b.0) {
        let what = format!("the agents at {a} and {b} have this token, but belong to two clusters");
        return Err(waiting(what, "stop the agents of the wrong one, or correct --join"));
    }
    let mut error = why_no_member(&answers);
    for token in tokens {
        let holders = answers.members().filter(|it| it.token.key_hash() == token.key_hash());
        let addrs: Vec<String> = holders.map(|it| it.addr.to_string()).collect();
        if addrs.is_empty() {
            continue;
        }
        let (joiner, agent_name) = (Joiner::with_cluster_token(token), Some(name.to_string()));
        let enrolment = Enrolment { dir: Arc::clone(&dir), joiner, agent_name, applicant, addrs: &addrs };
        error = match enrolment.join(ATTEMPT_TIMEOUT).await {
            Err(EnrolError::Failed(Failure { code: Code::NotAuthorised, what, .. })) => {
                waiting(what, "add the token on a member: `quorate token add --token-file FILE`")
            }
            result => return result.map_err(|error| failure("cannot join", error)),
        };
    }
    Err(error)
}

/// Explains why no agent of a cluster has proved one of the tokens.
fn why_no_member(answers: &Answers) -> Error {
    let with = |selects: fn(&Reply) -> bool| answers.all.iter().find(|it| selects(&it.reply));
    if let Some(Answer { addr, .. }) = with(|reply| matches!(reply, Reply::Revoked)) {
        let what = format!("cannot join: the agent at {addr} refuses the token (it was revoked)");
        let next = "give this machine the token that has replaced it".into();
        Error::Enrolment { what, next, is_temporary: false }
    } else if with(|reply| matches!(reply, Reply::Standing(_))).is_some() {
        waiting("the cluster is not founded yet".into(), "start its first agents, with --expect")
    } else if let Some(Answer { addr, .. }) = answers.all.first() {
        let what = format!("no agent at a join address has this token, although one answers at {addr}");
        waiting(what, "check --join, and add the token to the --token-file of the servers")
    } else if let Some(why) = &answers.unresolved {
        waiting(why.clone(), "check the name, and the name servers of this machine")
    } else {
        let why = answers.failure.as_deref().unwrap_or("no response in time");
        waiting(
            format!("no agent answers ({why})"),
            "check the address, that the agent runs, and that firewalls allow UDP",
        )
    }
}

fn waiting(what: String, next: &str) -> Error {
    Error::Enrolment { what: format!("cannot join: {what}"), next: next.into(), is_temporary: true }
}
