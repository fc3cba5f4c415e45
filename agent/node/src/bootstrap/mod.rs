//! The bootstrap protocol: agents started with `--expect N` agree to create exactly one log.
//!
//! This is a pure state machine. It uses no clock, socket, file, entropy or logging, and is independent of Raft. It
//! ends either with the output `CreateLog` or by letting the agent join an existing log.
//!
//! # The protocol
//! 1. **Discover.** A fresh agent that sees a peer with a log joins that log. It does not bootstrap while enough join
//!    addresses or known members are unreachable to form a working Raft group (a majority of N), while a peer has cast
//!    its bootstrap vote for another proposal, or while a peer expects a different N (`view.rs`). An unreachable agent
//!    is never assumed to have an empty disk.
//! 2. **Propose.** The N fresh agents with the lowest ids are the initial members. A [`Proposal`] lists them, their
//!    keys and a round. Its hash is the id of the future log, so agents with the same view make the same proposal.
//! 3. **Sign.** Each initial member persists and signs the proposal: this is its *bootstrap vote*. It signs no other
//!    proposal until this one is aborted. The signatures of all N members form the *certificate* (`statement_set.rs`).
//! 4. **Decide.** A certificate is not sufficient, because a member may have timed out in the meantime. The initial
//!    members run single-decree Paxos to *commit* (`Lives`) or *abort* (`Dead`) the proposal. In ballot 0, every member
//!    that holds the certificate votes to commit. Later ballots abort a proposal whose members do not respond, but
//!    commit it if a member that they reach has voted to commit or holds the certificate. A majority of the initial
//!    members decides.
//! 5. **Create the log.** Each initial member that holds the certificate and knows that a majority has voted to commit
//!    writes the same first entry, byte for byte. Nothing is written for an aborted proposal, and its members are free
//!    for the next round.
//!
//! A bootstrap vote is released in only two ways: by a Paxos decision to abort, or by a signed *rejection* from one
//! initial member. A member rejects a proposal if it has not signed it and no longer can, because its *round floor* is
//! at or above the proposal's round. It raises the floor to that round when it belongs to another log, or learns that
//! the proposal is being aborted.
//!
//! # Why two logs cannot share an initial member
//! A log needs the bootstrap votes of all its initial members, and each member holds one bootstrap vote at a time. That
//! vote is released only when its proposal is aborted: either by a member that never signed (no certificate exists, so
//! no member may vote to commit), or by a majority that voted to abort in one ballot (Paxos guarantees that no majority
//! ever votes to commit). An agent that loses its disk returns with a new node id, and its old signatures remain valid.
//! `explore` checks every state of the protocol with up to five agents.
//!
//! # When the protocol blocks
//! If a majority of a proposal's initial members lose their disks before it is decided, the others cannot know how they
//! voted. The others wait and report this, and the operator must wipe them. No data is lost, because no log was
//! written.
//!
//! # Names in the code
//! | name | meaning |
//! |---|---|
//! | `founder` | initial member; in [`PeerView`], an agent that bootstraps alone |
//! | `founds`, `founded`, `may_found` | create the log |
//! | `FOUNDING` | ballot 0 |
//! | `Lives`, `lives` | commit |
//! | `Dead`, `call_off` | abort |
//! | `Never`, `never` | rejection |
//! | `words` | signed statements |
//! | `Scene`, `scene` | [`PeerView`] |
//! | `Tell`, `tell_again`, `Heard`, `hear` | send, resend and receive a [`Report`] |
//!
//! # Files
//! | file | contents |
//! |---|---|
//! | `content`, `proposal` | the initial members of a log, and its id |
//! | `statement`, `statement_set` | signed statements about a proposal, and the Paxos rules |
//! | `keys` | the signing trait |
//! | `record`, `codec` | the persistent state, and the disk and wire encodings |
//! | `report` | the message that agents exchange |
//! | `member` | the protocol logic, without timers |
//! | `view` | decides from the visible peers whether to bootstrap, and with which members |
//! | `driver` | the top-level state machine, which adds timers to `member` and `view` |
//! | `status` | human-readable status |
//! | `explore` | the model checker |

mod codec;
mod content;
mod driver;
#[cfg(any(test, feature = "sim"))]
pub mod explore;
mod keys;
mod member;
mod proposal;
mod record;
mod report;
mod statement;
mod statement_set;
mod status;
mod view;

pub use content::InitialMember;
pub use driver::{Bootstrapper, Input, Options, Output};
#[cfg(any(test, feature = "sim"))]
pub use keys::SymbolicKeys;
pub use keys::{Keys, NoKeys, PublicKey, Signature};
pub use member::{Member, ReportResponse};
pub use proposal::{EXPECT_MAX, Proposal, ProposalId, is_expectable};
pub use record::{BootstrapVote, Record};
pub use report::Report;
pub use statement::{Ballot, Statement, Verdict, Vote};
pub use statement_set::{MemberStatements, StatementSet};
pub use status::Status;
pub use view::{BootstrapPreconditions, PeerReport, PeerView};
