//! Changes to the services of one agent: registration, maintenance and TTL checks.

use super::Client;
use super::error::ClientError;
use super::events::next_services;
use super::level::RequiredLevel;
use quorate_protocol::api::RequestKind;
use quorate_protocol::codec::encode_named;
use quorate_protocol::services::{Instances, LEVEL_SERVICE_REQUESTS, Service, ServiceDefinition, ServiceRequest};
use tokio::time::Instant;

/// Services belong to one agent, so these methods require a client that is [pinned](super::ConnectOptions::pinned) to
/// that agent, and fail with [`ClientError::Invalid`] otherwise. They need no quorum and are safe to retry. The
/// returned lists contain the affected services.
impl Client {
    /// Registers a service, or replaces the one with the same name and address. The registration persists across
    /// restarts of the agent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the service may still be added.
    pub async fn add_service(&self, service: ServiceDefinition) -> Result<Vec<Service>, ClientError> {
        if service.ca_file.as_ref().is_some_and(|path| path.to_str().is_none()) {
            return Err(ClientError::Invalid { why: "the path of the CA file is not UTF-8".into() });
        }
        self.change_services(ServiceRequest::Add(Box::new(service))).await
    }

    /// Removes services that were added at run time.
    ///
    /// # Cancel safety
    /// If the future is dropped, the services may still be removed.
    pub async fn remove_service(&self, instances: impl Into<Instances>) -> Result<(), ClientError> {
        self.change_services(ServiceRequest::Remove(instances.into())).await.map(drop)
    }

    /// Puts services into maintenance with `reason`, which may be empty, or ends their maintenance if it is `None`.
    ///
    /// A service in maintenance is reported as failing regardless of its health check. Maintenance persists across
    /// restarts of the agent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn set_maintenance(
        &self,
        instances: impl Into<Instances>,
        reason: Option<&str>,
    ) -> Result<Vec<Service>, ClientError> {
        let (instances, reason) = (instances.into(), reason.map(str::to_owned));
        self.change_services(ServiceRequest::Maintenance { instances, reason }).await
    }

    /// Marks services that have a [TTL check](ServiceDefinition::ttl) as healthy until their TTL expires.
    ///
    /// # Cancel safety
    /// If the future is dropped, the services may still be renewed.
    pub async fn renew_service(&self, instances: impl Into<Instances>) -> Result<Vec<Service>, ClientError> {
        self.change_services(ServiceRequest::Renew { instances: instances.into(), failure: None }).await
    }

    /// Marks services that have a TTL check as failing until they are renewed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the services may still be marked as failing.
    pub async fn fail_service(
        &self,
        instances: impl Into<Instances>,
        reason: &str,
    ) -> Result<Vec<Service>, ClientError> {
        self.change_services(ServiceRequest::Renew { instances: instances.into(), failure: Some(reason.into()) }).await
    }

    async fn change_services(&self, request: ServiceRequest) -> Result<Vec<Service>, ClientError> {
        if !self.shared.pinned {
            return Err(ClientError::Invalid {
                why: "services belong to one agent, so the client must be pinned".into(),
            });
        }
        let deadline = Instant::now() + self.timeout;
        let needed = RequiredLevel { level: LEVEL_SERVICE_REQUESTS, what: "change services at run time" };
        let ask = |level| needed.check(level).map(|()| RequestKind::ChangeServices { request: encode_named(&request) });
        let (mut recv, _send) = self.open_stream_for_level(ask, deadline).await?;
        next_services(&mut recv, Some(deadline)).await.map(|listing| listing.items).map_err(|error| match error {
            ClientError::TimedOut { why } => ClientError::Unknown { why },
            error => error,
        })
    }
}
