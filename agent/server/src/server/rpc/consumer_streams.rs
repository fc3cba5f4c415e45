//! Finds the stream that a consumer reads. Most requests about a consumer do not name it, but a team must be allowed to
//! read it.

use super::context::Context;
use super::lists::consumers_from;
use crate::server::access::rights::{Namespace, Rights};
use quorate_node::machine::consumers::CONSUMERS_MAX;
use quorate_protocol::api::{Effect, Failure};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of consumers that an owner's first commit looks up. A client that reconnects with thousands of consumers
/// could not renew them in time with one request for each.
const PREFETCHED_CONSUMERS: usize = 32;

/// What a consumer reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConsumerSource {
    /// The consumer does not exist.
    Absent,
    AllRecords,
    Stream(String),
}

/// The streams of consumers by fencing token, so that only an owner's first commit costs a request to the leader.
///
/// An entry never becomes stale: a log issues each token once, and the stream of a consumer does not change.
#[derive(Debug, Default)]
pub(super) struct ConsumerStreams(BTreeMap<u64, String>);

impl ConsumerStreams {
    /// Returns what the consumer `name` reads. `token` is the one that the request presents, if any. If that belongs to
    /// another consumer, the result does too, and the leader refuses the request.
    pub(super) async fn look_up(
        &mut self,
        context: &Context,
        rights: &Rights,
        (name, token): (&str, Option<u64>),
        timeout: Duration,
    ) -> Result<ConsumerSource, Failure> {
        if let Some(stream) = token.and_then(|token| self.0.get(&token)) {
            return Ok(ConsumerSource::Stream(stream.clone()));
        }
        let limit = if token.is_some() { PREFETCHED_CONSUMERS } else { 1 };
        let page = consumers_from(context, name.into(), limit, timeout).await;
        let page = page.map_err(|failure| Failure { effect: Effect::NotApplied, ..failure })?;
        let source = match page.first().filter(|consumer| consumer.name == name) {
            Some(consumer) => consumer.stream.clone().map_or(ConsumerSource::AllRecords, ConsumerSource::Stream),
            None => ConsumerSource::Absent,
        };
        if self.0.len() >= CONSUMERS_MAX {
            self.0.clear();
        }
        // After a restore, all consumers have the token zero.
        let own = page.into_iter().filter(|it| it.token > 0 && rights.can_read(Namespace::Consumers, &it.name));
        self.0.extend(own.filter_map(|consumer| Some((consumer.token, consumer.stream?))));
        Ok(source)
    }
}
