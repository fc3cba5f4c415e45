//! The query for the names that a team's member may write, and for what is left of its team's shares.

/// Returns an [`Allowance`] for each share, or none for a client without a team.
#[derive(Debug)]
pub struct AllowanceProtocol;

impl super::Protocol for AllowanceProtocol {
    const ID: u16 = 10;
}

impl super::QueryProtocol for AllowanceProtocol {
    /// Streams and an empty string, or keys and their store.
    type Query = (crate::access::Resource, String);
    type Response = Option<[Allowance; 2]>;
}

/// Prefixes that a client may write, and how many more streams or bytes of keys fit under them.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
#[doc(hidden)]
pub struct Allowance {
    pub prefixes: Vec<String>,
    pub free: i64,
}

impl Allowance {
    /// Returns whether `name` begins with one of the prefixes.
    pub fn covers(&self, name: &str) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}
