//! Checks that all agents know the true addresses.

use super::steps::failed;
use quorate_client::client::Client;

/// Checks that each agent lists each agent as alive, at its advertised address and no other. `agents` has the name and
/// that address for each of `clients`.
pub(super) async fn check(agents: &[(String, String)], clients: &[Client]) -> Result<(), String> {
    for ((observer, _), client) in agents.iter().zip(clients) {
        let members = client.members().await.map_err(failed(&format!("{observer} lists no members")))?;
        for (name, addr) in agents {
            let alive = members.iter().filter(|member| member.name == *name && member.state == "alive");
            let listed: Vec<_> = alive.map(|member| &member.addr).collect();
            if listed != [addr] {
                return Err(format!("{name} is at {addr}, but {observer} lists it as alive at {listed:?}"));
            }
        }
    }
    Ok(())
}
