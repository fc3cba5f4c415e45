//! The routes that change this agent's instances and checks.

use super::call::Call;
use super::definition::{self, Fields};
use super::reply::{Error, Reply};
use axum::http::StatusCode;
use axum::response::Response;
use quorate_client::client::ClientError;
use quorate_protocol::services::consul_names::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use quorate_protocol::services::registration::WHOLE_AGENT;
use quorate_protocol::services::{CheckState, Instances, ServiceRequest};

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Register,
    Deregister,
    Maintenance,
    NodeMaintenance,
    RegisterCheck,
    DeregisterCheck,
    SetCheck(CheckState),
    UpdateCheck,
}

pub(super) async fn serve(change: Change, call: &Call) -> Reply {
    let request = translate(change, call)?;
    let client = &call.caller.client;
    let mut sequence = client.change_directory(&request).await.map_err(|error| refusal(&request, error))?;
    if let ServiceRequest::Add(service) = request {
        // To Consul, maintenance is one of the checks that are replaced.
        let end =
            ServiceRequest::Maintenance { instances: Instances::with_id(service.id.unwrap_or_default()), reason: None };
        sequence = client.change_directory(&end).await.map_err(Error::of_write)?;
    }
    // The client's next read must see the change.
    call.port.catalog.wait_for(&|directory| directory.status.sequence >= sequence).await;
    Ok(Response::default())
}

fn translate(change: Change, call: &Call) -> Result<ServiceRequest, Error> {
    let instances = || call.required_name("service ID").map(Instances::with_id);
    let check_id = || call.required_name("check ID").map(str::to_owned);
    let reason = |id: &str| {
        call.text("enable").ok_or_else(|| Error::bad_request("Missing value for enable"))?;
        // Maintenance that has already begun keeps its reason.
        let directory = call.port.catalog.current();
        let current = directory.agents.get(&directory.status.node).and_then(|own| own.get(id)?.maintenance.as_deref());
        call.switch("enable").map(|is_on| is_on.then(|| current.or(call.text("reason")).unwrap_or_default().to_owned()))
    };
    Ok(match change {
        Change::Register => {
            let service = Box::new(definition::service(Fields::parse(&call.body)?)?);
            if call.switch("replace-existing-checks")? {
                ServiceRequest::Add(service)
            } else {
                ServiceRequest::Merge(service)
            }
        }
        Change::Deregister => ServiceRequest::Remove(instances()?),
        Change::Maintenance => ServiceRequest::Maintenance { instances: instances()?, reason: reason(&call.name)? },
        Change::NodeMaintenance => ServiceRequest::AgentMaintenance { reason: reason(WHOLE_AGENT)? },
        Change::RegisterCheck => register_check(Fields::parse(&call.body)?)?,
        Change::DeregisterCheck if call.name == NODE_MAINTENANCE => ServiceRequest::AgentMaintenance { reason: None },
        Change::DeregisterCheck => match call.name.strip_prefix(SERVICE_MAINTENANCE) {
            Some(id) => ServiceRequest::Maintenance { instances: Instances::with_id(id), reason: None },
            None => ServiceRequest::RemoveCheck { id: check_id()? },
        },
        Change::SetCheck(state) => {
            ServiceRequest::ReportCheck { id: check_id()?, state, output: call.text("note").unwrap_or_default().into() }
        }
        Change::UpdateCheck => {
            let mut fields = Fields::parse(&call.body)?;
            let state = definition::state(&fields.take::<String>("status")?)?;
            ServiceRequest::ReportCheck { id: check_id()?, state, output: fields.take("output")? }
        }
    })
}

fn register_check(mut fields: Fields) -> Result<ServiceRequest, Error> {
    let instance = fields.text("serviceid")?;
    let mut check = Box::new(definition::check(fields)?);
    if check.name.is_empty() {
        return Err(Error::bad_request("Missing check name"));
    }
    if check.id.is_empty() {
        check.id.clone_from(&check.name);
    }
    check.remove_after.take_if(|_| instance.is_none());
    Ok(ServiceRequest::AddCheck { instance, check })
}

fn refusal(request: &ServiceRequest, error: ClientError) -> Error {
    match request {
        _ if !error.is_not_found() => Error::of_write(error),
        // Clients register again after this error. They match the words of either newer or older versions of Consul.
        ServiceRequest::ReportCheck { id, .. } | ServiceRequest::RemoveCheck { id } => {
            let text = format!("Unknown check ID {id:?}: CheckID {id:?} does not have associated TTL");
            Error::new(StatusCode::NOT_FOUND, text)
        }
        ServiceRequest::AddCheck { instance: Some(id), .. } => {
            Error::unavailable(format!("ServiceID {id:?} does not exist"))
        }
        ServiceRequest::Remove(instances) | ServiceRequest::Maintenance { instances, .. } => {
            Error::unknown_service(instances.id.as_deref().unwrap_or_default())
        }
        _ => Error::of_write(error),
    }
}
