//! Requests the list of members together with its completeness.

use super::error::ClientError;
use super::level::RequiredLevel;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::{Code, Member, RequestKind};
use quorate_protocol::levels::LEVEL_COMPLETENESS;
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::wire::rpc::Response;
use tokio::time::Instant;

impl Client {
    /// Returns the cluster members as seen by the connected agent, and whether that list is complete.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn member_listing(&self) -> Result<Listing<Member>, ClientError> {
        let level = RequiredLevel { level: LEVEL_COMPLETENESS, what: "report whether its lists are complete" };
        let retries = Retries::read(Instant::now() + self.timeout).local().at_level(level);
        match self.request(retries, |_| RequestKind::MemberListing).await {
            Ok(Response::Members(listing)) => Ok(listing),
            Ok(_) => Err(unexpected("members")),
            // The agent is too old for the request, which was not sent.
            Err(ClientError::Failed(failure)) if failure.code == Code::Refused => {
                Ok(Listing::new(self.members().await?, Completeness::Unknown))
            }
            Err(error) => Err(error),
        }
    }
}
