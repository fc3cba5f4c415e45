//! Counts the bytes by which a response exceeds what its request has reserved. The size of a list is not known earlier.

use super::backlog::{CLIENT_BYTES_MAX, Quota};
use bytes::Bytes;
use quorate_protocol::api::{Code, Effect, Failure, ResponseKind};
use quorate_protocol::events::Notification;
use quorate_protocol::wire::rpc::Response;

/// Reserves what `response` needs beyond `reserved` bytes, and returns that amount. If the client has too many unread
/// responses, replaces this one with an error that clients retry.
#[inline]
pub(super) fn reserve(quota: &Quota, response: &mut Response, reserved: usize) -> usize {
    let effect = match response {
        Response::Members(_)
        | Response::Overview(_)
        | Response::Streams(_)
        | Response::Answer(ResponseKind::Members(_) | ResponseKind::Status(_) | ResponseKind::Facts(_)) => Effect::None,
        // Only lists are this long.
        Response::Consumers(page) if page.len() > 2 => Effect::None,
        Response::Notification(Notification::Facts(all)) if all.len() > 1 => Effect::None,
        // These also answer changes.
        Response::Kept(_) | Response::Topics(_) | Response::Answer(ResponseKind::Autopilot(_)) => Effect::Unknown,
        // All others are small, or limited to their reservation.
        _ => return 0,
    };
    reserve_beyond(quota, response, reserved, effect).unwrap_or_else(|failure| {
        *response = Response::Failed(failure);
        0
    })
}

/// Reserves what `response` needs beyond `reserved` bytes, and returns that amount. The error reports `effect`.
pub(super) fn reserve_beyond(
    quota: &Quota,
    response: &Response,
    reserved: usize,
    effect: Effect,
) -> Result<usize, Failure> {
    let excess = response.encode(0).iter().map(Bytes::len).sum::<usize>().saturating_sub(reserved);
    if excess == 0 || quota.try_reserve(excess) {
        return Ok(excess);
    }
    let what = format!("too many large responses are unread: at most {} MiB for a client", CLIENT_BYTES_MAX >> 20);
    let hint = "send fewer requests at a time, and read their responses".into();
    Err(Failure { code: Code::Busy, effect, what, hint })
}
