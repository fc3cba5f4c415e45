//! Serves the directory of services to clients and to the embedding program, and passes changes to the registry.

use super::authorize::service_guard;
use super::caller::Caller;
use super::context::{Context, stopped, stopping};
use super::sink::{Closed, ResponseSink, finish_stream};
use super::unfold::PollAdapter;
use crate::server::access::rights::Rights;
use crate::server::checks::request::{Affected, ChangeRequest, Restricted};
use futures_core::Stream;
use quorate_protocol::api::{Effect, Failure};
use quorate_protocol::codec::encode_named;
use quorate_protocol::events::Notification;
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::services::directory::{Directory, DirectoryChange, DirectoryStatus};
use quorate_protocol::services::{Service, ServiceRequest, tags_bytes};
use quorate_protocol::wire::rpc::Response;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The approximate size of a frame with changes.
const FRAME_BYTES: usize = 64 << 10;
/// After a client changes a service, how long the response is delayed until the directory shows that change. An agent that
/// starts alone has no directory for the first 3 s.
const LIST_UPDATE_TIMEOUT: Duration = Duration::from_secs(4);

type DirectoryReceiver = watch::Receiver<Option<Arc<Directory>>>;
pub(in crate::server) type ListReceiver = watch::Receiver<Option<Arc<[Service]>>>;

/// The part of the directory that a client follows.
pub(super) enum Selection {
    Whole,
    /// The instances of the service with this name, or of all services.
    Services(Option<String>),
}

/// Yields each version of a part of the directory.
struct Follower {
    directory: DirectoryReceiver,
    /// The list from which events are derived.
    listed: ListReceiver,
    selection: Selection,
    last: Option<Arc<Directory>>,
}

impl Follower {
    /// Waits for the next version. Returns `None` if the agent has exited.
    async fn next(&mut self) -> Option<Arc<Directory>> {
        // Events begin with that list. A program that has seen an instance must get the event of its failure.
        if matches!(self.selection, Selection::Services(_)) {
            self.listed.wait_for(Option::is_some).await.ok()?;
        }
        loop {
            let current = self.current();
            if current != self.last {
                self.last.clone_from(&current);
                return current;
            }
            self.directory.changed().await.ok()?;
        }
    }

    fn current(&mut self) -> Option<Arc<Directory>> {
        let whole = self.directory.borrow_and_update().clone()?;
        let Selection::Services(name) = &self.selection else { return Some(whole) };
        let mut selected = whole.select_service(name.as_deref());
        let has_exited = self.directory.has_changed().is_err();
        if has_exited && selected.status.completeness == Some(Completeness::Complete) {
            selected.status.completeness = Some(Completeness::Stale);
        }
        Some(Arc::new(selected))
    }
}

/// Sends a part of the directory to one client, and with `follow` its later changes.
pub(super) async fn serve(
    id: u64,
    selection: Selection,
    follow: bool,
    mut send: impl ResponseSink,
    mut context: Context,
) {
    let mut follower =
        Follower { directory: context.directory.clone(), listed: context.services.clone(), selection, last: None };
    loop {
        let sent = follower.last.clone().unwrap_or_default();
        let next = tokio::select! {
            next = follower.next() => next,
            () = stopped(&mut context.stop) => None,
            () = send.closed() => return,
        };
        let Some(directory) = next else { break };
        if send_changes(id, &sent, &directory, &mut send).await.is_err() {
            return;
        }
        if !follow {
            return finish_stream(&mut send).await;
        }
    }
    let _ = send.send(id, Response::Failed(context.stop_reason())).await;
    finish_stream(&mut send).await;
}

async fn send_changes(id: u64, old: &Directory, new: &Directory, send: &mut impl ResponseSink) -> Result<(), Closed> {
    let mut remaining = new.changes_since(old).peekable();
    loop {
        let mut changes = Vec::new();
        let mut bytes = 0;
        while let Some(change) = remaining.next_if(|_| bytes < FRAME_BYTES) {
            bytes += match &change {
                DirectoryChange::Member(member) => 128 + tags_bytes(&member.tags),
                DirectoryChange::Registration(_, registration) => registration.bytes(),
                DirectoryChange::Status(_) | DirectoryChange::MemberGone(_) => 32,
            };
            changes.push(change);
        }
        let is_last = remaining.peek().is_none();
        send.send(id, Response::Notification(Notification::Directory { changes: encode_named(&changes), is_last }))
            .await?;
        if is_last {
            return Ok(());
        }
    }
}

/// Changes this agent's services, and responds with the affected ones once the lists reflect the change.
pub(super) async fn change(
    id: u64,
    request: ServiceRequest,
    caller: Caller,
    rights: Option<Rights>,
    mut send: impl ResponseSink,
    mut context: Context,
) {
    // Scripts rely on an event for each of their commands. Consul's clients, which give ids, do not wait for it.
    let awaits_event = request.is_basic() || matches!(&request, ServiceRequest::Add(it) if it.id.is_none());
    let _ = match submit(request, &caller, rights, &context).await {
        Ok(Affected { ids, sequence }) => {
            let shown =
                |status: &DirectoryStatus| if awaits_event { status.reported_sequence } else { status.sequence };
            let whole = await_status(&mut context.directory, &|status| shown(status) >= sequence).await;
            let affected = whole.select(&|node, it| node == whole.status.node && ids.contains(it.id()));
            send_changes(id, &Directory::default(), &affected, &mut send).await
        }
        Err(failure) => send.send(id, Response::Failed(failure)).await,
    };
    finish_stream(&mut send).await;
}

/// Passes a request to the registry.
async fn submit(
    request: ServiceRequest,
    caller: &Caller,
    rights: Option<Rights>,
    context: &Context,
) -> Result<Affected, Failure> {
    let team = caller.team().unwrap_or_default().to_owned();
    let guard = service_guard(caller, rights).map(|guard| Restricted { guard, team });
    let result = context.checks.request(ChangeRequest { request, guard }).await;
    result.unwrap_or_else(|| Err(stopping(Effect::NotApplied)))
}

/// Returns the directory once its status fulfils `condition`, or after a timeout.
async fn await_status(
    directory: &mut DirectoryReceiver,
    condition: &(dyn Fn(&DirectoryStatus) -> bool + Sync),
) -> Arc<Directory> {
    let fulfilled = directory.wait_for(|it| it.as_ref().is_some_and(|it| condition(&it.status)));
    let _ = timeout(LIST_UPDATE_TIMEOUT, fulfilled).await.map(drop);
    directory.borrow().clone().unwrap_or_default()
}

/// A subscription to an embedded agent's service list. It yields the full current list, then a new list after each
/// change. Use [`next`](Self::next) or the [`Stream`] implementation.
pub struct ServiceLists {
    listings: PollAdapter<Follower, Listing<Service>>,
    /// The services that were returned last.
    last: Option<Vec<Service>>,
}

impl std::fmt::Debug for ServiceLists {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceLists").finish_non_exhaustive()
    }
}

impl ServiceLists {
    pub(in crate::server) fn new(directory: DirectoryReceiver, listed: ListReceiver, name: Option<&str>) -> Self {
        let follower =
            Follower { directory, listed, selection: Selection::Services(name.map(str::to_owned)), last: None };
        Self { listings: PollAdapter::new(follower), last: None }
    }

    /// Waits for the next version of the list. Returns `None` once the agent has exited.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<Vec<Service>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Like [`next`](Self::next), but also returns whether the list is complete, and also returns when only that has
    /// changed.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no change is lost.
    pub async fn next_listing(&mut self) -> Option<Listing<Service>> {
        let listing = std::future::poll_fn(|context| self.poll_listing(context)).await?;
        self.last = Some(listing.items.clone());
        Some(listing)
    }

    fn poll_listing(&mut self, context: &mut task::Context<'_>) -> Poll<Option<Listing<Service>>> {
        self.listings.poll(context, |mut follower| async move {
            let next = follower.next().await;
            (follower, next.map(|next| next.listing()))
        })
    }
}

/// Yields the same lists as [`ServiceLists::next`], for use with stream combinators.
impl Stream for ServiceLists {
    type Item = Vec<Service>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Vec<Service>>> {
        while let Some(Listing { items, .. }) = ready!(self.poll_listing(context)) {
            if self.last.as_ref() != Some(&items) {
                self.last = Some(items.clone());
                return Poll::Ready(Some(items));
            }
        }
        Poll::Ready(None)
    }
}
