//! Deterministic simulator: runs the production `Node` and log of several agents on a virtual clock, network and disk,
//! all derived from one seed. It replaces the server (I/O layer) and makes no decisions for an agent.
//!
//! | file | contents |
//! |---|---|
//! | `plan`, `action`, `script` | the full description of a run: configuration, faults and requests |
//! | `generate`, `fault_schedule`, `churn` | plan generation from a seed, with all faults or with membership faults only |
//! | `bootstrap_plan` | converts some generated plans to an `--expect` bootstrap, with faults during the bootstrap |
//! | `topic_plan`, `move_plan` | generate plans with topics; small ones with many moves of replicas |
//! | `access_plan` | generates plans with an own authority |
//! | `slow_plan`, `slow_progress` | generates plans whose disks or links stay slow; their progress checks |
//! | `broken_links` | cuts links for good, and checks the reported fault tolerance and that topics serve |
//! | `compacting`, `base_readers` | strike the rounds of a compacted shard, and read its bases |
//! | `resting` | lets shards rest between single faults, and checks their elections and lease clocks |
//! | `outage_plan`, `restored_log` | generates plans with repeated short outages; writes the log that some of them start with |
//! | `plan_file` | the file format of a plan |
//! | `world`, `event` | the event queue and the ticks of the agents' event loops |
//! | `lifecycle`, `requests` | process start and exit; client requests and the handling of their responses |
//! | `machine`, `clock`, `exit_reason` | a machine's disk, clocks and process; the reasons for a process to exit |
//! | `logs`, `folder` | the state of each log on a machine; the folders in which the logs share its disk |
//! | `boot`, `recovery`, `disk_thread` | startup; opening a log; group writes and fsync |
//! | `network`, `links` | packet delivery and the transport's connection management |
//! | `outputs`, `log_storage` | executes a node's outputs; those that concern the storage of one log |
//! | `shard_storage`, `shard_files` | creates, opens and deletes the folders of shards, and saves the catalog |
//! | `faults` | injects the faults of a plan into processes, the network, disks and membership |
//! | `operator` | the operator's actions for agents that cannot recover on their own |
//! | `broadcast` | user events and queries, and checks of their delivery |
//! | `fleet_plan`, `fleet` | generates long runs with restarts, pauses and reused addresses; checks the events and lists in them |
//! | `handler_lists` | the lists that a script keeps from member and service events |
//! | `client`, `consumer` | client operations and their outcomes; readers that tail the log |
//! | `program`, `programs` | applications that use producers and consumers, are fenced or evicted, or forge requests |
//! | `key_client`, `key_clients`, `lock_client`, `lock_clients` | clients of keys and locks: their state, and their steps |
//! | `store_request`, `store_requests` | requests about keys and locks, and the handling of their responses |
//! | `pin_clients`, `pin_request`, `pin_requests` | clients of users' state machines and pins: their steps, requests and responses |
//! | `fence_clients`, `fence_request`, `fence_model` | clients of producer epochs, conditional commits and deleted offsets, and their model |
//! | `topic_client`, `topic_clients`, `topic_progress` | clients of topics: their state and steps; checks that shards serve |
//! | `access_clients`, `access_request`, `agent_identity` | admins, and clients and agents that join and renew: their steps and state |
//! | `access_storage`, `access_files`, `fake_signer` | enforces and saves access tables and signing keys; an authority without cryptography |
//! | `access_progress` | checks that tables, signing keys and certificates converge |
//! | `placement_progress` | checks that the replicas of shards end up complete and balanced, and then stay |
//! | `true_addresses` | checks that all agents list the true address of each member |
//! | `store_progress` | checks that keys are served and that abandoned leases expire |
//! | `key_histories` | checks the clients' histories of keys with porcupine (tests only) |
//! | `bootstrap_votes`, `bootstrap_file` | persistence of bootstrap votes |
//! | `checkpoints`, `replay` | saves checkpoints and compares them with a replay of the log |
//! | `checker`, `invariant` | the invariant checker, of which each log has one, and the names of the invariants |
//! | `audit` | checks that data reported as durable survives a power loss |
//! | `bootstrap` | bootstraps identical machines while they lose disks and power |
//! | `campaign` | runs many seeds and aggregates the results |
//! | `shrink` | finds a shorter plan that violates the same invariant |
//! | `mutation` | checks that a deliberate bug is caught (feature `mutants`) |
//! | `random`, `counters`, `trace` | random numbers, counts of faults that took effect, and the trace log |
//! | `convergence` | checks that the cluster converges and serves requests after the fault phase |
//! | `settling` | the last check of every run: the cluster stays as it is, and takes a new topic and a new agent |
//!
//! # Events
//! An event is one occurrence at one instant: a timer or other input of a node, the arrival of a frame or datagram, the
//! completion of an fsync or read, or a step of a client or of the plan.
//!
//! # Limits
//! - There are no malicious agents.
//! - Idempotency keys never expire here, but producers do.
//! - A connection's bulk lane fails together with the connection.
//! - A clone (`faults/clones`) reaches only the agents that can recognize it. A copy that may be admitted
//!   (`Action::Clone`) runs once, without partitions, and reaches only agents that have met the original since their
//!   own start.
//! - Faults that destroy durable data affect one agent at a time, and only while every other voter has that data
//!   (`faults/corruption`). Runs with topics have none of them, but lose whole folders of shards.
//! - Clients send the requests for a shard to its holders. No agent relays them.
//! - A handshake fails only for a revoked key. Certificates do not expire there, and their chains are not verified.

#![warn(missing_docs)]

mod access_clients;
mod access_files;
mod access_plan;
mod access_progress;
mod access_request;
mod access_storage;
mod action;
mod agent_identity;
mod audit;
mod base_readers;
mod boot;
mod booting;
mod booting_plan;
mod bootstrap;
mod bootstrap_file;
mod bootstrap_plan;
mod bootstrap_votes;
mod broadcast;
mod broken_links;
mod campaign;
mod checker;
mod checkpoints;
mod churn;
mod client;
mod clock;
mod cluster_token;
mod compacting;
mod consumer;
mod convergence;
mod counters;
mod disk_thread;
mod entry;
mod event;
mod event_history;
mod exit_reason;
mod fake_signer;
mod fault_schedule;
mod faults;
mod fence_clients;
mod fence_model;
mod fence_request;
mod fleet;
mod fleet_plan;
mod folder;
mod generate;
mod gossip_progress;
mod handler_lists;
mod handshake;
mod history;
mod invariant;
mod key_client;
mod key_clients;
#[cfg(test)]
mod key_histories;
mod large_plan;
mod lifecycle;
mod lineage;
mod links;
mod lock_client;
mod lock_clients;
mod log_storage;
mod logs;
mod machine;
mod move_plan;
#[cfg(any(test, feature = "mutants"))]
pub mod mutation;
mod network;
mod operator;
mod outage;
mod outage_plan;
mod outputs;
mod packet_loss;
mod pin_clients;
mod pin_request;
mod pin_requests;
mod placement_progress;
mod plan;
mod plan_file;
mod program;
mod programs;
mod random;
mod recovery;
mod replay;
mod report;
mod requests;
mod resolver;
mod resting;
mod restored_log;
mod script;
mod settling;
mod shard_files;
mod shard_storage;
mod shrink;
mod slow_plan;
mod slow_progress;
mod snapshots;
mod store_progress;
mod store_request;
mod store_requests;
mod topic_client;
mod topic_clients;
mod topic_plan;
mod topic_progress;
mod trace;
mod true_addresses;
mod world;

pub use action::{Action, MoveFault, MovePhase, MoveVictim, TokenFile};
pub use bootstrap::{BootstrapOutcome, run_bootstrap};
pub use campaign::{Campaign, Totals, campaign};
pub use counters::{Counters, FAULTS, Role};
pub use invariant::{Invariant, Violation};
pub use plan::{AgentPlan, Faults, Knobs, Plan, Step};
pub use report::Report;
pub use script::{Asked, Call, ConsumerPlan};
pub use shrink::{Shrunk, shrink};

/// Runs a plan to its end or to the first invariant violation. With `full_trace`, the report contains every trace line.
#[must_use]
pub fn run(plan: Plan, full_trace: bool) -> Report {
    let mut world = world::World::new(plan);
    if full_trace {
        world.trace.keep_all();
    }
    world.run_plan();
    world.report()
}

#[cfg(test)]
mod scenarios;

#[cfg(test)]
mod tests;
