//! The team of a client, and its share of a bounded table.

/// Returns the team of a client. Only the name of a team's member, `TEAM/NAME`, contains a slash.
#[inline]
pub fn team_of(client: &str) -> Option<&str> {
    client.split_once('/').map(|(team, _)| team)
}

/// Returns how much of a table of this capacity a team with a share of `percent` may fill. It can always have one row.
pub fn share_of(capacity: u64, percent: u8) -> u64 {
    (capacity.saturating_mul(percent.into()) / 100).max(1)
}
