//! Reads an agent's lists for a command, and warns if they are incomplete or stale.

use super::find;
use super::output::{CliError, Ui};
use quorate_client::client::{Client, Member};
use quorate_protocol::listing::{Completeness, Listing};

/// Prints the warning, if `completeness` has one.
pub(super) fn warn(ui: &Ui, completeness: Completeness) {
    if let Some(warning) = completeness.warning() {
        ui.warn(completeness.word(), warning);
    }
}

/// Returns the members as the agent of `client` sees them.
pub(super) async fn members(client: &Client, ui: &Ui) -> Result<Listing<Member>, CliError> {
    let listing = client.member_listing().await.map_err(|error| find::error(error, false))?;
    warn(ui, listing.completeness);
    Ok(listing)
}
