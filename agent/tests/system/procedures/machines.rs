//! The procedures that follow the loss or the arrival of a machine.

use super::model::Log;
use super::trial::Trial;
use crate::harness::cluster::wait_until;
use crate::topics::fixture::shard_folders;
use std::fs;

impl Trial {
    pub(super) fn add_agent(&mut self) -> String {
        let (agent, seed) = (format!("n{}", self.new_number()), self.cluster.addr(&self.any_agent()).to_string());
        self.cluster.start(&agent, &["--join", &seed]);
        self.cluster.wait_status(&agent, "a leader", |status| status.leader.is_some());
        agent
    }

    /// Removes a running agent from the cluster, and deletes its disk.
    pub(super) fn retire(&mut self, agent: &str) {
        let other = self.cluster.other_than(agent);
        wait_until(&format!("{agent} is removed"), || {
            let output = self.run_via(&other, &format!("remove {agent}"));
            (output.code == 0).then_some(()).or_else(|| {
                eprintln!("{}", output.err);
                None
            })
        });
        self.cluster.kill(agent);
        fs::remove_dir_all(self.cluster.data(agent)).unwrap();
        self.wait_whole();
    }

    /// Replaces an agent by a new one, which has to copy every log.
    pub(super) fn replace_agent(&mut self) {
        let old = self.random.pick(&self.cluster.running());
        self.add_agent();
        self.retire(&old);
    }

    /// Loses a replica of `log`, or of another shard if it is the main log, and rebuilds it in place.
    pub(super) fn rebuild(&mut self, log: Log) {
        let (agent, shard) = (self.random.pick(&self.cluster.running()), log.shard().max(1));
        self.cluster.kill(&agent);
        fs::remove_dir_all(&shard_folders(&self.cluster, &agent)[&shard]).unwrap();
        self.cluster.restart(&agent, &[]);
        let client = self.cluster.pinned(&self.cluster.other_than(&agent));
        wait_until("the loss is reported", || {
            // The command refuses while the restarted agent is still suspected.
            let report = Some(self.run(&format!("rebuild {agent} --dry-run"))).filter(|it| it.code != 10)?.json();
            (report["lost"][0] == shard && self.cluster.block_on(client.barrier()).is_ok()).then_some(())
        });
        self.run(&format!("rebuild {agent} --yes")).ok();
        self.wait_whole();
    }

    /// Loses two of the three replicas of `log`, and recovers it from the last. With the main log, two whole machines are
    /// lost.
    pub(super) fn recover(&mut self, log: Log) {
        self.stop_writer();
        // A linearizable read makes sure that the survivor has everything.
        self.check_reads();
        self.backups.clear();
        let mut lost = self.cluster.running();
        let survivor = lost.remove(self.random.below(3) as usize);
        let old_id = self.log_id(log);
        self.cluster.running().iter().for_each(|agent| self.cluster.kill(agent));
        let recover = format!("recover --data data/{survivor} --confirm {old_id}");
        if log == Log::Main {
            lost.iter().for_each(|agent| fs::remove_dir_all(self.cluster.data(agent)).unwrap());
            self.run_offline(&format!("{recover} --all-shards")).ok();
            self.run_offline(&recover).ok();
            self.cluster.restart(&survivor, &[]);
            (0..2).for_each(|_| _ = self.add_agent());
        } else {
            let folder = |agent: &String| shard_folders(&self.cluster, agent).remove(&log.shard()).unwrap();
            lost.iter().for_each(|agent| fs::remove_dir_all(folder(agent)).unwrap());
            self.run_offline(&format!("{recover} --shard {}", log.shard())).ok();
            lost.iter().chain([&survivor]).for_each(|agent| self.cluster.restart(agent, &[]));
            self.cluster.leader();
        }
        wait_until("the log is replaced", || (self.log_id(log) != old_id).then_some(()));
        self.wait_whole();
        if log == Log::Main {
            lost.iter().for_each(|agent| _ = self.run(&format!("forget {agent}")));
        }
    }

    fn log_id(&self, log: Log) -> String {
        let agent = self.any_agent();
        if log == Log::Main {
            return self.run_via(&agent, "status").json()["log_id"].as_str().unwrap().into();
        }
        let topics =
            wait_until("the topics are listed", || self.cluster.block_on(self.cluster.pinned(&agent).topics()).ok());
        hex::encode(topics.iter().flat_map(|topic| &topic.shards).find(|it| it.shard == log.shard()).unwrap().log_id)
    }
}
