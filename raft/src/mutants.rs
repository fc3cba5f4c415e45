//! Deliberate bugs for mutation testing. Each is injected where it occurred or could occur, to verify that the tests
//! catch it.
//!
//! Normal builds contain none of them. Without the `mutants` feature, which nothing enables by default, `mutant!` is
//! `false` and the compiler removes the guarded code. With the feature, one bug at a time is enabled: per thread by
//! `choose`, or otherwise per process by the environment variable `QUORATE_MUTANT`.
//!
//! ```
//! use quorate_raft::mutant;
//!
//! let durable = false;
//! assert!(!(durable || mutant!(AckBeforeFsync)));
//! ```
//!
//! # Adding a mutant
//! Add a variant below that describes the bug, and insert `mutant!(Name)` in the code so that the correct path stays
//! readable: `if is_durable || mutant!(Name)`. Then run the mutant table (see `docs/internals/testing.md`).
//! The mutant must be caught within the budget, by a check of an externally visible guarantee if one applies.

macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A deliberate bug for mutation testing.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutant {
            $($(#[$doc])+ $name,)+
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// Returns the name of the variant.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            /// Returns the mutant with the given name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|mutant| mutant.name() == name)
            }
        }
    };
}

mutants! {
    /// Deliberate bug that tests the harness itself: readers see one more record than is committed. Every simulation
    /// must detect it.
    Canary,

    // Deliberate bugs in elections.
    /// A node sends its vote before the vote is durable.
    VoteBeforeFsync,
    /// A candidate requests votes before its own vote and log are durable.
    VoteRequestBeforeFsync,
    /// A node votes for a second candidate in the same term.
    VoteTwice,
    /// An election times out while its votes are being synced.
    ElectionIgnoresSyncs,
    /// The election timeout does not grow when pre-votes are answered late.
    NoElectionBackoff,
    /// A leader steps down before the responses of a distant quorum can arrive.
    LeaderIgnoresRoundTrip,
    /// A leader with a slow disk is replaced, although the other disks are as slow.
    SlowLeaderReplaced,
    /// A node forgets its vote on restart.
    VoteForgottenByStart,
    /// The up-to-date check compares only log lengths and ignores the last term.
    UpToDateByIndexOnly,
    /// A granted pre-vote counts as a vote.
    PreVoteCountsAsVote,
    /// A follower accepts an append from an older term.
    OldTermAppendTaken,
    /// A leader does not step down when it loses contact with a quorum.
    NoCheckQuorum,
    /// Leadership is transferred to a node that has not caught up.
    TransferToOneBehind,

    // Deliberate bugs in replication.
    /// A write counts as durable as soon as it is issued.
    AckBeforeFsync,
    /// A follower acknowledges received entries even if they are not durable.
    AckReceived,
    /// A follower responds to a heartbeat by acknowledging entries that are not yet durable.
    AckEmptyAppend,
    /// A follower responds to a duplicate append by acknowledging entries that are not yet durable.
    AckDuplicateAppend,
    /// The leader counts its own unsynced entries toward the quorum.
    LeaderCountsUnsynced,
    /// After a truncation, the late completion of an old write marks the replacement entries as durable.
    StaleCompletion,
    /// A duplicate or delayed append truncates the entries that follow it.
    TruncateOnReceipt,
    /// A follower lets a leader truncate committed entries.
    TruncateBelowCommit,
    /// The leader commits entries of older terms by counting replicas.
    CommitOldTermByCounting,
    /// A heartbeat commits follower entries that are not known to match the leader's log.
    CommitPastMatched,
    /// Uncommitted entries are applied.
    ApplyUncommitted,
    /// A configuration stays active after its entry was truncated.
    ConfigurationNotReverted,
    /// A response is accepted although the leader has restarted since the request, or the peer has restarted since the
    /// response.
    EarlierLifeCounts,
    /// A response is accepted although the peer was removed and added again since the request.
    EarlierMembershipCounts,
    /// The size of uncommitted entries is unlimited.
    NoUncommittedCap,

    // Deliberate bugs in the handling of lost and damaged logs.
    /// A node forgets on restart that its disk lost acknowledged entries.
    SuspectNotPersisted,
    /// A node that lost its log tail compares candidates with its shortened log, instead of with the last position that
    /// it may have acknowledged (its vote floor).
    SuspectIgnoredByVotes,
    /// A node with unreadable entries becomes leader.
    DamagedLeads,
    /// A follower compares its unreadable entries with the leader's log, although their terms are only guesses made at
    /// startup.
    UnreadableCompared,
    /// A follower truncates unreadable entries that it may have acknowledged, but does not restrict its votes to
    /// candidates whose log is long enough to have them (the vote floor). It may then vote for a candidate that lacks
    /// those entries.
    BlindCutWithoutBar,
    /// A leader refers to its unreadable entries in appends, although their terms are only guesses made at startup.
    UnreadableReported,
    /// A log repair accepts replacement entries that are well-formed, but do not form one hash chain with the next
    /// intact entry.
    RepairUnchained,

    // Deliberate bugs in keys and locks.
    /// A linearizable read of a key is answered from the local state at once.
    KeyReadWithoutBarrier,
    /// The leader refuses a conditional write without confirming its leadership or waiting for the entries in flight.
    KeyRefusalUnconfirmed,
    /// The refusal of a retried write is not committed, so the delayed first attempt can still be applied.
    KeyRefusalNotCommitted,
    /// The leader does not check whether a retried write is already in the log.
    KeyRetryNotRecognised,
    /// The leader validates a write against the applied state only.
    KeyWriteInFlightIgnored,
    /// The leader writes the expiry of a key that an entry in flight changes.
    KeyExpiryIgnoresWriteInFlight,
    /// The leader validates writes while the deletion of a prefix is in flight.
    PrefixDeleteOvertaken,
    /// A retry is treated as a new write although its session was evicted.
    SessionHorizonIgnored,
    /// A checkpoint omits the sessions of key writes.
    CheckpointWithoutSessions,
    /// A checkpoint omits the deadlines of keys.
    CheckpointWithoutDeadlines,
    /// The clock of locks follows a jump of a new leader's lease clock.
    LockClockJumps,
    /// The expiry of a lock takes effect although a renewal was applied before it.
    LockExpiryIgnoresRenewal,
    /// A new waiter for a lock goes to the front of the queue.
    LockWaiterOvertakes,
    /// Successive holders of a lock get the same fencing token.
    LockTokenRepeated,
    /// A write that requires a lock is accepted while the lock's release is in flight.
    HeldIgnoresReleaseInFlight,

    // Deliberate bugs in users' state machines and pins.
    /// A trim passes a pin that was set after the leader had validated the trim.
    TrimIgnoresPinInFlight,
    /// A snapshot that is older than the newest one moves its machine's pin back.
    StaleSnapshotMovesPin,
    /// A snapshot moves the pin of a machine that has diverged.
    DivergedPinMoves,
    /// The leader validates an append to a machine's stream while the machine's creation or removal is in flight.
    ReservationIgnoresFlight,
    /// A replica of a dropped machine can append to the streams of a new machine with the same name.
    MachineIdIgnored,
    /// A machine is created although one of its streams has its own retention policy.
    MachineIgnoresStreamPolicy,

    // Deliberate bugs in idempotent and conditional appends.
    /// The leader does not check whether a retried append is already in the log.
    RetryNotRecognised,
    /// Each agent's certificate has a scope of its own for idempotency keys.
    IdScopeNotShared,
    /// The leader ignores the idempotency keys that a caller has stored before the scope was shared.
    FormerIdScopeIgnored,
    /// The leader takes every append with a known idempotency key for a retry.
    ReusedIdAcknowledged,
    /// A checkpoint (a saved copy of the state machine) omits the idempotency keys.
    CheckpointWithoutIds,
    /// A client can still commit a consumer's read offset after another client has taken over that consumer.
    OldTokenAccepted,
    /// A conditional append is refused because of an uncommitted entry, although that entry may still be lost.
    RefusedFromFlight,
    /// A new leader validates appends before it has applied an entry of its own term.
    JudgedBeforeOwnEntry,
    /// The leader treats a producer as new after the producer's deduplication state has expired.
    UnknownProducerTaken,
    /// A producer's append is written although its preceding append is missing.
    ProducerSkipsAhead,
    /// A client forges the header that the leader uses for deduplication, and the header is accepted into the log.
    ForgedMarkTaken,
    /// The leader appends the records that a client produced while processing a consumer's input, although another
    /// client has since taken over that consumer.
    FencedOwnerAppends,
    /// A consumer whose next record was trimmed silently skips to the first available record.
    ConsumerSkipsGap,
    /// The index that locates a stream's records in the log is trusted although it does not match the log.
    IndexBelieved,
    /// A stream restarts at sequence number 1 after all its records were trimmed.
    StreamNumbersRestart,

    // Deliberate bugs in log trimming and snapshots.
    /// Entries are trimmed before a checkpoint (a saved copy of the state machine) that covers them is written.
    TrimAheadOfCheckpoint,
    /// Old segments are deleted before the new log start is stored in the metadata.
    FilesBeforeStart,
    /// A log restored from a backup keeps the log id of the original.
    LogIdKeptByRestore,
    /// A member discards its log and starts from a snapshot, although only one other member has confirmed the new log
    /// start.
    BegunOnOneWord,
    /// A member needs trimmed entries, so it must restart its log from a snapshot. It waits for a majority to confirm
    /// the new log start, even when too many voters are down to form a majority.
    NewStartWaitsForDeadVoter,
    /// A member needs a snapshot. It waits for a majority of voters to report the same snapshot, even when too many
    /// voters are down to form a majority.
    StateWaitsForDeadVoter,
    /// When voters compare the hashes of their state, a voter counts toward the majority even if its state is only an
    /// unconfirmed copy of another member's snapshot.
    CopiedStateVotes,
    /// A node forgets its vote when its log is reset to a snapshot.
    VoteLostAtNewBeginning,
    /// A snapshot is accepted from any member, without confirmation.
    StateFromAnyone,
    /// A learner is promoted to voter although it does not have the replicated state yet.
    StatelessPromoted,
    /// An agent is set up to bootstrap a cluster, but discovers an existing cluster. The agent restarts before that
    /// cluster admits it, forgets the discovery, and bootstraps a second log.
    MetLogForgotten,

    // Deliberate bugs in configuration changes.
    /// A configuration becomes active when it is committed instead of when it is appended.
    ConfigurationWhenCommitted,
    /// A learner's acknowledgement counts toward the quorum.
    LearnerCounts,
    /// A membership change starts while another one is uncommitted.
    TwoChanges,
    /// A new leader changes the configuration before it has committed in its own term.
    ChangeBeforeOwnTerm,
    /// Exactly half of an even number of voters counts as a majority.
    HalfIsMajority,
    /// A majority of the incoming voters is enough during joint consensus.
    JointNeedsOneMajority,
    /// The leader leaves the joint configuration before it is committed.
    JointLeftEarly,

    // Deliberate bugs in reads.
    /// The leader serves a read without confirming its leadership with a quorum.
    ReadWithoutQuorum,
    /// A heartbeat round confirms reads that arrived after the round started.
    ReadByEarlierRound,
    /// A new leader serves reads before it has committed in its own term.
    ReadBeforeOwnTerm,
    /// A follower serves reads from its own commit index without contacting the leader.
    FollowerRead,
    /// A read does not wait until its index is applied.
    ReadBeforeApplied,
    /// A wait for an offset returns before that offset is available.
    AwaitEndsEarly,

    // Deliberate bugs in checkpoints.
    /// A checkpoint (a saved copy of the state machine) is written before the entries that it covers are locally
    /// durable.
    CheckpointAheadOfDisk,
    /// A checkpoint (a saved copy of the state machine) stores the newest configuration instead of the one that was
    /// active at the checkpoint's index.
    CheckpointConfigurationTooNew,
    /// A checkpoint (a saved copy of the state machine) omits the members' boot ids. A boot id changes each time a
    /// member's process starts.
    CheckpointWithoutBoots,
    /// A checkpoint (a saved copy of the state machine) omits the sequence numbers of the record streams.
    CheckpointWithoutStreams,

    // Deliberate bugs in the write-ahead log.
    /// The write-ahead log skips the fsync.
    NoSync,
    /// A failed fsync is retried.
    FailedSyncRetried,
    /// The directory is not fsynced after a new segment file is renamed to its final name.
    NoDirectorySync,
    /// A segment is not fsynced before the next one is started.
    SealWithoutSync,
    /// The term and vote are written but not fsynced.
    MetaNotSynced,
    /// The term and vote are written to only one of the two metadata files.
    MetaWrittenOnce,
    /// Recovery does not fsync the data that it reads.
    RecoveryWithoutSync,
    /// Recovery assumes that data in the page cache is on disk.
    RecoveryTrustsCache,
    /// Recovery does not truncate a torn tail.
    TornTailKept,
    /// Recovery truncates at corruption in the middle of the log, as if it were a torn tail.
    MiddleCut,
    /// The checksum of a frame does not depend on the frame's location.
    ChecksumUnseeded,
    /// The checksum of an entry is not verified on read.
    ChecksumIgnored,
    /// The boot epoch, which counts the starts of this node, is not incremented at startup.
    BootEpochNotCounted,

    // Deliberate bugs in the agent.
    /// An append is acknowledged when it is proposed, before it is committed.
    AckAtProposal,
    /// All appends batched into one entry are acknowledged with the entry's first offset.
    AckAtFirstOffset,
    /// An append that was written but not confirmed in time is reported as failed.
    UnconfirmedSaidFailed,
    /// A forwarded append that got no response is reported as failed.
    UnansweredSaidFailed,
    /// A forwarded append is retried after its connection broke.
    ForwardedTwice,
    /// An offset is skipped.
    OffsetSkipped,
    /// Log timestamps decrease when the leader's clock jumps back.
    TimeGoesBack,
    /// Log timestamps follow the leader's clock, even if that clock is far ahead of the other members' clocks.
    OneClockSteers,
    /// Retention takes the newest timestamp for the present.
    TimestampIsPresent,
    /// Records seem older after the clocks have jumped ahead.
    ClockStepIgnored,
    /// The leader does not report that timestamps are inaccurate.
    StalledTimestampTrusted,
    /// Sequence numbers that a deposed leader assigned to uncommitted entries stay reserved.
    NumbersKept,

    // Deliberate bugs in cluster membership.
    /// A member is removed as soon as gossip declares it failed.
    RemovedByGossip,
    /// A membership change starts without checking that a majority of the new voters is reachable.
    StepWithoutMajority,
    /// The Raft group grows to an even number of voters.
    EvenGrowth,
    /// A node that has left is admitted again.
    DepartedAdmitted,
    /// An agent is drained (taken out of service) although the quorum would be lost without it.
    DrainsTheQuorum,
    /// An agent that was drained (taken out of service) continues to act as leader.
    DrainedLeads,
    /// An agent that was drained (taken out of service) continues to serve its clients.
    DrainedServes,
    /// A learner that was drained (taken out of service) is promoted to voter.
    PromotesTheDrained,
    /// An agent is removed although too few responsive voters would remain.
    RemovesTheQuorum,
    /// A voter is demoted although too few responsive voters would remain.
    DemotesTheQuorum,
    /// A lagging voter counts as healthy when the agent checks whether the quorum would survive the loss of another
    /// voter.
    LaggardCounts,
    /// A promotion makes the number of voters even, although the operator did not allow that.
    PromotesToEven,
    /// A demotion makes the number of voters even, although the operator did not allow that.
    DemotesToEven,
    /// The `membership` crate contacts a failed member immediately after every hint that the member is alive. The
    /// response may repeat the hint, which causes a loop.
    HintsFollowedAtOnce,
    /// A connection is accepted although its boot id, which changes at each start, is from before the peer's latest
    /// restart. A connection from a node that runs on a copied data directory is accepted too.
    StaleBootAccepted,
    /// A copy of a data directory is admitted once it has been started more often than the original.
    CloneAdmittedByCount,
    /// A copy of a running agent is refused only while the original responds.
    RefusedStartForgotten,
    /// An agent that has run beside the holder of its name takes the name when the holder is silent.
    NamesakeTakesName,
    /// A node rejoins with the same node id after its disk was wiped.
    WipedKeepsItsId,

    // Deliberate bugs that keep a cluster from settling after its faults.
    /// The accusations of an agent that was itself cut off count as failures of the accused.
    CutOffAccusationCounts,
    /// A graceful restart counts as a failure.
    CleanRestartCounts,
    /// An unstable leader yields at any time, without back-off, to a voter whose own count of failures it ignores.
    UnstableLeadersTakeTurns,
    /// A shard is handed to its preferred leader at a fixed interval, however often that agent hands it back.
    ReturnsDoNotBackOff,
    /// An unstable agent takes no replica, even if a new topic needs it.
    UnstableAgentBlocksTopic,
    /// The leader of a restored log that has deleted no record names no point at which a new member can begin.
    RestoredLogNotAnnounced,

    // Deliberate bugs in the autopilot, which chooses the voters and replaces dead ones.
    /// A voter is replaced as soon as gossip declares it failed, however short the outage and even if other members
    /// still reach it.
    ReplacedTooSoon,
    /// A learner that repeatedly fails and recovers is promoted to voter as if it were stable.
    FlapperPromoted,
    /// A new leader assumes that the other members have been stable for a long time.
    StabilityWaived,
    /// The feature level (the cluster-wide format version) is raised based only on what the leader supports.
    LevelRaisedAlone,
    /// An agent may connect although its version is too old for the feature level (the cluster-wide format version).
    OldProgramAdmitted,
    /// An agent below the minimum feature level may connect while the log is at a level that it supports.
    OldProgramAdmittedToOldLog,
    /// An agent bootstraps a log although it has rejected the agent at a join address as too old.
    OldClusterOverlooked,
    /// A leader accepts requests before the log has reached the minimum feature level.
    ServesBelowMinLevel,
    /// A log below the minimum feature level rises only while all members are connected.
    RaiseWaitsForAll,
    /// A log below the minimum feature level rises to the leader's level, whatever the absent members support.
    AbsentMemberLockedOut,
    /// The autopilot changes the members before it raises the log to the minimum feature level.
    RulesPrecedeRaise,
    /// A dead voter is removed although no learner replaces it.
    RemovedUnreplaced,
    /// The first available learner is promoted to voter, regardless of its availability zone.
    ZonesIgnored,

    // Deliberate bugs in events and other gossiped data.
    /// Duplicate events are delivered again.
    EventDeliveredTwice,
    /// An event is delivered without waiting for an earlier one.
    EventsOvertake,
    /// An agent delivers events that were sent before it started.
    EarlierEventDelivered,
    /// An agent does not retain the events from before its start, so a rolling restart loses them.
    EarlierEventDiscarded,
    /// An event is dated by its arrival, although its frame was delayed.
    DelayedEventLooksNew,
    /// An agent that was cut off keeps waiting for an event that its peers have evicted.
    EvictedEventAwaited,
    /// A service event is emitted before the name of its agent is known.
    ServiceEventNamesId,
    /// An agent that has taken over an address is reported before the previous holder has failed.
    SuccessorReportedFirst,
    /// No event reports that a member has left its previous address.
    OldAddressStaysListed,
    /// After a departure, the other holders of its name or address are not reported again.
    SharedKeyStaysDeleted,
    /// An agent accepts a dropped member from any peer's table.
    DroppedMembersForgotten,
    /// A starting agent limits the age of each departure to its own uptime.
    DepartureAgeReset,
    /// An agent spreads the members that it listed as live before a long pause.
    OutdatedMembersSpread,
    /// The leader does not list the members that are missing since all agents have restarted.
    MissingMemberUnlisted,
    /// Missed events are never retransmitted.
    LostEventsStayLost,
    /// Facts (gossiped key-value pairs) are broadcast when written, but never reconciled between agents.
    FactsStayApart,
    /// Service lists are never reconciled between agents.
    ServicesStayApart,

    // Deliberate bugs in replicas and views, which the ledger example must detect.
    /// A replica applies a command although it has applied one with the same id.
    CommandIdIgnored,
    /// A view commits the effects of a batch without advancing its cursor.
    ViewCursorNotAdvanced,
    /// A view that resumes from its cursor skips one record.
    ViewResumesLate,

    // Deliberate bugs in shards.
    /// An agent creates a shard's folder again after it was lost, and so forgets its votes and entries.
    ShardCreatedTwice,
    /// A folder that the catalog does not list is deleted.
    UnknownFolderDeleted,
    /// A holder confirms a tombstone, but keeps the replica.
    TombstoneIgnored,
    /// The deletion of a topic succeeds before the holders have confirmed it.
    DeleteReportedEarly,
    /// A shard raises its feature level only while all its members are connected.
    ShardLevelWaitsForAll,
    /// A shard rises only to the catalog's feature level, even if that is below the minimum.
    ShardLevelWaitsForCatalog,
    /// Shards leave no disk space for the main log.
    ShardsUseWholeDisk,
    /// An agent acts on its catalog file before the file is durable.
    CatalogUsedBeforeSaved,
    /// A shard accepts a record whose key belongs to another shard.
    ForeignKeyAccepted,
    /// An agent that holds shards but not the main log bootstraps a new main log.
    HolderBootstraps,
    /// Each shard has a send window of its own.
    WindowNotShared,
    /// A log that always has writes keeps its thread of the shared pool.
    BusyLogKeepsWriter,
    /// Compaction ignores the stream of a key.
    StreamsShareKeys,
    /// A carried record gets another timestamp.
    CarriedTimeChanged,
    /// A compacted log is trimmed to the last marker with the offset of its boundary.
    BaseTrimmedByOffset,
    /// A follower with a full disk takes the boundary for the first offset.
    FullFollowerSkipsBase,
    /// A reader continues although a tombstone that it needs was purged.
    PurgedTombstoneIgnored,
    /// The first round that sees a tombstone purges it.
    TombstonePurgedEarly,
    /// A round includes records that are younger than the minimum lag.
    MinLagIgnored,
    /// A round passes a pin.
    RoundIgnoresPins,
    /// No checkpoint markers follow a round, so an idle log keeps its old base.
    NoMarkersAfterRound,
    /// Full disks do not make a round due.
    FullDisksStopRounds,
    /// Resting shards do not wake when the pulses of a connected agent stop.
    SilenceIgnored,
    /// An agent does not notice that it has missed a pulse with changes.
    LostPulseIgnored,
    /// A leader rests although no quorum is in contact by pulses.
    RestWithoutQuorum,
    /// A leader does not count the pulses of a resting follower as contact.
    PulseIsNoContact,
    /// The lease clock of a resting leader stops.
    RestNotCredited,
    /// The lease clock of a resting follower stops.
    FollowerRestNotCredited,
    /// A resting follower adds its rest to the lease clock again when its leader has already included it.
    RestCreditedTwice,
    /// An agent that gets a replica again has forgotten the term, vote and last position of its earlier one.
    KeptVoteIgnored,
    /// An agent creates a second folder with one readmission, after it has lost the rebuilt replica too.
    ReadmissionUsedTwice,
    /// A rebuilt replica begins without the term and the last entry of its leader.
    RebuiltWithoutFloor,
    /// A member never asks for a trim point or a marker, so a quiet log keeps its deleted records on disk.
    ErasureNotRequested,
    /// A round of compaction that frees too little restarts the maximum lag.
    SkipRestartsLag,
    /// A trim moves the first offset within the gap before a compacted shard's oldest record.
    GapIsTrimmed,
    /// A shard's leader moves replicas by its own copy of the catalog instead of the placement in the shard's log.
    PlacementFromCatalog,
    /// A shard's leader reports a move as finished as soon as the placement is in its log.
    DroppedBeforeSettled,

    // Deliberate bugs in access control (`agent/node/src/machine/access`, `agent/node/src/node/access`).
    /// An agent confirms a version of the access table before its file is durable.
    AccessConfirmedUnsaved,
    /// An agent replaces its access table with an older version, such as that of a log which it is replaying.
    OlderAccessTableAdopted,
    /// The changes that the leader sends omit the removed rows.
    RemovedRowsNotSent,
    /// Joining does not cost the token a use.
    TokenUseNotCounted,
    /// A key that has a successor can be renewed again.
    KeyRenewedTwice,
    /// The leader switches to a new authority as soon as it has stored the key itself.
    RotatedWithoutMajority,
    /// Revoking an agent that holds the signing key causes no rotation.
    RevokedHolderNotRotated,
    /// A credential is removed as soon as the leader's clock shows that it has expired.
    ExpiredCredentialsRemoved,
    /// Revoking a key spares the keys that it was renewed from or to.
    RenewalsNotRevoked,
    /// The founding lists only the keys of the founders that are connected to the leader.
    AbsentFounderNotListed,
    /// The leader registers and adds agents while the provisional authority is open.
    MembersChangeWhileFounding,
    /// The founding makes no rotation due, so certificates from the token stay valid.
    ProvisionalAuthorityKept,
    /// An agent with a cluster token treats a refusal at a join address like silence.
    RefusalIsSilence,
    /// An agent founds a cluster although its clock has not been set.
    FoundsWithUnsetClock,
    /// A founder keeps its provisional certificate after its token was corrected.
    FounderKeepsOldToken,
    /// A new cluster accepts the tokens that its first leader had when it started.
    FoundingTokensStale,
    /// A stranger at a join address blocks the founding even after it has gone.
    StrangerNeverForgotten,
    /// A founder takes a machine that waits to join for a silent member of a cluster.
    WaitingAgentIsSilent,
    /// `--bootstrap` creates a log although a join address has not answered.
    BootstrapIgnoresSilence,
    /// A log from `--bootstrap` serves although its only voter's name votes in another.
    SecondLogServes,
    /// An agent outside the Raft group does not resolve its join addresses while it remembers a leader.
    LastLeaderDialledForEver,
    /// A vanished light agent keeps its name against a machine that has run beside it.
    LightAgentKeepsName,
    /// A link counts as working however many packets it loses.
    PacketLossIgnored,
    /// A rotation voids the cluster tokens.
    RotationVoidsClusterTokens,
    /// The leader chooses light agents as learners and as holders of shards.
    LightAgentChosen,
    /// An agent with a light key counts as light only if it says so itself.
    LightKeyIgnored,
    /// An absent light agent is dropped at once.
    LightAgentDroppedEarly,

    // Deliberate bugs in the bootstrap protocol (`agent/node/src/bootstrap`).
    /// A node sends its vote for a proposal to bootstrap the cluster before that vote is durable.
    BootstrapVoteUnsynced,
    /// A node votes for two different proposals to bootstrap the cluster.
    BootstrapVoteTwice,
    /// A proposal to bootstrap the cluster is accepted with the signatures of only a majority. It needs the signatures
    /// of all initial members.
    CertificateOfMajority,
    /// A node withdraws its bootstrap vote after a timeout, regardless of the other nodes' state.
    ReleasedWithoutProof,
    /// During bootstrap, a node's Paxos-style promise for a ballot omits the vote that the node cast earlier.
    VoteNotReported,
    /// During bootstrap, an unresponsive node is assumed to have an empty disk.
    SilenceIsEmpty,
    /// In a large cluster, gossip goes to random members instead of the neighbours.
    GossipToRandomMembers,
    /// A neighbour that never answers a dial is not suspected.
    UnansweredDialIgnored,
    /// A neighbour is suspected without an indirect probe.
    NoIndirectProbes,
    /// In a large cluster, a reported failure is accepted before the member could refute it.
    RelayedFailureAcceptedAtOnce,
    /// Every member of a large cluster dials a suspect.
    AllProbeTheSuspect,
    /// An agent ignores the leader that its peers name.
    LeaderHintIgnored,
    /// An agent closes an idle connection that its peer has dialled.
    AcceptedConnectionClosed,
    /// In a large cluster, the holders of a shard do not connect to each other.
    HoldersNotPinned,
    /// An agent dials only once to reply to a query.
    ReplyDialledOnce,
    /// An agent lists the services of a restarted member until that member connects to it.
    RestartSeenOnlyByConnection,
    /// An agent ignores the restart of a member to whose old process it still has an idle connection, and never checks it.
    ContradictedRestartForgotten,
    /// A follower does not report the voters that it cannot reach.
    FollowerLinksUnreported,
    /// Voters count as able to elect a leader if one of them reaches a majority.
    OneConnectedVoterSuffices,
    /// A drain, a removal and a departure ignore broken links.
    OperationsIgnoreLinks,
    /// The time for which a voter was down counts against its links.
    DowntimeBreaksLinks,
    /// A producer's batch is appended after one of a newer epoch.
    OlderEpochAccepted,
    /// A repeated batch gets the offsets of another of its producer's recent batches.
    RecentBatchOffsetsWrong,
    /// A producer's append follows another in the same entry without continuing it.
    ProducerUncheckedInEntry,
    /// A conditional commit is stored although a higher token or counter has been.
    StaleCommitAccepted,
    /// A seek or a drop does not fence the conditional commits in flight.
    SeekKeepsCommitFence,
    /// A trim does not record the last offset that it deletes from a stream.
    TrimForgetsLastDeleted,
    /// An idle consumer is dropped although it was used after the client had listed it.
    IdleDropUnchecked,
}

#[cfg(feature = "mutants")]
mod chosen {
    extern crate std;

    use super::Mutant;
    use core::cell::Cell;

    std::thread_local! {
        static CHOSEN: Cell<Option<Mutant>> = Cell::new(from_env());
        static REACHED: Cell<u64> = const { Cell::new(0) };
    }

    fn from_env() -> Option<Mutant> {
        let name = std::env::var("QUORATE_MUTANT").ok().filter(|name| !name.is_empty())?;
        let mutant = Mutant::named(&name);
        // Reject an unknown name. Otherwise a misspelt name would run the unmodified code, and the tests would appear
        // to have missed the mutant.
        assert!(mutant.is_some(), "QUORATE_MUTANT={name}: there is no such mutant");
        mutant
    }

    /// Enables `mutant` for the current thread, or disables all mutants if it is `None`.
    pub fn choose(mutant: Option<Mutant>) {
        CHOSEN.set(mutant);
        REACHED.set(0);
    }

    /// Returns how often this thread has reached the code that the enabled mutant changes, since that mutant was
    /// enabled.
    #[must_use]
    pub fn reached() -> u64 {
        REACHED.get()
    }

    /// Returns whether `mutant` is enabled for the current thread.
    #[must_use]
    pub fn is_chosen(mutant: Mutant) -> bool {
        let chosen = CHOSEN.get() == Some(mutant);
        if chosen {
            REACHED.set(REACHED.get() + 1);
        }
        chosen
    }
}

#[cfg(feature = "mutants")]
pub use chosen::{choose, is_chosen, reached};

/// Returns whether the named deliberate bug is enabled. Without the `mutants` feature, it is the constant `false`.
#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutants::is_chosen($crate::mutants::Mutant::$name)
    };
}

/// Returns whether the named deliberate bug is enabled. Without the `mutants` feature, it is the constant `false`.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {{
        const _: $crate::mutants::Mutant = $crate::mutants::Mutant::$name;
        false
    }};
}
