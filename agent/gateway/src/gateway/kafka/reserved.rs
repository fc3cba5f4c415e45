//! Encodes responses, and counts the large ones against their caller's quota until they are sent.

use super::codec::request::{Head, Request};
use super::codec::response::Response;
use super::frame::Close;
use super::session::Session;
use crate::gateway::quota::{Permit, Quota, UNCOUNTED_BYTES_MAX};
use std::time::Duration;
use tokio::time::timeout;

/// How long the response to a request that cannot be repeated waits for memory.
const RESULT_TIMEOUT: Duration = Duration::from_secs(10);

/// An encoded response with its memory.
pub(super) struct Reserved {
    pub(super) frame: Vec<u8>,
    _memory: [Option<Permit>; 2],
}

/// Serves a request for which `memory` is reserved, and shows its response to `observe`, which may change it unless
/// the request is a large read. If the quota is used up, such a read drops its response while it waits, and is then served
/// again.
pub(super) async fn serve(
    session: &Session<'_>,
    head: Head,
    mut request: Request,
    memory: Option<Permit>,
    observe: impl FnOnce(&mut Response) -> Result<(), Close>,
) -> Result<Reserved, Close> {
    let quota = &session.caller.quota;
    let mut awaited = None;
    loop {
        let repetition = repetition_of(&request);
        let served = session.serve(request, head.body_bytes).await;
        let (mut response, records) =
            served.map_err(|error| Close::Because("a request has failed", format!(": {error}")))?;
        let Some(repetition) = repetition else {
            observe(&mut response)?;
            if records.is_some() {
                return Ok(Reserved { frame: response.encode(head), _memory: [memory, records] });
            }
            return result(quota, head, response, memory).await;
        };
        let frame = response.encode(head);
        let bytes = frame.len();
        let is_covered = is_covered(bytes, memory.as_ref());
        let page = if is_covered { None } else { quota.pages.try_cover(bytes, awaited) };
        if is_covered || page.is_some() {
            observe(&mut response)?;
            return Ok(Reserved { frame, _memory: [memory, page] });
        }
        drop((response, frame));
        awaited = Some(quota.pages.wait_for(bytes).await);
        request = repetition;
    }
}

/// Encodes the response to a request that cannot be repeated, and for which `memory` is reserved.
///
/// The response waits unencoded, because it then shares its large parts with their group.
pub(super) async fn result(
    quota: &Quota,
    head: Head,
    response: Response,
    memory: Option<Permit>,
) -> Result<Reserved, Close> {
    let frame = response.encode(head);
    let bytes = frame.len();
    if is_covered(bytes, memory.as_ref()) {
        return Ok(Reserved { frame, _memory: [memory, None] });
    }
    drop(frame);
    let permit = timeout(RESULT_TIMEOUT, quota.results.wait_for(bytes)).await.map_err(|_| {
        Close::because(
            "unread responses have used up the memory quota of its token; read them, or use fewer connections",
        )
    })?;
    Ok(Reserved { frame: response.encode(head), _memory: [None, Some(permit)] })
}

/// Returns whether a response is small, or can take over the `memory` of its request.
fn is_covered(bytes: usize, memory: Option<&Permit>) -> bool {
    bytes <= UNCOUNTED_BYTES_MAX || memory.is_some_and(|memory| memory.covers(bytes))
}

/// Returns a copy of a read whose response can be much larger than itself.
fn repetition_of(request: &Request) -> Option<Request> {
    Some(match request {
        Request::Metadata(request) => Request::Metadata(request.clone()),
        Request::DescribeConfigs(resources) => Request::DescribeConfigs(resources.clone()),
        Request::ListGroups { states } => Request::ListGroups { states: states.clone() },
        Request::DescribeGroups(names) => Request::DescribeGroups(names.clone()),
        Request::OffsetFetch { group, partitions: None, requires_stable } => {
            Request::OffsetFetch { group: group.clone(), partitions: None, requires_stable: *requires_stable }
        }
        _ => return None,
    })
}
