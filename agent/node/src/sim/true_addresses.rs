//! Checks that the agents know each other's true addresses.

use super::world::World;

impl World {
    /// Checks that every running agent lists every running member at its true address, and would dial it there, also
    /// after a restart.
    pub(super) fn check_addresses(&mut self) -> Result<(), String> {
        let running = self.running();
        for &at in &running {
            let now = self.machines[at].clock(self.at);
            let Some(process) = &self.machines[at].process else { continue };
            let (listed, _) = process.node.member_report(now);
            for &other in &running {
                let node = self.machines[other].node;
                let dialled = self.membership(at).and_then(|it| it.member(node.get())).filter(|_| at != other);
                let (agent, member) = (&self.machines[at], &self.machines[other]);
                let Some(listing) = listed.iter().find(|it| it.id == node.get()) else {
                    return Err(format!("{} does not list {}", agent.name, member.name));
                };
                let stored = agent.known.iter().find(|known| known.node == node);
                let claims = [
                    ("lists", Some(listing.addr.clone())),
                    ("would dial", dialled.map(|it| it.addr.to_string())),
                    ("has stored", stored.map(|it| it.addr.to_string())),
                ];
                for (verb, addr) in claims {
                    if let Some(addr) = addr.filter(|addr| *addr != member.addr.to_string()) {
                        return Err(format!("{} {verb} {} at {addr}, not {}", agent.name, member.name, member.addr));
                    }
                }
            }
        }
        Ok(())
    }
}
