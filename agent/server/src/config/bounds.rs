//! Validation of configuration values, individually and in combination.

use super::handlers::HANDLERS_MAX;
use super::interface::Selector;
use super::{
    Config, ConfigError, DISK_RESERVE_BYTES_MAX, ELECTION_TIMEOUT_MS_MAX, HEARTBEAT_MS, HEARTBEATS_PER_ELECTION_MIN,
    SCRUB_MIB_PER_SECOND_MAX, SEEDS_MAX, VOTERS_TARGET_MAX, host_and_port,
};
use quorate_protocol::address::join_address;
use quorate_protocol::duration::{DURATION_MAX, written};
use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::limits;
use quorate_protocol::services::SERVICES_MAX;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_CEILING;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

/// A configuration key with an invalid value.
pub(super) struct InvalidKey {
    pub(super) key: &'static str,
    pub(super) why: String,
    pub(super) next: String,
}

fn bad<T>(key: &'static str, why: impl fmt::Display, next: impl Into<String>) -> Result<T, InvalidKey> {
    Err(InvalidKey { key, why: why.to_string(), next: next.into() })
}

fn check_range<T: Ord + fmt::Display>(key: &'static str, value: T, range: RangeInclusive<T>) -> Result<(), InvalidKey> {
    if range.contains(&value) {
        return Ok(());
    }
    bad(key, format!("it must be {} to {}, not {value}", range.start(), range.end()), OUT_OF_RANGE_HINT)
}

impl Config {
    /// Validates all values. Call this after flags and environment variables have overridden the file; errors name the
    /// flag.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.validate_bounds().map_err(|bad| {
            let flag = super::keys::argument(bad.key).replace('_', "-");
            ConfigError::new(format!("--{flag}"), bad.why, bad.next)
        })
    }

    pub(super) fn validate_bounds(&self) -> Result<(), InvalidKey> {
        if let Some(name) = &self.name
            && let Err(why) = limits::check_name(name)
        {
            return bad("name", why, "choose another name, such as a1");
        }
        if self.data.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
            return bad("data", "it is empty", "give a directory, such as /var/lib/quorate");
        }
        if let SocketAddr::V6(bind) = self.bind
            && bind.ip().is_unicast_link_local()
            && bind.scope_id() == 0
        {
            let next = format!("add the interface, as in [{}%eth0]:{}", bind.ip(), bind.port());
            return bad("bind", "a link-local address needs its interface", next);
        }
        if let Some(address) = &self.advertise {
            if let Err(why) = host_and_port(address) {
                return bad("advertise", why, "write it as HOST:PORT, such as 10.0.0.1:7373");
            }
            if address.parse::<SocketAddr>().is_ok_and(|a| a.ip().is_unspecified() || a.port() == 0) {
                return bad(
                    "advertise",
                    format!("no agent can connect to {address}"),
                    "give an address that other agents can reach",
                );
            }
        }
        self.validate_interfaces()?;
        if self.join.len() > SEEDS_MAX {
            return bad(
                "join",
                format!("at most {SEEDS_MAX} addresses are allowed, got {}", self.join.len()),
                "give fewer",
            );
        }
        for seed in &self.join {
            if let Err(why) = join_address(seed) {
                return bad("join", why, "write each as HOST, HOST:PORT or srv:NAME");
            }
        }
        if self.expect > 0 && !quorate_node::bootstrap::is_expectable(self.expect as usize) {
            let why = format!("it must be 1, 3, 5 or 7, not {}", self.expect);
            return bad("expect", why, "you can start more agents than that: the others join");
        }
        if self.expect > 0 && self.bootstrap {
            let why = "it cannot be used together with --bootstrap";
            return bad("expect", why, "use only one of them");
        }
        if self.handler.len() > HANDLERS_MAX {
            let why = format!("at most {HANDLERS_MAX} are allowed, got {}", self.handler.len());
            return bad("handler", why, "let one command handle several events");
        }
        if self.service.len() > SERVICES_MAX {
            let why = format!("at most {SERVICES_MAX} are allowed, got {}", self.service.len());
            return bad("service", why, "move some of them to other agents");
        }
        self.validate_discovery()?;
        if let Err(why) = limits::check_tags(&self.tags) {
            return bad("tags", why, "correct or remove the tag");
        }
        if self.api_certs.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
            return bad("api_certs", "it is empty", "give a directory with cert.pem and key.pem");
        }
        if let Some(why) = self.api_origin.iter().find_map(|origin| super::api::origin(origin).err()) {
            return bad("api_origin", why, "correct it");
        }
        if let Some(Err(why)) = self.kafka_advertise.as_deref().map(super::api::check_advertised) {
            return bad("kafka_advertise", why, "correct it");
        }
        self.validate_light()?;
        self.validate_own_authority()?;
        self.validate_tunables()
    }

    fn validate_interfaces(&self) -> Result<(), InvalidKey> {
        let parse = |key, text: &Option<String>| {
            text.as_deref().map(Selector::parse).transpose().or_else(|why| bad(key, why, "correct it"))
        };
        let mut bind = self.bind;
        if let Some(selector) = parse("bind", &self.bind_interface)? {
            bind.set_port(selector.port(bind));
        }
        match parse("advertise", &self.advertise_interface)? {
            Some(_) if self.advertise.is_some() => {
                bad("advertise", "it has an address and an interface", "give only one")
            }
            Some(selector) if selector.port(bind) == 0 => {
                bad("advertise", "an interface or a subnet needs a fixed port", "give --bind a port other than 0")
            }
            _ => Ok(()),
        }
    }

    fn validate_light(&self) -> Result<(), InvalidKey> {
        let conflicts = [
            (self.init, "--init"),
            (self.bootstrap, "--bootstrap"),
            (self.expect > 0, "--expect"),
            (self.dev, "--dev"),
        ];
        if let Some((_, flag)) = conflicts.into_iter().find(|(is_set, _)| self.light && *is_set) {
            let next = format!("a light agent stores no log and only joins a cluster; omit {flag} or --light");
            return bad("light", format!("it cannot be used together with {flag}"), next);
        }
        Ok(())
    }

    fn validate_discovery(&self) -> Result<(), InvalidKey> {
        let mut ids = BTreeSet::new();
        if let Some(duplicate) = self.service.iter().find(|service| !ids.insert(service.id())) {
            let why = format!("{} at {} is given twice", duplicate.name, duplicate.address);
            return bad("service", why, "give it once, or give each instance an id of its own");
        }
        let mut check_ids = BTreeSet::new();
        for check in self.service.iter().flat_map(|service| service.health_checks()) {
            if !check_ids.insert(check.id().to_owned()) {
                return bad("service", format!("the check {} is given twice", check.id()), "give it another id");
            }
            if check.remove_after.is_some() {
                return bad("service", "the agent cannot remove a configured service", "omit remove_after");
            }
        }
        if let Some(Err(why)) = self.dns_domain.as_deref().map(super::api::dns_domain) {
            return bad("dns_domain", why, "correct it");
        }
        if let Err(why) = super::api::datacenter(self.datacenter.as_deref()) {
            return bad("datacenter", why, "correct it");
        }
        let is_public = self.consul.is_some_and(|addr| !addr.ip().to_canonical().is_loopback());
        if is_public && self.consul_token_file.is_some() {
            let why = "requests without a token are served only on loopback";
            return bad("consul_token_file", why, "give `consul` only a port, or let the clients send tokens");
        }
        Ok(())
    }

    fn validate_own_authority(&self) -> Result<(), InvalidKey> {
        let conflicts = [
            (self.token_file.is_some(), "--token-file", "use --init on the first machine, and a token on the others"),
            (self.expect > 0, "--expect", "omit --expect: the first agent starts alone, and the others join it"),
            (self.certs.is_some(), "--certs", "omit --certs, or use --bootstrap with your own certificate files"),
            (self.dev, "--dev", "use only one of them"),
        ];
        if let Some((_, flag, next)) = conflicts.into_iter().find(|(is_set, ..)| self.init && *is_set) {
            return bad("init", format!("it cannot be used together with {flag}"), next);
        }
        if self.token_file.is_some() && self.dev {
            return bad("token_file", "it cannot be used together with --dev", "use only one of them");
        }
        if let Some(ttl) = self.cert_ttl.filter(|ttl| !(CERT_TTL_MIN..=DURATION_MAX).contains(ttl)) {
            let why =
                format!("it must be {} to {}, not {}", written(CERT_TTL_MIN), written(DURATION_MAX), written(ttl));
            return bad("cert_ttl", why, OUT_OF_RANGE_HINT);
        }
        Ok(())
    }

    fn validate_tunables(&self) -> Result<(), InvalidKey> {
        check_range("record_bytes_max", self.record_bytes_max, 1..=limits::RECORD_BYTES_MAX_CEILING)?;
        check_range("heartbeat_ms", self.heartbeat_ms, HEARTBEAT_MS)?;
        let min_timeout = self.heartbeat_ms * HEARTBEATS_PER_ELECTION_MIN;
        if self.election_timeout_ms_min < min_timeout {
            let why =
                format!("it must be at least {min_timeout}, which is {HEARTBEATS_PER_ELECTION_MIN} times heartbeat_ms");
            return bad("election_timeout_ms_min", why, "raise it, or lower heartbeat_ms");
        }
        let (low, high) = (self.election_timeout_ms_min, self.election_timeout_ms_max);
        if high <= low || high > ELECTION_TIMEOUT_MS_MAX {
            let why =
                format!("it must be more than election_timeout_ms_min ({low}), and at most {ELECTION_TIMEOUT_MS_MAX}");
            return bad("election_timeout_ms_max", why, "twice election_timeout_ms_min is a good choice");
        }
        if self.voters_target.is_multiple_of(2) || self.voters_target > VOTERS_TARGET_MAX {
            let why = format!("it must be an odd number up to {VOTERS_TARGET_MAX}, not {}", self.voters_target);
            return bad("voters_target", why, "use 3 or 5: an even number of voters tolerates no more failures");
        }
        check_range("scrub_mib_per_second", self.scrub_mib_per_second, 0..=SCRUB_MIB_PER_SECOND_MAX)?;
        check_range("disk_reserve_bytes", self.disk_reserve_bytes, 0..=DISK_RESERVE_BYTES_MAX)?;
        let ceiling = SHARD_REPLICAS_MAX_CEILING;
        if self.shard_replicas_max > ceiling {
            let why = format!("it must be 0 to {ceiling}, not {}", self.shard_replicas_max);
            return bad("shard_replicas_max", why, "add agents to hold more shards");
        }
        if let Some(max) = self.feature_level_max.filter(|max| *max < LEVEL_MIN) {
            let next = "remove or raise it; this program cannot run beside versions before 0.1.5, or return to them";
            return bad("feature_level_max", format!("it must be at least {LEVEL_MIN}, not {max}"), next);
        }
        Ok(())
    }
}

/// The shortest lifetime of a certificate. Half of it must suffice to elect a leader and renew.
const CERT_TTL_MIN: Duration = Duration::from_secs(10);
const OUT_OF_RANGE_HINT: &str = "choose a value within these bounds";
