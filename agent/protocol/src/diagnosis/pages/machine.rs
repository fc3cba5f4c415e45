//! Explanation pages for clocks, disks and faults of a single agent.
//!
//! Each constant is named after its `Cause` variant, so that the `causes!` macro can refer to it.

use super::Page;

pub(in crate::diagnosis) const ClockOff: Page = Page {
    meaning: "The clock of a machine is wrong. Certificates and the times of records depend on clocks; the safety of the log does not. An agent whose clock differs by 10 s from the others hands leadership over.",
    detection: "Each message carries the time of its sender. An agent compares its clock with the leader's, and a leader with the median of the voters.",
    steps: &[
        "Correct the clock: `timedatectl`, `chronyc tracking`.",
        "Find out why NTP does not correct it: a firewall may block UDP port 123, or a virtual machine may have no clock source.",
    ],
    avoid: "Do not set the clocks of the other machines to the wrong time.",
};

pub(in crate::diagnosis) const ClockJumped: Page = Page {
    meaning: "The wall clock of a machine was changed by five seconds or more at once. No record is lost, but the times of new records may be wrong for a while.",
    detection: "The agent compares the wall clock with the monotonic clock, which is never set.",
    steps: &[
        "Find out what set the clock: NTP after a suspension, a person, or a hypervisor.",
        "Configure NTP to change the clock gradually (slew), not in steps.",
    ],
    avoid: "Do not run two services that both set the clock.",
};

pub(in crate::diagnosis) const LogTimeAhead: Page = Page {
    meaning: "A record in the log is dated in the future, because clocks of the voters were wrong when it was written. The time of the log never goes back. So all later records have nearly the same time, until the clocks reach it. Nothing is lost, and the order of records is right.",
    detection: "The newest entry is dated more than a minute ahead of the clocks of the voters.",
    steps: &[
        "Read by offset, not by time: `quorate tail -o -100`. A start time such as `-o @-1h` finds every record since the clocks were wrong.",
        "If your programs need the time of an event, write it into the record.",
        "Keep the clocks right, so that it does not happen again: `timedatectl`, `chronyc tracking`.",
    ],
    avoid: "Do not set the clocks forward to the time of the log: certificates would expire.",
};

pub(in crate::diagnosis) const ProcessStalled: Page = Page {
    meaning: "The process of the agent did not run for five seconds or more. The other agents took it for failed, and may have elected another leader.",
    detection: "The agent wakes up every 100 ms, and measured a gap of that length between two wake-ups.",
    steps: &[
        "Look for a suspended machine, for SIGSTOP, for a debugger, and for a container at its CPU limit.",
        "Look for missing memory: `vmstat 1`, `dmesg | grep -i oom`.",
    ],
    avoid: "Do not pin agents to CPUs that other programs keep busy.",
};

pub(in crate::diagnosis) const DiskFull: Page = Page {
    meaning: "The disk has less free space than its reserve, so the agent accepts no more entries. It still votes and answers, and it hands leadership over. If no quorum of disks has space, the cluster refuses appends. An agent with a full disk does not learn that it is drained.",
    detection: "The file system has less free space than the reserve (`disk_reserve_bytes`, but at most a tenth of the disk), or a write failed for lack of space, at a quota or at a file-size limit. If a checkpoint is larger than 1 MiB, the agent adds its size to the reserve, and up to twice its size while the keys grow.",
    steps: &[
        "See what uses the space: `df -h DATA; du -xsh DATA`.",
        "Free some space, raise the quota or `ulimit -f`, or enlarge the file system. The agent then accepts entries again by itself.",
        "Give the data directory a file system of its own.",
    ],
    avoid: "Never delete files in DATA/log: they hold the records.",
};

pub(in crate::diagnosis) const DiskReadOnly: Page = Page {
    meaning: "The file system of the data directory is read-only. An agent cannot start there. An agent that runs accepts no entries, and ends at its next write.",
    detection: "The system reports that the file system is mounted read-only.",
    steps: &[
        "Find the reason: `dmesg | tail -50`. The kernel often does this after a disk error.",
        "Check the disk before you write to it again.",
        "Run `mount -o remount,rw`, then start the agent. It checks its files at the start.",
    ],
    avoid: "Do not go on with a failing disk. Once the other voters have a quorum, replace it, and let its agent join as a new node.",
};

pub(in crate::diagnosis) const DiskSlow: Page = Page {
    meaning: "A record is acknowledged when the disks of a quorum hold it. So a disk that needs longer for a sync than an election timeout delays appends and failovers. Elections allow for syncs of up to 2 s by themselves. A leader whose disk hangs, or is much slower than a majority of the others, transfers leadership, or steps down if there is no successor.",
    detection: "A write has waited for longer than an election timeout, or one sync in ten takes longer than the shortest election timeout.",
    steps: &[
        "See which programs use the disk: `iostat -x 1`.",
        "Measure the disk: `quorate doctor --data DIR --measure` while the agent is stopped, or `quorate bench` while it runs.",
        "Move the data directory to a faster disk.",
    ],
    avoid: "Do not put the data directories of several voters on one disk.",
};

pub(in crate::diagnosis) const DamageLost: Page = Page {
    meaning: "Entries of the log are damaged, and no connected member has an intact copy. A reader gets an error for their offsets. All other entries stay readable.",
    detection: "A checksum did not match when entries were read, and the other members could not supply them.",
    steps: &[
        "Start the members that are down: one of them may hold the entries.",
        "If a backup has these records, read them there: `quorate restore FILE --data NEW-DIR` makes a separate cluster.",
        "Or discard the entries, on the machine that the finding names: `quorate recover --data DIR` shows what is lost, and asks before it changes anything.",
    ],
    avoid: "Do not delete or edit segment files: that would destroy the intact entries in them too.",
};

pub(in crate::diagnosis) const DamageRepairing: Page = Page {
    meaning: "Entries of the log are damaged on this disk, and other members have intact copies. The agent repairs them by itself. It does not lead until that is done.",
    detection: "A checksum does not match. The evidence names the file and the byte.",
    steps: &[
        "Wait: `quorate status` shows what has been repaired.",
        "Check the disk: `smartctl -a`. Replace it if this happens again.",
        "To list all damage, stop the agent and run `quorate verify --data DIR`.",
    ],
    avoid: "Do not wipe the directory during the repair, unless the other voters have a quorum without this one.",
};

pub(in crate::diagnosis) const DiskForgot: Page = Page {
    meaning: "The disk has lost entries that the agent had acknowledged. They may be the copies that made a quorum. So until it has them again the agent does not lead, and votes only for candidates that hold them.",
    detection: "The agent noticed it at its start, or the leader remembers a later acknowledgement than the disk holds.",
    steps: &[
        "Start the other members. The agent gets the entries from them by itself.",
        "Find out how the disk lost them: a write cache without a battery, a restored backup, or a snapshot of a virtual machine.",
    ],
    avoid: "Do not use disks that confirm a sync before the data are safe: replication does not help if several lose data at once.",
};

pub(in crate::diagnosis) const CheckpointTrouble: Page = Page {
    meaning: "A checkpoint could not be written or read. Unless the log was trimmed, a checkpoint only makes the next start faster.",
    detection: "Writing or reading a file in DATA/checkpoints failed.",
    steps: &[
        "Read the reason in the evidence: missing space, missing permissions, or a failing disk.",
        "Repair that. The agent tries again by itself.",
    ],
    avoid: "Do not restart the agent because of this: nothing is lost.",
};

pub(in crate::diagnosis) const RaftHalted: Page = Page {
    meaning: "The agent found a contradiction in its log, or between its log and the committed log of the others. It has stopped taking part in Raft, and keeps running only to report this.",
    detection: "The evidence gives the reason: a conflict with a committed entry, most voters with another history, or an inconsistent disk.",
    steps: &[
        "Keep a copy of the data directory, and the log output of the process.",
        "Restart the agent: it reads and checks its files again.",
        "If it stops again, and the other voters have a quorum, move the data directory away on the machine of the halted agent (`mv DATA DATA.old`), and start it with --join. It joins as a new node.",
    ],
    avoid: "Do not wipe the directory while the others have no quorum: it may hold entries that they need.",
};

pub(in crate::diagnosis) const StateMissing: Page = Page {
    meaning: "This agent was offline for so long that the others have trimmed the records that it lacks, or its checkpoints are damaged. It has reset its log to start where theirs start now, and fetches the matching snapshot from another member. Until then it votes and stores records, but serves nothing and does not count as a standby learner.",
    detection: "The log of the agent does not begin with its first entry, and the agent has no checkpoint for it.",
    steps: &[
        "Wait: this takes as long as copying the retained part of the log. `quorate status` shows the progress. The agent frees no space until it has caught up, so its disk needs space for the records that are appended meanwhile.",
        "If it lasts, start the other voters: most of them have to confirm the state.",
    ],
    avoid: "Do not wipe its data directory: the transfer would start over.",
};

pub(in crate::diagnosis) const MachineStopped: Page = Page {
    meaning: "The agent still stores entries, but no longer applies them to its state. Answers from that state would be outdated, so it refuses such reads.",
    detection: "The agent could not apply a committed entry, or could not read it from its disk.",
    steps: &[
        "Read the reason in the evidence and in the log output of the agent.",
        "Until it is repaired, ask another agent: `--addr HOST:PORT`.",
        "Restart the agent. If all agents stop at the same entry, report this as a bug.",
    ],
    avoid: "Do not append the same records again: they are in the log.",
};

pub(in crate::diagnosis) const HistoriesDiffer: Page = Page {
    meaning: "Two members hold different entries at the same position of one log. A disk that lost data, a member that sends wrong data, or a bug can cause this.",
    detection: "Members compare hashes of their logs. A member stops taking part when most voters contradict it.",
    steps: &[
        "Copy the data directories of both agents. Stop only one at a time, so that the cluster keeps its quorum.",
        "Compare the logs: `quorate log dump --data DIR --entries`.",
        "Only on the machine of the member that most voters contradict, which reports E0134: move the data directory away, and start the agent with --join.",
        "Report this as a bug, with the copies.",
    ],
    avoid: "Do not keep a log only because it is longer.",
};
