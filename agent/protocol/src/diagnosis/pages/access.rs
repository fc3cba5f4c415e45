//! Explanation pages for revocation, automatic renewal and the cluster's own authority.

use super::Page;

pub(in crate::diagnosis) const HolderDeparted: Page = Page {
    meaning: "An agent that received the cluster's signing key is no longer a member. Its disk may still contain the key, and that key can sign a certificate for any name and role.",
    detection: "The access table lists a holder of the current signing key whose node has left, was removed, or was replaced by a new disk, or that is not running and that the autopilot has taken out of the Raft group.",
    steps: &[
        "Run `quorate ca rotate`. Issued certificates stay valid, and are renewed automatically.",
        "Give HTTP and Kafka clients the new ca.pem, which `quorate ca show` prints. Each ca.pem stops working at the fifth rotation.",
        "Create new join tokens if you need any, because a rotation voids them.",
    ],
    avoid: "Do not hand on or discard the disk of a former voter before the rotation, unless it is wiped.",
};

pub(in crate::diagnosis) const KeyReused: Page = Page {
    meaning: "Two parties have tried to renew the same key, so its directory was copied. Only the first one got a certificate, and the other one stops working when its certificate expires. If you did not make the copy, the key was stolen, and the thief may have been the first.",
    detection: "The leader refused to renew a key that had been renewed already, and marked it in the access table. `quorate access list` shows it as `reused`.",
    steps: &[
        "Revoke the name with `quorate revoke NAME`, or each marked key with `quorate revoke --id ID`.",
        "Create a new token with `quorate token create`, and let each copy log in or join by itself.",
    ],
    avoid: "Do not copy a certificate directory into an image or to several machines. Create a token with several uses instead.",
};

pub(in crate::diagnosis) const RenewalOverdue: Page = Page {
    meaning: "An agent renews its certificate after about half of its lifetime, and this one has not succeeded. Everything still works. When the certificate expires, the other agents refuse this one until it has a new certificate.",
    detection: "The certificate is from the cluster's own authority, and expires within a third of its lifetime, or within 30 days if that is shorter.",
    steps: &[
        "Read the agent's log, which gives the reason for each failed attempt.",
        "A renewal needs a leader that has the signing key: see `quorate status` and `quorate ca show`.",
        "Check that the agent can write to DATA/identity, and that its clock is right.",
    ],
    avoid: "Do not copy the certificate of another agent: each agent takes its name from its certificate.",
};

pub(in crate::diagnosis) const AccessTableMissing: Page = Page {
    meaning: "The agent has no valid copy of the access table, which lists the revocations and grants. It cannot know whom to refuse, so it serves no records or keys. It still votes and replicates.",
    detection: "The file DATA/access is damaged, or is missing although the agent needs it, and no leader has sent the table since the agent started.",
    steps: &[
        "Make sure that the cluster has a leader, and that the agent reaches it: `quorate status`. The leader then sends the table within seconds.",
        "If the file was damaged, check the disk: `quorate verify --data DATA` with the agent stopped.",
    ],
    avoid: "Do not put an older copy of the file back: the agent would accept keys that were revoked since.",
};

pub(in crate::diagnosis) const CertificateRevoked: Page = Page {
    meaning: "A certificate was revoked, so the agents refuse it. That is permanent. With an own authority, an agent's certificate is also revoked when the agent leaves or is removed, or when a new disk takes its name.",
    detection: "An agent refused or closed a connection with the reason `revoked`. `quorate access list` shows who revoked the key or the name.",
    steps: &[
        "If the agent or client should not run, stop it.",
        "Otherwise give it a new identity: a token from `quorate token create`, or with an outside authority a certificate under another name.",
        "On the machine of the revoked agent, and only while the others have a leader, also move the data directory away (`mv DATA DATA.old`).",
    ],
    avoid: "Do not reuse the old key: a revocation applies to every certificate for it.",
};

pub(in crate::diagnosis) const SigningKeyMissing: Page = Page {
    meaning: "The leader cannot sign certificates, so no agent or client can join, log in or renew. Everything else works until the present certificates expire.",
    detection: "The leader does not have the key of the current authority. A leader fetches the key from another voter within seconds, so a lasting report means that no running voter has it.",
    steps: &[
        "Start the agents that `quorate ca show` lists, or copy ca.key from one of their disks into the data directory of a voter. The agent's user must be able to read it. No restart is needed.",
        "If no copy is left, start all agents, remove the voters that are gone, and run `quorate ca rotate` before the certificates expire. Running agents continue. HTTP and Kafka clients need the new ca.pem. Every client must log in again with a new token.",
    ],
    avoid: "Do not start an agent with --init and an empty data directory: that creates another cluster.",
};

pub(in crate::diagnosis) const ForeignToken: Page = Page {
    meaning: "The agent was given a token to join one cluster, but its data directory already belongs to another, and it serves that one. Usually --init ran on this machine by mistake. Records that clients write here do not reach the token's cluster.",
    detection: "The token in QUORATE_TOKEN or --token-file names another cluster than the agent's certificate. A token of the agent's own cluster is not reported, even if it has expired or a rotation has voided it. A token from version 0.1.1 names only its authority, so it is checked only until the fifth rotation, or until a recovery or restore replaces the authority.",
    steps: &[
        "Find out which cluster the agent should be in: `quorate status` shows the cluster and the voters, on this machine and on the one that created the token.",
        "If the agent is in the right cluster, restart it without the token.",
        "Otherwise, on the machine of that agent, save its records with `quorate export`, and start it with the token, without --init, and with a new, empty --data.",
    ],
    avoid: "Do not delete the old data directory before you have checked its records: it may have the only copy.",
};

pub(in crate::diagnosis) const TokenNotHeld: Page = Page {
    meaning: "A new machine trusts only an agent that proves the same cluster token. The cluster accepts this token, but no agent has it, so machines that start with it wait.",
    detection: "Each agent compares the cluster's valid tokens with its own --token-file, which it reads every 2 s. The finding needs the answers of all agents that store the log.",
    steps: &[
        "Add the token to the --token-file of the agents at the join addresses. An agent that was started without a file needs a restart.",
        "If the token is no longer in use, revoke it: `quorate revoke --id ID`.",
    ],
    avoid: "Do not give the servers' token to light agents.",
};

pub(in crate::diagnosis) const TokenFileExposed: Page = Page {
    meaning: "Every user of the agent's machine can read the file in --token-file or --consul-token-file, and so has the rights of its tokens.",
    detection: "The agent looks at the permissions of the file and of the directories above it.",
    steps: &[
        "Make the file private: `chmod o-rwx FILE`. For a Secret in Kubernetes, set `defaultMode: 0440` and `fsGroup`.",
        "If you do not trust all users of that machine, replace the token: `quorate revoke --id ID`.",
    ],
    avoid: "Do not revoke a cluster token before the agents have its replacement.",
};

pub(in crate::diagnosis) const CertificateNotForTls: Page = Page {
    meaning: "The agent's certificate works, but OpenSSL would refuse its chain for TLS. Usually the authority is meant for another purpose, such as signing code. An agent that has a log keeps running with it, but one with a new data directory does not start.",
    detection: "The extended key usage of an authority lacks serverAuth or clientAuth, an authority has a misplaced critical extension, a certificate names another key identifier or serial number than its issuer has, or its Netscape certificate type excludes TLS.",
    steps: &[
        "See the rule that is violated: `quorate certs verify DIR`.",
        "Add an authority for TLS to ca.pem on all agents and clients, replace their certificates, and then remove the old authority. SIGHUP applies each step.",
    ],
    avoid: "Do not replace ca.pem and the certificate of an agent in one step: the other agents would refuse it.",
};

pub(in crate::diagnosis) const TokenEndsSoon: Page = Page {
    meaning: "An API token is not renewed automatically. When it expires, the HTTP API and the Kafka port refuse the application that uses it.",
    detection: "The token expires within a third of its lifetime, or within 30 days if that is shorter, and no later token with the same name and role was created in that time.",
    steps: &[
        "Create a token with the same name and role, and give it to the application: `quorate token create api NAME --role ROLE`.",
        "If the token is no longer used, revoke it: `quorate revoke --id ID`, with the id from `quorate token list`.",
    ],
    avoid: "Do not revoke the name after you have created the new token: that revokes both.",
};

pub(in crate::diagnosis) const ClientLockedOut: Page = Page {
    meaning: "The agents trust the current authority and the four before it. A client that did not renew its certificate during five rotations can neither connect nor renew, although the certificate has not expired.",
    detection: "The access table lists a client's key whose authority is no longer trusted. `quorate access list` marks it.",
    steps: &[
        "Revoke the old key: `quorate revoke --id ID`, with the id from `quorate access list`.",
        "If the client is still needed, create a token with `quorate token create client NAME --role ROLE`, and run `quorate login` with it.",
    ],
    avoid: "Do not only copy the new ca.pem to the client: the agents would still refuse its certificate.",
};

pub(in crate::diagnosis) const ReloadRefused: Page = Page {
    meaning: "An agent could not use its configuration or its certificates after SIGHUP, and runs with the earlier ones. It may not start again with these files.",
    detection: "The agent remembers the error of its last reload, until a reload succeeds.",
    steps: &[
        "Correct the file that the error names, and validate it with the agent's user, flags and environment: `quorate agent --check`.",
        "Send SIGHUP again.",
    ],
    avoid: "Do not restart the agent first: it would stay down until the file is corrected.",
};
