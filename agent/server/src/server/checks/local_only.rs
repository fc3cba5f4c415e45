//! Restricts the checks of callers that are not admins, which must not make the agent connect wherever they like.

use crate::config::checks::HealthCheck;
use std::net::{IpAddr, SocketAddr};

/// Fails if a restricted check could change its target, or names a file.
pub(super) fn check_request(check: &HealthCheck) -> Result<(), String> {
    let is_read = ["GET", "HEAD"].contains(&check.method()) && check.definition.body.is_empty();
    if !is_read || check.definition.ca_file.is_some() {
        return Err("only an admin's check may have a CA file, a body, or another method than GET and HEAD".into());
    }
    Ok(())
}

/// Fails unless `target` is on this machine, and none of the agent's `listeners`.
pub(super) fn check_target(target: SocketAddr, listeners: &[SocketAddr]) -> Result<(), String> {
    let ip = target.ip().to_canonical();
    if !is_local(ip) {
        return Err("only an admin's check may connect to another machine".into());
    }
    let accepts = |bound: IpAddr| bound.is_unspecified() || ip.is_unspecified() || bound == ip;
    if listeners.iter().any(|own| own.port() == target.port() && accepts(own.ip().to_canonical())) {
        return Err("only an admin's check may connect to a port of the agent".into());
    }
    Ok(())
}

fn is_local(ip: IpAddr) -> bool {
    let is_of_interface = || if_addrs::get_if_addrs().unwrap_or_default().iter().any(|interface| interface.ip() == ip);
    ip.is_loopback() || ip.is_unspecified() || is_of_interface()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_and_the_ports_of_the_agent_are_refused() {
        let listeners = ["127.0.0.1:8500", "[::]:7380"].map(|addr| addr.parse().unwrap());
        let is_allowed = |target: &str| check_target(target.parse().unwrap(), &listeners).is_ok();
        for target in ["127.0.0.1:80", "[::1]:80", "127.0.0.2:8500"] {
            assert!(is_allowed(target), "{target}");
        }
        for target in ["203.0.113.1:80", "127.0.0.1:8500", "[::ffff:127.0.0.1]:8500", "0.0.0.0:8500", "127.0.0.2:7380"]
        {
            assert!(!is_allowed(target), "{target}");
        }
    }
}
