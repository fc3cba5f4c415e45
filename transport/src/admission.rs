//! Admission control for incoming handshakes: limits their concurrency and rate, globally and per source. Per-source
//! limits apply only to validated addresses, because otherwise an attacker could lock out a victim by spoofing its
//! address.
//!
//! | source | concurrent handshakes | new handshakes per second |
//! |---|---|---|
//! | unvalidated addresses | a quarter of the total, then Retry | a few, then Retry |
//! | one validated address | a quarter of the total | per-source rate |
//! | all validated addresses without a known agent | seven eighths of the total | shared rate |
//! | one validated address of a known agent | a quarter of the total, including the reserved eighth | per-source rate |

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_primitives::TokenBucket;
use tokio::time::Instant;

use crate::lock::lock;
use crate::source_prefix::SourcePrefix;
use crate::{Code, Limits, Refused};

/// One source address may use at most `1 / SHARE_DIVISOR` of the slots for concurrent handshakes. The same fraction is
/// also a load threshold: once all sources together use that many slots, new peers must first validate their address
/// with a QUIC Retry.
const SHARE_DIVISOR: usize = 4;
/// `1 / RESERVED_DIVISOR` of the handshake slots is reserved for addresses of known agents.
const RESERVED_DIVISOR: usize = 8;
/// Maximum rate at which handshakes are accepted without address validation. Skipping the validation saves a round trip
/// when the agent is not under load.
const UNVALIDATED_PER_SECOND: u32 = 16;
const UNVALIDATED_BURST: u32 = 64;
/// Burst size of each handshake rate limit, as a multiple of its rate per second.
const BURST_SECONDS: u32 = 4;
/// Maximum number of source addresses whose handshakes are tracked. The table normally stays smaller: in the time that
/// an idle entry takes to expire, the rate limit shared by all sources admits fewer new sources than this.
const SOURCES_MAX: usize = 8_192;

/// An incoming connection attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionAttempt {
    pub(crate) source: SourcePrefix,
    /// Whether the peer has proven that it receives packets at its address (QUIC address validation).
    pub(crate) validated: bool,
    /// Whether the address belongs to a known agent.
    pub(crate) known_agent: bool,
}

/// The decision about an incoming connection attempt.
#[derive(Debug)]
pub(crate) enum AdmissionDecision {
    /// Start the handshake.
    Accept(HandshakePermit),
    /// Send a QUIC Retry, so that the peer validates its address first.
    Retry,
    /// Refuse the attempt because a limit was reached.
    Refuse(Refused),
}

/// Tracks incoming handshakes and enforces their concurrency and rate limits. Clones share state.
#[derive(Debug, Clone)]
pub(crate) struct Admission(Arc<Mutex<AdmissionState>>);

#[derive(Debug)]
struct AdmissionState {
    slots_max: usize,
    per_second: u32,
    active: usize,
    sources: BTreeMap<SourcePrefix, SourceState>,
    unknown_rate: TokenBucket<Instant>,
    unvalidated_rate: TokenBucket<Instant>,
}

/// The active handshake count and rate limiter of one source.
#[derive(Debug)]
struct SourceState {
    active: usize,
    rate: TokenBucket<Instant>,
}

/// Permit for one incoming handshake. The handshake counts against the limits until the permit is dropped.
#[derive(Debug)]
pub(crate) struct HandshakePermit {
    admission: Admission,
    validated_source: Option<SourcePrefix>,
}

impl Admission {
    pub(crate) fn new(limits: &Limits) -> Self {
        let (now, all) = (Instant::now(), limits.handshakes_per_second);
        Self(Arc::new(Mutex::new(AdmissionState {
            slots_max: limits.handshakes_max,
            per_second: limits.handshakes_per_address_per_second,
            active: 0,
            sources: BTreeMap::new(),
            unknown_rate: TokenBucket::new(all, all.saturating_mul(BURST_SECONDS), now),
            unvalidated_rate: TokenBucket::new(UNVALIDATED_PER_SECOND, UNVALIDATED_BURST, now),
        })))
    }

    /// Decides whether to accept, retry or refuse a connection attempt.
    pub(crate) fn admit(&self, now: Instant, attempt: ConnectionAttempt) -> AdmissionDecision {
        match lock(&self.0).admit(now, attempt) {
            Ok(true) => AdmissionDecision::Accept(HandshakePermit {
                admission: self.clone(),
                validated_source: attempt.validated.then_some(attempt.source),
            }),
            Ok(false) => AdmissionDecision::Retry,
            Err(why) => AdmissionDecision::Refuse(Refused::new(Code::Busy, why)),
        }
    }

    /// Returns the number of handshakes in progress.
    pub(crate) fn active(&self) -> usize {
        lock(&self.0).active
    }

    /// Returns the number of tracked sources.
    pub(crate) fn sources(&self) -> usize {
        lock(&self.0).sources.len()
    }
}

impl AdmissionState {
    fn share(&self) -> usize {
        (self.slots_max / SHARE_DIVISOR).max(1)
    }

    /// Takes a handshake slot and returns `Ok(true)`, or returns `Ok(false)` if the peer must validate its address
    /// first.
    fn admit(&mut self, now: Instant, attempt: ConnectionAttempt) -> Result<bool, &'static str> {
        if !attempt.validated {
            if self.active >= self.share() || !self.unvalidated_rate.take(now) {
                return Ok(false);
            }
            self.active += 1;
            return Ok(true);
        }
        let reserved = if attempt.known_agent { 0 } else { self.slots_max / RESERVED_DIVISOR };
        if self.active + reserved >= self.slots_max {
            return Err("too many handshakes at once, try again in 1 s");
        }
        self.acquire_for_source(now, attempt.source)?;
        let within_rate = self.sources.get_mut(&attempt.source).is_none_or(|within_rate| within_rate.rate.take(now));
        if !within_rate {
            self.release_for_source(now, attempt.source);
            return Err("too many handshakes per second from this address, try again in 1 s");
        }
        if !attempt.known_agent && !self.unknown_rate.take(now) {
            self.release_for_source(now, attempt.source);
            return Err("too many handshakes per second, try again in 1 s");
        }
        self.active += 1;
        Ok(true)
    }

    /// Counts one more concurrent handshake against `source`. Fails if the source already uses its whole share of the
    /// handshake slots.
    fn acquire_for_source(&mut self, now: Instant, source: SourcePrefix) -> Result<(), &'static str> {
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&source) {
            self.sources.retain(|_, source_state| source_state.active > 0 || !source_state.rate.is_full(now));
            if self.sources.len() >= SOURCES_MAX {
                return Err("too many client addresses at once, try again in 1 s");
            }
        }
        let (share, rate) = (self.share(), self.per_second);
        let fresh = || SourceState { active: 0, rate: TokenBucket::new(rate, rate.saturating_mul(BURST_SECONDS), now) };
        let source_state = self.sources.entry(source).or_insert_with(fresh);
        if source_state.active >= share {
            return Err("too many handshakes at once from this address, try again in 1 s");
        }
        source_state.active += 1;
        Ok(())
    }

    fn release_for_source(&mut self, now: Instant, source: SourcePrefix) {
        if let Some(source_state) = self.sources.get_mut(&source) {
            source_state.active -= 1;
            if source_state.active == 0 && source_state.rate.is_full(now) {
                self.sources.remove(&source);
            }
        }
    }
}

impl HandshakePermit {
    /// Counts the handshake against `source`, after the TLS handshake has validated the address.
    pub(crate) fn mark_validated(&mut self, now: Instant, source: SourcePrefix) -> Result<(), Refused> {
        if self.validated_source.is_none() {
            lock(&self.admission.0).acquire_for_source(now, source).map_err(|why| Refused::new(Code::Busy, why))?;
            self.validated_source = Some(source);
        }
        Ok(())
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut state = lock(&self.admission.0);
        state.active -= 1;
        if let Some(source) = self.validated_source {
            state.release_for_source(Instant::now(), source);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;

    fn attempt(text: &str, validated: bool, known_agent: bool) -> ConnectionAttempt {
        ConnectionAttempt { source: SourcePrefix::of(format!("{text}:1").parse().unwrap()), validated, known_agent }
    }

    fn admission() -> Admission {
        Admission::new(&Limits::default())
    }

    fn slot(entry: AdmissionDecision) -> Option<HandshakePermit> {
        match entry {
            AdmissionDecision::Accept(slot) => Some(slot),
            _ => None,
        }
    }

    /// A source address that floods the agent gets only a quarter of the handshake slots, and another source is still
    /// admitted.
    #[test]
    fn single_source_cannot_take_all_handshake_slots() {
        let (admission, now) = (admission(), Instant::now());
        let flood: Vec<_> =
            (0..500).filter_map(|_| slot(admission.admit(now, attempt("192.0.2.1", true, false)))).collect();
        assert_eq!(flood.len(), Limits::default().handshakes_max / SHARE_DIVISOR);
        assert!(slot(admission.admit(now, attempt("192.0.2.2", true, false))).is_some());
        drop(flood);
        assert_eq!(admission.active(), 0);
        assert!(slot(admission.admit(now, attempt("192.0.2.1", true, false))).is_some());
    }

    /// A known agent is admitted no matter how many handshake slots unknown sources try to occupy.
    #[test]
    fn handshake_slots_are_reserved_for_known_agents() {
        let (admission, now) = (admission(), Instant::now());
        let flood: Vec<_> = (0..100_u8)
            .flat_map(|host| (0..4).map(move |_| attempt(&format!("192.0.2.{host}"), true, false)))
            .filter_map(|attempt| slot(admission.admit(now, attempt)))
            .collect();
        assert_eq!(flood.len(), Limits::default().handshakes_max * (RESERVED_DIVISOR - 1) / RESERVED_DIVISOR);
        assert_matches!(admission.admit(now, attempt("198.51.100.1", true, false)), AdmissionDecision::Refuse(_));
        assert!(slot(admission.admit(now, attempt("198.51.100.1", true, true))).is_some());
    }

    /// Connection attempts with a spoofed address take at most a quarter of the handshake slots. The rest get a QUIC
    /// Retry, never a refusal, and none count against the address's real owner.
    #[test]
    fn spoofed_attempts_do_not_count_against_real_address_owner() {
        let (admission, now) = (admission(), Instant::now());
        let forged: Vec<_> = (0..500).map(|_| admission.admit(now, attempt("192.0.2.1", false, true))).collect();
        assert!(!forged.iter().any(|entry| matches!(entry, AdmissionDecision::Refuse(_))));
        assert_eq!(admission.active(), Limits::default().handshakes_max / SHARE_DIVISOR);
        assert!(slot(admission.admit(now, attempt("192.0.2.1", true, true))).is_some());
    }

    /// Handshakes that finish immediately are still rate-limited, for every kind of source.
    #[test]
    fn short_handshakes_are_rate_limited() {
        let (admission, start) = (admission(), Instant::now());
        let limits = Limits::default();
        let quick =
            |now, from: ConnectionAttempt| (0..20_000).filter(|_| slot(admission.admit(now, from)).is_some()).count();
        let one = attempt("192.0.2.1", true, false);
        let (rate, burst) = (limits.handshakes_per_address_per_second, BURST_SECONDS);
        assert_eq!(quick(start, one), (rate * burst) as usize);
        let later = quick(start + Duration::from_secs(1), one);
        assert!((rate as usize - 1..=rate as usize).contains(&later), "{later}");
        assert_eq!(quick(start, attempt("192.0.2.2", false, false)), UNVALIDATED_BURST as usize);
        let many: usize = (0..200).map(|host| quick(start, attempt(&format!("198.51.100.{host}"), true, false))).sum();
        assert!(many <= (limits.handshakes_per_second * burst) as usize, "{many}");
        // The address of a known agent is exempt from the rate limit that all other sources share.
        assert!(quick(start, attempt("203.0.113.1", true, true)) > 0);
    }

    #[test]
    fn idle_sources_are_evicted_from_admission_table() {
        let (admission, now) = (admission(), Instant::now());
        for host in 0..=255_u8 {
            drop(slot(admission.admit(now, attempt(&format!("192.0.2.{host}"), true, true))));
        }
        assert!(admission.sources() <= 256);
        let mut state = lock(&admission.0);
        let later = now + Duration::from_mins(1);
        state.sources.retain(|_, source_state| source_state.active > 0 || !source_state.rate.is_full(later));
        assert!(state.sources.is_empty());
    }
}
