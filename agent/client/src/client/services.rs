//! Changes to the services of one agent: registration, maintenance and TTL checks.

use super::Client;
use super::discovery::ServiceStream;
use super::error::ClientError;
use quorate_protocol::api::RequestKind;
use quorate_protocol::codec::encode_named;
use quorate_protocol::services::{CheckDefinition, CheckState, Instances, Service, ServiceDefinition, ServiceRequest};
use std::path::PathBuf;
use tokio::time::Instant;

/// Services belong to one agent, so these methods require a client that is [pinned](super::ConnectOptions::pinned) to
/// that agent, and fail with [`ClientError::Invalid`] otherwise. They need no quorum and are safe to retry. The
/// returned lists contain the affected services.
impl Client {
    /// Registers a service, or replaces the one with the same [id](ServiceDefinition::id). The registration persists across
    /// restarts of the agent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the service may still be added.
    pub async fn add_service(&self, service: ServiceDefinition) -> Result<Vec<Service>, ClientError> {
        require_utf8(service.checks.iter().flatten().map(|check| &check.ca_file).chain([&service.ca_file]))?;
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

    /// Adds or replaces a check of the instance with the id `instance`. With `None`, the check concerns all instances of the
    /// agent. It needs an [id](CheckDefinition::id) of its own.
    ///
    /// # Cancel safety
    /// If the future is dropped, the check may still be added.
    pub async fn add_check(&self, instance: Option<&str>, check: CheckDefinition) -> Result<Vec<Service>, ClientError> {
        require_utf8([&check.ca_file])?;
        self.change_services(ServiceRequest::AddCheck { instance: instance.map(Into::into), check: check.into() }).await
    }

    /// Removes a check that was added at run time.
    ///
    /// # Cancel safety
    /// If the future is dropped, the check may still be removed.
    pub async fn remove_check(&self, id: &str) -> Result<Vec<Service>, ClientError> {
        self.change_services(ServiceRequest::RemoveCheck { id: id.into() }).await
    }

    /// Sets the state of one [TTL check](CheckDefinition::ttl), with a text that all clients can read.
    ///
    /// # Cancel safety
    /// If the future is dropped, the state may still be set.
    pub async fn report_check(&self, id: &str, state: CheckState, output: &str) -> Result<Vec<Service>, ClientError> {
        self.change_services(ServiceRequest::ReportCheck { id: id.into(), state, output: output.into() }).await
    }

    /// Like [`set_maintenance`](Self::set_maintenance), for all present and future services of the agent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn set_agent_maintenance(&self, reason: Option<&str>) -> Result<Vec<Service>, ClientError> {
        self.change_services(ServiceRequest::AgentMaintenance { reason: reason.map(Into::into) }).await
    }

    #[doc(hidden)]
    pub async fn change_services(&self, request: ServiceRequest) -> Result<Vec<Service>, ClientError> {
        if !self.shared.pinned {
            return Err(ClientError::Invalid {
                why: "services belong to one agent, so the client must be pinned".into(),
            });
        }
        let deadline = Instant::now() + self.timeout;
        let listing = self.send_change(&request, deadline).await?.next_listing(Some(deadline)).await;
        listing.map(|listing| listing.items).map_err(unknown_if_timed_out)
    }

    /// Changes the services of the agent in this process, and returns the `sequence` of a directory that has the change.
    #[doc(hidden)]
    pub async fn change_directory(&self, request: &ServiceRequest) -> Result<u64, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let mut stream = self.send_change(request, deadline).await?;
        Ok(stream.next_directory(Some(deadline)).await.map_err(unknown_if_timed_out)?.status.sequence)
    }

    async fn send_change(&self, request: &ServiceRequest, deadline: Instant) -> Result<ServiceStream, ClientError> {
        let request = RequestKind::ChangeInstances { request: encode_named(request) };
        self.open_stream(request, deadline).await.map(ServiceStream::new)
    }
}

fn unknown_if_timed_out(error: ClientError) -> ClientError {
    match error {
        ClientError::TimedOut { why } => ClientError::Unknown { why },
        error => error,
    }
}

fn require_utf8<'a>(ca_files: impl IntoIterator<Item = &'a Option<PathBuf>>) -> Result<(), ClientError> {
    if ca_files.into_iter().flatten().any(|path| path.to_str().is_none()) {
        return Err(ClientError::Invalid { why: "the path of the CA file is not UTF-8".into() });
    }
    Ok(())
}
