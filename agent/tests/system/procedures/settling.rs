//! Checks that the cluster has settled, with the steps that end each run of `quorate torture`.

#[path = "../../../src/cli/tools/torture/settling/addresses.rs"]
mod addresses;
#[path = "../../../src/cli/tools/torture/settling/growth.rs"]
mod growth;
#[path = "../../../src/cli/tools/torture/settling/stability.rs"]
mod stability;
#[path = "../../../src/cli/tools/torture/settling/steps.rs"]
mod steps;

use super::trial::Trial;
use std::time::Duration;
use steps::eventually;

impl Trial {
    /// Adds a topic and an agent, and removes both afterwards.
    pub(super) fn check_settled(&mut self) {
        let (cluster, names) = (&self.cluster, self.cluster.running());
        let clients = Vec::from_iter(names.iter().map(|agent| cluster.pinned(agent)));
        let agents = Vec::from_iter(names.iter().map(|agent| (agent.clone(), cluster.addr(agent).to_string())));
        let main_leader = async || {
            let leader = clients[0].status().await.ok()?.leader?;
            clients[names.iter().position(|agent| *agent == leader)?].status().await.ok()
        };
        cluster.block_on(async {
            eventually(async || growth::fill_topic(&clients[0]).await).await.unwrap();
            stability::wait(main_leader, &clients[0], Duration::ZERO).await.unwrap();
            eventually(async || addresses::check(&agents, &clients).await).await.unwrap();
        });
        let newcomer = self.add_agent();
        let client = self.cluster.pinned(&newcomer);
        self.cluster.block_on(growth::wait_for_copies(&newcomer, &client, &clients[0], true)).unwrap();
        self.run(&format!("topic delete {} --yes", growth::TOPIC)).ok();
        self.retire(&newcomer);
    }
}
