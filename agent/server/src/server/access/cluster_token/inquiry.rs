//! Asks the agents at the join addresses whether they belong to a cluster. Both sides prove a cluster token, so the answers
//! can be trusted.

use bytes::Bytes;
use quorate_certs::{ClusterId, ClusterToken, Joiner, Refusal};
use quorate_client::resolver;
use quorate_node::entry::Survey;
use quorate_protocol::limits::shown;
use quorate_protocol::wire::enrol::{INQUIRY, Standing};
use quorate_transport::{DialError, join};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The maximum number of addresses of one name that are asked.
const ADDRESSES_MAX: usize = 64;

/// What one address has answered for one token.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) addr: SocketAddr,
    pub(super) token: ClusterToken,
    pub(super) reply: Reply,
}

#[derive(Debug)]
pub(super) enum Reply {
    Standing(Standing),
    /// An agent has answered, but has not proved the token.
    LacksToken,
    Revoked,
}

/// The results of one round of inquiries.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) all: Vec<Answer>,
    /// Why some address has not answered.
    pub(super) failure: Option<String>,
    /// Why some name has no addresses.
    pub(super) unresolved: Option<String>,
}

impl Answers {
    /// Asks each address of `hosts` with each of `tokens`. Returns when all have answered, or after `timeout`.
    pub(super) async fn collect(hosts: &[String], tokens: &[ClusterToken], timeout: Duration) -> Self {
        Self::collect_except(&[], hosts, tokens, timeout).await
    }

    /// Like [`collect`](Self::collect), but does not ask the `skipped` addresses.
    pub(super) async fn collect_except(
        skipped: &[SocketAddr],
        hosts: &[String],
        tokens: &[ClusterToken],
        timeout: Duration,
    ) -> Self {
        let canonical = |addr: &SocketAddr| (addr.ip().to_canonical(), addr.port());
        let skipped = BTreeSet::from_iter(skipped.iter().map(canonical));
        let (deadline, mut answers) = (Instant::now() + timeout, Self::default());
        let mut lookups: JoinSet<_> = hosts.iter().map(|host| resolve(host.clone(), deadline)).collect();
        let mut inquiries = JoinSet::new();
        let all = async {
            loop {
                tokio::select! {
                    Some(Ok(resolved)) = lookups.join_next() => match resolved {
                        Ok(addrs) => {
                            for addr in addrs.into_iter().filter(|addr| !skipped.contains(&canonical(addr))) {
                                inquiries.extend(tokens.iter().map(|token| ask(addr, token.clone(), timeout)));
                            }
                        }
                        Err(why) => answers.unresolved = Some(why),
                    },
                    Some(Ok(answer)) = inquiries.join_next() => match answer {
                        Ok(answer) => answers.all.push(answer),
                        Err(why) => answers.failure = Some(why),
                    },
                    else => break,
                }
            }
        };
        let _ = timeout_at(deadline, all).await;
        // The lookups end at the deadline too.
        answers.unresolved = lookups.join_all().await.into_iter().find_map(Result::err).or(answers.unresolved);
        answers
    }

    /// Iterates over the answers of agents that belong to a cluster.
    pub(super) fn members(&self) -> impl Iterator<Item = &Answer> {
        self.all.iter().filter(|it| matches!(it.reply, Reply::Standing(Standing::Member { .. })))
    }

    /// Summarises the answers for an agent whose provisional certificate, if any, has the cluster id `own`.
    pub(super) fn survey(&self, own: Option<ClusterId>) -> Survey {
        let own = own.map(ClusterId::to_bytes);
        let has_own_id =
            |it: &Answer| matches!(it.reply, Reply::Standing(Standing::Member { cluster, .. }) if Some(cluster) == own);
        // Only a cluster can have revoked a token.
        let is_revoked = self.all.iter().any(|it| matches!(it.reply, Reply::Revoked));
        Survey {
            has_member: is_revoked || self.members().next().is_some(),
            has_same_cluster_id: self.all.iter().any(has_own_id),
            logs: self.logs().into_iter().map(|(log, _)| log).collect(),
        }
    }

    /// Returns the address of an agent that has answered, but has proved none of the tokens.
    pub(super) fn stranger(&self) -> Option<SocketAddr> {
        let lacks_all = |addr: &SocketAddr| {
            self.all.iter().filter(|it| it.addr == *addr).all(|it| matches!(it.reply, Reply::LacksToken))
        };
        self.all.iter().map(|it| it.addr).find(lacks_all)
    }

    /// Returns the main logs of the agents that have answered, each with the addresses of its agents.
    pub(super) fn logs(&self) -> BTreeSet<([u8; 16], SocketAddr)> {
        let log_of = |it: &Answer| match it.reply {
            Reply::Standing(Standing::Member { log_id, .. }) => Some((log_id?, it.addr)),
            _ => None,
        };
        self.all.iter().filter_map(log_of).collect()
    }
}

async fn resolve(host: String, deadline: Instant) -> Result<Vec<SocketAddr>, String> {
    let found = timeout_at(deadline, resolver::resolve(&host)).await;
    let found = found.map_err(|_| format!("the name servers have not resolved {} yet", shown(&host)))?;
    let found = found.map_err(|error| format!("{} does not resolve: {error}", shown(&host)))?;
    Ok(found.into_iter().take(ADDRESSES_MAX).collect())
}

async fn ask(addr: SocketAddr, token: ClusterToken, timeout: Duration) -> Result<Answer, String> {
    let joiner = Joiner::with_cluster_token(&token);
    let reply = match join::request(addr, &joiner, Bytes::from_static(INQUIRY), timeout).await {
        Ok(frame) => Reply::Standing(Standing::decode(&frame).map_err(|error| format!("{addr}: {error}"))?),
        Err(DialError::TheyRefused { why: Refusal::Revoked, .. }) => Reply::Revoked,
        Err(DialError::NotTrusted { .. } | DialError::TheyRefused { .. }) => Reply::LacksToken,
        Err(error) => {
            let [why, _] = error.what_and_next();
            return Err(why);
        }
    };
    Ok(Answer { addr, token, reply })
}
