//! The released API of `quorate_raft` (also exported as `quorate::raft`), excluding the write-ahead log.

use quorate::raft::*;
use std::collections::BTreeSet;
use std::time::Duration;

held! {
    struct Configuration { voters, outgoing, learners }
    enum EntryKind { Normal, Noop, Configuration(a) }
    struct EntryShape { position, kind, bytes }
    struct HardState { term, vote }
    struct Persist { ticket, hard_state, truncate_from, append, suspect }
    enum Suspect { At(a), Cleared }
    struct Run { first, term }
    struct Saved { hard_state, start, runs, last, configurations, committed, suspect }
    input Input {
        Timeout, Message { from, message, entries }, Found, FoundTogether { voters }, Propose { ticket, bytes, term },
        Read { ticket }, Change { ticket, expected, voters, learners }, Transfer { ticket, to },
        Carried { to, planned, first, last, bytes }, Reluctant(a), Damaged(a), Irreparable(a), Room(a), StepDown,
        HardStatePersisted { ticket }, Outvoted { index }, Learned { index, configuration }, Reread { runs, last },
        Persisted { ticket }, PeerUp { peer, boot }, PeerDown { peer },
    }
    enum Outcome { Committed { position }, Rejected(a), Lost }
    enum Reject {
        NotLeader { leader }, NoQuorum, WrongTerm, Overloaded, ChangeInProgress, ConfigurationChanged,
        IllegalConfiguration, Transferring, BadHeir, HeirLate { asked }, NotEmpty, Halted,
    }
    enum Halt { ConflictBelowCommit { index }, Outvoted { index }, StorageContract, BadSaved(a) }
    enum Output {
        Persist(a), Send { to, message }, Committed { index }, Accepted { ticket, position },
        Done { ticket, outcome }, ReadReady { ticket, index }, RoleChanged, ConfigurationChanged,
        Alarm { from, what, proof }, Halted(a),
    }
    struct Options {
        heartbeat, election_timeout_min, election_timeout_max, append_bytes_max, append_entries_max, window_bytes,
        uncommitted_bytes_max, proposals_max, reads_max, conflict_runs_max,
    }
    enum Role { Follower, PreCandidate, Candidate, Leader }
    struct PeerStatus { matched, last_heard, replicating, has_lost, full }
    struct Status {
        node, term, role, leader, last, durable, committed, own_term_committed, quorum_heard, configuration,
        configuration_index, configuration_committed, transferring, peers, pending, missing, damaged, contradicted_by,
        halted,
    }
    struct NodeId(a)
    struct Position { index, term }
    struct Mono(a)
    struct Wall(a)
    struct Now { mono, wall }
}

functions! {
    Configuration::sole: fn(NodeId) -> Configuration;
    Configuration::is_voter: fn(&Configuration, NodeId) -> bool;
    Configuration::is_member: fn(&Configuration, NodeId) -> bool;
    Configuration::is_joint: fn(&Configuration) -> bool;
    LogIndex::prev: fn(LogIndex) -> LogIndex;
    Configuration::members: fn(&Configuration) -> BTreeSet<NodeId>;
    Configuration::is_legal: fn(&Configuration) -> bool;
    Configuration::steps_to_sole: fn(&Configuration, NodeId) -> Vec<Configuration>;
    Message::entries: fn(&Message) -> Option<(LogIndex, LogIndex)>;
    Message::announced: fn(&Message) -> Option<(Position, Position)>;
    Message::shorten: fn(&mut Message, Position);
    Message::term: fn(&Message) -> Term;
    Message::kind: fn(&Message) -> &'static str;
    Message::acknowledges: fn(&Message) -> Option<LogIndex>;
    Message::commit: fn(&Message) -> Option<LogIndex>;
    Message::grants_vote: fn(&Message) -> bool;
    Options::heartbeat_at_rest: fn(&Options) -> Duration;
    Raft::handle: fn(&mut Raft, Now, Input);
    Raft::poll_output: fn(&mut Raft) -> Option<Output>;
    Raft::poll_timeout: fn(&Raft) -> Option<Mono>;
    Raft::restore: fn(Options, NodeId, BootId, Saved, u64, Now) -> Raft;
    Raft::term: fn(&Raft) -> Term;
    Raft::role: fn(&Raft) -> Role;
    Raft::leader: fn(&Raft) -> Option<NodeId>;
    Raft::is_leader: fn(&Raft) -> bool;
    Raft::committed: fn(&Raft) -> LogIndex;
    Raft::knows_commit: fn(&Raft) -> bool;
    Raft::last: fn(&Raft) -> Position;
    Raft::durable: fn(&Raft) -> LogIndex;
    Raft::term_at: fn(&Raft, LogIndex) -> Option<Term>;
    Raft::configuration: fn(&Raft) -> &Configuration;
    Raft::configuration_index: fn(&Raft) -> LogIndex;
    Raft::halted: fn(&Raft) -> Option<&Halt>;
    Raft::own_term_committed: fn(&Raft) -> bool;
    Raft::status: fn(&Raft) -> Status;
    NodeId::new: fn(u64) -> Option<NodeId>;
    NodeId::get: fn(NodeId) -> u64;
    Position::is_at_least_as_up_to_date_as: fn(Position, Position) -> bool;
    Mono::after: fn(Mono, Duration) -> Mono;
    Mono::since: fn(Mono, Mono) -> Duration;
}

constants! {
    Position: Position::ZERO;
    LogIndex: LogIndex::ZERO;
    Term: Term::ZERO;
}

const _: fn(&Configuration) -> bool = |configuration| configuration.is_true_of_a_quorum(|node| node.get() > 1);
