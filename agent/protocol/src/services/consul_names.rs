//! The names that are reserved for Consul's clients.

/// The default name of the only datacenter.
pub const DATACENTER_DEFAULT: &str = "dc1";

/// The id of the check with which the Consul port shows a member's state in gossip.
pub const GOSSIP_CHECK: &str = "serfHealth";
/// The id of the check with which the Consul port shows that a member is in maintenance.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";
/// The prefix of the check with which the Consul port shows that an instance is in maintenance. The instance's id follows.
pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";
