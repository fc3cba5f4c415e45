//! Checks the recorded holders of one lock, and the writes that they fenced with its tokens.

use super::Span;
use super::violation::{Violation, Violations};
use std::time::Duration;

/// One grant of a lock, as its holder saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    #[doc(hidden)]
    pub token: u64,
    /// From the request for the lock until the grant arrived.
    #[doc(hidden)]
    pub span: Span,
    /// The last time at which the client reported the lock as held. `None` if it was lost on arrival.
    #[doc(hidden)]
    pub held_until: Option<Duration>,
    /// When the release was acknowledged, if it was.
    #[doc(hidden)]
    pub released: Option<Duration>,
}

/// A write that required the lock to be held with `token`, and that is in the log at `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct FencedWrite {
    pub token: u64,
    pub asked: Duration,
    pub offset: u64,
}

/// Checks that tokens grow, that holders do not overlap, and that no former holder has written.
pub fn check(grants: &[Grant], writes: &[FencedWrite], violations: &mut Violations) {
    let mut grants = grants.to_vec();
    grants.sort_by_key(|grant| grant.token);
    // Going from the largest token down: the first time at which any larger token was known to be granted.
    let mut superseded = vec![Duration::MAX; grants.len()];
    for later in (1..grants.len()).rev() {
        superseded[later - 1] = superseded[later].min(grants[later].span.ended);
        if grants[later - 1].token == grants[later].token {
            violations.add(Violation::TokenOrder, format!("token {} was granted twice", grants[later].token));
        }
    }
    for (grant, superseded) in grants.iter().zip(&superseded) {
        if *superseded < grant.span.asked {
            violations.add(Violation::TokenOrder, format!("{grant:?} follows a larger token from {superseded:?}"));
        } else if grant.held_until.is_some_and(|until| *superseded < until) {
            violations.add(Violation::TwoHolders, format!("{grant:?} overlaps a later grant at {superseded:?}"));
        }
    }

    let mut writes = writes.to_vec();
    writes.sort_by_key(|write| write.offset);
    let mut newest = 0;
    for write in writes {
        let grant = grants.binary_search_by_key(&write.token, |grant| grant.token).ok();
        let ended = grant.map(|at| superseded[at].min(grants[at].released.unwrap_or(Duration::MAX)));
        if write.token < newest {
            violations.add(Violation::NotFenced, format!("{write:?} follows a write with token {newest}"));
        } else if ended.is_none_or(|ended| ended < write.asked) {
            violations.add(Violation::NotFenced, format!("{write:?} began when its token was not valid"));
        }
        newest = newest.max(write.token);
    }
}
