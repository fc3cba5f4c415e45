//! Warns when a Kafka Streams application runs in a cluster whose Kafka topics are streams.
//!
//! Every name exists in such a cluster, so the library does not create its internal topics. These then have one
//! partition, are not compacted, and lack the producer's timestamps, which gives wrong windows without an error. The
//! application is not refused, because one without windows can work.

use super::codec::request::Join;
use super::names::look_up;
use crate::gateway::caller::Caller;

/// The name of the partition assignor of Kafka Streams.
const ASSIGNOR: &str = "stream";

pub(super) const WARNING: &str = "its internal topics will not be compacted or keep their timestamps, so windows give \
    wrong results; run `quorate kafka config --set topics=own`, and restart it with a new application.id";

/// Returns whether `join` is from Kafka Streams, and the cluster is known to have the setting `topics=streams`.
pub(super) async fn lacks_own_topics(caller: &Caller, join: &Join) -> bool {
    join.protocols.iter().any(|(assignor, _)| assignor == ASSIGNOR)
        && Box::pin(look_up(caller, &[])).await.is_ok_and(|lookup| !lookup.settings.has_own_topics())
}
