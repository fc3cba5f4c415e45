//! Decides under which name an idempotency key is stored and looked up, for appends and for writes of keys.

use crate::machine::dedup::StoredId;
use crate::node::context::Context;
use quorate_protocol::append_options::SHARED_SCOPE;
use quorate_protocol::levels::LEVEL_SHARED_IDS;
use quorate_protocol::record::fingerprint::Fingerprint;
use quorate_raft::mutant;

/// The scopes of one caller's idempotency keys.
#[derive(Clone, Copy)]
pub(super) struct IdScope<'a> {
    /// The scope in which a new key is stored.
    pub(super) current: &'a str,
    /// The scope that also may have the key, because the caller has used it on the other side of a change of the level.
    pub(super) other: Option<&'a str>,
    pub(super) stores_fingerprint: bool,
}

impl<'a> IdScope<'a> {
    /// `is_shared` says whether the caller `name` has an agent's certificate.
    pub(super) fn of(cx: &Context, name: &'a str, is_shared: bool) -> Self {
        let has_level = cx.state.registry.level() >= LEVEL_SHARED_IDS;
        let (current, other) = match (is_shared && !mutant!(IdScopeNotShared), has_level) {
            (true, true) => (SHARED_SCOPE, (!mutant!(FormerIdScopeIgnored)).then_some(name)),
            // The write may wait in a queue until the level has risen, and a retry may overtake it.
            (true, false) => (name, Some(SHARED_SCOPE)),
            (false, _) => (name, None),
        };
        Self { current, other, stores_fingerprint: has_level }
    }
}

/// Returns whether a write with `fingerprint` may be a retry of the one that has stored `first`.
pub(super) fn may_repeat(fingerprint: Fingerprint, first: &StoredId) -> bool {
    first.fingerprint.is_none_or(|first| fingerprint.repeats(first)) || mutant!(ReusedIdAcknowledged)
}
