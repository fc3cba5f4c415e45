//! The DNS names that an admin has allowed in the API certificates of all agents.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::Ipv6Addr;

/// The maximum number of names. It keeps a certificate below 10 KiB, which every handshake sends.
pub const NAMES_MAX: usize = 32;

/// The names to add and to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsNameChange {
    /// The DNS names to add to every agent's API certificate.
    pub add: Vec<String>,
    /// The DNS names to remove from those certificates.
    pub remove: Vec<String>,
}

impl DnsNameChange {
    /// Returns whether there are no names to add or to remove.
    pub fn is_empty(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty()
    }

    /// Returns `names` after this change, or the rule that it violates.
    pub fn applied_to(&self, names: &BTreeSet<String>) -> Result<BTreeSet<String>, String> {
        let parse = |texts: &[String]| texts.iter().map(|text| dns_name(text)).collect::<Result<BTreeSet<_>, _>>();
        let (add, remove) = (parse(&self.add)?, parse(&self.remove)?);
        if let Some(name) = add.intersection(&remove).next() {
            return Err(format!("{name} cannot be both added and removed"));
        }
        let names = &(names - &remove) | &add;
        if names.len() > NAMES_MAX {
            return Err(format!("a cluster has at most {NAMES_MAX} DNS names; remove some, or use a wildcard"));
        }
        Ok(names)
    }
}

/// Validates a name, and returns it as certificates have it: in lowercase, and without a trailing dot.
pub fn dns_name(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let domain = name.strip_prefix("*.").unwrap_or(&name);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-');
    let is_number = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_digit());
    if name.rsplit('.').next().is_some_and(is_number) || name.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok() {
        Err("give a name, not an IP address; each agent's certificate has that agent's addresses")
    } else if name.contains([':', '/']) {
        Err("give only the host name, without a scheme, a port or a path")
    } else if domain.contains('*') || domain != name && (!domain.contains('.') || domain.contains('_')) {
        Err("clients accept a wildcard only before two or more labels without underscores, as in *.example.com")
    } else if !domain.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        Err("a name has only ASCII letters, digits, hyphens, underscores and dots")
    } else if name.len() > 253 || !domain.split('.').all(is_label) {
        Err("a name has at most 253 characters, in labels of 1 to 63 that neither start nor end with a hyphen")
    } else if name.rsplit('.').take(2).eq(["internal", "quorate"]) {
        Err("names in quorate.internal are reserved for the identities of agents")
    } else {
        Ok(name)
    }
}

#[cfg(test)]
mod tests;
