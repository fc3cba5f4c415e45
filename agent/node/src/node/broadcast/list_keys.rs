//! The keys under which a handler's script may list a member or a service instance: its name or its address.
//!
//! Several members or instances can share a key, for example after an address has passed to another agent. The
//! departure of one then deletes the entry of another from the script's list. Both the node and the handlers' batches
//! therefore report one remaining holder of each deleted key again.

use quorate_protocol::services::Service;
use quorate_raft::mutant;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The name and address of a member.
pub type MemberKeys<'a> = (&'a str, SocketAddr);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    Name(&'a str),
    Addr(SocketAddr),
    /// The address of a member without its port, as in Serf's format.
    Host(IpAddr),
    /// The name of a service and that of its agent.
    ServiceOfAgent(&'a str, &'a str),
    /// The name and address of a service.
    ServiceAt(&'a str, &'a str),
    /// The address of a service, for a script that handles several services.
    ServiceAddr(&'a str),
}

fn member_keys((name, addr): MemberKeys<'_>) -> [Key<'_>; 3] {
    // Agents on loopback always share a machine, so a script can distinguish them only by their ports.
    let host = if addr.ip().is_loopback() { Key::Addr(addr) } else { Key::Host(addr.ip()) };
    [Key::Name(name), Key::Addr(addr), host]
}

fn service_keys(Service { name, address, agent, .. }: &Service) -> [Key<'_>; 3] {
    [Key::ServiceOfAgent(name, agent), Key::ServiceAt(name, address), Key::ServiceAddr(address)]
}

/// Returns the members of `present` to report as joined again, after `departed` and then `joined` were reported.
pub fn members_to_restore<'a, T>(
    departed: impl IntoIterator<Item = MemberKeys<'a>>,
    joined: impl IntoIterator<Item = MemberKeys<'a>>,
    present: impl IntoIterator<Item = (MemberKeys<'a>, T)>,
) -> Vec<T> {
    let present = present.into_iter().map(|(keys, member)| (member_keys(keys), member));
    to_restore(departed.into_iter().map(member_keys), joined.into_iter().map(member_keys), present)
}

/// Returns the instances of `healthy` to report as back again, after `failed` and then `back` were reported.
pub fn services_to_restore<'a>(
    failed: &'a [Service],
    back: &'a [Service],
    healthy: impl Iterator<Item = &'a Service>,
) -> Vec<Service> {
    let healthy = healthy.map(|service| (service_keys(service), service));
    let restored = to_restore(failed.iter().map(service_keys), back.iter().map(service_keys), healthy);
    restored.into_iter().cloned().collect()
}

fn to_restore<'a, T>(
    departed: impl Iterator<Item = [Key<'a>; 3]>,
    arrived: impl Iterator<Item = [Key<'a>; 3]>,
    present: impl Iterator<Item = ([Key<'a>; 3], T)>,
) -> Vec<T> {
    let mut deleted: BTreeSet<Key<'a>> = departed.flatten().collect();
    for key in arrived.flatten() {
        deleted.remove(&key);
    }
    if deleted.is_empty() || mutant!(SharedKeyStaysDeleted) {
        return Vec::new();
    }
    let mut restores = |keys: &[Key<'a>; 3]| keys.iter().filter(|key| deleted.remove(key)).count() > 0;
    present.filter(|(keys, _)| restores(keys)).map(|(_, holder)| holder).collect()
}
