//! The command-line interface: argument parsing and dispatch, with one module per command.
//!
//! It contains no cluster logic. A command either acts as a client or passes options to the server. A release build does
//! not optimise this crate: code that runs for each record belongs in `quorate_cli`.

mod access;
mod agent;
mod autopilot;
mod backup;
mod certs;
mod confirm;
mod console;
mod consumer;
mod deletion;
mod departure;
mod dev;
mod doctor;
mod drain;
mod event;
mod explain;
mod facts;
mod finding_groups;
mod forget;
mod generate;
mod guesses;
mod help;
mod idle_consumers;
mod inherited;
#[cfg(unix)]
mod init;
mod join;
mod kafka;
mod keep;
mod kv;
mod leave;
mod limit_sources;
#[cfg(unix)]
mod listing;
mod lock;
mod locks;
mod log;
mod login;
mod machine;
mod measuring;
mod members;
mod monitor;
mod next_machine;
mod operate;
mod pins;
mod promote;
mod query;
mod reachability;
mod rebuild;
mod recover;
mod reload;
mod remember;
mod remove;
mod replacement;
mod restore;
mod rtt;
mod service;
mod services;
mod settings;
mod shard_moves;
mod status;
mod stopped_log;
mod stream;
mod tags;
mod tools;
mod top;
mod topic;
mod transfer;
mod trim;
mod unlock;
mod verify;
mod view;
mod watch;
mod worker_groups;

use clap::error::ContextValue;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use global::{Global, address, name, pair, switch};
use output::{CliError, Exit, Format, Ui};
use quorate_cli::runtime::runtime;
use quorate_cli::{
    append, as_owner, consume, export, find, global, import, interrupt, left_out, logging, new_file, online, output,
    record, renewal, shards, spread, starting, table, tail, target, unquoted,
};
use quorate_protocol::limits::printable;
use quorate_protocol::quotes;
use quorate_protocol::redaction::{resembles_token, without_tokens};
use quorate_server::config::paths;
use std::ffi::OsString;
use std::process::ExitCode;
#[cfg(unix)]
use tools::torture;
use tools::{bench, demo};

const AFTER_HELP: &str = "Without --addr a command asks an agent that you run on this machine.

Most flags have environment variables: --addr is QUORATE_ADDR, --log-format is QUORATE_LOG_FORMAT. These have none: \
--yes, --topic, --shard, --resume, --key-separator, --check of agent, --verify and --all of backup, --key of export, \
--type, --header and --correlation of tail, the flags of service, token, ca, revoke, grant, kafka and consumer drop, and \
those of kv and lock except --store.

Exit codes:
   0 ok                     5 conflict                      10 refused for safety
   1 error                  6 no leader or quorum:          11 corruption
   2 usage                    not applied, safe to retry    75 data directory in use
   3 agent not reachable    7 outcome unknown               78 bad configuration
   4 not authorised         8 not found or trimmed         124 a --wait timed out
                            9 unhealthy";

/// An ordered, durable log replicated across a group of machines. Agents discover each other by gossip and authenticate
/// with certificates.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = AFTER_HELP)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start three local agents, kill the leader, and check that no record is lost; takes under 30 seconds
    Demo(demo::DemoArgs),
    /// Run an agent
    Agent(Box<agent::AgentArgs>),
    /// Exchange a client's token for a certificate; needs --addr and --certs
    Login(login::LoginArgs),
    /// List the members of the cluster
    Members(members::MembersArgs),
    /// Show or change the tags of an agent; tags persist across restarts
    Tags(tags::TagsArgs),
    /// Show the cluster, its leader, its voters, the log and all problems
    Status(status::StatusArgs),
    /// Diagnose problems, such as a missing leader or an agent that cannot join
    Doctor(doctor::DoctorArgs),
    /// Explain a code that `doctor`, `status` or an error shows, such as E0130 or no_quorum
    Explain(explain::ExplainArgs),
    /// Append records to the log
    Append(append::AppendArgs),
    /// Read records from the log
    Tail(tail::TailArgs),
    /// Print records or run a command for each, resuming from the offset of a named consumer
    Consume(consume::ConsumeArgs),
    /// List, move or drop consumers
    Consumer(consumer::ConsumerArgs),
    /// Keep tables in PostgreSQL or SQLite up to date with the log, applying each record exactly once
    #[command(subcommand)]
    View(view::ViewCommand),
    /// List streams and set their retention
    Stream(stream::StreamArgs),
    /// Create, list, show or delete topics: logs that are partitioned by key over several agents
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Read, write and watch the keys of a linearizable key-value store
    Kv(kv::KvArgs),
    /// Run a command while holding a cluster-wide lock
    #[cfg(unix)]
    Lock(lock::LockArgs),
    /// List the locks that are held
    Locks(locks::LocksArgs),
    /// Take a lock from its holder, such as a dead one with a long time to live
    Unlock(unlock::UnlockArgs),
    /// List, inspect or drop state machines, and resolve a divergence of their replicas
    Machine(machine::MachineArgs),
    /// Broadcast an event to all members; their handlers run, and `watch` shows it
    Event(event::EventArgs),
    /// Send a query to the members and show the responses of their handlers
    Query(query::QueryArgs),
    /// Follow cluster activity: members joining and leaving, events, queries and leader changes
    Watch(watch::WatchArgs),
    /// Show or change facts: cluster-wide key-value pairs that every agent can read and write, even without a quorum
    Facts(facts::FactsArgs),
    /// Show where services are currently available
    Services(services::ServicesArgs),
    /// Add or remove a service of one agent, put it into maintenance, or renew its TTL check
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Show the cluster live: members, rates, latencies, services and events
    Top(top::TopArgs),
    /// Show the cluster in a browser: members, records, streams, topics, consumers, keys and services
    Console(console::ConsoleArgs),
    /// Follow the log output of an agent at any level, without changing the agent's own log level
    Monitor(monitor::MonitorArgs),
    /// Test connectivity between agents
    Reachability(reachability::ReachabilityArgs),
    /// Show the round trip time between two agents
    Rtt(rtt::RttArgs),
    /// Make a running agent connect to other agents of its cluster
    Join(join::JoinArgs),
    /// Make an agent reload its configuration and certificates, and show the result
    Reload,
    /// Make a running agent leave the cluster permanently
    #[command(after_help = departure::HELP)]
    Leave,
    /// Remove a failed agent from the cluster permanently
    Forget(forget::ForgetArgs),
    /// Copy an agent's lost replicas of shards again from the other replicas
    Rebuild(rebuild::RebuildArgs),
    /// Move leadership to another voter
    Transfer(transfer::TransferArgs),
    /// Move clients, leadership and the voter role away from an agent, so that you can stop it without an interruption
    Drain(drain::DrainArgs),
    /// Remove an agent from the cluster permanently, whether or not it is running
    #[command(after_help = departure::HELP)]
    Remove(remove::RemoveArgs),
    /// Promote a learner to voter, and keep it in that role
    Promote(promote::RoleChangeArgs),
    /// Demote a voter to learner, and keep it in that role
    Demote(promote::RoleChangeArgs),
    /// Show or change the settings of the autopilot, and show why each agent has its role
    #[command(subcommand)]
    Autopilot(autopilot::AutopilotCommand),
    /// Show or change the settings of the Kafka port
    #[command(subcommand)]
    Kafka(kafka::KafkaCommand),
    /// Create a token for a new agent or client, or for HTTP
    #[command(subcommand)]
    Token(access::token::TokenCommand),
    /// Revoke a name, a key or a token permanently, and close its connections
    Revoke(access::revoke::RevokeArgs),
    /// Give a team access to streams, keys, consumers or locks of others, or remove that access
    Grant(access::grant::GrantArgs),
    /// List keys, tokens, revocations and grants, or set the share of teams
    #[command(subcommand)]
    Access(access::table::AccessCommand),
    /// Show or rotate the cluster's own certificate authority, or allow DNS names
    #[command(subcommand)]
    Ca(access::authority::CaCommand),
    /// Back up all records of a running cluster to a file, or verify a backup
    Backup(backup::BackupArgs),
    /// Create a data directory for a new cluster from a backup
    Restore(restore::RestoreArgs),
    /// Export records to a file as JSON lines
    Export(export::ExportArgs),
    /// Append the records from a `quorate export` file; running it again appends no duplicates
    Import(import::ImportArgs),
    /// Check every checksum in the data directory of a stopped agent
    Verify(verify::VerifyArgs),
    /// Manage log retention and pins, and list the log of a stopped agent
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Recover the cluster or a shard from one data directory after the quorum is permanently lost
    Recover(recover::RecoverArgs),
    /// Benchmark appends, and compare the results with the limits of the disk and the network
    Bench(bench::BenchArgs),
    /// Test a real cluster under load: kill, pause, partition, damage and wipe agents, and check its guarantees
    #[cfg(unix)]
    Torture(torture::TortureArgs),
    /// Generate shell completions, manual pages, a dashboard or alert rules
    #[command(subcommand)]
    Generate(generate::GenerateCommand),
    /// Create, renew and verify certificates
    #[command(subcommand)]
    Certs(certs::CertsCommand),
}

/// Parses the process arguments, runs the command and returns its documented exit code.
pub fn main() -> ExitCode {
    #[cfg(unix)]
    if let Some(code) = init::supervise().or_else(quorate_cli::guard::serve) {
        return code;
    }
    run(std::env::args_os().collect())
}

fn run(args: Vec<OsString>) -> ExitCode {
    // clap has one template for both forms of help.
    let root = if args.iter().any(|arg| arg == "-h") { help::brief(command()) } else { command() };
    let parsed = root.try_get_matches_from(&args).and_then(|matches| {
        let mut cli = Cli::from_arg_matches(&matches)?;
        cli.global.has_default_timeout = matches.value_source("timeout") == Some(ValueSource::DefaultValue);
        if let (Command::Agent(args), Some((_, matches))) = (&mut cli.command, matches.subcommand()) {
            args.environment = agent::warnings::Environment::read(&Cli::command(), matches);
        }
        Ok(cli)
    });
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => return usage(&args, error),
    };
    // The allocator turns transparent huge pages off, and the programs that a command runs would inherit that.
    #[cfg(target_os = "linux")]
    if !matches!(cli.command, Command::Agent(_)) {
        let _ = rustix::thread::disable_transparent_huge_pages(false);
    }
    let ui = Ui::new(cli.global.format);
    let result = dispatch(cli, &ui);
    interrupt::yield_to_signal();
    if result.is_ok() {
        renewal::warn(&ui);
    }
    match result.and_then(|()| ui.finish()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => ui.fail(&error),
    }
}

/// Builds the clap command tree, with flags bound to their environment variables.
///
/// An empty variable, as in `QUORATE_JOIN=`, counts as unset. For an agent, a value of two literal quotes
/// (`QUORATE_JOIN=""`) also counts as unset, because container environment files do not strip quotes.
fn command() -> clap::Command {
    fn bind_environment(command: clap::Command) -> clap::Command {
        // Only `agent`, `doctor` and the global flags treat `""` as empty. Other commands' variables may hold record
        // data, in which quotes are significant.
        let is_agent_command = ["quorate", "agent", "doctor"].contains(&command.get_name());
        let is_empty = move |value: OsString| {
            value.is_empty()
                || (is_agent_command && value.to_str().is_some_and(|text| quotes::unquoted(text).trim().is_empty()))
        };
        let empty = move |arg: &clap::Arg| arg.get_env().and_then(std::env::var_os).is_some_and(is_empty);
        command
            // Ignore an empty variable. clap cannot unbind a flag from its variable, so rebind the flag to a name that
            // no shell can set.
            .mut_args(|arg| if empty(&arg) { arg.env("QUORATE-EMPTY") } else { arg })
            .mut_args(expand_if_path)
            .mut_subcommands(bind_environment)
    }
    help::in_groups(bind_environment(hide_variables(Cli::command())))
}

/// Omits the environment variables from the help of all flags, because [`AFTER_HELP`] explains how they are named.
fn hide_variables(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| arg.hide_env(true)).mut_subcommands(hide_variables)
}

fn dispatch(cli: Cli, ui: &Ui) -> Result<(), CliError> {
    let Cli { global, command } = cli;
    if let (Command::Doctor(doctor::DoctorArgs { data: Some(data), .. }), None) = (&command, &global.certs) {
        as_owner::for_reading(data)?;
    }
    match command {
        Command::Agent(args) => agent::run(&global, &args),
        Command::Certs(command) => certs::run(&global, command, ui),
        Command::Demo(args) => demo::run(&global, &args, ui),
        Command::Bench(args) => bench::run(&global, &args, ui),
        Command::Verify(args) => verify::run(&global, &args, ui),
        Command::Explain(args) => explain::run(&args, ui),
        Command::Generate(command) => generate::run(&command, hide_variables(Cli::command()), ui),
        Command::Log(command) => log::run(&global, command, ui),
        Command::Recover(args) => recover::run(&global, &args, ui),
        Command::Backup(args) if args.verify => backup::verify(&args, ui),
        Command::Restore(args) => restore::run(&global, &args, ui),
        #[cfg(unix)]
        Command::Torture(args) => torture::run(&global, &args, ui),
        Command::View(command) => online::run_with_lease(&global, view::run(&global, &command, ui)),
        Command::Append(args) => append::run(&global, args, ui),
        Command::Tail(args) => tail::run(&global, &args, ui),
        Command::Export(args) => export::run(&global, &args, ui),
        Command::Import(args) => import::run(&global, &args, ui),
        Command::Consume(args) => consume::run(&global, &args, ui),
        #[cfg(unix)]
        Command::Lock(args) => lock::run(&global, &args, ui),
        command => online::run(&global, async {
            match command {
                Command::Login(args) => login::run(&global, &args, ui).await,
                Command::Members(args) => members::run(&global, &args, ui).await,
                Command::Tags(args) => tags::run(&global, &args, ui).await,
                Command::Status(args) => status::run(&global, &args, ui).await,
                Command::Doctor(args) => doctor::run(&global, &args, ui).await,
                Command::Consumer(args) => consumer::run(&global, &args, ui).await,
                Command::Stream(args) => stream::run(&global, &args, ui).await,
                Command::Topic(command) => topic::run(&global, &command, ui).await,
                Command::Kv(args) => kv::run(&global, args, ui).await,
                Command::Locks(args) => locks::run(&global, &args, ui).await,
                Command::Unlock(args) => unlock::run(&global, &args, ui).await,
                Command::Machine(args) => machine::run(&global, &args, ui).await,
                Command::Event(args) => event::run(&global, args, ui).await,
                Command::Query(args) => query::run(&global, args, ui).await,
                Command::Watch(args) => watch::run(&global, &args, ui).await,
                Command::Facts(args) => facts::run(&global, args, ui).await,
                Command::Services(args) => services::run(&global, &args, ui).await,
                Command::Service(command) => service::run(&global, command, ui).await,
                Command::Top(args) => top::run(&global, &args, ui).await,
                Command::Console(args) => console::run(&global, &args, ui).await,
                Command::Monitor(args) => monitor::run(&global, &args, ui).await,
                Command::Reachability(args) => reachability::run(&global, &args, ui).await,
                Command::Rtt(args) => rtt::run(&global, &args, ui).await,
                Command::Backup(args) => backup::run(&global, &args, ui).await,
                Command::Join(args) => join::run(&global, args, ui).await,
                Command::Reload => reload::run(&global, ui).await,
                Command::Leave => leave::run(&global, ui).await,
                Command::Rebuild(args) => rebuild::run(&global, &args, ui).await,
                Command::Forget(args) => forget::run(&global, &args, ui).await,
                Command::Transfer(args) => transfer::run(&global, &args, ui).await,
                Command::Drain(args) => drain::run(&global, &args, ui).await,
                Command::Remove(args) => remove::run(&global, &args, ui).await,
                Command::Promote(args) => promote::run(&global, &args, true, ui).await,
                Command::Demote(args) => promote::run(&global, &args, false, ui).await,
                Command::Autopilot(command) => autopilot::run(&global, command, ui).await,
                Command::Kafka(command) => kafka::run(&global, command, ui).await,
                Command::Token(command) => access::token::run(&global, &command, ui).await,
                Command::Revoke(args) => access::revoke::run(&global, &args, ui).await,
                Command::Grant(args) => access::grant::run(&global, &args, ui).await,
                Command::Access(command) => access::table::run(&global, &command, ui).await,
                Command::Ca(command) => access::authority::run(&global, &command, ui).await,
                #[cfg(unix)]
                Command::Torture(_) | Command::Lock(_) => Ok(()),
                Command::Agent(_)
                | Command::Certs(_)
                | Command::Demo(_)
                | Command::Bench(_)
                | Command::Verify(_)
                | Command::Explain(_)
                | Command::Generate(_)
                | Command::Log(_)
                | Command::Append(_)
                | Command::Tail(_)
                | Command::Export(_)
                | Command::Import(_)
                | Command::Consume(_)
                | Command::View(_)
                | Command::Restore(_)
                | Command::Recover(_) => Ok(()),
            }
        }),
    }
}

/// Prints help and version text to stdout. Reports any other parse error as a usage error in the requested format.
fn usage(args: &[OsString], error: clap::Error) -> ExitCode {
    let mut error = printable_usage(error);
    let hint = guesses::add_hint(&mut error, args, &Cli::command());
    if !error.use_stderr() {
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let json = args.windows(2).any(|w| w[0] == "--format" && w[1] == "json")
        || args.iter().any(|a| a == "--format=json")
        || std::env::var_os("QUORATE_FORMAT").is_some_and(|f| f == "json");
    if json || agent::logs_json(args, &Cli::command()) {
        let text = error.to_string();
        // The error may span several lines. The text after the first empty line is help.
        let lines: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
        let line = lines.join(" ").trim_start_matches("error: ").to_owned();
        let ui = Ui::new(if json { Format::Json } else { Format::Text });
        let error = CliError::new(Exit::Usage, line, hint.as_deref().unwrap_or("see `quorate --help`"));
        logging::finish(&ui, quorate_server::config::LogFormat::Json, Err(error))
            .map_or_else(|error| ui.fail(&error), |()| ExitCode::SUCCESS)
    } else if resembles_token(&error.to_string()) {
        // The message of a value parser is not part of the context that `printable_usage` rewrites.
        let _ = std::io::Write::write_all(&mut std::io::stderr(), without_tokens(error.to_string()).as_bytes());
        Exit::Usage.into()
    } else {
        let _ = error.print();
        Exit::Usage.into()
    }
}

/// Escapes control characters in a usage error. The error echoes arguments, which a script may have taken from
/// untrusted input. A token is left out.
fn printable_usage(mut error: clap::Error) -> clap::Error {
    let printable = |text: &str| {
        if resembles_token(text) { "(a token; set QUORATE_TOKEN instead)".into() } else { printable(text) }
    };
    let safe = |value: &ContextValue| match value {
        ContextValue::String(text) => Some(ContextValue::String(printable(text))),
        ContextValue::Strings(all) => Some(ContextValue::Strings(all.iter().map(|text| printable(text)).collect())),
        ContextValue::StyledStrs(tips) => Some(ContextValue::StyledStrs(
            tips.iter().filter(|tip| !resembles_token(&tip.to_string())).cloned().collect(),
        )),
        _ => None,
    };
    let escaped: Vec<_> = error.context().filter_map(|(kind, value)| Some((kind, safe(value)?))).collect();
    for (kind, value) in escaped {
        error.insert(kind, value);
    }
    error
}

/// Makes an argument that takes a path expand it as the configuration file does.
fn expand_if_path(arg: clap::Arg) -> clap::Arg {
    use clap::builder::{OsStringValueParser, TypedValueParser};
    if arg.get_value_parser().type_id() != std::any::TypeId::of::<std::path::PathBuf>() {
        return arg;
    }
    arg.value_parser(OsStringValueParser::new().try_map(|raw| paths::expand_path(&raw)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_command_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// Each flag's environment variable is named after the flag. `--yes` has no variable, because it must be given each
    /// time. The `tail` filters `--type`, `--header` and `--correlation` have none either. Scripts set those variables
    /// for `append`, and they must not also filter the output of `tail`. Of the flags of `kv` and `lock`, only `--store`
    /// has a variable: a time to live or a prefix that was exported for one command must not delete keys in another.
    /// `--topic` and `--shard` have none, because they choose what is deleted, and neither have the flags that choose what
    /// is recovered, restored or resumed, or who gets or loses access. `kafka config` has none, because `QUORATE_SET` is that
    /// of `autopilot config`. `--allow-repartition`, `--allow-loss` and `export --read` have none, because they accept a risk,
    /// as `--yes` does.
    #[test]
    fn flag_environment_variables_are_named_after_flags() {
        fn walk(command: &clap::Command) {
            // Skip `backup --verify`, which has no environment variable because `doctor` already uses `QUORATE_VERIFY`.
            for arg in command.get_arguments().filter(|arg| command.get_name() != "backup" || arg.get_id() != "verify")
            {
                let Some(long) = arg.get_long().filter(|long| !["help", "version", "yes"].contains(long)) else {
                    continue;
                };
                if ["topic", "shard", "key-separator", "resume", "tombstone"].contains(&long)
                    || ["compact", "min-lag", "max-lag", "tombstone-retention"].contains(&long)
                    || [
                        ("agent", "check"),
                        ("export", "key"),
                        ("export", "read"),
                        ("backup", "all"),
                        ("console", "port"),
                    ]
                    .contains(&(command.get_name(), long))
                    || command.get_name() == "import" && long.starts_with("allow-")
                    || ["revoke", "grant", "names", "compact", "rebuild"].contains(&command.get_name())
                    || command.get_name() == "drop" && ["idle", "dry-run"].contains(&long)
                    || command.get_name() == "api" && ["ip", "host"].contains(&long)
                    || ["recover", "restore"].contains(&command.get_name()) && !["data", "confirm"].contains(&long)
                {
                    assert_eq!(arg.get_env(), None, "--{long} of {}", command.get_name());
                    continue;
                }
                let variable = format!("QUORATE_{}", long.to_uppercase().replace('-', "_"));
                let found = arg.get_env().map(|env| env.to_string_lossy().into_owned());
                let is_append_variable =
                    command.get_name() == "tail" && ["type", "header", "correlation"].contains(&long);
                assert_eq!(found, (!is_append_variable).then_some(variable), "--{long} of {}", command.get_name());
            }
            let is_exempt =
                |command: &clap::Command| ["service", "kv", "lock", "token", "kafka"].contains(&command.get_name());
            command.get_subcommands().filter(|command| !is_exempt(command)).for_each(walk);
        }
        let root = Cli::command();
        walk(&root);
        let kafka = root.find_subcommand("kafka").unwrap().get_subcommands();
        assert_eq!(kafka.flat_map(clap::Command::get_arguments).find_map(clap::Arg::get_env), None);
        for command in root.get_subcommands().filter(|command| ["kv", "lock"].contains(&command.get_name())) {
            let all = command.get_subcommands().chain([command]).flat_map(clap::Command::get_arguments);
            assert_eq!(all.filter_map(clap::Arg::get_env).collect::<Vec<_>>(), ["QUORATE_STORE"]);
        }
    }

    #[test]
    fn subcommands_match_expected_list() {
        let commands: Vec<_> = Cli::command().get_subcommands().map(|c| c.get_name().to_owned()).collect();
        assert_eq!(
            commands,
            [
                "demo",
                "agent",
                "login",
                "members",
                "tags",
                "status",
                "doctor",
                "explain",
                "append",
                "tail",
                "consume",
                "consumer",
                "view",
                "stream",
                "topic",
                "kv",
                "lock",
                "locks",
                "unlock",
                "machine",
                "event",
                "query",
                "watch",
                "facts",
                "services",
                "service",
                "top",
                "console",
                "monitor",
                "reachability",
                "rtt",
                "join",
                "reload",
                "leave",
                "forget",
                "rebuild",
                "transfer",
                "drain",
                "remove",
                "promote",
                "demote",
                "autopilot",
                "kafka",
                "token",
                "revoke",
                "grant",
                "access",
                "ca",
                "backup",
                "restore",
                "export",
                "import",
                "verify",
                "log",
                "recover",
                "bench",
                "torture",
                "generate",
                "certs"
            ]
        );
    }
}
