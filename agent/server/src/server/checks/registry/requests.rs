//! Validates and executes requests that change services at run time.

use super::{Registry, sanitize_reason, subject};
use crate::config::checks::HealthCheck;
use crate::config::{Check, CheckedService};
use crate::server::checks::local_only;
use crate::server::checks::request::{Affected, ChangeRequest, Restricted};
use crate::server::checks::running::{CheckKey, Start};
use crate::server::checks::store::Change;
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::duration::DURATION_MAX;
use quorate_protocol::limits::shown;
use quorate_protocol::log;
use quorate_protocol::services::registration::{Description, WHOLE_AGENT, is_agent_host, join_address, split_address};
use quorate_protocol::services::{
    CheckDefinition, CheckState, Instances, SERVICES_MAX, ServiceDefinition, ServiceRequest, own_port,
};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

const EDIT_THE_CONFIGURATION: &str = "change it there and send SIGHUP, or use `quorate service maintenance`";

/// The restriction of a caller that is not an admin.
type Guard<'a> = Option<&'a Restricted>;

impl Registry {
    pub(super) fn request(&mut self, request: ChangeRequest) -> Result<Affected, Failure> {
        let ChangeRequest { request, guard } = request;
        let affected = self.execute(request, guard.as_ref())?;
        self.announcer.flush();
        Ok(Affected { ids: affected.into_iter().map(|it| it.id).collect(), sequence: self.announcer.sequence })
    }

    /// Returns the affected instances.
    fn execute(&mut self, request: ServiceRequest, guard: Guard<'_>) -> Result<Vec<Description>, Failure> {
        let maintenance =
            |id: &str, reason: &Option<String>| Change::Maintenance(id.into(), reason.as_deref().map(sanitize_reason));
        match request {
            ServiceRequest::Add(definition) => self.add(*definition, false, guard),
            ServiceRequest::Merge(definition) => self.add(*definition, true, guard),
            ServiceRequest::Remove(instances) => {
                let selected = self.select(&instances, guard)?;
                selected.iter().try_for_each(|it| self.changeable(&it.id, guard).map(drop))?;
                self.apply(selected.iter().map(|it| Change::Remove(it.id.clone())).collect())?;
                Ok(selected)
            }
            ServiceRequest::Maintenance { instances, reason } => {
                let selected = self.select(&instances, guard)?;
                self.apply(selected.iter().map(|it| maintenance(&it.id, &reason)).collect())?;
                Ok(selected)
            }
            ServiceRequest::AgentMaintenance { reason } => {
                authorize(guard, WHOLE_AGENT)?;
                self.apply(vec![maintenance(WHOLE_AGENT, &reason)])?;
                self.select(&Instances::all(), guard)
            }
            ServiceRequest::Renew { instances, failure } => {
                let selected = self.select(&instances, guard)?;
                let keys = selected.iter().flat_map(|it| self.entries[&it.id].checks.clone()).collect();
                let state = if failure.is_some() { CheckState::Failing } else { CheckState::Passing };
                self.renew(keys, state, &failure.unwrap_or_default())
            }
            ServiceRequest::ReportCheck { id, state, output } => {
                self.renew(vec![self.find_check(&id, guard)?], state, &output)
            }
            ServiceRequest::AddCheck { instance, check } => self.add_check(instance, *check, guard),
            ServiceRequest::RemoveCheck { id } => {
                let service = self.changeable(&self.find_check(&id, guard)?.instance, guard)?;
                let remaining = checks_except(&service, &BTreeSet::from([id]));
                self.put(service.with_checks(remaining).map_err(invalid)?, guard)
            }
        }
    }

    fn add(
        &mut self,
        mut definition: ServiceDefinition,
        keeps_checks: bool,
        guard: Guard<'_>,
    ) -> Result<Vec<Description>, Failure> {
        definition.checks.iter_mut().flatten().for_each(|check| check.owner.clear());
        let mut service = CheckedService::try_from(definition).map_err(invalid)?;
        authorize(guard, &service.name)?;
        let admitted = service.health_checks().into_iter().map(|check| self.admit(check, guard));
        let mut checks = admitted.collect::<Result<Vec<_>, _>>()?;
        let given = BTreeSet::from_iter(checks.iter().map(|check| check.id.clone()));
        if self.entries.contains_key(&service.id()) {
            let existing = self.changeable(&service.id(), guard)?;
            if keeps_checks {
                checks.extend(checks_except(&existing, &given));
            }
        } else if self.entries.len() > SERVICES_MAX {
            let what = format!("this agent has {SERVICES_MAX} services, which is the limit");
            return Err(not_applied(Code::Refused, what, "remove one, or use another agent"));
        }
        if keeps_checks || guard.is_some() {
            checks.sort_by(|a, b| a.id.cmp(&b.id));
            service = service.with_checks(checks).map_err(invalid)?;
        }
        self.put(service, guard).inspect(|_| self.running.restart_timers(&given))
    }

    fn add_check(
        &mut self,
        instance: Option<String>,
        mut check: CheckDefinition,
        guard: Guard<'_>,
    ) -> Result<Vec<Description>, Failure> {
        if let Some(id) = &instance {
            self.select(&Instances::with_id(id), guard)?;
        }
        let service = self.changeable(instance.as_deref().unwrap_or(WHOLE_AGENT), guard)?;
        if instance.is_none() && check.remove_after.is_some() {
            return Err(invalid("remove_after: the check belongs to no instance".into()));
        }
        check = self.admit(check.try_into().map_err(invalid)?, guard)?;
        let given = BTreeSet::from([check.id.clone()]);
        let mut checks = checks_except(&service, &given);
        checks.insert(checks.partition_point(|other| other.id < check.id), check);
        self.put(service.with_checks(checks).map_err(invalid)?, guard).inspect(|_| self.running.restart_timers(&given))
    }

    /// Returns the definition with which a client's check may run.
    fn admit(&self, mut check: HealthCheck, guard: Guard<'_>) -> Result<CheckDefinition, Failure> {
        if guard.is_some() {
            let refused = |why| not_applied(Code::NotAuthorised, why, "change the check, or ask an admin to add it");
            local_only::check_request(&check).map_err(refused)?;
            // A host name is validated each time that it is resolved.
            let own = own_port(&check.address).map(|port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
            if let Some(target) = own.or(check.address.parse().ok()).filter(|_| check.check.connects()) {
                local_only::check_target(target, &self.listeners).map_err(refused)?;
            }
            check.definition.local_only = true;
        }
        check.definition.owner = guard.map(|caller| caller.team.clone()).unwrap_or_default();
        match check.check {
            // Otherwise a client certificate would grant shell access to the agent's machine.
            Check::Command(_) => return Err(invalid("only the configuration can hold a command".into())),
            Check::Https(_) => {
                self.running.shared.trust.connector(check.definition.ca_file.as_deref()).map_err(invalid)?;
            }
            _ => {}
        }
        Ok(check.definition)
    }

    /// Stores `service`. A check of a Consul client replaces another instance's check with the same id, as in Consul.
    fn put(&mut self, service: CheckedService, guard: Guard<'_>) -> Result<Vec<Description>, Failure> {
        let description = service.description();
        let ids = BTreeSet::from_iter(service.health_checks().into_iter().map(|check| check.definition.id));
        let owners = BTreeSet::from_iter(ids.iter().filter_map(|id| Some(self.running.find(id)?.instance)));
        let mut changes = Vec::new();
        for owner in owners.iter().filter(|owner| **owner != description.id) {
            let former = self.changeable(owner, guard)?;
            let is_taken =
                |check: &HealthCheck| self.running.find(check.id()).is_some_and(|key| key.instance == *owner);
            // Without its check, the other instance would count as healthy.
            if let Some(check) = service.health_checks().iter().find(|it| is_taken(it) && !it.definition.consul_rules) {
                let what = format!("{} already has a check {}", subject(&former.description()), shown(check.id()));
                return Err(not_applied(Code::Conflict, what, "give each check an id of its own"));
            }
            log::warn!("{} loses a check whose id was registered again", subject(&former.description()));
            let remaining = checks_except(&former, &ids);
            changes.push(Change::put(former.with_checks(remaining).map_err(invalid)?));
        }
        changes.push(Change::put(service));
        self.apply(changes).map(|()| vec![description])
    }

    fn renew(&mut self, mut keys: Vec<CheckKey>, state: CheckState, output: &str) -> Result<Vec<Description>, Failure> {
        keys.retain(|key| self.running.has_ttl(key));
        if keys.is_empty() {
            let what = "the service has no TTL check, so it cannot be renewed";
            return Err(not_applied(Code::Refused, what, "add it with --ttl"));
        }
        keys.iter().for_each(|key| self.running.renew(key, state, output, DURATION_MAX));
        let ids = BTreeSet::from_iter(keys.into_iter().map(|key| key.instance));
        ids.iter().for_each(|id| self.publish(id));
        Ok(ids.iter().map(|id| self.entries[id].description.clone()).collect())
    }

    /// Returns the selected instances. An address may be given as it was registered, or as it is published.
    fn select(&self, instances: &Instances, guard: Guard<'_>) -> Result<Vec<Description>, Failure> {
        let Instances { name, address, id, .. } = instances;
        let ip = self.running.shared.address.borrow().as_ref().map(|agent| agent.ip.to_string());
        let is_at = |registered: &str, requested: &str| {
            let (host, port) = split_address(registered);
            requested == registered || is_agent_host(host) && ip.iter().any(|ip| join_address(ip, port) == requested)
        };
        let is_selected = |it: &&Description| {
            it.id != WHOLE_AGENT
                && id.iter().all(|id| *id == it.id)
                && name.iter().all(|name| *name == it.name)
                && address.iter().all(|address| is_at(&it.address, address))
        };
        let selected =
            Vec::from_iter(self.entries.values().map(|entry| &entry.description).filter(is_selected).cloned());
        if let Some(wanted) = id.as_ref().or(name.as_ref()).filter(|_| selected.is_empty()) {
            let at = address.as_ref().map_or_else(String::new, |address| format!(" at {}", shown(address)));
            let what = format!("this agent has no service {}{at}", shown(wanted));
            return Err(not_applied(Code::NotFound, what, "`quorate services --all` shows the agent of each service"));
        }
        selected.iter().try_for_each(|it| authorize(guard, &it.name))?;
        Ok(selected)
    }

    fn find_check(&self, id: &str, guard: Guard<'_>) -> Result<CheckKey, Failure> {
        let key = self.running.find(id).ok_or_else(|| {
            let hint = "`quorate services --all --format json` shows the checks of each service";
            not_applied(Code::NotFound, format!("this agent has no check {}", shown(id)), hint)
        })?;
        authorize(guard, &self.entries[&key.instance].description.name).map(|()| key)
    }

    /// Returns the definition of the existing entry `id`, if the caller may change it.
    fn changeable(&self, id: &str, guard: Guard<'_>) -> Result<CheckedService, Failure> {
        let description = &self.entries[id].description;
        authorize(guard, &description.name)?;
        self.store.get().added.get(id).filter(|_| !self.configured.contains(id)).cloned().ok_or_else(|| {
            let what = format!("the {} comes from the agent's configuration or flags", subject(description));
            not_applied(Code::Refused, what, EDIT_THE_CONFIGURATION)
        })
    }

    /// Stores `changes`, and then puts them into effect.
    pub(super) fn apply(&mut self, changes: Vec<Change>) -> Result<(), Failure> {
        self.store.update(changes.clone()).map_err(|error| {
            let [what, _] = error.what_and_next();
            not_applied(
                Code::NoSpace,
                format!("the agent cannot store the change: {what}"),
                "check its disk, and try again",
            )
        })?;
        for change in changes {
            match change {
                Change::Put(service) => self.register(&service, Start::NEW),
                Change::AgentChecks(checks) => self.register(&CheckedService::of_agent(checks), Start::NEW),
                Change::Remove(id) => self.withdraw(&id),
                Change::Maintenance(id, _) => self.publish(&id),
            }
        }
        Ok(())
    }
}

fn authorize(guard: Guard<'_>, name: &str) -> Result<(), Failure> {
    guard.map_or(Ok(()), |caller| (caller.guard)(name))
}

fn checks_except(service: &CheckedService, ids: &BTreeSet<String>) -> Vec<CheckDefinition> {
    service.health_checks().into_iter().filter(|check| !ids.contains(check.id())).map(Into::into).collect()
}

fn invalid(why: String) -> Failure {
    not_applied(Code::Invalid, format!("the service cannot be added ({why})"), "correct it")
}
