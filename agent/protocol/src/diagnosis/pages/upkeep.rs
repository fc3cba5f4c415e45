//! Explanation pages for upgrades and operator actions: feature levels (cluster-wide format versions), drains,
//! demotions and leaves.
//!
//! Each constant is named after its `Cause` variant, so that the `causes!` macro can refer to it.

use super::Page;

pub(in crate::diagnosis) const ProgramTooOld: Page = Page {
    meaning: "The log uses a feature level that this program does not support. The other agents refuse the program, or it stops applying the log at the first entry of that level. No data is lost.",
    detection: "The log names a higher feature level than the program supports, or another agent refused the program for that reason.",
    steps: &[
        "Compare versions and feature levels: `quorate status` shows those of one agent, `quorate autopilot state` those of all members. Two programs of one version can support different levels.",
        "Install the program that the other agents run. If this agent has `feature_level_max`, remove it.",
        "Start the agent again with the same data directory. It continues where it stopped.",
    ],
    avoid: "Do not wipe the data directory: a new copy of the log has the same level. Do not downgrade the others: the level never falls.",
};

pub(in crate::diagnosis) const LevelHeldBack: Page = Page {
    meaning: "Some agents run a newer program, but its new features are not in use yet. The cluster raises the feature level by itself when all members support it. Some members do not support it, or are not connected.",
    detection: "Some agents support a higher level than the log has. Others do not support it, or have not said what they support.",
    steps: &[
        "Upgrade the agents that the finding names, one at a time. Use `quorate drain` before you stop one. An agent with `feature_level_max` holds the level until you remove that setting.",
        "Start those that are not connected. If the machine of one is lost for good: `quorate remove NAME`.",
        "`quorate autopilot state` shows the level. It rises within seconds after the last upgrade.",
    ],
    avoid: "Do not leave an upgrade unfinished for weeks: commands that need the new level are refused until then.",
};

pub(in crate::diagnosis) const DrainLeft: Page = Page {
    meaning: "An operator drained the agent, and it is still drained although it runs. A drained agent serves no clients, and leads only if no other voter can. No other agent can be drained while the cluster needs this one.",
    detection: "Either the agent was drained before its last start, and has run for 30 s since. Or it has been drained for ten minutes, and runs.",
    steps: &[
        "If the work on its machine is finished: `quorate drain --undo NAME`.",
        "If it is not, do nothing. The agent stays drained.",
    ],
    avoid: "Do not restart or replace the agent because of this: it works as ordered.",
};

pub(in crate::diagnosis) const AutopilotHeld: Page = Page {
    meaning: "The autopilot wants to give more agents a vote, or to give votes to agents of a newer version. An earlier command of an operator forbids it.",
    detection: "Either agents that `quorate demote` made learners are running, and the cluster would tolerate more failures if they voted. Or the setting `upgrade` is off, and learners run a newer version than a voter.",
    steps: &[
        "Let the autopilot decide about the agent again: `quorate demote --undo NAME`.",
        "Allow it to prefer newer versions: `quorate autopilot config --set upgrade=on`.",
    ],
    avoid: "Do not use `quorate promote` to get a vote back that the autopilot would give by itself: the agent would then keep its vote until you undo that too.",
};

pub(in crate::diagnosis) const ConsumerBehind: Page = Page {
    meaning: "The retention policy (`quorate log keep`) waits for a consumer that was opened with --hold-back, until the log holds twice the policy's limit. That point is near: then the oldest records are deleted, although the consumer has not processed them.",
    detection: "The consumer's lag is more than nine tenths of what retention may hold back for it.",
    steps: &[
        "See how far it is, and whether its program runs: `quorate consumer list`.",
        "Start the program, or find out why it is slow.",
        "If it needs longer, retain more: `quorate log keep`. If it is no longer needed: `quorate consumer drop NAME`.",
    ],
    avoid: "Do not wait: deleted records come back only from a backup.",
};

pub(in crate::diagnosis) const ConsumerLostRecords: Page = Page {
    meaning: "A trim or a retention policy has deleted records that a consumer had not processed. A consumer never skips records by itself, so it is stuck: `quorate consume` ends with exit code 8.",
    detection: "The position of the consumer is before the first record that can be read, in its stream or in the log.",
    steps: &[
        "If the records matter, restore a backup into a separate cluster and process them there.",
        "Continue with the first record that is left: `quorate consumer seek NAME start`. If the consumer is no longer needed: `quorate consumer drop NAME`.",
        "To prevent it, run the consumer with --hold-back, or retain more: `quorate log keep`, `quorate stream keep`.",
    ],
    avoid: "Do not restart the program in a loop: it fails in the same way until the consumer is moved.",
};

pub(in crate::diagnosis) const RecordsOverdue: Page = Page {
    meaning: "By the clocks, records are older than `quorate log keep --age` allows, although the cluster has not run for that long. Either it was off, or the clocks of most voters have jumped ahead. The records are deleted at up to a day's worth each hour. A jump that running agents have seen deletes nothing early.",
    detection: "Records are past the limit by an hour or more, and are not deleted yet.",
    steps: &[
        "Compare `date -u` on the voters with the true time.",
        "If the clocks are right, do nothing: the warning ends when the records are deleted.",
        "If they are wrong, stop the deleting with `quorate log keep --off`, and correct them. Then set the limit again.",
    ],
    avoid: "Do not wait if the clocks are wrong: deleted records come back only from a backup.",
};

pub(in crate::diagnosis) const KeysNearLimit: Page = Page {
    meaning: "Every member keeps all keys in memory, so their total size is limited. A write that would exceed the limit is refused. Reads, deletes, locks and appends continue.",
    detection: "The keys of all stores take nine tenths of the limit or more. Each key counts its name, its value and 64 bytes.",
    steps: &[
        "See the size and the limit: `quorate status`.",
        "Delete keys that are no longer needed, on all agents: `quorate kv delete --prefix PREFIX`. Give temporary keys a time to live.",
        "Or raise the limit, to at most 512 MiB: `quorate kv limit`. Every member needs memory and disk space for it.",
    ],
    avoid: "Do not trim the log because of this: a trim deletes old changes, but no key.",
};

pub(in crate::diagnosis) const FileDeleted: Page = Page {
    meaning: "Another program has deleted a file that the running agent needs. If the agent still had it open, it copies it back. Another file of a log is repaired from the other members (E0123). The agent cannot restore a file that you have provided, such as its configuration.",
    detection: "The agent checks the files of its logs every 15 s, and the other files that its next start needs every 5 s. It reports a file for 25 s after restoring it, and for as long as it cannot.",
    steps: &[
        "Find what deletes the files, such as a clean-up job or systemd-tmpfiles, and exclude the data directory from it.",
        "If the file cannot be restored, correct the reason that the agent names, such as a full disk. It retries by itself.",
        "If the whole data directory is gone, make a backup while the agent runs: `quorate backup PATH`.",
    ],
    avoid: "Do not restart the agent while a file is not restored: the open file may be the last copy of its records.",
};

pub(in crate::diagnosis) const CannotCompact: Page = Page {
    meaning: "The shard keeps its replaced records, and grows with every append. No record is lost.",
    detection: "Its leader cannot read an entry, the disks have no space for a copy of the live records, or a pin has delayed a round for a minute.",
    steps: &[
        "If space is missing, free as much as `quorate topic show NAME` lists as live, on each replica.",
        "If a pin is named, start the view that owns it, or remove it: `quorate log unpin NAME --shard N`.",
        "An unreadable entry is repaired from another replica, so start those that are down.",
    ],
    avoid: "Do not trim the shard to gain space unless its oldest keys may be lost: a trim also deletes live records.",
};

pub(in crate::diagnosis) const LimitCountsExpanded: Page = Page {
    meaning: "Records are stored uncompressed, so a topic's retention.bytes counts their expanded size. With the same limit, the topic retains fewer records than it would on Kafka.",
    detection: "The agent's Kafka port has received a compressed batch for a topic with that limit within the last ten minutes.",
    steps: &[
        "Multiply retention.bytes by the ratio of compression, or limit the topic by retention.ms instead.",
        "If the limit is meant for the expanded size, set compression.type=none in the producers. That ends the notice.",
    ],
    avoid: "Do not copy the limit from a Kafka cluster unchanged: slow consumers would lose records sooner.",
};

pub(in crate::diagnosis) const StreamsNearLimit: Page = Page {
    meaning: "A log counts every stream name that was ever used, because sequence numbers must not restart. At the limit, appends to new streams are refused. Existing streams continue to work.",
    detection: "The main log or a shard has 800,000 of its million streams, or a team has 80% of its share.",
    steps: &[
        "See which program or team creates the names: `quorate stream list`.",
        "Give short-lived entities a key in a shared stream. Or use a topic: each shard has its own limit.",
        "If a team needs more names, raise the share: `quorate access share`.",
    ],
    avoid: "Do not trim the log because of this: a trim frees no name.",
};

pub(in crate::diagnosis) const KeysFrozen: Page = Page {
    meaning: "Every change of a key or a lock is a log entry, and the disks accept none. Keys can be read, but not written, and they do not expire. Locks cannot be taken, renewed or released. Each holder loses its lock within its time to live, and no other client gets it until there is space.",
    detection: "The leader refuses entries for lack of disk space (E0120), and there are keys or locks.",
    steps: &[
        "Delete old records on all agents: `quorate log trim`. The current value of every key survives a trim.",
        "Or free other space on those disks. A trim needs room for a checkpoint, which contains all keys.",
        "If the keys themselves fill the disks, delete some on all agents: `quorate kv delete --prefix`. That works on full disks while the keys take more than 1 MiB.",
        "Writes then resume automatically. Overdue keys and locks expire, and waiters get their locks.",
    ],
    avoid: "Never delete files in DATA/checkpoints: they may hold the only copy of the keys.",
};

pub(in crate::diagnosis) const PinBlocksRetention: Page = Page {
    meaning: "A state machine pins its newest snapshot and all later records, and a view can pin the records that it has not stored. Retention deletes nothing from the lowest pin on, in any stream, even when the disks are full. The log grows until the pin moves.",
    detection: "The retention policy would delete pinned records, and the pin did not move while the doctor waited, for up to 6 s. A running replica or view moves its pin by itself, unless its snapshot or its batch takes longer than that.",
    steps: &[
        "See all pins, and how many records each one keeps: `quorate log pins`.",
        "For a machine, start a replica whose certificate has the role append. `quorate machine snapshot NAME` waits until it has written a snapshot.",
        "For a view, start it, or find out why it is slow: `quorate consumer list`.",
        "If the owner is no longer needed: `quorate machine drop NAME`, or `quorate log unpin NAME`. Retention then deletes its records on all agents.",
    ],
    avoid: "Do not drop a machine only to free space: its state is lost. Do not tighten the retention policy: no policy and no trim passes a pin.",
};

pub(in crate::diagnosis) const ReplicaDiverged: Page = Page {
    meaning: "A replica applied the same commands as the others, but computed other events or outputs than those that were published. It has stopped, and it may be the healthy one. The other replicas continue. The machine's pin does not move, so that the commands stay available for a comparison, and the log grows.",
    detection: "A replica has reported the difference, and no operator has accepted it.",
    steps: &[
        "See the replica, the offset and the difference: `quorate machine show NAME`.",
        "Find out which result is right. Usual causes are a clock, random numbers, the order of a HashMap, floats, and a change of `apply` without a new version.",
        "Fix the program, and stop the faulty replicas.",
        "Run `quorate machine accept NAME`, and start a correct replica. Its snapshot becomes the machine's state. Published events stay as they are.",
    ],
    avoid: "Do not accept while a faulty replica runs: it may write the next snapshot, and retention then deletes the commands from which the right state could be rebuilt.",
};

pub(in crate::diagnosis) const ReplicaStopped: Page = Page {
    meaning: "The program of a state machine has panicked, cannot decode a command or the snapshot, or is too old for the active version. Every replica with that program stops at the same record. Nothing is lost: the machine's pin keeps its snapshot and its commands, and the log grows.",
    detection: "A replica has reported its stop, and no replica with the role append has passed that offset since.",
    steps: &[
        "See the replica, the offset and the cause: `quorate machine show NAME`.",
        "Deploy a program that handles the record, or roll back. The report ends by itself.",
        "If the record is a forged command that does not decode, or a forged activation: `quorate machine accept NAME`, and start a replica, which skips it.",
    ],
    avoid: "Do not accept to get past real commands: the next snapshot lacks their effects.",
};

pub(in crate::diagnosis) const LeftInGossip: Page = Page {
    meaning: "The agent announced that it leaves, but the log still lists it as a member. So it still counts in every quorum, although it never votes. The agent may have lost its connection while it left, or its old disk was put back.",
    detection: "`quorate members` shows the state left, and the agent is still a voter or learner.",
    steps: &[
        "If it should stay, start the agent again with its data directory.",
        "If the machine that the finding names should go: `quorate remove NAME`. The command refuses if that would break the quorum.",
    ],
    avoid: "Do not wipe its disk before it is removed: until then the cluster may need the entries on it.",
};

pub(in crate::diagnosis) const ClusterTooLarge: Page = Page {
    meaning: "The cluster has more members than Quorate was tested with. It may work, but the leader is connected to every agent, so its load grows with each one.",
    detection: "An agent lists more than 1,000 live members.",
    steps: &[
        "Read docs/large-clusters.md, and watch the CPU and the memory of the leader.",
        "Divide the agents among several clusters. A machine that only appends and reads needs no agent of its own.",
    ],
    avoid: "Do not start many more agents at once: each of them needs a handshake with the leader.",
};

pub(in crate::diagnosis) const TableNearlyFull: Page = Page {
    meaning: "Every table of the cluster has a limit, such as 16,384 consumers in each log, and a team can fill only its share. At the limit, requests that need a new row are refused. The existing rows continue to work.",
    detection: "The rows that cannot be evicted take 80% or more of a table, or of a team's share. The metrics quorate_table_used and quorate_table_limit show each table.",
    steps: &[
        "Follow the remedy that `quorate doctor` gives for that table.",
        "If a team needs more than its share, raise the share: `quorate access share`.",
    ],
    avoid: "Do not trim the log or restart agents because of this: neither frees a row.",
};
