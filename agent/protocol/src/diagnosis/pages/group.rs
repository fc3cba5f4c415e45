//! Explanation pages for discovery, connectivity and consensus problems.
//!
//! Each constant is named after its `Cause` variant, so that the `causes!` macro can refer to it.

use super::Page;

pub(in crate::diagnosis) const TwoHistories: Page = Page {
    meaning: "Two agents with certificates of one authority were started with --bootstrap, and each created a log. Or a backup was restored while agents of the old log still run: then the finding says which log was restored. Agents of the two logs exchange gossip but no entries, so neither log loses anything.",
    detection: "Connected agents report logs with different ids.",
    steps: &[
        "Decide which log to keep: `quorate status` on an agent of each counts the records, and `quorate tail` reads them. If a machine lost its disk and was started with --bootstrap again, its log is the new one.",
        "Append the records that you need from the other log to the one that you keep.",
        "On the machine of each agent that the finding lists for the other log: stop the agent, move its data directory away (`mv DATA DATA.old`), and start it with --join and without --bootstrap.",
    ],
    avoid: "Do not change a data directory of the log that you keep. Never start more than one agent of a cluster with --bootstrap.",
};

pub(in crate::diagnosis) const AdvertiseUnreachable: Page = Page {
    meaning: "The agent advertises an address that only works on its own machine, or that another member advertises too.",
    detection: "The agent advertises a loopback address while agents on other machines belong to the cluster, or two running members have the same address.",
    steps: &[
        "Start the agent with --advertise HOST:PORT. The address must be one that the other machines can reach.",
        "Let --bind be [::] or that address, not 127.0.0.1.",
    ],
    avoid: "Do not advertise an address behind NAT unless a rule forwards its UDP port to the agent.",
};

pub(in crate::diagnosis) const VersionGate: Page = Page {
    meaning: "The versions of two programs are too far apart. They share no version of the protocol, or one cannot read the files of the other.",
    detection: "The handshake failed and named the versions that each side supports, or a file has a format that this program does not know.",
    steps: &[
        "Compare the versions: `quorate --version` on both machines.",
        "Upgrade the older program, one version at a time: first the followers, last the leader.",
    ],
    avoid: "Do not downgrade an agent whose files were written by a later version.",
};

pub(in crate::diagnosis) const DatagramsBlocked: Page = Page {
    meaning: "Gossip is sent in datagrams. If a member does not answer them, the agent also asks over a stream before it suspects the member. Here the streams arrive, and the datagrams do not.",
    detection: "Gossip probes to a member are answered over streams only.",
    steps: &[
        "Check that large UDP packets arrive: `ping -M do -s 1224 HOST`.",
        "Look for a firewall, or for a tunnel with a smaller MTU, between the two machines.",
        "Check the load of that agent's machine: a busy agent answers late.",
    ],
    avoid: "Do not ignore this: until it is repaired, the cluster needs longer to detect failures.",
};

pub(in crate::diagnosis) const LinkBroken: Page = Page {
    meaning: "The member runs, but this agent cannot exchange Raft messages with it. Raft needs a direct connection between the two, so for Raft each counts as down to the other.",
    detection: "Either this agent gets no answer when it connects, while another agent is connected with the member or gossip says that it is alive. Or the two are connected and small packets arrive, but Raft has had no answer for five seconds. The leader reports such a voter to all agents, whatever gossip says. Two other voters are reported once they have had no connection with each other for seven seconds.",
    steps: &[
        "Allow UDP between the ports of both agents in every firewall.",
        "If the link loses packets, `ping -c 100 -i 0.2 HOST` from several machines shows which end is at fault. A link counts as broken from about a fifth of its packets.",
        "Check that large packets arrive: `ping -M do -s 1224 HOST`. Handshakes and large entries need packets of 1,200 bytes and more.",
        "Check that each agent advertises an address that the other can reach: `quorate members`.",
    ],
    avoid: "Do not remove the member with `quorate forget`: it runs, and takes part again when the network is repaired.",
};

pub(in crate::diagnosis) const AgentDown: Page = Page {
    meaning: "No agent runs on this data directory.",
    detection: "No process holds the lock of the directory.",
    steps: &[
        "Start the agent: `quorate agent --data DIR`, with `--certs DIR` if its certificate is from an outside authority.",
        "If it stopped by itself, read its last log lines: `journalctl -u quorate -n 50`.",
        "If it does not start, run `quorate doctor --data DIR` again: it also reports what prevents a start.",
    ],
    avoid: "Do not wipe the directory because the agent does not start: it may hold records that the other agents need.",
};

pub(in crate::diagnosis) const AgentSilent: Page = Page {
    meaning: "An agent runs on the data directory, but does not answer in time.",
    detection: "The directory is locked and the agent has registered its address, but it does not answer a handshake there. Or the agent is still starting.",
    steps: &[
        "If it is starting, resolve what it waits for: `quorate doctor --data DIR` and its log show that.",
        "Look at the state of its process: `ps -o pid,stat,wchan:20 -p PID`. T means stopped, D means waiting for a disk.",
        "If it is stopped, continue it: `kill -CONT PID`.",
        "If it waits for a disk, repair the disk, then restart the agent.",
    ],
    avoid: "Do not start a second agent on the same directory: it is refused, because two agents would destroy the log.",
};

pub(in crate::diagnosis) const NobodyFounded: Page = Page {
    meaning: "A cluster begins when one agent bootstraps its log. All running agents are waiting for another agent to do that.",
    detection: "No connected agent has a log, and none was started with --bootstrap or --expect.",
    steps: &[
        "If the cluster exists already, start this agent with --join HOST:PORT, the address of a member.",
        "For a new cluster, start exactly one agent with --bootstrap.",
        "Start all others with --join HOST:PORT, the address of an agent that runs.",
    ],
    avoid: "Never start two agents with --bootstrap: each creates a separate log.",
};

pub(in crate::diagnosis) const NoJoinAddress: Page = Page {
    meaning: "The agent was started with --join, and no agent answers at these addresses. An agent with --join never bootstraps a log by itself.",
    detection: "No join address works. The evidence shows the error of each.",
    steps: &[
        "Check that an agent runs at the address, and that it does not listen on loopback only.",
        "Allow UDP to that port in every firewall between the machines.",
        "Check the load of both machines: an overloaded agent may answer too late. This agent retries by itself.",
        "Only if this is the first agent of a new cluster, start it with --bootstrap.",
    ],
    avoid: "Do not use --bootstrap to start an agent of an existing cluster: that creates a second cluster.",
};

pub(in crate::diagnosis) const WaitingForExpected: Page = Page {
    meaning: "The agents were started with --expect N, and bootstrap the log when N agents are connected. Some are still missing. The agents do not bootstrap the log without them.",
    detection: "The agent reports how many agents it expects, and which it has seen.",
    steps: &[
        "Start the missing agents with the same --expect, and with --join to one that runs.",
        "If the machine of one is lost, run the same command on another machine.",
    ],
    avoid: "Do not start one of them with --bootstrap, and do not change --expect on only some of them.",
};

pub(in crate::diagnosis) const NotAdmitted: Page = Page {
    meaning: "The agent is connected with members of the cluster, but the leader has not added it yet. The leader adds one agent at a time, each as a learner. Or an agent answers at a join address, but has not accepted the connection, for example because it is overloaded.",
    detection: "The agent is neither voter nor learner. Either a leader says what it waits for, or no leader is connected.",
    steps: &[
        "Wait some seconds. The evidence says what the agent waits for.",
        "If there is no leader, ask a member why: `quorate doctor --addr HOST:PORT --certs DIR`.",
    ],
    avoid: "Do not restart the agent repeatedly: each restart resets the wait.",
};

pub(in crate::diagnosis) const TermChurn: Page = Page {
    meaning: "The cluster elects leaders too often. Nothing is committed during an election.",
    detection: "The term rose six times or more within a minute, without planned handovers of leadership. The evidence names the agents that began the elections.",
    steps: &[
        "Check the agent that began most elections first: its disk, its network and its CPU. Run `quorate doctor --agent NAME` on its machine.",
        "Look for packet loss between the voters: lost heartbeats start elections.",
        "If all machines are slow, raise `election_timeout_ms_min` and `election_timeout_ms_max` on all agents.",
    ],
    avoid: "Do not restart all agents at once: that causes another election.",
};

pub(in crate::diagnosis) const HandoverChurn: Page = Page {
    meaning: "The leaders of a log keep handing leadership to each other. Appends wait during each handover.",
    detection: "The agent saw six handovers or more within a minute. Those from an agent that stops or is drained do not count.",
    steps: &[
        "Search the logs of the voters for `handing leadership over`. Each such line gives the reason.",
        "If the reason is a disk or a clock, repair that. If an operator asked for it, stop the script that runs `quorate transfer`.",
        "If the voters run different versions, finish the upgrade.",
    ],
    avoid: "Do not raise the election timeouts: they do not affect handovers.",
};

pub(in crate::diagnosis) const CopyStalled: Page = Page {
    meaning: "A learner needs a copy of the log, and gets none. It cannot replace a voter until it has one.",
    detection: "The learner is connected to the leader and lacks committed entries, but has stored none for 20 seconds.",
    steps: &[
        "Read the learner's log, and run `quorate doctor` on its machine.",
        "Look for the loss of large packets between the leader and the learner: `quorate reachability`.",
        "Let another voter send the copy: `quorate transfer`.",
    ],
    avoid: "Do not stop or remove a voter in the expectation that this learner replaces it.",
};

pub(in crate::diagnosis) const FirstEntryUncommitted: Page = Page {
    meaning: "A new leader serves clients after it has committed a first entry of its own term. This leader has not managed that in time.",
    detection: "The leader was elected several election timeouts ago, and its first entry is not committed.",
    steps: &[
        "Check the disks of the voters: a sync may be slow, or hang.",
        "Move leadership to another voter: `quorate transfer`. If that fails, restart the leader.",
    ],
    avoid: "Do not repeat appends in a loop: the leader accepts none before that entry is committed.",
};

pub(in crate::diagnosis) const QuorumDown: Page = Page {
    meaning: "The cluster needs more than half of its voters to elect a leader and to acknowledge records. Fewer can be reached. No acknowledged record is lost.",
    detection: "The agent is connected with too few voters, and no other cause was found for the missing ones.",
    steps: &[
        "Start the missing voters with their data directories. The finding says how many are enough.",
        "If they run already, they or this agent are paused, overloaded or cut off. Run `quorate doctor` on their machines, and check the load and the network.",
        "If a machine is lost but its disk is not, move the disk to another machine. The address may change.",
        "Only if the disks are lost for good: run `quorate recover --data DIR` on the machine whose surviving disk holds the most entries. It says which records may be lost.",
    ],
    avoid: "Do not use `quorate recover` while a missing disk may come back: after that the cluster refuses the disk.",
};

pub(in crate::diagnosis) const VoterBehind: Page = Page {
    meaning: "The voter runs, but its disk lacks committed entries. It gets them by itself. Until then it cannot acknowledge new entries, so the cluster tolerates one failure less.",
    detection: "The leader knows which entries each voter holds. This voter lacks entries that were committed more than five seconds ago.",
    steps: &[
        "If the agent was down, wait. `quorate members`, asked of the leader, shows its LAG, which must fall.",
        "If LAG does not fall, check the disk and the network of that agent: `quorate doctor --agent NAME` on its machine.",
    ],
    avoid: "Do not stop or drain another voter before this one has caught up.",
};

pub(in crate::diagnosis) const VoterDown: Page = Page {
    meaning: "A voter cannot be reached. The cluster serves as long as a quorum of voters remains, but tolerates fewer failures. If no quorum remains, E0130 is reported too.",
    detection: "The voter does not answer `quorate doctor` within two seconds (up to four on slow links), gossip calls it suspect or failed, or neither the asked agent nor the leader is connected with it.",
    steps: &[
        "Start the agent again with its data directory. It catches up by itself.",
        "If the disk of the machine that the finding names is lost for good: `quorate forget NAME`, then start a new agent in its place.",
    ],
    avoid: "Do not use `quorate forget` on a voter that will come back soon: it would have to join as a new node.",
};

pub(in crate::diagnosis) const NoLeader: Page = Page {
    meaning: "Enough voters are connected to elect a leader, but there is none, and no known cause was found.",
    detection: "No voter that was asked knows a leader. A normal election ends within seconds, so `quorate doctor` reports only one that takes longer.",
    steps: &[
        "Ask again in some seconds: an election may be in progress.",
        "Compare the voters in the evidence: their terms, and the last entries of their logs.",
        "Keep the log files of all voters, and report this as a bug.",
    ],
    avoid: "Do not use `quorate recover`: a quorum is connected, and nothing is lost.",
};

pub(in crate::diagnosis) const Reported: Page = Page {
    meaning: "The agent reports a problem that has no code of its own.",
    detection: "`quorate status` of that agent shows the same sentence.",
    steps: &[
        "Read the sentence: it names the problem, the reason and the next step.",
        "Run `quorate status` on the other agents, to see whether they report it too.",
    ],
    avoid: "Do not rely on `quorate members` alone to assess the cluster: look at the status of each agent.",
};
