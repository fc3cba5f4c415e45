//! The agent's start time, and counters since then. The counters are only reported and affect no decision.

use quorate_protocol::api::{Appended, Counts, Effect, Failure, KeyMetrics};
use quorate_protocol::append_options::is_resent_singly;
use quorate_protocol::events::{Event, MemberChange};
use quorate_protocol::kv::request::{Body, Outcome};
use quorate_raft::Mono;

/// The agent's metrics counters and start time.
#[derive(Debug)]
pub(crate) struct Counters {
    started_at: Mono,
    counts: Counts,
    pub(crate) keys: KeyMetrics,
}

impl Counters {
    pub(crate) fn new(now: Mono) -> Self {
        Self { started_at: now, counts: Counts::default(), keys: KeyMetrics::default() }
    }

    /// Counts the outcome of a client's request, which consists of this many `appends`.
    pub(crate) fn append(&mut self, result: &Result<Appended, Failure>, appends: u32) {
        let counts = &mut self.counts;
        *match result {
            Ok(_) => &mut counts.appends_acked,
            Err(failure) if is_resent_singly(failure, appends) => return,
            Err(failure) if failure.effect == Effect::Unknown => &mut counts.appends_unknown,
            Err(_) => &mut counts.appends_refused,
        } += u64::from(appends);
    }

    /// Counts a response to a request for keys.
    pub(crate) fn key_response(&mut self, body: &Body) {
        let keys = &mut self.keys;
        match body {
            Body::Value(_) | Body::Page(_) => keys.reads += 1,
            Body::Outcome(Outcome::Written { .. } | Outcome::Results { .. })
            | Body::StoredAt(_)
            | Body::Repeated(_) => keys.writes_acked += 1,
            Body::Outcome(Outcome::Conflict { .. }) => keys.writes_conflicting += 1,
            Body::Outcome(Outcome::Refused(_)) | Body::Forgotten | Body::IdReused => keys.writes_refused += 1,
            Body::Usage(_) | Body::TooLarge { .. } => {}
        }
    }

    /// Counts a write of keys that has failed.
    pub(crate) fn key_write_failed(&mut self, failure: &Failure) {
        match failure.effect {
            Effect::Unknown => self.keys.writes_unknown += 1,
            _ => self.keys.writes_refused += 1,
        }
    }

    pub(crate) fn count_event(&mut self, event: &Event) {
        let counts = &mut self.counts;
        match event {
            Event::LeaderChanged { .. } => counts.leader_changes += 1,
            Event::Member { change: MemberChange::Failed, .. } => counts.failures += 1,
            Event::User(_) => counts.events += 1,
            _ => {}
        }
    }

    /// Counts a new leader of a shard, for which there is no event.
    pub(crate) fn leader_changed(&mut self) {
        self.counts.leader_changes += 1;
    }

    pub(crate) fn started_at(&self) -> Mono {
        self.started_at
    }

    pub(crate) fn suspected(&mut self) {
        self.counts.suspicions += 1;
    }

    pub(crate) fn all(&self, now: Mono) -> Counts {
        let up_ms = u64::try_from(now.since(self.started_at).as_millis()).unwrap_or(u64::MAX);
        Counts { up_ms, ..self.counts.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::failures::not_applied;
    use quorate_protocol::api::Code;

    #[test]
    fn merged_appends_are_refused_as_often_as_single_ones() {
        for (code, appends, refused) in [(Code::NoSpace, 1, 1), (Code::NoSpace, 5, 0), (Code::Busy, 5, 5)] {
            let mut counters = Counters::new(Mono(0));
            counters.append(&Err(not_applied(code, "", "")), appends);
            assert_eq!(counters.counts.appends_refused, refused, "{code:?}, {appends}");
        }
    }
}
