//! The names of the invariants that every simulation run is checked against. This module contains no checks.
//!
//! The shrinker, which shortens a failing simulation plan, uses the names to verify that the shorter plan still
//! violates the same invariant. Mutation tests use the names to report which invariant caught a bug.

use std::fmt;

macro_rules! invariants {
    ($($(#[$meta:meta])* $name:ident = $id:literal,)*) => {
        /// A property that must hold in every simulation run.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Invariant {
            $($(#[$meta])* $name,)*
        }

        impl Invariant {
            /// All invariants.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the invariant with the given name.
            #[must_use]
            pub fn of(id: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|i| i.id() == id)
            }

            /// Returns the invariant's name, as it is printed in reports and stored in plan files.
            #[must_use]
            pub fn id(self) -> &'static str {
                match self {
                    $(Self::$name => $id,)*
                }
            }
        }
    };
}

invariants! {
    /// Each log has at most one leader per term.
    OneLeader = "one-leader",
    /// A node ID votes at most once per term, across restarts.
    OneVote = "one-vote",
    /// A node persists its vote before it sends a vote or a vote request.
    VoteDurable = "vote-durable",
    /// A node persists a term before it acts in that term.
    TermDurable = "term-durable",
    /// A node acknowledges only entries that are on its disk.
    AckDurable = "ack-durable",
    /// Every committed entry is synced on a quorum of disks.
    CommitDurable = "commit-durable",
    /// All nodes apply the same entry at the same index.
    SameEntries = "same-entries",
    /// Durable data survives a restart.
    DurableStays = "durable-stays",
    /// A node ID whose disk was lost never sends a message or votes again.
    DeadDisk = "dead-disk",
    /// Once an agent has seen a peer start from a data directory, the agent rejects any process that runs on a copy or
    /// on an older state of that directory.
    OneLife = "one-life",
    /// A cluster creates only one log.
    OneHistory = "one-history",
    /// Record offsets have no gaps. The offset up to which the log is readable matches the applied entries.
    OffsetsDense = "offsets-dense",
    /// The readable offset never decreases.
    ReadableGrows = "readable-grows",
    /// The timestamps in the log never decrease, and neither does Lamport time.
    TimeGrows = "time-grows",
    /// Every entry, frame and record decodes and contains data that was actually written.
    Decodes = "decodes",
    /// No value is committed twice.
    Once = "once",
    /// A producer's appends are committed in order and without gaps. An append by a former owner of the producer is
    /// never committed after an append by the next owner.
    ProducerOrder = "producer-order",
    /// Fencing tokens increase, and a former owner of a producer or consumer cannot change anything.
    Fenced = "fenced",
    /// A consumer's stored position never decreases, and never exceeds the position that one of its owners committed. A
    /// pipeline that consumes records and appends results produces exactly one result per input record.
    PositionKept = "position-kept",
    /// An append that was reported as not applied is never committed.
    FailedStaysOut = "failed-stays-out",
    /// An acknowledged record stays at its offset forever.
    AckedStands = "acked-stands",
    /// Linearizability: an append sent after another was acknowledged gets a larger offset, and a read sees all earlier
    /// acknowledged appends.
    RealTime = "real-time",
    /// Each Raft configuration is a valid successor of the previous one.
    ConfigurationFollows = "configuration-follows",
    /// At most one Raft configuration is uncommitted.
    OneConfiguration = "one-configuration",
    /// Only members that left or lost their disk are removed, and the Raft group stays within its size limits.
    SafeMembership = "safe-membership",
    /// The feature level (cluster-wide format version) is raised only to a level that all members support, and
    /// reaches the minimum before anything else is written.
    LevelForAll = "level-for-all",
    /// After a configuration change, the voters that responded recently form a quorum. A change never shrinks the Raft
    /// group below its minimum size.
    SafeQuorum = "safe-quorum",
    /// Every request gets exactly one response, by its deadline.
    OneAnswer = "one-answer",
    /// An error correctly reports whether the request was applied.
    HonestFailure = "honest-failure",
    /// A correct agent is never disconnected for a protocol violation.
    NoFalseOffence = "no-false-offence",
    /// A process fails only because of an injected fault.
    NoCrash = "no-crash",
    /// After all faults are healed, a leader is elected within ten election timeouts.
    LeaderSoon = "leader-soon",
    /// Without faults, a leader is not replaced again and again, however slow the disks and links are.
    LeaderStays = "leader-stays",
    /// After all faults are healed, all agents agree on one leader and one Raft group.
    Converges = "converges",
    /// After all faults are healed, every agent serves requests.
    Serves = "serves",
    /// A connected majority of the voters serves requests while the others are down.
    MajorityServes = "majority-serves",
    /// With broken links, a log survives as many failures as it reports, and every operation that the leader accepts.
    ToleranceTrue = "tolerance-true",
    /// All replicas are equal at the end of the run.
    ReplicasEqual = "replicas-equal",
    /// After all faults are healed, every replica can read all of its entries.
    Healed = "healed",
    /// A checkpoint is never ahead of the durable log on the same disk.
    CheckpointDurable = "checkpoint-durable",
    /// Entries are deleted from disk only after a trim has made their records unreadable, and only if a checkpoint
    /// includes the effects of those entries.
    KeptStays = "kept-stays",
    /// A checkpoint equals a replay of the log from its beginning.
    CheckpointTrue = "checkpoint-true",
    /// Every leader has received votes from a quorum.
    ElectedByQuorum = "elected-by-quorum",
    /// A leader has every entry that was committed before its term.
    LeaderCompleteness = "leader-completeness",
    /// A leader advances the commit index only to entries of its own term.
    OwnTermCommits = "own-term-commits",
    /// A leader changes the configuration only after it has committed an entry of its own term.
    OwnTermFirst = "own-term-first",
    /// A leader that loses contact with a quorum steps down.
    LeaderHearsQuorum = "leader-hears-quorum",
    /// Leadership is transferred only to a successor that has the complete log on disk.
    SuccessorComplete = "successor-complete",
    /// The clock of a single machine never determines the log's timestamps on its own.
    OneClock = "one-clock",
    /// Agents never enter an endless loop of responses to each other.
    NoStorm = "no-storm",
    /// The size of a leader's uncommitted entries stays within the configured limit.
    Caps = "caps",
    /// All data reported as durable is in synced sectors.
    SyncedIsSynced = "synced-is-synced",
    /// A user event is delivered at most once during each run of an agent's process.
    EventOnce = "event-once",
    /// Every agent that was a member when an event was sent receives the event, provided that some agent that received
    /// it is still alive. This invariant also requires all members to respond to queries.
    EventArrives = "event-arrives",
    /// No process delivers an event that was sent before it started.
    EventNotEarlier = "event-not-earlier",
    /// Events name agents, never their ids.
    EventsNameAgents = "events-name-agents",
    /// A script that applies an agent's member and service events, by name or by address, ends with that agent's lists.
    ListsTrue = "lists-true",
    /// If an address passes to another agent, the old instance of a service fails before the new one is back.
    FailedBeforeBack = "failed-before-back",
    /// A dead member is dropped in time, and no agent lists it again.
    DeadStayDead = "dead-stay-dead",
    /// The leader lists a failed member for a day, whatever has restarted.
    MissingStayListed = "missing-stay-listed",
    /// After all faults are healed, all agents have the same facts (gossiped key-value pairs).
    FactsEqual = "facts-equal",
    /// After all faults are healed, all agents list the same services.
    ServicesEqual = "services-equal",
    /// After all faults are healed, all agents of a large cluster list the running ones, and handshakes become rare.
    GossipSettles = "gossip-settles",
    /// A write of keys is applied at most once, and every attempt gets the first outcome.
    KeyOnce = "key-once",
    /// A write of keys that was refused, or reported as not applied, is never applied.
    KeyRefusalStands = "key-refusal-stands",
    /// The records and the outcome of a write follow from the state at its position in the log. This covers its
    /// comparisons and the limit on the size of all keys.
    KeyWriteValid = "key-write-valid",
    /// Every read and refusal of keys matches the state at some moment between its request and its response.
    KeysLinearizable = "keys-linearizable",
    /// Every change in a store names the previous one, so that a watcher can detect a gap.
    ChangesChained = "changes-chained",
    /// A key or lease expires only after its deadline, and not if it was rewritten or renewed.
    ExpiryDue = "expiry-due",
    /// Every response about a lock matches a queue that serves its waiters in order and issues growing tokens.
    LocksLinearizable = "locks-linearizable",
    /// By the clients' own deadlines, a lock has at most one holder at a time.
    OneHolder = "one-holder",
    /// While a majority of the voters is healthy, keys with a time to live and the leases of dead clients expire.
    /// After full disks, keys first get time to be refreshed.
    LeasesExpire = "leases-expire",
    /// The first offset of the log never passes a pin.
    PinHolds = "pin-holds",
    /// The pin of a user's state machine only moves forward.
    PinAdvances = "pin-advances",
    /// Only a machine's own replicas append to its events and snapshots, and none of its streams has its own policy.
    ReservedStreams = "reserved-streams",
    /// A disk gets a further folder for a shard only with the term, vote and committed position of the earlier ones.
    OneFolder = "one-folder",
    /// An agent stores only committed versions of the catalog, and never returns to an older one.
    CatalogTrue = "catalog-true",
    /// An agent creates, opens or deletes a replica only once its catalog file justifies that.
    CatalogDurable = "catalog-durable",
    /// The folder of a shard is deleted only after a committed entry has deleted its topic, or has removed its agent
    /// from the shard.
    DeletedByOrder = "deleted-by-order",
    /// A delete reports success only when the remaining replicas of each shard are no majority.
    DeleteIsFinal = "delete-is-final",
    /// Every holder eventually deletes a deleted shard, none brings it back, and it accepts no append after the delete
    /// has reported success.
    DeletedStaysDeleted = "deleted-stays-deleted",
    /// The records of a key are in the key's shard, in the order in which their client appended them.
    KeyOrder = "key-order",
    /// A shard with a majority serves requests while the main log, or a minority of the agents, is down.
    ShardsServe = "shards-serve",
    /// After all faults are healed, the first agent of each shard's target leads it.
    LeadersSettle = "leaders-settle",
    /// Each change of a shard's members approaches the newest placement in the shard's own log.
    MovesFollowLog = "moves-follow-log",
    /// After all faults are healed, each shard with a majority gets as many intact replicas as the agents allow, and the
    /// replicas are as even as zones and lost replicas allow.
    PlacementSettles = "placement-settles",
    /// Once the placement has settled, nothing moves, even if an agent restarts.
    PlacementStays = "placement-stays",
    /// An agent enforces only committed versions of the access table. It never returns to an older one while it runs, nor
    /// to one before its file.
    AccessTrue = "access-true",
    /// An agent that has confirmed a revocation has stored it, and enforces it after restarts. A credential that was
    /// reported as revoked is not exchanged for a certificate.
    RevocationStays = "revocation-stays",
    /// A join token is exchanged for no more keys than it has uses.
    TokenUses = "token-uses",
    /// A key is renewed to at most one other key.
    RenewedOnce = "renewed-once",
    /// A certificate is signed only for a key that a committed entry lists under the signing authority.
    CertificateListed = "certificate-listed",
    /// When a rotation is committed, a majority of the voters has stored the new signing key.
    SigningKeyDurable = "signing-key-durable",
    /// Only holders have the key of the open authority, and a revoked one only while a rotation is due.
    SigningKeyConfined = "signing-key-confined",
    /// After all faults are healed, all agents have the committed access table and a certificate from the open
    /// authority, and exactly the voters have its key.
    AccessConverges = "access-converges",
    /// Running a plan twice gives byte-identical traces.
    Deterministic = "deterministic",
    /// No assertion in the agent's own code fails.
    OwnAssertion = "own-assertion",
    /// An issued key stays listed until it is revoked, whatever the clocks show. Its renewals are revoked with it.
    KeyRevocable = "key-revocable",
    /// A producer's older epochs append nothing, and a retry of one of its last five batches gets that batch's offsets.
    ProducerEpochs = "producer-epochs",
    /// A group's commit takes effect unless a later commit, a later coordinator, a seek or a drop has overtaken it.
    CommitsConditional = "commits-conditional",
    /// The log records the last record that trims have deleted from each stream.
    DeletionsKnown = "deletions-known",
    /// A connected majority of a resting shard elects a leader within six seconds, also after lost pulses and in a one-way
    /// partition.
    RestingShardElects = "resting-shard-elects",
    /// Without faults, rest causes no election, and delays no request.
    RestIsHarmless = "rest-is-harmless",
    /// A shard's lease clock never runs faster than real time, and advances at rest. A change of the leader loses at most
    /// two seconds beyond the time without a leader.
    LeaseClockTrue = "lease-clock-true",
    /// A base has exactly the last record of each key before its boundary, apart from tombstones that it reports as purged.
    BaseTrue = "base-true",
    /// A carried record equals its original, and the offsets in a base ascend.
    CarriedUnchanged = "carried-unchanged",
    /// A replica that serves reads has its whole base, from the log's first offset on.
    BaseKept = "base-kept",
    /// A reader of a compacted shard that reaches its end has the true table, or an error.
    ReaderTrue = "reader-true",
    /// Compaction respects the minimum lag, the retention of tombstones, and pins.
    RoundsWait = "rounds-wait",
    /// The disk use of a compacted shard is bounded by its live size, and full disks free their replaced records.
    DiskBounded = "disk-bounded",
    /// Soon after the last fault, no leader and no voter changes any more, except for one return to each preferred leader.
    Settles = "settles",
    /// An agent that passes the readiness check serves appends.
    ReadyServes = "ready-serves",
    /// After the last fault, a new topic takes a record.
    NewTopicServes = "new-topic-serves",
    /// After the last fault, a new agent gets a copy of each log that it is given.
    NewAgentGetsCopies = "new-agent-gets-copies",
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id())
    }
}

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// A human-readable description.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}
