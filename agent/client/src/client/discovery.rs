//! Lists and follows the services of a cluster.

use super::connection::{RecvHalf, SendHalf};
use super::error::ClientError;
use super::events::next;
use super::{Client, unexpected};
use futures_core::Stream;
use quorate_protocol::api::RequestKind;
use quorate_protocol::codec::decode;
use quorate_protocol::events::Notification;
use quorate_protocol::listing::Listing;
use quorate_protocol::services::Service;
use quorate_protocol::services::directory::{Directory, DirectoryChange};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;
use tokio::time::Instant;

impl Client {
    /// Returns the service instances that the connected agent knows, or only those called `name`. No quorum is
    /// required.
    ///
    /// The list includes unhealthy instances: check [`Service::state`]. It may be incomplete or stale, which
    /// [`service_listing`](Self::service_listing) reports.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn services(&self, name: Option<&str>) -> Result<Vec<Service>, ClientError> {
        Ok(self.service_listing(name).await?.items)
    }

    /// Like [`services`](Self::services), but also returns whether the list is complete.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn service_listing(&self, name: Option<&str>) -> Result<Listing<Service>, ClientError> {
        let deadline = Instant::now() + self.timeout;
        self.service_lists(name, false, deadline).await.map(|(first, _)| first)
    }

    /// Like [`services`](Self::services), but yields the current list and then a new one after each change.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn follow_services(&self, name: Option<&str>) -> Result<ServiceWatch, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let (first, stream) = self.service_lists(name, true, deadline).await?;
        let (lists, watch) = mpsc::channel(1);
        tokio::spawn(follow_services(self.clone(), name.map(str::to_owned), first, stream, lists));
        Ok(ServiceWatch { listings: watch, last: None })
    }

    /// Requests the service list. Returns the first list and the stream on which updates may follow.
    async fn service_lists(
        &self,
        name: Option<&str>,
        follow: bool,
        deadline: Instant,
    ) -> Result<(Listing<Service>, ServiceStream), ClientError> {
        let request = RequestKind::ServiceListing { name: name.map(str::to_owned), follow, is_whole: false };
        loop {
            let attempt = async {
                let mut stream = ServiceStream::new(self.open_stream(request.clone(), deadline).await?);
                Ok((stream.next_listing(Some(deadline)).await?, stream))
            };
            match attempt.await {
                Err(error) if self.wait_before_retry(&error, deadline).await => {}
                result => return result,
            }
        }
    }

    /// Follows the whole directory of the agent in this process.
    #[doc(hidden)]
    pub async fn follow_directory(&self) -> Result<ServiceStream, ClientError> {
        let request = RequestKind::ServiceListing { name: None, follow: true, is_whole: true };
        self.open_stream(request, Instant::now() + self.timeout).await.map(ServiceStream::new)
    }
}

/// A subscription that yields the whole service list, initially and after each change. Read it with
/// [`next`](Self::next) or as a [`Stream`].
///
/// If the agent fails, the subscription continues at another agent.
#[derive(Debug)]
pub struct ServiceWatch {
    listings: mpsc::Receiver<Result<Listing<Service>, ClientError>>,
    /// The services that were returned last.
    last: Option<Vec<Service>>,
}

impl ServiceWatch {
    /// Returns the next service list. Errors are final: after one, this returns `None`.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<Result<Vec<Service>, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Like [`next`](Self::next), but also returns whether the list is complete, and also returns when only that has
    /// changed.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no change is lost.
    pub async fn next_listing(&mut self) -> Option<Result<Listing<Service>, ClientError>> {
        let listing = self.listings.recv().await?;
        Some(listing.inspect(|listing| self.last = Some(listing.items.clone())))
    }
}

impl Stream for ServiceWatch {
    type Item = Result<Vec<Service>, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.listings.poll_recv(context)) {
                Some(Ok(listing)) if self.last.as_ref() == Some(&listing.items) => {}
                Some(Ok(listing)) => return Poll::Ready(Some(Ok(self.last.insert(listing.items).clone()))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// The responses of one agent to a request for services.
pub struct ServiceStream {
    recv: RecvHalf,
    _send: SendHalf,
    directory: Directory,
}

impl ServiceStream {
    pub(super) fn new((recv, _send): (RecvHalf, SendHalf)) -> Self {
        Self { recv, _send, directory: Directory::default() }
    }

    /// Receives the next version of the directory.
    ///
    /// # Cancel safety
    /// If the future is dropped, a version may have been received in part; do not use the stream again.
    pub async fn next_directory(&mut self, deadline: Option<Instant>) -> Result<Directory, ClientError> {
        self.receive(deadline).await.map(|()| self.directory.clone())
    }

    pub(super) async fn next_listing(&mut self, deadline: Option<Instant>) -> Result<Listing<Service>, ClientError> {
        self.receive(deadline).await.map(|()| self.directory.listing())
    }

    /// Receives the frames of one version.
    async fn receive(&mut self, deadline: Option<Instant>) -> Result<(), ClientError> {
        loop {
            let Notification::Directory { changes, is_last } = next(&mut self.recv, deadline).await? else {
                return Err(unexpected("services"));
            };
            let changes: Vec<DirectoryChange> = decode(&changes, "directory").map_err(|_| unexpected("services"))?;
            changes.into_iter().for_each(|change| self.directory.apply(change));
            if is_last {
                return Ok(());
            }
        }
    }
}

/// Forwards service lists from an agent to the subscriber, and fails over to another agent when necessary.
async fn follow_services(
    client: Client,
    name: Option<String>,
    mut last: Listing<Service>,
    mut stream: ServiceStream,
    lists: mpsc::Sender<Result<Listing<Service>, ClientError>>,
) {
    if lists.send(Ok(last.clone())).await.is_err() {
        return;
    }
    loop {
        let notification = tokio::select! {
            notification = stream.next_listing(None) => notification,
            () = lists.closed() => return,
        };
        let services = match notification {
            Ok(services) => services,
            Err(error) if !error.is_temporary() => return drop(lists.send(Err(error)).await),
            Err(_) => match client.service_lists(name.as_deref(), true, Instant::now() + client.timeout).await {
                Ok((services, new_stream)) => {
                    stream = new_stream;
                    services
                }
                Err(error) => return drop(lists.send(Err(error)).await),
            },
        };
        if services != last {
            last.clone_from(&services);
            if lists.send(Ok(services)).await.is_err() {
                return;
            }
        }
    }
}
