//! The result of validating a request on the leader.

use quorate_protocol::api::Failure;

/// The leader's decision about an append or a command. `T` is the response, and `W` is what gets written to the log.
#[derive(Debug)]
pub(super) enum Verdict<T, W = ()> {
    /// The request is valid and must be written to the log.
    Write(W),
    /// The request has already taken effect, possibly through an earlier attempt.
    Done(T),
    /// The outcome depends on an uncommitted entry or on a lease. The request is validated again later.
    Wait,
    /// The request is rejected at once, without first confirming that this agent still leads.
    Refused(Failure),
    /// An outcome that is correct only if this agent is still the leader, since a newer leader may have a different
    /// state. The outcome is sent only after a quorum has confirmed this agent's leadership.
    IfLeading(Result<T, Failure>),
}

impl<T, W> Verdict<T, W> {
    /// Applies `convert` to the response in `Done` or `IfLeading`, and leaves the other verdicts unchanged.
    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Verdict<U, W> {
        match self {
            Self::Write(write) => Verdict::Write(write),
            Self::Done(response) => Verdict::Done(convert(response)),
            Self::Wait => Verdict::Wait,
            Self::Refused(failure) => Verdict::Refused(failure),
            Self::IfLeading(result) => Verdict::IfLeading(result.map(convert)),
        }
    }
}

/// Why a request that is otherwise valid is not written.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// Earlier requests that are not applied yet may use up the capacity that it needs.
    Wait,
    Refused(Failure),
}

impl<T, W> From<Obstacle> for Verdict<T, W> {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Wait => Self::Wait,
            Obstacle::Refused(failure) => Self::Refused(failure),
        }
    }
}
