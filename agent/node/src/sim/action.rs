//! The faults and operator commands that a simulation plan can contain.
//! An action only names the fault and its target. The `faults` module implements the actions.

use serde::{Deserialize, Serialize};

/// A fault or operator command. Agents are identified by their index in the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[allow(missing_docs)]
pub enum Action {
    // ---- processes ----
    /// Power loss: each unsynced write independently survives or is lost. The agent restarts after `down_us`.
    Crash { agent: usize, down_us: u64 },
    /// Kills the process as `kill -9` does. All written data survives, even if it was not synced.
    Kill { agent: usize, down_us: u64 },
    /// Power loss during a write, after `calls` more disk operations. With `torn`, a sector may be only partly written.
    /// Disks are expected to write sectors atomically. After a torn sector, the log can no longer determine which
    /// entries it may have acknowledged.
    Tear { agent: usize, calls: u64, torn: bool, down_us: u64 },
    /// Power loss on the current leader.
    CrashLeader { down_us: u64 },
    /// Simultaneous power loss on all machines.
    CrashAll { down_us: u64 },
    /// Power loss, repeated each time the agent has been up for `up_us`.
    CrashLoop { agent: usize, times: u64, up_us: u64 },
    /// Suspends the process for `for_us`.
    Pause { agent: usize, for_us: u64 },
    /// Shuts the process down gracefully and restarts it after `down_us`.
    Stop { agent: usize, down_us: u64 },
    // ---- the network ----
    /// Drops all packets from `from` to `to`.
    Cut { from: usize, to: usize },
    /// Drops all packets to the agent. Its outgoing packets still arrive.
    Deaf { agent: usize },
    /// Drops all packets from the agent. It still receives packets.
    Mute { agent: usize },
    /// Drops all packets to and from the agent.
    Isolate { agent: usize },
    /// Drops all packets to and from the current leader.
    IsolateLeader,
    /// Partitions the agents in `left` from the others, in both directions.
    Halves { left: Vec<usize> },
    /// Splits the cluster into two halves. Only this agent can reach both.
    Bridge { agent: usize },
    /// Arranges the agents in a ring in which each agent reaches only its two neighbors. Each agent thus sees a
    /// different majority.
    Ring,
    /// Alternately isolates and reconnects the agent, in `times` steps.
    Flap { agent: usize, times: u64, every_us: u64 },
    /// Drops all packets to and from the agent for `for_us`, even if `Heal` comes sooner.
    Unplug { agent: usize, for_us: u64 },
    /// Removes all partitions other than `Unplug`.
    Heal,
    /// Resets all of the agent's connections.
    Reset { agent: usize },
    /// Resets a connection while the agent's next frame is in flight on it. The frame may be one that the agent sends
    /// or one that it receives.
    ResetInFrame { agent: usize },
    /// Drops the data in flight on the agent's bulk connections, which carry large transfers.
    LoseBulk { agent: usize },
    /// The agent stops reading from its connections for `for_us`, so frames for it queue up.
    SlowReader { agent: usize, for_us: u64 },
    /// Changes the network's loss, duplication and reordering rates and its maximum delay.
    Weather { loss: u64, duplicate: u64, reorder: u64, delay_us_max: u64 },
    /// Redelivers all recorded gossip packets of the agent, including some from the very start of the simulation.
    ReplayGossip { agent: usize },
    /// Drops the agent's gossip for `for_us`. The other agents then declare the agent dead, although it is still
    /// connected to them.
    LoseGossip { agent: usize, for_us: u64 },
    /// Limits the bandwidth of every connection, or lifts the limit.
    SlowLinks { bytes_per_second: Option<u64> },
    /// Drops `loss` thousandths of the packets to and from the agent.
    Lossy { agent: usize, loss: u64 },
    /// Makes each lookup of a name take `delay_us`. With `fail`, none succeeds.
    SlowNames { delay_us: u64, fail: bool },
    // ---- clocks ----
    /// Shifts the agent's wall clock by `by_us`.
    Clock { agent: usize, by_us: i64 },
    /// Sets the agent's clock rate, in thousandths of real time.
    Pace { agent: usize, pace: u64 },
    // ---- disks ----
    /// Makes each fsync of the agent take `sync_us`, for the next `for_us`.
    SlowDisk { agent: usize, sync_us: u64, for_us: u64 },
    /// Sets the range of the agent's fsync times for the rest of the run. Storing a term or a vote then takes two fsyncs.
    DiskSpeed { agent: usize, sync_us_min: u64, sync_us_max: u64 },
    /// Makes the agent's next fsync take `for_us`.
    HangDisk { agent: usize, for_us: u64 },
    /// Fails the agent's next fsync. The operating system marks the unwritten pages as clean, so they are never
    /// written. The process aborts and is restarted.
    FailSync { agent: usize },
    /// Fails the agent's next disk read.
    FailRead { agent: usize },
    /// Limits the free space on the agent's disk to `free` bytes for `for_us`.
    FullDisk { agent: usize, free: u64, for_us: u64 },
    /// Flips one bit in one of the agent's files. `file` and `place` select among the existing files and bytes.
    Rot { agent: usize, file: u64, place: u64, bit: u32 },
    /// Silently drops the next write to one of the two copies of the agent's log metadata.
    LoseWrite { agent: usize },
    /// Moves the last `sectors` sectors of the newest segment by `by` sectors (a misdirected write), then cuts the
    /// power.
    MisdirectWrite { agent: usize, sectors: u64, by: u64, down_us: u64 },
    /// Reverts the last `sectors` sectors of the newest segment to their previous contents, then cuts the power.
    StaleTail { agent: usize, sectors: u64, down_us: u64 },
    /// Runs a second process on a copy of the agent's disk, at another address, for `for_us`.
    Clone { agent: usize, for_us: u64 },
    /// Like `Clone`, but the copy reaches only the agents that must refuse it. If `is_stopped`, the agent is stopped
    /// while its disk is copied.
    StartClone { agent: usize, is_stopped: bool, for_us: u64 },
    /// Restarts the machines of `StartClone`.
    RestartClones { times: u32 },
    /// Takes a copy of the agent's disk.
    Backup { agent: usize },
    /// Restarts the agent from the disk copy taken by `Backup`, provided that the agent has been restarted since that
    /// copy was taken.
    Restore { agent: usize, down_us: u64 },
    // ---- retention ----
    /// An operator sets the retention limit to `records` records. A limit of 0 retains all records.
    Keep { records: u64 },
    /// An operator trims all but the last `behind` records.
    Trim { behind: u64 },
    /// Kills the agent and deletes all of its checkpoints.
    LoseStates { agent: usize, down_us: u64 },
    // ---- membership ----
    /// Restarts the agent under the same name but with an empty disk, unless that would endanger the quorum.
    Wipe { agent: usize, down_us: u64 },
    /// Like `Wipe`, as soon as the agent has stored and sent a bootstrap vote.
    WipeAfterVote { agent: usize, down_us: u64 },
    /// An operator makes the agent leave. It then restarts as a new node.
    Leave { agent: usize, down_us: u64 },
    /// The agent dies, and an operator runs `quorate forget` for it. The agent then returns with an empty disk.
    Forget { agent: usize },
    /// An operator drains the agent and undoes the drain after `for_us`.
    Drain { agent: usize, for_us: u64 },
    /// An operator removes the agent from the cluster. If `heir` is set, the agent with that index replaces it. The
    /// removed agent returns with an empty disk.
    Remove { agent: usize, heir: Option<usize> },
    /// An operator promotes the agent to voter, provided that the number of voters stays odd. After `for_us`, the
    /// operator lets the autopilot choose the agent's role again.
    Promote { agent: usize, for_us: u64 },
    /// An operator demotes the agent to learner, provided that the number of voters stays odd. After `for_us`, the
    /// operator lets the autopilot choose the agent's role again.
    Demote { agent: usize, for_us: u64 },
    /// Kills the agent permanently, unless too few agents would remain.
    Retire { agent: usize },
    /// Restarts the agent with the current version, if it runs an older one.
    Upgrade { agent: usize, down_us: u64 },
    /// Restarts the agent at a new address.
    Move { agent: usize, down_us: u64 },
    /// Kills both agents, and starts `agent` at once at the address of `from`. That one restarts at a new address after
    /// `down_us`.
    TakeAddress { agent: usize, from: usize, down_us: u64 },
    /// Restarts all agents at new addresses.
    MoveAll { down_us: u64 },
    /// Gives the agent's machine a new address while the agent runs.
    Renumber { agent: usize },
    // ---- topics ----
    /// An operator creates the topic with this number, and retries until that succeeds.
    CreateTopic { topic: u8, shards: u32, replicas: u32 },
    /// An operator deletes the topic with this number, and retries until that succeeds.
    DeleteTopic { topic: u8 },
    /// An operator trims all but the last `behind` records of a shard. `shard` selects among the existing ones.
    TrimShard { shard: usize, behind: u64 },
    /// Power loss after `steps` more steps of the agent's operations on its catalog file and its folders of shards.
    CrashAtFolderStep { agent: usize, steps: u64, down_us: u64 },
    /// Kills the agent and removes one of its folders of shards. `shard` selects among the existing ones.
    LoseShardFolder { agent: usize, shard: usize, down_us: u64 },
    /// An operator rebuilds the agent's lost replicas, and retries until that succeeds.
    Rebuild { agent: usize },
    /// Kills the agent and removes its catalog file.
    LoseCatalog { agent: usize, down_us: u64 },
    /// Waits until the move of a replica reaches `phase`, and then injects a fault that lasts for `for_us`.
    DuringMove { phase: MovePhase, victim: MoveVictim, fault: MoveFault, for_us: u64 },
    // ---- access ----
    /// An operator asks for a rotation of the cluster's own authority.
    RotateAuthority,
    /// An operator revokes the agent by its name. It then joins again with an empty disk and a new token.
    RevokeAgent { agent: usize },
    /// Kills the agent, and removes or corrupts the file of its access table.
    LoseAccessTable { agent: usize, is_removed: bool, down_us: u64 },
    /// An operator replaces the agent's file of cluster tokens.
    EditTokens { agent: usize, tokens: TokenFile },
    /// An operator shuts down a machine that has never had the cluster's token.
    RemoveStranger { agent: usize },
}

/// The contents of a file of cluster tokens. A light agent uses only the light token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TokenFile {
    /// The servers' token.
    #[default]
    Servers,
    /// The servers' token and the light token.
    Both,
    /// The token of another cluster.
    Wrong,
}

/// A phase of the move of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MovePhase {
    /// The main log has committed the new target.
    Planned,
    /// The shard has a learner.
    Learning,
    /// The shard has a joint configuration.
    Joint,
    /// The move is finished, and a former holder must still delete its replica.
    Releasing,
}

/// The part that an agent has in the move of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveVictim {
    /// It receives the replica.
    Newcomer,
    /// It releases its replica.
    Outgoing,
    /// It leads the shard.
    ShardLeader,
    /// It leads the main log.
    MainLeader,
}

/// A fault during the move of a replica. Each is the [`Action`] of that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)]
pub enum MoveFault {
    Crash,
    CrashAll,
    Isolate,
    Deaf,
    Pause,
    Wipe,
    Remove,
    LoseCatalog,
    LoseFolder,
}

impl Action {
    /// Returns the action's name, as used in counters and in saved plans.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Crash { .. } => "crash",
            Self::Kill { .. } => "kill",
            Self::Tear { .. } => "tear",
            Self::CrashLeader { .. } => "crash-leader",
            Self::CrashAll { .. } => "crash-all",
            Self::CrashLoop { .. } => "crash-loop",
            Self::Pause { .. } => "pause",
            Self::Stop { .. } => "stop",
            Self::Cut { .. } => "cut",
            Self::Deaf { .. } => "deaf",
            Self::Mute { .. } => "mute",
            Self::Isolate { .. } => "isolate",
            Self::IsolateLeader => "isolate-leader",
            Self::Halves { .. } => "halves",
            Self::Bridge { .. } => "bridge",
            Self::Ring => "ring",
            Self::Flap { .. } => "flap",
            Self::Unplug { .. } => "unplug",
            Self::Heal => "heal",
            Self::Reset { .. } => "reset",
            Self::ResetInFrame { .. } => "reset-in-frame",
            Self::LoseBulk { .. } => "lose-bulk",
            Self::SlowReader { .. } => "slow-reader",
            Self::Weather { .. } => "weather",
            Self::ReplayGossip { .. } => "replay-gossip",
            Self::LoseGossip { .. } => "lose-gossip",
            Self::Lossy { .. } => "lossy",
            Self::SlowNames { .. } => "slow-names",
            Self::EditTokens { .. } => "edit-tokens",
            Self::RemoveStranger { .. } => "remove-stranger",
            Self::Clock { .. } => "clock",
            Self::Pace { .. } => "pace",
            Self::SlowDisk { .. } => "slow-disk",
            Self::DiskSpeed { .. } => "disk-speed",
            Self::HangDisk { .. } => "hang-disk",
            Self::FailSync { .. } => "fail-sync",
            Self::FailRead { .. } => "fail-read",
            Self::FullDisk { .. } => "full-disk",
            Self::Rot { .. } => "rot",
            Self::LoseWrite { .. } => "lose-write",
            Self::MisdirectWrite { .. } => "misdirect-write",
            Self::StaleTail { .. } => "stale-tail",
            Self::Clone { .. } => "clone",
            Self::StartClone { .. } => "start-clone",
            Self::RestartClones { .. } => "restart-clones",
            Self::Backup { .. } => "backup",
            Self::Restore { .. } => "restore",
            Self::Keep { .. } => "keep",
            Self::Trim { .. } => "trim",
            Self::LoseStates { .. } => "lose-states",
            Self::Wipe { .. } => "wipe",
            Self::WipeAfterVote { .. } => "wipe-after-vote",
            Self::Leave { .. } => "leave",
            Self::Forget { .. } => "forget",
            Self::Drain { .. } => "drain",
            Self::Remove { .. } => "remove",
            Self::Promote { .. } => "promote",
            Self::Demote { .. } => "demote",
            Self::Retire { .. } => "retire",
            Self::Upgrade { .. } => "upgrade",
            Self::Move { .. } => "move",
            Self::TakeAddress { .. } => "take-address",
            Self::MoveAll { .. } => "move-all",
            Self::Renumber { .. } => "renumber",
            Self::SlowLinks { .. } => "slow-links",
            Self::CreateTopic { .. } => "create-topic",
            Self::DeleteTopic { .. } => "delete-topic",
            Self::TrimShard { .. } => "trim-shard",
            Self::CrashAtFolderStep { .. } => "crash-at-folder-step",
            Self::LoseShardFolder { .. } => "lose-shard-folder",
            Self::Rebuild { .. } => "rebuild",
            Self::LoseCatalog { .. } => "lose-catalog",
            Self::DuringMove { .. } => "during-move",
            Self::RotateAuthority => "rotate-authority",
            Self::RevokeAgent { .. } => "revoke-agent",
            Self::LoseAccessTable { .. } => "lose-access-table",
        }
    }

    /// Returns the target agent, if there is a single one. For `Cut`, this is the sender.
    pub(super) fn agent(&self) -> Option<usize> {
        match self {
            Self::Halves { .. } => None,
            _ => self.clone().agents_mut().first().map(|agent| **agent),
        }
    }

    /// Returns mutable references to all agent indexes in the action, so that the caller can remove or renumber agents.
    pub(super) fn agents_mut(&mut self) -> Vec<&mut usize> {
        match self {
            Self::Cut { from, to } => vec![from, to],
            Self::TakeAddress { agent, from, .. } => vec![agent, from],
            Self::Remove { agent, heir } => std::iter::once(agent).chain(heir).collect(),
            Self::Halves { left } => left.iter_mut().collect(),
            Self::CrashLeader { .. }
            | Self::CrashAll { .. }
            | Self::RestartClones { .. }
            | Self::IsolateLeader
            | Self::Ring
            | Self::Heal
            | Self::Weather { .. }
            | Self::Keep { .. }
            | Self::Trim { .. }
            | Self::SlowLinks { .. }
            | Self::SlowNames { .. }
            | Self::CreateTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::TrimShard { .. }
            | Self::DuringMove { .. }
            | Self::RotateAuthority
            | Self::MoveAll { .. } => Vec::new(),
            Self::Crash { agent, .. }
            | Self::Kill { agent, .. }
            | Self::Tear { agent, .. }
            | Self::CrashLoop { agent, .. }
            | Self::Pause { agent, .. }
            | Self::Stop { agent, .. }
            | Self::Deaf { agent }
            | Self::Mute { agent }
            | Self::Isolate { agent }
            | Self::Unplug { agent, .. }
            | Self::Bridge { agent }
            | Self::Flap { agent, .. }
            | Self::Reset { agent }
            | Self::ResetInFrame { agent }
            | Self::LoseBulk { agent }
            | Self::SlowReader { agent, .. }
            | Self::ReplayGossip { agent }
            | Self::LoseGossip { agent, .. }
            | Self::Lossy { agent, .. }
            | Self::EditTokens { agent, .. }
            | Self::RemoveStranger { agent }
            | Self::Clock { agent, .. }
            | Self::Pace { agent, .. }
            | Self::SlowDisk { agent, .. }
            | Self::DiskSpeed { agent, .. }
            | Self::HangDisk { agent, .. }
            | Self::FailSync { agent }
            | Self::FailRead { agent }
            | Self::FullDisk { agent, .. }
            | Self::Rot { agent, .. }
            | Self::LoseWrite { agent }
            | Self::MisdirectWrite { agent, .. }
            | Self::StaleTail { agent, .. }
            | Self::Clone { agent, .. }
            | Self::StartClone { agent, .. }
            | Self::Backup { agent }
            | Self::Restore { agent, .. }
            | Self::LoseStates { agent, .. }
            | Self::Wipe { agent, .. }
            | Self::WipeAfterVote { agent, .. }
            | Self::Leave { agent, .. }
            | Self::Forget { agent }
            | Self::Drain { agent, .. }
            | Self::Promote { agent, .. }
            | Self::Demote { agent, .. }
            | Self::Retire { agent }
            | Self::Upgrade { agent, .. }
            | Self::CrashAtFolderStep { agent, .. }
            | Self::LoseShardFolder { agent, .. }
            | Self::Rebuild { agent }
            | Self::LoseCatalog { agent, .. }
            | Self::RevokeAgent { agent }
            | Self::LoseAccessTable { agent, .. }
            | Self::Renumber { agent }
            | Self::Move { agent, .. } => vec![agent],
        }
    }
}
