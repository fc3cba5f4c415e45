//! Mutation testing: checks whether the simulator catches a deliberate bug, and with which invariant.
//!
//! This module has no checks of its own. It generates and runs plans as usual, with one bug enabled for the thread.

use super::{Faults, Invariant, Plan, run};
use quorate_raft::mutants::{Mutant, choose, reached};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The test harness that is expected to catch a mutant (a deliberate bug).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harness {
    /// Generated simulation runs of complete agents.
    Worlds,
    /// Generated runs with membership faults only, in which voters are replaced and zones and versions differ.
    Churn,
    /// Generated runs with topics.
    Topics,
    /// Generated runs in which the replicas of shards move often.
    Moves,
    /// Generated runs with an own authority.
    Access,
    /// Generated runs whose disks or links stay slow.
    Slow,
    /// The bug is caught by the tests of the Raft crate whose names contain this string. Used for bugs that show only
    /// with a lying peer or a corrupt disk, which generated simulation runs do not contain.
    Stories(&'static str),
    /// The bug is caught by this crate's scenario tests whose names contain this string. Used for bugs that generated
    /// runs miss, such as a missing rejection that only the operator would notice.
    Tales(&'static str),
    /// The bug is caught by the tests whose names contain this string. These tests start real processes. Used for bugs
    /// in the client or in a command, which the simulator does not run.
    Processes(&'static str),
    /// The bug is caught by the trial of the ledger example, in the tests of `tests/system/ledger` whose names contain this
    /// string.
    Ledger(&'static str),
    /// The bug is caught by the gossip crate's test whose name contains this string. That test runs both the correct
    /// and the mutated code, and checks the behavior of each.
    Beside(&'static str),
    /// Bounded exhaustive exploration of the bootstrap protocol's states.
    Explored,
    /// Generated runs in which the agents behave like a large cluster.
    Large,
    /// Generated runs in which links between followers are cut for good.
    Links,
    /// Generated runs with producer epochs, conditional commits and frequent trims.
    Fences,
    /// Long generated runs with events and services, restarts, pauses and reused addresses.
    Fleet,
    /// Generated runs in which shards rest between single faults.
    Rest,
    /// Generated runs with a compacted shard.
    Compaction,
    /// Generated runs with repeated short outages, some of a restored log.
    Outages,
}

/// Returns the harness that is expected to catch `mutant`.
#[must_use]
pub fn harness(mutant: Mutant) -> Harness {
    match mutant {
        // The following bugs show only with a lying peer, a response that arrives after a restart, or a log that has
        // lost its last entries.
        Mutant::TruncateBelowCommit => Harness::Stories("boots::committed_entries_are_never_truncated"),
        Mutant::EarlierLifeCounts => Harness::Stories("boots::ack_sent_before_peer_restart_commits_nothing"),
        Mutant::EarlierMembershipCounts => {
            Harness::Stories("membership::ack_sent_before_node_was_removed_and_added_again_is_ignored")
        }
        Mutant::SuspectNotPersisted => Harness::Stories("damage::follower_persists_data_loss_reported_by_leader"),
        Mutant::SuspectIgnoredByVotes => {
            Harness::Stories("damage::voter_with_lost_log_tail_does_not_elect_stale_candidate")
        }
        Mutant::UnreadableCompared => {
            Harness::Stories("damage::guessed_term_of_corrupt_entry_does_not_count_as_log_match")
        }
        Mutant::BlindCutWithoutBar => {
            Harness::Stories("damage::node_votes_as_if_it_still_had_truncated_corrupt_entries")
        }
        Mutant::UnreadableReported => {
            Harness::Stories("damage::leader_is_elected_when_majority_cannot_read_committed_entries")
        }
        Mutant::DamagedLeads => Harness::Stories("damage::node_with_corrupt_log_votes_but_does_not_lead"),
        // This bug leaves a torn write at the end of the file. Recovery never reads data beyond the point where the log
        // ended before an earlier restart, so only the file length reveals the bug.
        Mutant::TornTailKept => Harness::Stories("recovery::recovery_truncates_torn_write_at_exact_frame_boundary"),
        // This bug shows only if the operating system keeps its page cache after a failed fsync.
        Mutant::RecoveryTrustsCache => {
            Harness::Stories("faults::recovery_after_failed_fsync_reports_only_durable_entries")
        }
        // The following bugs show only with a corrupt disk, or with a peer that returns different entries.
        Mutant::RepairUnchained => Harness::Stories("repair::repair_rejects_entries_that_differ_from_originals"),
        Mutant::MiddleCut => Harness::Stories("damage::recovery_reports_location_of_every_flipped_bit"),
        Mutant::ChecksumIgnored => Harness::Stories("damage::recovery_reports_location_of_every_flipped_bit"),
        Mutant::ChecksumUnseeded => Harness::Stories("decode::frame_is_rejected_in_other_segment_or_at_other_offset"),
        Mutant::BootstrapVoteUnsynced
        | Mutant::BootstrapVoteTwice
        | Mutant::CertificateOfMajority
        | Mutant::ReleasedWithoutProof
        | Mutant::VoteNotReported
        | Mutant::SilenceIsEmpty => Harness::Explored,
        // Generated runs miss this bug, because the autopilot never requests a membership change before the leader has
        // committed an entry of its own term.
        Mutant::ChangeBeforeOwnTerm => {
            Harness::Stories("membership::concurrent_stale_and_illegal_membership_changes_are_rejected")
        }
        // Generated runs reach the code of the following bugs, but rarely expose them within the time budget. Targeted
        // tests do expose them.
        Mutant::VoteForgottenByStart => Harness::Stories("boots::restarted_voter_remembers_its_vote"),
        Mutant::UpToDateByIndexOnly => Harness::Stories("election::candidate_with_outdated_log_is_rejected"),
        Mutant::ConfigurationNotReverted => {
            Harness::Stories("paper::configuration_activates_on_append_and_reverts_on_truncation")
        }
        Mutant::MetaWrittenOnce => Harness::Stories("damage::vote_survives_corruption_of_either_metadata_copy"),
        Mutant::ReadWithoutQuorum => Harness::Stories("reads::deposed_leader_never_serves_reads"),
        Mutant::ReadByEarlierRound => Harness::Stories("reads::delayed_heartbeat_responses_do_not_confirm_later_read"),
        Mutant::ReplacedTooSoon | Mutant::RemovedUnreplaced | Mutant::LevelRaisedAlone | Mutant::OldProgramAdmitted => {
            Harness::Churn
        }
        // Generated runs have neither an old log nor an agent below the minimum feature level.
        Mutant::OldProgramAdmittedToOldLog
        | Mutant::OldClusterOverlooked
        | Mutant::ServesBelowMinLevel
        | Mutant::RaiseWaitsForAll
        | Mutant::AbsentMemberLockedOut
        | Mutant::RulesPrecedeRaise
        | Mutant::ShardLevelWaitsForCatalog => Harness::Tales("old_logs::"),
        // Generated runs miss the following bugs. Messages are rarely lost, and the content of a lost message usually
        // arrives by another path anyway.
        Mutant::LostEventsStayLost => {
            Harness::Tales("events_and_facts::events_missed_during_partition_are_delivered_after_healing")
        }
        Mutant::NamesakeTakesName => Harness::Tales("namesakes::namesake_waits_until_the_holder_is_removed"),
        Mutant::EventsOvertake => Harness::Tales("events_and_facts::events_arrive_in_order_despite_connection_resets"),
        Mutant::ServicesStayApart => Harness::Tales("services::partitioned_agent_learns_service_changes_after_healing"),
        Mutant::FactsStayApart => {
            Harness::Tales("events_and_facts::conflicting_fact_writes_across_partition_converge_after_healing")
        }
        // Admitting an agent to the cluster takes 100 ms. This bug shows only if the agent restarts during that time,
        // while no other agent is up.
        Mutant::MetLogForgotten => {
            Harness::Tales("formation::bootstrap_agent_that_has_seen_cluster_creates_no_second_log")
        }
        // The following bugs show only if an agent lies about its log or its snapshot, which never happens in generated
        // runs.
        Mutant::BegunOnOneWord => {
            Harness::Tales("false_claims::member_keeps_log_when_voter_contradicts_leader_trim_point")
        }
        Mutant::CopiedStateVotes => {
            Harness::Tales("majority_progress::unconfirmed_snapshot_does_not_count_in_state_hash_majority")
        }
        // Generated runs set no age limit.
        Mutant::TimestampIsPresent | Mutant::ClockStepIgnored | Mutant::StalledTimestampTrusted => {
            Harness::Tales("record_ages::")
        }
        Mutant::StateFromAnyone => Harness::Tales("trim::forged_snapshot_is_rejected"),
        // A member without a snapshot gets one within seconds. A generated run would expose this bug only if it lost
        // voters during those seconds.
        Mutant::StatelessPromoted => Harness::Tales("trim::member_without_snapshot_reduces_reported_fault_tolerance"),
        // In generated runs, the wrongly rejected request is retried a moment later, which hides the bug.
        Mutant::RefusedFromFlight => {
            Harness::Tales("idempotency::conditional_append_conflicts_only_with_committed_records")
        }
        // This bug shows only if a comparison is false for a retry, and true again when the delayed first attempt
        // arrives, before the session's next write. That is rare in generated runs.
        Mutant::KeyRefusalNotCommitted => {
            Harness::Tales("keys::delayed_first_attempt_is_not_applied_after_its_retry_was_refused")
        }
        Mutant::IdleDropUnchecked => Harness::Tales("idle_consumers::drop_keeps"),
        Mutant::OldTokenAccepted => Harness::Tales("consumers::tests::only_owner_can_commit_and_offset_only_advances"),
        Mutant::CheckpointWithoutIds => {
            Harness::Tales("idempotency::idempotent_retry_is_deduplicated_after_restart_from_checkpoint")
        }
        Mutant::IdScopeNotShared | Mutant::ReusedIdAcknowledged => {
            Harness::Processes("interfaces::idempotency_keys_and_reads_follow_one_rule_in_each_interface")
        }
        Mutant::SecondLogServes => Harness::Processes("second_log::"),
        Mutant::FormerIdScopeIgnored => Harness::Processes("interfaces::keys_and_imports_from_before_the_shared_scope"),
        Mutant::FilesBeforeStart => Harness::Stories("trim::crash_at_any_step_of_trim_leaves_log_intact"),
        Mutant::IndexBelieved => Harness::Tales("search::tests::stale_index_of_replaced_entries_is_rebuilt"),
        Mutant::StreamNumbersRestart => {
            Harness::Processes("streams::streams_are_listed_and_sequence_numbers_continue_after_trim")
        }
        Mutant::ConsumerSkipsGap => {
            Harness::Processes("consuming::consumer_fails_only_if_records_of_its_own_stream_are_trimmed")
        }
        Mutant::CommandIdIgnored | Mutant::ViewCursorNotAdvanced | Mutant::ViewResumesLate => {
            Harness::Ledger("trial_passes_on_sqlite")
        }
        Mutant::LogIdKeptByRestore => {
            Harness::Processes("restored::restored_log_rejects_offsets_and_fencing_tokens_of_original_log")
        }
        // The following bugs violate no invariant, because promoting any standby learner is equally safe. Only the
        // scenario tests specify which learner is promoted, and when.
        Mutant::ZonesIgnored => {
            Harness::Tales("voter_replacement::voters_are_spread_over_zones_and_replaced_from_same_zone")
        }
        Mutant::FlapperPromoted => {
            Harness::Tales("flapping::flapping_learner_is_not_promoted_until_flap_window_passes")
        }
        Mutant::StabilityWaived => {
            Harness::Tales("flapping::leader_change_neither_skips_nor_resets_learner_stabilization_time")
        }
        // This bug violates no invariant in a small cluster. It only causes extra gossip traffic.
        Mutant::HintsFollowedAtOnce => Harness::Beside("tests::retries_to_falsely_failed_member_are_rate_limited"),
        // The following bugs skip the rejection of a request. Generated runs cannot observe that, because a later check
        // prevents the damage.
        Mutant::DrainsTheQuorum => Harness::Tales("drain::drain_is_rejected_if_it_would_break_quorum"),
        Mutant::LaggardCounts => Harness::Tales("drain::drain_waits_for_lagging_voter_to_catch_up"),
        Mutant::DrainedLeads | Mutant::DrainedServes => {
            Harness::Tales("drain::drained_leader_transfers_leadership_and_redirects_clients")
        }
        Mutant::RemovesTheQuorum | Mutant::DemotesTheQuorum => {
            Harness::Tales("operator_commands::removal_or_demotion_that_would_break_quorum_is_rejected")
        }
        Mutant::PromotesToEven | Mutant::DemotesToEven => {
            Harness::Tales("operator_commands::manual_promotion_and_demotion_persist_until_unpinned")
        }
        Mutant::ShardCreatedTwice
        | Mutant::UnknownFolderDeleted
        | Mutant::TombstoneIgnored
        | Mutant::DeleteReportedEarly
        | Mutant::CatalogUsedBeforeSaved
        | Mutant::ForeignKeyAccepted => Harness::Topics,
        // The following bugs need an initial member that never starts, a disk that a topic fills, an agent that has lost
        // the addresses of its peers, or more shards than generated runs have.
        Mutant::ShardLevelWaitsForAll => {
            Harness::Tales("topics::creation::shard_raises_its_level_although_an_initial_member_never_started")
        }
        Mutant::ShardsUseWholeDisk => Harness::Tales(
            "topics::deletion::topic_that_fills_the_disks_leaves_space_for_the_main_log_and_can_be_deleted",
        ),
        Mutant::HolderBootstraps => {
            Harness::Tales("topics::creation::holder_that_starts_alone_with_bootstrap_creates_no_main_log")
        }
        Mutant::WindowNotShared => Harness::Tales("topics::isolation::busy_shards_on_slow_links_keep_their_leaders"),
        Mutant::KeptVoteIgnored | Mutant::DroppedBeforeSettled => Harness::Moves,
        Mutant::RebuiltWithoutFloor => Harness::Tales("topics::rebuild::three_agents_rebuild"),
        Mutant::ReadmissionUsedTwice => Harness::Tales("topics::rebuild::replica_that_is_lost_again"),
        Mutant::ErasureNotRequested => Harness::Tales("topics::erasure::trim_erases"),
        Mutant::SkipRestartsLag => Harness::Tales("topics::erasure::round_that_frees_too_little"),
        Mutant::GapIsTrimmed => Harness::Tales("topics::erasure::trim_within_a_gap"),
        // This bug needs a new leader of a shard that has missed a whole move in the catalog, but not in the shard's log.
        Mutant::PlacementFromCatalog => {
            Harness::Tales("topics::moves::leader_with_an_older_catalog_does_not_move_the_replica_back")
        }
        Mutant::AccessConfirmedUnsaved
        | Mutant::OlderAccessTableAdopted
        | Mutant::RemovedRowsNotSent
        | Mutant::TokenUseNotCounted
        | Mutant::KeyRenewedTwice
        | Mutant::ExpiredCredentialsRemoved
        | Mutant::RenewalsNotRevoked
        | Mutant::RotatedWithoutMajority
        | Mutant::RevokedHolderNotRotated => Harness::Access,
        Mutant::AbsentFounderNotListed
        | Mutant::MembersChangeWhileFounding
        | Mutant::ProvisionalAuthorityKept
        | Mutant::RefusalIsSilence
        | Mutant::RotationVoidsClusterTokens => Harness::Tales("cluster_token::"),
        Mutant::FoundsWithUnsetClock
        | Mutant::FounderKeepsOldToken
        | Mutant::FoundingTokensStale
        | Mutant::StrangerNeverForgotten
        | Mutant::WaitingAgentIsSilent
        | Mutant::BootstrapIgnoresSilence
        | Mutant::LastLeaderDialledForEver
        | Mutant::LightAgentKeepsName
        | Mutant::PacketLossIgnored => Harness::Tales("booting::"),
        Mutant::LightAgentChosen | Mutant::LightKeyIgnored | Mutant::LightAgentDroppedEarly => {
            Harness::Tales("light_agents::")
        }
        Mutant::ElectionIgnoresSyncs | Mutant::NoElectionBackoff | Mutant::LeaderIgnoresRoundTrip => Harness::Slow,
        // This bug moves leadership only once, to a faster disk, unless the disks take turns at being the slowest.
        Mutant::SlowLeaderReplaced => Harness::Tales("slow_disks::leader_stays_if_the_other_disks_are_slow_too"),
        Mutant::FollowerLinksUnreported
        | Mutant::OneConnectedVoterSuffices
        | Mutant::OperationsIgnoreLinks
        | Mutant::DowntimeBreaksLinks => Harness::Links,
        Mutant::OlderEpochAccepted
        | Mutant::RecentBatchOffsetsWrong
        | Mutant::ProducerUncheckedInEntry
        | Mutant::StaleCommitAccepted
        | Mutant::SeekKeepsCommitFence
        | Mutant::TrimForgetsLastDeleted => Harness::Fences,
        Mutant::EarlierEventDelivered
        | Mutant::ServiceEventNamesId
        | Mutant::SuccessorReportedFirst
        | Mutant::OldAddressStaysListed
        | Mutant::SharedKeyStaysDeleted
        | Mutant::DroppedMembersForgotten
        | Mutant::DepartureAgeReset
        | Mutant::OutdatedMembersSpread
        | Mutant::MissingMemberUnlisted => Harness::Fleet,
        // The following bugs need an exact order of restarts, agents of an earlier release, or large events.
        Mutant::EarlierEventDiscarded => Harness::Tales("events_and_restarts::member_that_is_cut_off"),
        Mutant::DelayedEventLooksNew => Harness::Tales("events_and_restarts::event_that_waited_for_a_paused_agent"),
        Mutant::EvictedEventAwaited => Harness::Tales("events_and_restarts::backlog_beyond_the_size_limit"),
        // The simulator has no threads.
        Mutant::BusyLogKeepsWriter => Harness::Tales("disk::tests::more_busy_logs_than_threads"),
        Mutant::SilenceIgnored
        | Mutant::LostPulseIgnored
        | Mutant::RestWithoutQuorum
        | Mutant::PulseIsNoContact
        | Mutant::RestNotCredited
        | Mutant::FollowerRestNotCredited
        | Mutant::RestCreditedTwice => Harness::Rest,
        Mutant::StreamsShareKeys
        | Mutant::CarriedTimeChanged
        | Mutant::BaseTrimmedByOffset
        | Mutant::FullFollowerSkipsBase
        | Mutant::PurgedTombstoneIgnored
        | Mutant::TombstonePurgedEarly
        | Mutant::MinLagIgnored
        | Mutant::RoundIgnoresPins
        | Mutant::NoMarkersAfterRound
        | Mutant::FullDisksStopRounds => Harness::Compaction,
        Mutant::UnstableLeadersTakeTurns | Mutant::UnstableAgentBlocksTopic | Mutant::RestoredLogNotAnnounced => {
            Harness::Outages
        }
        // The following bugs only make an agent count as unstable, or repeat a handover at a long interval.
        Mutant::CutOffAccusationCounts => {
            Harness::Tales("flapping::outages_count_only_against_the_agent_that_was_cut_off")
        }
        Mutant::CleanRestartCounts => {
            Harness::Tales("flapping::crashes_count_as_failures_and_graceful_restarts_do_not")
        }
        Mutant::ReturnsDoNotBackOff => Harness::Tales("topics::leadership::returns_to_the_preferred_leader_back_off"),
        Mutant::HoldersNotPinned => Harness::Large,
        // The following bugs cost handshakes or time, or need a fault that generated runs heal too soon.
        Mutant::GossipToRandomMembers | Mutant::LeaderHintIgnored => Harness::Tales("costs::costs_of_an_agent"),
        Mutant::AllProbeTheSuspect => Harness::Tales("costs::suspicion_makes_only_a_few_agents_dial"),
        Mutant::AcceptedConnectionClosed => Harness::Tales("costs::agent_keeps_an_idle_connection"),
        Mutant::UnansweredDialIgnored => Harness::Tales("failures::members_without_a_live_neighbour"),
        Mutant::NoIndirectProbes => Harness::Tales("failures::broken_path_between_neighbours"),
        Mutant::RelayedFailureAcceptedAtOnce => Harness::Tales("failures::forged_report_fails_no_member"),
        Mutant::ContradictedRestartForgotten => Harness::Tales("failures::all_learn_the_new_address"),
        Mutant::ReplyDialledOnce => Harness::Tales("features::reply_is_retried"),
        Mutant::RestartSeenOnlyByConnection => Harness::Tales("features::services_of_a_restarted_agent"),
        _ => Harness::Worlds,
    }
}

/// The result of one simulation run with a deliberate bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutantOutcome {
    /// No invariant was violated.
    Missed {
        /// The number of times the mutated code was reached.
        reached: u64,
    },
    /// An invariant was violated.
    Caught {
        /// The violated invariant.
        by: Invariant,
        /// A description of the violation.
        what: String,
    },
}

/// Runs one simulation with the deliberate bug `mutant` enabled.
/// If panics unwind, a failed assertion in an agent is reported as [`Invariant::OwnAssertion`]. If panics abort, a
/// failed assertion ends the calling process.
#[must_use]
pub fn run_mutant(mutant: Option<Mutant>, seed: u64) -> MutantOutcome {
    let faults = match mutant.map(harness) {
        Some(Harness::Churn) => Faults::Membership,
        Some(Harness::Topics) => Faults::Topics,
        Some(Harness::Access) => Faults::Access,
        Some(Harness::Slow) => Faults::Slow,
        Some(Harness::Moves) => Faults::Moves,
        Some(Harness::Large) => Faults::Large,
        Some(Harness::Links) => Faults::Links,
        Some(Harness::Fences) => Faults::Fences,
        Some(Harness::Fleet) => Faults::Fleet,
        Some(Harness::Rest) => Faults::Rest,
        Some(Harness::Compaction) => Faults::Compaction,
        Some(Harness::Outages) => Faults::Outages,
        _ => Faults::All,
    };
    let plan = Plan::draw_with(seed, faults);
    choose(mutant);
    let report = catch_unwind(AssertUnwindSafe(|| run(plan, false)));
    let reached = reached();
    choose(None);
    match report.map(|report| report.violation) {
        Ok(None) => MutantOutcome::Missed { reached },
        Ok(Some(violation)) => MutantOutcome::Caught { by: violation.invariant, what: violation.what },
        Err(_) => MutantOutcome::Caught { by: Invariant::OwnAssertion, what: "an assertion failed in an agent".into() },
    }
}

/// Runs seeds until one catches the bug. Returns the number of runs and the violated invariant.
#[must_use]
pub fn hunt(mutant: Mutant, seeds: Range<u64>) -> Option<(u64, Invariant)> {
    (1..).zip(seeds).find_map(|(n, seed)| match run_mutant(Some(mutant), seed) {
        MutantOutcome::Caught { by, .. } => Some((n, by)),
        MutantOutcome::Missed { .. } => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A quick test that a few deliberate bugs from different areas are caught. It includes `Mutant::Canary`, a bug
    /// that exists only to verify that the harness works.
    #[test]
    fn deliberate_bugs_are_caught() {
        assert_eq!(hunt(Mutant::Canary, 0..1).map(|(n, _)| n), Some(1), "the harness is blind");
        let by = |mutant, seeds| hunt(mutant, 0..seeds).map(|(_, by)| by);
        assert_eq!(by(Mutant::AckReceived, 20), Some(Invariant::AckDurable));
        assert_eq!(by(Mutant::VoteBeforeFsync, 20), Some(Invariant::VoteDurable));
        assert_eq!(by(Mutant::JointLeftEarly, 20), Some(Invariant::OneConfiguration));
        assert_eq!(by(Mutant::FollowerRead, 20), Some(Invariant::RealTime));
        assert_eq!(by(Mutant::ReplacedTooSoon, 20), Some(Invariant::SafeQuorum));
        assert_eq!(by(Mutant::LevelRaisedAlone, 20), Some(Invariant::LevelForAll));
        assert_eq!(by(Mutant::CatalogUsedBeforeSaved, 20), Some(Invariant::CatalogDurable));
        assert_eq!(by(Mutant::RemovedRowsNotSent, 20), Some(Invariant::AccessTrue));
    }

    #[test]
    #[ignore = "`.ci/release-check` runs it"]
    fn deliberate_bugs_in_events_and_members_are_caught() {
        for (mutant, invariant) in [
            (Mutant::EarlierEventDelivered, Invariant::EventNotEarlier),
            (Mutant::ServiceEventNamesId, Invariant::EventsNameAgents),
            (Mutant::SuccessorReportedFirst, Invariant::FailedBeforeBack),
            (Mutant::OldAddressStaysListed, Invariant::ListsTrue),
            (Mutant::SharedKeyStaysDeleted, Invariant::ListsTrue),
            (Mutant::DroppedMembersForgotten, Invariant::DeadStayDead),
            (Mutant::DepartureAgeReset, Invariant::DeadStayDead),
            (Mutant::OutdatedMembersSpread, Invariant::DeadStayDead),
            (Mutant::MissingMemberUnlisted, Invariant::MissingStayListed),
        ] {
            assert_eq!(hunt(mutant, 0..8).map(|(_, by)| by), Some(invariant), "{mutant:?}");
        }
    }

    #[test]
    #[ignore = "`.ci/release-check` runs it"]
    fn deliberate_bugs_in_rest_are_caught() {
        let expected = [
            (Mutant::SilenceIgnored, Some(Invariant::RestingShardElects)),
            (Mutant::LostPulseIgnored, Some(Invariant::RestingShardElects)),
            (Mutant::RestWithoutQuorum, Some(Invariant::LeaderHearsQuorum)),
            (Mutant::PulseIsNoContact, Some(Invariant::RestIsHarmless)),
            (Mutant::RestNotCredited, Some(Invariant::LeaseClockTrue)),
            (Mutant::FollowerRestNotCredited, Some(Invariant::LeaseClockTrue)),
            (Mutant::RestCreditedTwice, Some(Invariant::LeaseClockTrue)),
        ];
        assert_caught(expected);
    }

    #[test]
    #[ignore = "`.ci/release-check` runs it"]
    fn deliberate_bugs_in_compaction_are_caught() {
        assert_caught([
            (Mutant::StreamsShareKeys, Some(Invariant::BaseTrue)),
            (Mutant::CarriedTimeChanged, Some(Invariant::CarriedUnchanged)),
            (Mutant::BaseTrimmedByOffset, Some(Invariant::KeptStays)),
            (Mutant::FullFollowerSkipsBase, Some(Invariant::BaseKept)),
            (Mutant::PurgedTombstoneIgnored, Some(Invariant::ReaderTrue)),
            (Mutant::TombstonePurgedEarly, Some(Invariant::RoundsWait)),
            (Mutant::MinLagIgnored, Some(Invariant::RoundsWait)),
            (Mutant::NoMarkersAfterRound, Some(Invariant::DiskBounded)),
            (Mutant::FullDisksStopRounds, Some(Invariant::DiskBounded)),
        ]);
    }

    /// In some runs a replica deletes the pinned entries before any replica has read the base, which violates `KeptStays`
    /// first. Another run must show that the check of the base notices the bug too.
    #[test]
    #[ignore = "`.ci/release-check` runs it"]
    fn deliberate_bugs_that_ignore_pins_are_caught() {
        let mut caught_by = (0..40).filter_map(|seed| hunt(Mutant::RoundIgnoresPins, seed..seed + 1)).map(|(_, by)| by);
        assert_eq!(caught_by.find(|by| *by != Invariant::KeptStays), Some(Invariant::RoundsWait));
    }

    #[test]
    #[ignore = "`.ci/release-check` runs it"]
    fn deliberate_bugs_that_keep_a_cluster_from_settling_are_caught() {
        assert_caught([
            (Mutant::UnstableLeadersTakeTurns, Some(Invariant::Settles)),
            (Mutant::UnstableAgentBlocksTopic, Some(Invariant::NewTopicServes)),
            (Mutant::RestoredLogNotAnnounced, Some(Invariant::NewAgentGetsCopies)),
        ]);
    }

    fn assert_caught<const N: usize>(expected: [(Mutant, Option<Invariant>); N]) {
        let caught = expected.map(|(mutant, _)| (mutant, hunt(mutant, 0..40)));
        println!("{caught:?}");
        assert_eq!(caught.map(|(mutant, caught)| (mutant, caught.map(|(_, by)| by))), expected);
    }

    #[test]
    fn deliberate_bugs_in_fences_are_caught() {
        for (mutant, invariant) in [
            (Mutant::OlderEpochAccepted, Invariant::ProducerEpochs),
            (Mutant::RecentBatchOffsetsWrong, Invariant::ProducerEpochs),
            (Mutant::ProducerUncheckedInEntry, Invariant::OffsetsDense),
            (Mutant::StaleCommitAccepted, Invariant::CommitsConditional),
            (Mutant::SeekKeepsCommitFence, Invariant::CommitsConditional),
            (Mutant::TrimForgetsLastDeleted, Invariant::DeletionsKnown),
        ] {
            // In some runs, the bug violates another invariant first.
            let mut caught_by = (0..20).filter_map(|seed| hunt(mutant, seed..seed + 1)).map(|(_, by)| by);
            assert!(caught_by.any(|by| by == invariant), "{mutant:?} never violates {invariant:?}");
        }
    }
}
