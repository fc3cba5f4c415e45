//! Explanation pages for data directories, certificates and node identities.
//!
//! Each constant is named after its `Cause` variant, so that the `causes!` macro can refer to it.

use super::Page;

pub(in crate::diagnosis) const DirectoryInUse: Page = Page {
    meaning: "Another process uses the data directory. Only one process may do so at a time.",
    detection: "The file LOCK in the directory is locked, and none of your agents on this machine uses the directory. Your agents are found through their descriptors in the runtime directory.",
    steps: &[
        "Find the process: `fuser -v DATA/LOCK`.",
        "If it is an agent of another user, or one with another QUORATE_RUNTIME_DIR, ask that agent: `quorate doctor --addr HOST:PORT --certs DIR`.",
        "If it should not run, stop it with SIGTERM, then start your agent.",
    ],
    avoid: "Do not delete LOCK: two processes could then write to one log, and destroy it.",
};

pub(in crate::diagnosis) const DirectoryRefused: Page = Page {
    meaning: "The agent cannot read its data directory, or other users can replace the files in it. The agent removes permissions of other users by itself if it can. It refuses a directory where it cannot.",
    detection: "The system denies access, or the directory is writable by all users.",
    steps: &[
        "Give the directory to the user that runs the agent: `chown -R USER DATA`.",
        "Remove the permissions of other users: `chmod 700 DATA; chmod 600 DATA/*.key*`.",
        "If another user may have read the keys, and the other voters have a quorum: move the directory away on the machine that has it, and start the agent with --join. It joins as a new node.",
    ],
    avoid: "Do not run the agent as root to avoid this: root would own the new files, and the next start as another user would fail.",
};

pub(in crate::diagnosis) const DirectoryForeign: Page = Page {
    meaning: "The files in the data directory do not belong together. The log in it was written with another node key, or for another cluster. Or a restore into the directory was interrupted.",
    detection: "The log names another node or cluster than the node key and the certificate do, or the directory contains the file `RESTORING`.",
    steps: &[
        "Put the node key back that belongs to the log (`node.key`, or its copy `node.key.copy`).",
        "Or use the certificates of the cluster that the log belongs to.",
        "After an interrupted restore, run `quorate restore` again.",
        "Or, if the other voters have a quorum: move the directory away on the machine that has it, and start the agent with --join. It joins as a new node.",
    ],
    avoid: "Do not copy node keys between agents: the cluster would take two disks for one.",
};

pub(in crate::diagnosis) const CertificateEndsSoon: Page = Page {
    meaning: "The certificate of an agent, or of the authority that issued it, expires within 30 days, or within a third of its lifetime if that is shorter. Everything still works. When the certificate expires, the other agents refuse the agent. Certificates that were issued together expire together.",
    detection: "The agent compares the end of its certificate with its clock.",
    steps: &[
        "In a cluster with its own authority, it is the authority that expires: run `quorate ca rotate`, give HTTP and Kafka clients the new ca.pem, and skip the other steps.",
        "With certificate files, run `quorate certs renew NAME --out PKI` on the machine that keeps the authority. It makes a new certificate and a new key for the same name.",
        "Copy the files in `PKI/NAME` over the old ones on the agent's machine, and send SIGHUP to the agent (`systemctl reload quorate`). No restart is needed.",
        "If the authority itself expires, run `quorate certs renew --authority --out PKI`. Copy `PKI/ca.pem` over `ca.pem` on all machines, and send SIGHUP. Certificates that it issued stay valid.",
    ],
    avoid: "Do not wait until the last day: agents whose certificates were issued together lose each other at the same moment.",
};

pub(in crate::diagnosis) const BackupsRestored: Page = Page {
    meaning: "The data directories of the voters were restored from backups of different moments. Each agent counts its starts, and the others remember the count. A directory with a lower count is an old copy: it may lack votes and acknowledged records, so the others refuse it. Here so many voters refuse each other that no quorum is left.",
    detection: "There is no leader. The voters run, and refuse each other as copies or old backups.",
    steps: &[
        "Stop all voters. On the machine of each, run `quorate recover --data DIR`. It shows what the disk holds, and changes nothing until you answer.",
        "Choose the directory with the highest position (first the term, then the entry). Run the command there again, and answer with the log id. Then start that agent: it continues alone with what its disk holds.",
        "On the machine of each other voter, move the directory away (`mv DATA DATA.old`) and start the agent with --join. It joins as a new node, under its old name.",
    ],
    avoid: "Do not move any directory away before one agent runs again: until then they hold the only copies. Never recover two of them: that would make two separate logs.",
};

pub(in crate::diagnosis) const CertificateExpired: Page = Page {
    meaning: "A certificate has expired. Agents accept only connections with a valid certificate, and close a connection when its certificate expires. So the agent runs, but is cut off from the cluster.",
    detection: "The certificate ended before the current time of its machine, or the other side refused it as `expired`. The logs of both agents say which one refused.",
    steps: &[
        "In a cluster with its own authority, the agent renews its certificate once it reaches a leader: see E0182.",
        "With certificate files, run `quorate certs renew NAME --out PKI` on the machine that keeps the authority. It makes a new certificate and a new key for the same name.",
        "Copy the files in `PKI/NAME` over the old ones on the agent's machine, and send SIGHUP to the agent (`systemctl reload quorate`). No restart is needed.",
        "If the cluster's own authority has expired, stop all agents, and run `quorate recover` on one voter. That creates a new authority, and the other agents and the clients join again.",
        "If an outside authority has expired, run `quorate certs renew --authority --out PKI`. Copy `PKI/ca.pem` over `ca.pem` on all machines, and send SIGHUP. Certificates that it issued stay valid.",
    ],
    avoid: "Do not set the clock back: that breaks other programs, and the time of the log does not go back.",
};

pub(in crate::diagnosis) const CertificateNotYetValid: Page = Page {
    meaning: "By the clock of one machine, the certificate is not valid yet. A new certificate is valid from one hour before it was made. So the clock of that machine is probably wrong.",
    detection: "The certificate begins after the current time of the machine that checks it.",
    steps: &[
        "Compare the clocks: `date -u` on both machines.",
        "Correct the wrong clock, and keep it right with NTP.",
        "If both clocks are right, the machine that issued the certificate had a wrong clock. Correct it, and issue the certificate again.",
        "With an own authority, correcting the clock is enough: an agent replaces its certificate after a minute, and a command replaces that of a client. A token keeps the expiry that the wrong clock gave it, and a client that renewed twice under a clock that was behind may need a new token.",
        "If 0.1.5 or earlier created the cluster while the clock was more than a day ahead, the authority itself is not valid yet. Wait until it is, or create the cluster again.",
    ],
    avoid: "Do not issue certificates on a machine whose clock you have not checked.",
};

pub(in crate::diagnosis) const OtherAuthority: Page = Page {
    meaning: "The certificates of the two agents were issued by different authorities. An agent trusts only the authorities in its own ca.pem.",
    detection: "The handshake failed with `other_authority` on one side or on both. Calls from the other side are only a warning, which ends 30 s after the last one, or when the caller has joined. An agent omits that warning while it may lag behind a rotation of its own authority.",
    steps: &[
        "Run `quorate status` on both machines, to see which side has the records.",
        "If a machine lost its disk and was started with --init again, it has created a second cluster. Save any records that it has received. Then, only on the machine that lost its disk: stop the agent, move its data directory away, and start it without --init, with --join and a token of the original cluster.",
        "If the two clusters are unrelated, remove the address of the other one from --join.",
        "A client that has missed five rotations of the cluster's own authority fails in the same way. `quorate access list` marks it as locked_out. It needs `quorate login` with a new token.",
        "With an outside authority, compare `quorate certs inspect DIR/ca.pem` on both machines, and issue a certificate from the right one. Replace ca.pem, cert.pem and key.pem together, and send SIGHUP to the agent.",
    ],
    avoid: "Do not change a data directory on the side that has the records. Do not copy only ca.pem: the agent would then trust the others, but they would not trust it.",
};

pub(in crate::diagnosis) const OtherCluster: Page = Page {
    meaning: "The certificates of the two agents name different clusters. Agents of different clusters never connect, even if one authority issued both certificates.",
    detection: "The handshake failed with `other_cluster`, or the log in the directory names another cluster than the certificate.",
    steps: &[
        "Compare the cluster ids: `quorate certs inspect DIR` on both machines.",
        "Remove addresses of other clusters from --join.",
        "If an agent should change clusters, first remove it from its present one with `quorate leave` on the machine that moves. Then start it with a certificate of the other cluster.",
    ],
    avoid: "Do not make certificates for one cluster by hand from the authority of another.",
};

pub(in crate::diagnosis) const CertificateUnusable: Page = Page {
    meaning: "The agent cannot use its certificate or its key. A file may be missing, unreadable, or readable by other users. The certificate may belong to a client, or break a rule of X.509.",
    detection: "Loading the three files failed, or the other side refused the certificate for a reason other than its dates, its authority or its cluster.",
    steps: &[
        "List the faults: `quorate certs verify DIR`.",
        "Issue the certificate again: `quorate certs issue agent NAME --out OUT`.",
        "If other users can read the key: `chmod 600 DIR/key.pem`. If one of them may have read it, issue a new one.",
    ],
    avoid: "Do not use one certificate for several agents: each agent takes its name from its certificate.",
};

pub(in crate::diagnosis) const DirectoryCopied: Page = Page {
    meaning: "The data directory is a copy, or an old backup. An agent with an old directory could vote twice in one election, or lack entries that it had acknowledged. So the other agents refuse it.",
    detection: "Each agent counts its starts. The cluster has seen a later start of this node, or the same start from another process.",
    steps: &[
        "Find the other agent with this node key: `quorate members` shows its address.",
        "If that one should run, stop the refused agent, whose address the finding gives.",
        "If both should run, and the others have a leader: move the directory away on the machine of the refused agent, and start the agent with --join. It joins as a new node.",
    ],
    avoid: "Do not put back an old directory of one agent while the others run: they refuse it. Old records come back with `quorate backup` and `quorate restore` only. If all voters were restored, read E0118 before you move any directory.",
};

pub(in crate::diagnosis) const NodeRemoved: Page = Page {
    meaning: "The node was removed from the cluster for good: by `quorate leave`, `forget` or `remove`, by `recover` on another disk, or because a new disk took its name.",
    detection: "The log says that the node was removed, or the other agents refuse it for that reason.",
    steps: &[
        "On the machine of the removed agent: stop it, and move its directory away (`mv DATA DATA.old`). If the cluster has topics and its main log was recovered, use `quorate recover --rejoin` there instead.",
        "Start the agent with --join. It joins as a new node, under the same name if no other agent has it.",
    ],
    avoid: "Do not edit the directory to bring the old node back: its log and its votes may be out of date.",
};

pub(in crate::diagnosis) const NameHeld: Page = Page {
    meaning: "The name of this agent belongs to another node. That node runs, or was last active less than 30 seconds ago.",
    detection: "The other agents refuse this one. They say which node holds the name, and how long it keeps the name.",
    steps: &[
        "If the machine of the other node is gone for good, wait 30 s, or run `quorate forget NAME`.",
        "If both agents should run, issue a certificate with another name for one of them.",
        "If one of them should not run, stop it: `quorate members` shows its address.",
    ],
    avoid: "Do not start two machines with the same certificate: an agent takes its name from it.",
};

pub(in crate::diagnosis) const NodeLeft: Page = Page {
    meaning: "`quorate leave` removed this node from the cluster. The agent moved its data into the directory left-TIME, so that its next start makes a new node.",
    detection: "The data directory contains a left-TIME directory, but no node key. Or the agent reports that it has left, just before it exits.",
    steps: &[
        "Start the agent with --join to let it join as a new node.",
        "Delete left-TIME on the machine that left when you do not need the old records: no program reads it.",
    ],
    avoid: "Do not move the files in left-TIME back: the cluster refuses that node.",
};
