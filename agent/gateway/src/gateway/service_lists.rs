//! The lists of services that one caller follows. Its streams share them, so that memory does not grow with their number.

use super::problem::Problem;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::listing::Listing;
use quorate_protocol::services::Service;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex, watch};

/// The latest version of a list, or the error that has ended it.
type Latest = watch::Receiver<Result<Arc<Listing<Service>>, ClientError>>;

/// The followed lists, by the name of their service.
#[derive(Default)]
pub(super) struct ServiceLists(Mutex<HashMap<Option<String>, Weak<Latest>>>);

/// One stream's position in a shared list.
pub(super) struct ServiceList {
    latest: Latest,
    /// Keeps the list available to new streams.
    _shared: Arc<Latest>,
}

impl ServiceLists {
    pub(super) async fn follow(&self, client: &Client, name: Option<String>) -> Result<ServiceList, Problem> {
        let mut lists = self.0.lock().await;
        lists.retain(|_, list| list.upgrade().is_some_and(|list| list.has_changed().is_ok()));
        let shared = match lists.get(&name).and_then(Weak::upgrade) {
            Some(shared) => shared,
            None => Arc::new(open(client, name.as_deref()).await?),
        };
        lists.insert(name, Arc::downgrade(&shared));
        let mut latest = Latest::clone(&shared);
        latest.mark_changed();
        Ok(ServiceList { latest, _shared: shared })
    }
}

async fn open(client: &Client, name: Option<&str>) -> Result<Latest, Problem> {
    let mut listings = client.follow_services(name).await.map_err(Problem::of_read)?;
    let (versions, latest) = watch::channel(listings.next_listing().await.ok_or_else(Problem::stopping)?.map(Arc::new));
    tokio::spawn(async move {
        let forward = async {
            while let Some(listing) = listings.next_listing().await {
                versions.send_modify(|latest| *latest = listing.map(Arc::new));
            }
        };
        tokio::select! {
            () = forward => {}
            () = versions.closed() => {}
        }
    });
    Ok(latest)
}

impl ServiceList {
    /// Waits for a version that this stream has not seen. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Arc<Listing<Service>>, Problem> {
        self.latest.changed().await.map_err(|_| Problem::stopping())?;
        self.latest.borrow_and_update().clone().map_err(Problem::of_read)
    }

    /// Makes [`next`](Self::next) return the latest version at once.
    pub(super) fn repeat(&mut self) {
        self.latest.mark_changed();
    }
}
