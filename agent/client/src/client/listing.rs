//! Requests the list of members together with its completeness.

use super::error::ClientError;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::{Member, RequestKind};
use quorate_protocol::listing::Listing;
use quorate_protocol::wire::rpc::Response;
use tokio::time::Instant;

impl Client {
    /// Returns the cluster members as seen by the connected agent, and whether that list is complete.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn member_listing(&self) -> Result<Listing<Member>, ClientError> {
        let retries = Retries::read(Instant::now() + self.timeout).local();
        match self.request(retries, |_| RequestKind::MemberListing).await? {
            Response::Members(listing) => Ok(listing),
            _ => Err(unexpected("members")),
        }
    }
}
