//! The table of all diagnosable causes, each with a stable error code. The table is append-only: a code never changes
//! its meaning.
//!
//! The rules in the other modules decide when a cause applies.

use super::pages::{self, Page};
use serde::Serialize;
use std::fmt;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster works, but with a reduced safety margin.
    Warning,
    /// Something does not work as it should.
    Error,
    /// The cluster cannot elect a leader, or an agent cannot be a member.
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Warning => "warning",
            Self::Error => "error",
            Self::Critical => "critical",
        })
    }
}

/// The code, severity, title and explanation page of one cause.
pub(super) struct CauseRow {
    pub(super) cause: Cause,
    pub(super) number: u16,
    pub(super) severity: Severity,
    pub(super) title: &'static str,
    pub(super) page: Page,
}

macro_rules! causes {
    ($($(#[doc = $doc:literal])+ $cause:ident = $number:literal, $severity:ident, $title:literal;)+) => {
        /// A diagnosable problem. Root causes are ordered before their consequences.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Cause {
            $($(#[doc = $doc])+ $cause,)+
        }

        /// One row per cause, in the order of the `Cause` variants.
        pub(super) const TABLE: &[CauseRow] = &[
            $(CauseRow {
                cause: Cause::$cause,
                number: $number,
                severity: Severity::$severity,
                title: $title,
                page: pages::$cause,
            },)+
        ];
    };
}

causes! {
    /// Another process uses the data directory.
    DirectoryInUse = 126, Critical, "another process uses the data directory";
    /// The data directory cannot be read, or other users can replace its files.
    DirectoryRefused = 127, Critical, "the data directory has wrong permissions or cannot be read";
    /// The files in the data directory do not belong together.
    DirectoryForeign = 128, Critical, "the files of the data directory do not belong together";
    /// The voters were restored from backups and reject each other.
    BackupsRestored = 118, Critical, "the voters were restored from different backups and refuse each other";
    /// A certificate has expired.
    CertificateExpired = 101, Critical, "a certificate has expired";
    /// A certificate is not valid yet.
    CertificateNotYetValid = 102, Critical, "a certificate is not valid yet";
    /// Two agents trust different certificate authorities.
    OtherAuthority = 103, Critical, "a certificate was issued by another authority (CA)";
    /// Two agents belong to different clusters.
    OtherCluster = 104, Critical, "a certificate belongs to another cluster";
    /// A certificate or key file cannot be used.
    CertificateUnusable = 105, Critical, "a certificate or its key cannot be used";
    /// A data directory is a copy of another one, or the cluster has already seen a newer state of this directory.
    DirectoryCopied = 106, Critical, "a data directory is a copy or an old backup";
    /// The node was permanently removed from the cluster.
    NodeRemoved = 107, Critical, "this node was removed from the cluster";
    /// Two agents use the same name.
    NameHeld = 108, Critical, "two agents use the same name";
    /// The node has left the cluster, and its data was archived.
    NodeLeft = 109, Critical, "this node has left the cluster";
    /// The clock of an agent is wrong.
    ClockOff = 140, Error, "a clock is wrong";
    /// An agent's clock jumped by a large step.
    ClockJumped = 141, Warning, "a clock was changed by several seconds at once";
    /// The newest log entry has a timestamp in the future.
    LogTimeAhead = 147, Warning, "the time of the log is ahead of the clocks";
    /// An agent's process was paused.
    ProcessStalled = 142, Warning, "the process of an agent was paused";
    /// The disk of an agent is nearly full.
    DiskFull = 120, Error, "a disk is nearly full";
    /// An agent's file system is read-only.
    DiskReadOnly = 121, Critical, "a file system is read-only";
    /// An agent's disk completes writes too slowly.
    DiskSlow = 122, Error, "a disk is slower than the election timeout";
    /// Some log entries are corrupt, and no member has an intact copy.
    DamageLost = 124, Critical, "entries of the log are damaged, and no member has a copy";
    /// Corrupt log entries are being repaired from other members.
    DamageRepairing = 123, Warning, "entries of the log are damaged and are being repaired";
    /// A disk has lost entries that the agent had acknowledged.
    DiskForgot = 125, Error, "a disk has lost acknowledged entries";
    /// A state machine checkpoint cannot be written, or could not be read.
    CheckpointTrouble = 129, Warning, "a checkpoint cannot be written or read";
    /// An agent's Raft core has halted.
    RaftHalted = 134, Critical, "an agent has stopped taking part in Raft";
    /// An agent's state machines have stopped applying the log.
    MachineStopped = 137, Error, "an agent no longer applies the log";
    /// An agent has log entries, but lacks the state machine snapshot that those entries build on.
    StateMissing = 148, Warning, "an agent waits for a snapshot from the others";
    /// Members hold different entries at the same position of the log.
    HistoriesDiffer = 135, Error, "members hold different entries at the same position of the log";
    /// Two logs were bootstrapped under the same certificate authority.
    TwoHistories = 114, Error, "two logs were bootstrapped with certificates of one authority";
    /// An agent advertises an address that other agents cannot reach.
    AdvertiseUnreachable = 115, Error, "an agent advertises an address that others cannot reach";
    /// Two agents have no protocol version in common.
    VersionGate = 119, Critical, "the versions of two programs are too far apart";
    /// The log requires a higher feature level (cluster-wide format version) than an agent's binary supports.
    ProgramTooOld = 160, Critical, "a program is too old for its log";
    /// Datagrams are lost, although streams work.
    DatagramsBlocked = 116, Warning, "datagrams are lost, but streams work";
    /// A member is alive, but this agent cannot reach that member.
    LinkBroken = 117, Critical, "a member runs, but Raft cannot reach it";
    /// The agent is not running.
    AgentDown = 150, Critical, "the agent does not run";
    /// The agent is running but does not respond.
    AgentSilent = 151, Critical, "the agent runs but does not answer";
    /// No agent has bootstrapped the cluster.
    NobodyFounded = 110, Critical, "no agent has bootstrapped the log";
    /// None of the join addresses responds.
    NoJoinAddress = 111, Critical, "no join address answers";
    /// Fewer agents are connected than `--expect` requires.
    WaitingForExpected = 112, Critical, "some of the expected agents are missing";
    /// The agent is connected, but has not been added to the Raft group yet.
    NotAdmitted = 113, Error, "an agent is connected but not yet a member";
    /// The Raft term keeps changing because of repeated elections.
    TermChurn = 133, Error, "there are too many elections";
    /// A leader cannot commit the first entry of its term.
    FirstEntryUncommitted = 132, Critical, "a leader cannot commit its first entry";
    /// A member announced in gossip that it has left, but its removal from the Raft group is not committed.
    LeftInGossip = 138, Error, "an agent announced that it leaves, but is still a member";
    /// Too few voters can be reached.
    QuorumDown = 130, Critical, "too few voters can be reached for a quorum";
    /// A voter is down, but a quorum remains.
    VoterDown = 131, Warning, "a voter is down";
    /// A voter responds, but lacks entries that were committed long ago.
    VoterBehind = 139, Warning, "a voter lacks committed entries";
    /// There is no leader, and no other cause explains it.
    NoLeader = 136, Critical, "there is no leader, although a quorum is connected";
    /// A certificate expires soon.
    CertificateEndsSoon = 100, Warning, "a certificate expires soon";
    /// The log's feature level (cluster-wide format version) cannot be raised, because some members do not support the
    /// higher level.
    LevelHeldBack = 161, Warning, "older programs delay a higher feature level";
    /// An agent is running, but is still drained. A drain moves leadership and clients away from an agent for
    /// maintenance.
    DrainLeft = 162, Warning, "an agent runs but is still drained";
    /// Operator settings prevent the autopilot from promoting or replacing voters.
    AutopilotHeld = 163, Warning, "an operator's setting keeps the autopilot from changing the voters";
    /// A consumer is so far behind that retention is about to delete its unread records.
    ConsumerBehind = 164, Warning, "a consumer is about to lose records";
    /// The wall clocks are far ahead of the lease clock, which counts only the time during which the log had a leader.
    /// Deletion by age has to catch up with the wall clocks, so it deletes records faster than real time passes.
    RecordsOverdue = 165, Warning, "old records are deleted faster than time passes";
    /// A consumer's next record was deleted before the consumer read it.
    ConsumerLostRecords = 166, Error, "records of a consumer were deleted before it read them";
    /// The keys of all stores take nine tenths of their limit or more.
    KeysNearLimit = 167, Warning, "the keys are near or at their size limit";
    /// Keys and locks cannot change, because no quorum of disks has free space.
    KeysFrozen = 168, Error, "keys and locks cannot change while the disks are full";
    /// A replica of a user's state machine disagrees with the published events or snapshots.
    ReplicaDiverged = 170, Error, "the replicas of a state machine disagree";
    /// A replica of a user's state machine cannot continue with its program, and no other replica has got further.
    ReplicaStopped = 179, Error, "a state machine has stopped";
    /// The pin of a state machine or a view keeps retention from deleting records, and does not move.
    PinBlocksRetention = 169, Warning, "a pin keeps retention from deleting records";
    /// The folder of a replica is gone or does not open.
    ReplicaLost = 173, Error, "an agent has lost its replica of a shard";
    /// The folder of a shard cannot be created or deleted.
    ShardFolderFailed = 175, Error, "the folder of a shard cannot be created or deleted";
    /// A shard has no leader.
    ShardNoQuorum = 171, Critical, "a shard has no quorum";
    /// No node of the cluster has a replica of a shard.
    TopicRestoring = 176, Error, "no agent has the replicas of a topic";
    /// A replica of a shard is down, far behind, full or lost.
    ShardDegraded = 172, Warning, "a replica of a shard does not work";
    /// The move of a replica to another agent makes no progress.
    MoveStuck = 177, Warning, "the move of a replica is stuck";
    /// A shard has fewer replicas than its topic asks for, and no agent takes another.
    ShardUnderReplicated = 178, Warning, "a shard has too few replicas";
    /// A data directory has the folder of a shard that its catalog does not list.
    UnknownFolder = 174, Warning, "the folder of a shard is not in the catalog";
    /// A certificate was revoked.
    CertificateRevoked = 184, Critical, "a certificate was revoked";
    /// An agent has no valid copy of the access table.
    AccessTableMissing = 183, Error, "an agent has no access table";
    /// A second renewal of one key was attempted.
    KeyReused = 181, Warning, "a key was copied";
    /// An agent has not renewed its certificate in time.
    RenewalOverdue = 182, Warning, "the renewal of a certificate is overdue";
    /// An agent that received the signing key is no longer a member.
    HolderDeparted = 180, Warning, "a former member may still have the signing key";
    /// The leader does not have the signing key of the cluster's own authority.
    SigningKeyMissing = 185, Error, "the leader has no signing key";
    /// An agent's join token was created in another cluster than its data directory.
    ForeignToken = 187, Error, "an agent has a token of another cluster";
    /// An agent's certificate chain is accepted here, but OpenSSL refuses it for TLS.
    CertificateNotForTls = 188, Warning, "a certificate or its authority is not meant for TLS";
    /// The cluster has more live members than the largest tested one.
    ClusterTooLarge = 189, Warning, "the cluster is larger than the tested size";
    /// A log has used four fifths of its stream names or more, or a team of its share.
    StreamsNearLimit = 186, Warning, "stream names are running out";
    /// A round of compaction is due in a shard, but cannot run.
    CannotCompact = 191, Warning, "a shard cannot be compacted";
    /// A file of an open log was deleted.
    FileDeleted = 192, Warning, "a file in the data directory was deleted";
    /// The cluster accepts a cluster token that none of its agents can prove to a joining machine.
    TokenNotHeld = 193, Warning, "no agent has a cluster token";
    /// All users of an agent's machine can read its token file.
    TokenFileExposed = 194, Warning, "other users can read a token file";
    /// A bounded table, or a team's share of it, is four fifths full or more.
    TableNearlyFull = 155, Warning, "a table is nearly full";
    /// An API token expires soon, and its owner has no later one.
    TokenEndsSoon = 156, Warning, "an API token expires soon";
    /// A client has not renewed its certificate during the last five rotations of the authority.
    ClientLockedOut = 157, Warning, "a client is locked out by rotations of the authority";
    /// The agent reports a problem that has no dedicated code.
    Reported = 190, Warning, "an agent reports a problem";
    /// An agent has refused its configuration at the last reload, and runs with an earlier one.
    ReloadRefused = 158, Warning, "an agent has refused its new configuration";
    /// Kafka producers send compressed batches to a topic whose limit on bytes counts the expanded records.
    LimitCountsExpanded = 159, Warning, "a limit on bytes counts the expanded size of compressed records";
    /// Leaders keep handing leadership over.
    HandoverChurn = 153, Warning, "leadership is handed over too often";
    /// A connected learner receives none of the entries that it lacks.
    CopyStalled = 154, Error, "the copy of the log to a new member makes no progress";
}

impl Cause {
    pub(super) fn row(self) -> &'static CauseRow {
        // Indexing by variant is correct because one macro generates both the enum and the table, in the same order.
        &TABLE[self as usize]
    }

    /// Returns all causes, root causes first.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|row| row.cause)
    }

    /// Returns the stable error code, such as `E0130`.
    #[must_use]
    pub fn code(self) -> String {
        format!("E{:04}", self.row().number)
    }

    /// Returns the one-line title shown in the list of codes.
    #[must_use]
    pub fn title(self) -> &'static str {
        self.row().title
    }

    /// Returns the default severity. A finding may override it.
    #[must_use]
    pub fn severity(self) -> Severity {
        self.row().severity
    }

    /// Returns the cause that corresponds to `word`, the keyword that an agent gave as its reason for rejecting a
    /// connection. See [`crate::diagnostics::ConnectFailure::detail`].
    #[must_use]
    pub fn of_refusal(word: &str) -> Option<Self> {
        match word {
            "stale" | "copy" | "stale_instance" => Some(Self::DirectoryCopied),
            "superseded" | "forgotten" => Some(Self::NodeRemoved),
            "name_held" | "name_kept" => Some(Self::NameHeld),
            "level" => Some(Self::ProgramTooOld),
            _ => None,
        }
    }

    /// Returns whether this cause makes the other members reject the affected agent's connections.
    #[must_use]
    pub fn shuts_out(self) -> bool {
        matches!(self, Self::DirectoryCopied | Self::NodeRemoved | Self::NameHeld | Self::ProgramTooOld)
    }

    /// Parses an error code such as `E0130`, `e130` or `130`.
    #[must_use]
    pub fn of(code: &str) -> Option<Self> {
        let digits = code.trim().trim_start_matches(['e', 'E']);
        let number: u16 = digits.parse().ok().filter(|_| digits.bytes().all(|b| b.is_ascii_digit()))?;
        TABLE.iter().find(|row| row.number == number).map(|row| row.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn cause_codes_and_titles_are_unique_and_codes_round_trip() {
        let codes: BTreeSet<String> = Cause::all().map(Cause::code).collect();
        let titles: BTreeSet<&str> = Cause::all().map(Cause::title).collect();
        assert_eq!((codes.len(), titles.len()), (TABLE.len(), TABLE.len()));
        for cause in Cause::all() {
            let code = cause.code();
            assert_eq!((code.len(), Cause::of(&code), cause.row().cause), (5, Some(cause), cause));
            assert_eq!(Cause::of(&code.to_lowercase()), Some(cause));
        }
        assert_eq!((Cause::of("130"), Cause::of("E9999"), Cause::of("")), (Some(Cause::QuorumDown), None, None));
        assert_eq!((Cause::of("E+130"), Cause::of("é")), (None, None));
    }

    #[test]
    fn severity_order_is_warning_error_critical() {
        assert!(Severity::Critical > Severity::Error && Severity::Error > Severity::Warning);
    }
}
