//! Explanation pages for the shards of topics.
//!
//! Each constant is named after its `Cause` variant, so that the `causes!` macro can refer to it.

use super::Page;

pub(in crate::diagnosis) const ShardNoQuorum: Page = Page {
    meaning: "A shard is a log with its own replicas, and needs a majority of them to elect a leader. Without one, appends of its keys and linearizable reads fail with exit code 6. The other shards and the main log are not affected.",
    detection: "The agent knows no leader of the shard.",
    steps: &[
        "See which agents hold the replicas: `quorate topic show NAME`.",
        "Start those that are down, with their data directories. If a machine is lost but its disk is not, move the disk to another machine.",
        "If a majority of the disks is lost for good, the shard cannot be repaired. Save what the last replica has with `quorate export FILE --shard N`, create a new topic, and direct the writers to it.",
    ],
    avoid: "Do not wipe, forget or remove an agent that may come back: its replicas are not replaced, and other shards may need them for their majority.",
};

pub(in crate::diagnosis) const ShardDegraded: Page = Page {
    meaning: "The shard serves, but fewer of its replicas store new records than the topic asks for. It tolerates fewer failures, or none.",
    detection: "The shard's leader reports a replica that is down, far behind, full or lost. Or the topic was created while fewer agents could take replicas than run now.",
    steps: &[
        "See the replicas and their problems: `quorate topic show NAME`, `quorate status --shard N`.",
        "Start the agents that are down, with their data directories, or free space on their disks. They catch up by themselves.",
        "Replicas are neither moved nor added. If one is missing for good, save the records with `quorate backup DIR --all`, create a new topic, and direct the writers to it.",
    ],
    avoid: "Do not stop another agent meanwhile without `quorate drain`, which refuses if a shard would lose its majority.",
};

pub(in crate::diagnosis) const ReplicaLost: Page = Page {
    meaning: "The agent once had a replica of the shard, but its folder in DATA/shards is gone or does not open. The agent takes no part in that shard, because an empty replica would have forgotten its votes and acknowledgements. Its other replicas work.",
    detection: "The catalog file of the agent lists the folder as created, and the folder is missing or cannot be opened.",
    steps: &[
        "If the folder is intact, but was moved, unmounted or made unreadable, correct that and restart the agent.",
        "Otherwise the shard continues with its other replicas, while they are a majority. Save its records: `quorate backup DIR --all`.",
        "A lost replica is not replaced. To get all replicas again, create a new topic, and direct the writers to it.",
    ],
    avoid: "Do not put back an older copy of the folder, or that of another agent: it can undo acknowledged records. Do not wipe the data directory: that loses the agent's other replicas too, and brings none back.",
};

pub(in crate::diagnosis) const ShardFolderFailed: Page = Page {
    meaning: "The agent should create the folder of a new shard, or delete that of a deleted topic, and the file system refuses. Until it succeeds, the shard has one replica less, or its disk space is not freed.",
    detection: "The agent reports the error of its last attempt.",
    steps: &[
        "Check the free space, the quota and the permissions of DATA/shards.",
        "Wait: the agent tries again by itself.",
    ],
    avoid: "Do not create the folder by hand, and do not delete the folders of other shards to make space.",
};

pub(in crate::diagnosis) const UnknownFolder: Page = Page {
    meaning: "DATA/shards has a folder that the agent's catalog of topics does not list. The catalog may be old or unreadable, or the folder was copied here. It may hold acknowledged records, so the agent neither opens nor deletes it.",
    detection: "The name of the folder, which has the shard's number and the start of its log id, matches no shard in the catalog.",
    steps: &[
        "Compare the name with the log ids in `quorate topic show NAME`. If the shard exists, let the agent reach the voters of the main log: it then gets the current catalog.",
        "See what the folder holds, with the agent stopped: `quorate log dump --data DIR --shard N`.",
        "If the records are not needed, move only that folder out of DATA/shards, with the agent stopped.",
    ],
    avoid: "Do not delete the folder while its shard may exist: it may be part of that shard's majority.",
};

pub(in crate::diagnosis) const TopicRestoring: Page = Page {
    meaning: "The catalog lists the topic, but no node of this cluster has a replica of these shards. Either the main log was restored from a backup, or all their agents were removed. The shards are not created empty, because readers would take that for the loss of their records.",
    detection: "None of the nodes that held a replica is a member.",
    steps: &[
        "To read the records of a shard, restore its backup as the main log of a separate cluster: `quorate restore FILE --data DIR`.",
        "To use the name again, delete the topic and create it: `quorate topic delete NAME`.",
    ],
    avoid: "Do not delete the topic while some of its shards still serve and have no backup: all of them are deleted.",
};
