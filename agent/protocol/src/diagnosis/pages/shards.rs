//! Explanation pages for the shards of topics.
//!
//! Each constant is named after its `Cause` variant, so that the `causes!` macro can refer to it.

use super::Page;

pub(in crate::diagnosis) const ShardNoQuorum: Page = Page {
    meaning: "A shard is a log with its own replicas, and needs a majority of them to elect a leader. Without one, appends of its keys and linearizable reads fail with exit code 6. The other shards and the main log are not affected.",
    detection: "The agent knows no leader of the shard. An agent that cannot reach the leader reports this too, so ask a second one.",
    steps: &[
        "See which agents hold the replicas: `quorate topic show NAME`.",
        "Start those that are down, with their data directories. If a machine is lost but its disk is not, move the disk to another machine.",
        "If a majority of the disks is lost for good, stop the agent on the machine with the most complete replica, run `quorate recover --shard N --data DIR` there, and start it. Records that only the lost disks had are lost.",
        "If no replica is left, stop any agent, run `quorate restore FILE --data DIR` with the shard's backup, and start it.",
    ],
    avoid: "Do not wipe, forget or remove an agent that may come back: a shard without a leader cannot replace a replica, and needs that one for its majority.",
};

pub(in crate::diagnosis) const ShardDegraded: Page = Page {
    meaning: "The shard serves, but fewer of its replicas store new records than the topic asks for. It tolerates fewer failures, or none.",
    detection: "The shard's leader reports a replica that is down, far behind, full or lost.",
    steps: &[
        "See the replicas and their problems: `quorate topic show NAME`, `quorate status --shard N`.",
        "Start the agents that are down, with their data directories, or free space on their disks. They catch up by themselves.",
        "If an agent does not return, another one takes over its replicas after `replace_after`, or at once after `quorate remove NAME` for the machine that is down. If each agent has the shard already, start one more.",
    ],
    avoid: "Do not stop another agent meanwhile without `quorate drain`, which refuses if a shard would lose its majority.",
};

pub(in crate::diagnosis) const MoveStuck: Page = Page {
    meaning: "A replica of the shard should move to another agent, but the move does not advance. The shard serves from its old replicas meanwhile. A `remove` or `leave` that waits for the move does not finish, and the receiving agent gets no other replica.",
    detection: "The shard's leader reports that the move has made no progress for a minute.",
    steps: &[
        "See which agent should receive the replica: `quorate topic show NAME`.",
        "Check that it runs, has free disk space, and reaches the shard's leader: `quorate members`, `quorate reachability`.",
        "If the copy is complete, start the shard's other agents. The voters change only while a majority of the old and of the new ones works.",
        "After ten minutes without progress, the replica goes to another agent, if one can take it. If the machine of the receiving agent is gone for good, `quorate remove NAME` has that effect at once.",
    ],
    avoid: "Do not stop the agent that the replica moves away from, and do not delete its folder: it votes until the move has finished.",
};

pub(in crate::diagnosis) const ShardUnderReplicated: Page = Page {
    meaning: "The shard has fewer replicas than its topic asks for, so it tolerates fewer failures, or none. The topic was created on a smaller cluster, or an agent has departed and no other could take its replica.",
    detection: "The shard is not moving, and either its number of replicas is even, or the cluster has enough agents for the next odd number.",
    steps: &[
        "If an agent has just joined, wait: it gets replicas once it has been healthy for `stabilization`.",
        "Otherwise start another agent with --join. A shard with one replica needs two more agents, because it grows to odd sizes only.",
        "If enough agents run, check that they are not drained or flapping (`quorate autopilot state`), have free disk space, and are below `shard_replicas_max`. An agent that has lost its replica of the shard does not get it again.",
    ],
    avoid: "Do not stop or remove another agent of the shard meanwhile: with two replicas, it needs both.",
};

pub(in crate::diagnosis) const ReplicaLost: Page = Page {
    meaning: "The agent once had a replica of the shard, but its folder in DATA/shards is gone or does not open. The agent takes no part in that shard, because an empty replica would have forgotten its votes and acknowledgements. Its other replicas work.",
    detection: "The catalog file of the agent lists the folder as created, and the folder is missing or cannot be opened.",
    steps: &[
        "If the folder is intact, but was moved, unmounted or made unreadable, correct that and restart the agent.",
        "Otherwise wait. While the other replicas are a majority, another agent gets the replica by itself: `quorate topic show NAME` shows the move.",
        "If no other agent can take the replica, copy it again to the machine that has lost it: `quorate rebuild NAME`.",
        "If the others are no majority, recover the shard on the machine with the most complete remaining replica: `quorate recover --shard N --data DIR`.",
    ],
    avoid: "Do not put back an older copy of the folder, or that of another agent: it can undo acknowledged records. Do not wipe the data directory while another of its shards needs it for a majority.",
};

pub(in crate::diagnosis) const ShardFolderFailed: Page = Page {
    meaning: "The agent should create the folder of a new replica, set a replaced one aside, or delete that of a moved replica or a deleted topic, and the file system refuses. Until it succeeds, the shard has one replica less, or its disk space is not freed.",
    detection: "The agent reports the error of its last attempt.",
    steps: &[
        "Check the free space, the quota and the permissions of DATA/shards.",
        "Wait: the agent tries again by itself.",
    ],
    avoid: "Do not create the folder by hand, and do not delete the folders of other shards to make space.",
};

pub(in crate::diagnosis) const UnknownFolder: Page = Page {
    meaning: "DATA/shards has a folder that the agent's catalog of topics does not list. The catalog may be old or unreadable, or the folder was copied here. It may also be a recovered log that waits for its adoption, or one that a recovery has replaced or declined, whose name ends in .superseded. It may hold acknowledged records, so the agent neither opens nor deletes it.",
    detection: "The name of the folder, which has the shard's number and the start of its log id, matches no shard in the catalog.",
    steps: &[
        "Compare the name with the log ids in `quorate topic show NAME`. If the shard exists, let the agent reach the voters of the main log: it then gets the current catalog.",
        "See what the folder holds, with the agent stopped: `quorate log dump --data DIR --shard N`. For a folder that was set aside, give that folder as --data, without --shard.",
        "If a restored main log lists the shard with an earlier log id, make this replica the shard's log: `quorate recover --shard N --data DIR` on the machine that has the folder.",
        "If the records are not needed, move only that folder out of DATA/shards on the machine that the finding names, with the agent stopped.",
    ],
    avoid: "Do not delete the folder while its shard may exist: it may be part of that shard's majority.",
};

pub(in crate::diagnosis) const TopicRestoring: Page = Page {
    meaning: "The catalog lists the topic, but no node of this cluster has a replica of these shards. Either the main log was restored from a backup, or all their agents were removed. The shards are not created empty, because readers would take that for the loss of their records.",
    detection: "None of the nodes that held a replica is a member.",
    steps: &[
        "If the agents with the replicas still have their disks, stop each, run `quorate recover --rejoin LOG-ID --data DIR` on the machine of each, with the id of the main log, and start it.",
        "Otherwise stop one agent, run `quorate restore FILE --data DIR` with the backup of each shard, and start it.",
        "To use the name again, delete the topic on all agents, and create it: `quorate topic delete NAME`.",
    ],
    avoid: "Do not delete the topic while some of its shards still serve and have no backup: all of them are deleted.",
};
