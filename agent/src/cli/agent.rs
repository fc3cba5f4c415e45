//! `quorate agent`: merges the configuration file, environment and flags into the agent's options.
//!
//! The agent itself is run by `server`.

pub(super) mod warnings;

use super::output::{CliError, Exit, Format, Ui};
use super::starting::StartupMarker;
use super::unquoted::unquoted;
use super::{Global, address, dev, logging, next_machine, switch};
use AddressOrInterface::{Address, Interface};
use clap::builder::{EnumValueParser, StringValueParser};
use clap::{Args, ValueEnum, value_parser};
use quorate_primitives::text;
use quorate_protocol::api::control::ReloadReport;
use quorate_protocol::kafka_settings::KafkaTopics;
use quorate_protocol::quotes;
use quorate_protocol::tag_list;
use quorate_server::config::addresses::{self, Addresses};
use quorate_server::config::directory::{self, Contents};
use quorate_server::config::token::{TOKEN_VARIABLE, TokenSource};
use quorate_server::config::{
    AgentOptions, CheckedService, Config, ConfigError, GossipProfile, Handler, LogFormat, api, interface, keys, paths,
};
use quorate_server::server::{self, Error, ProcessState};
use std::cell::RefCell;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The settings that a running agent can change.
const RELOADED_KEYS: [&str; 4] = ["handler", "log", "service", "tags"];

/// Arguments of `quorate agent`. Other settings are only available in the configuration file.
#[derive(Clone, Debug, Args)]
pub(crate) struct AgentArgs {
    /// The configuration file, or a directory of files *.toml; flags and environment variables take precedence
    #[arg(long, env = "QUORATE_CONFIG", value_name = "PATH")]
    config: Option<PathBuf>,
    /// Validate the settings and certificates, and exit; changes nothing, and works while the agent runs
    #[arg(long)]
    check: bool,
    /// The agent's name; must match its certificate if it has one [default: the name of the host]
    #[arg(long, env = "QUORATE_NAME", value_name = "NAME", value_parser = unquoted(StringValueParser::new()))]
    name: Option<String>,
    /// The data directory, which holds the log and the node key; required without --dev
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
    /// The UDP address to listen on, or an interface or a subnet: eth0, eth0:7373, 10.0.0.0/8 [default: [::]:7373]
    #[arg(long, env = "QUORATE_BIND", value_name = "ADDR", value_parser = unquoted(bind))]
    bind: Option<AddressOrInterface<SocketAddr>>,
    /// The HOST:PORT at which other agents reach this one, or an interface or a subnet: eth0, 10.0.0.0/8 [default: the
    /// address that they observe]
    #[arg(long, env = "QUORATE_ADVERTISE", value_name = "ADDR", value_parser = unquoted(advertise))]
    advertise: Option<AddressOrInterface<String>>,
    /// Comma-separated agents to join: HOST with port 7373, HOST:PORT, or srv:NAME for SRV records. A name expands to all
    /// its addresses; the agent skips its own
    #[arg(long, env = "QUORATE_JOIN", value_name = "ADDR", value_parser = unquoted(Addresses::to_join))]
    join: Vec<Addresses>,
    /// Bootstrap a new cluster if no agent responds at the --join addresses; ignored once the agent has a log
    #[arg(long, env = "QUORATE_BOOTSTRAP", optional_switch())]
    bootstrap: Option<bool>,
    /// Bootstrap a new cluster when N agents are connected: 1, 3, 5 or 7, the same on every agent; ignored once the
    /// agent has a log
    #[arg(long, env = "QUORATE_EXPECT", value_name = "N", value_parser = unquoted(value_parser!(u32)))]
    expect: Option<u32>,
    /// Create a new cluster with its own certificate authority, which other agents join with a token; ignored once the
    /// agent has a certificate. With --join, fails if another agent answers there within 10 s
    #[arg(long, env = "QUORATE_INIT", optional_switch())]
    init: Option<bool>,
    /// With --init: the lifetime of the agents' certificates, which they renew automatically [default: 30d]
    #[arg(long, env = "QUORATE_CERT_TTL", value_name = "SPAN", value_parser = unquoted(super::global::span))]
    cert_ttl: Option<Duration>,
    /// A file with cluster tokens from `quorate token generate`, or a join token from `quorate token create agent`
    /// [default: the token in the variable QUORATE_TOKEN]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Join as a light agent, which never stores a log or a shard, votes or gets the signing key
    #[arg(long, env = "QUORATE_LIGHT", optional_switch())]
    light: Option<bool>,
    /// A tag visible to all members, or several separated by commas; may be repeated. Write a comma in a value as \,
    #[arg(long, env = "QUORATE_TAG", value_name = "KEY=VALUE", value_parser = tag_list::parse)]
    tag: Vec<tag_list::TagList>,
    /// A command to run for each event, optionally filtered by event type; may be repeated
    #[arg(long, env = "QUORATE_EVENT_HANDLER", value_name = "[FILTER=]COMMAND", value_parser = str::parse::<Handler>)]
    event_handler: Vec<Handler>,
    /// A local service that the agent checks and advertises: web=:8080, or web=:8080/health for an HTTP check. Separate
    /// several with commas; may be repeated
    #[arg(
        long,
        env = "QUORATE_SERVICE",
        value_name = "NAME=ADDRESS",
        value_delimiter = ',',
        value_parser = unquoted(str::parse::<CheckedService>)
    )]
    service: Vec<CheckedService>,
    /// The TCP address at which to serve metrics and health over HTTP. A port alone, such as 7380, means loopback
    /// [default: none]
    #[arg(long, env = "QUORATE_HTTP", value_name = "ADDR", value_parser = unquoted(api::address))]
    http: Option<SocketAddr>,
    /// The address at which to answer DNS queries for services. A port alone, such as 7353, means loopback
    /// [default: none]
    #[arg(long, env = "QUORATE_DNS", value_name = "ADDR", value_parser = unquoted(api::address))]
    dns: Option<SocketAddr>,
    /// A domain that --dns serves in addition to quorate, such as consul [default: none]
    #[arg(long, env = "QUORATE_DNS_DOMAIN", value_name = "DOMAIN", value_parser = unquoted(StringValueParser::new()))]
    dns_domain: Option<String>,
    /// The datacenter's name for Consul's clients, and in names below --dns-domain [default: dc1]
    #[arg(long, env = "QUORATE_DATACENTER", value_name = "NAME", value_parser = unquoted(StringValueParser::new()))]
    datacenter: Option<String>,
    /// The TCP address at which to serve the HTTP API and the web console. A port alone, such as 7381, means loopback;
    /// other addresses use TLS [default: none]
    #[arg(long, env = "QUORATE_API", value_name = "ADDR", value_parser = unquoted(api::address))]
    api: Option<SocketAddr>,
    /// The directory with cert.pem and key.pem for --api, --kafka and --consul, which are reloaded on SIGHUP [default: a certificate from the
    /// cluster's own authority; none on loopback]
    #[arg(long, env = "QUORATE_API_CERTS", value_name = "DIR")]
    api_certs: Option<PathBuf>,
    /// The origin of a web page that may call --api, such as `https://app.example.com`. Separate several with commas; may
    /// be repeated
    #[arg(
        long,
        env = "QUORATE_API_ORIGIN",
        value_name = "URL",
        value_delimiter = ',',
        value_parser = unquoted(api::origin)
    )]
    api_origin: Vec<String>,
    /// The TCP address at which to serve Kafka clients. A port alone, such as 9092, means loopback; other addresses use
    /// TLS [default: none]
    #[arg(long, env = "QUORATE_KAFKA", value_name = "ADDR", value_parser = unquoted(api::address))]
    kafka: Option<SocketAddr>,
    /// The address at which Kafka clients reach this agent [default: that of --kafka]
    #[arg(
        long,
        env = "QUORATE_KAFKA_ADVERTISE",
        value_name = "HOST:PORT",
        value_parser = unquoted(|text: &str| api::check_advertised(text).map(|()| text.to_owned()))
    )]
    kafka_advertise: Option<String>,
    /// What Kafka topics are in a cluster that this agent creates: `own` as in Kafka, or `streams` that native clients
    /// share [default: streams]
    #[arg(long, env = "QUORATE_KAFKA_TOPICS", value_name = "MODE", value_parser = unquoted(str::parse::<KafkaTopics>))]
    kafka_topics: Option<KafkaTopics>,
    /// The TCP address at which to serve Consul's clients. A port alone, such as 8500, means loopback; other addresses use
    /// TLS [default: none]
    #[arg(long, env = "QUORATE_CONSUL", value_name = "ADDR", value_parser = unquoted(api::address))]
    consul: Option<SocketAddr>,
    /// A file with the API token for requests to --consul that have none; only on loopback
    #[arg(long, env = "QUORATE_CONSUL_TOKEN_FILE", value_name = "FILE")]
    consul_token_file: Option<PathBuf>,
    /// The highest feature level (cluster-wide format version) that this agent advertises, at least 13. While any agent
    /// keeps the cluster at the previous version's level, all agents can be rolled back to that version [default: the
    /// highest that the agent supports]
    #[arg(long, env = "QUORATE_FEATURE_LEVEL_MAX", value_name = "N", value_parser = unquoted(clap::value_parser!(u32)))]
    feature_level_max: Option<u32>,
    /// The maximum number of replicas of shards that this agent is given, from 0 to 4096 [default: 1024]
    #[arg(long, env = "QUORATE_SHARD_REPLICAS_MAX", value_name = "N", value_parser = unquoted(clap::value_parser!(u32)))]
    shard_replicas_max: Option<u32>,
    /// Try Quorate on one machine: generates certificates and needs no configuration
    #[arg(long, env = "QUORATE_DEV", optional_switch())]
    dev: Option<bool>,
    /// The format of log lines [default: text]
    #[arg(long, env = "QUORATE_LOG_FORMAT", value_name = "FORMAT", ignore_case = true, value_parser = unquoted(Format::parser()))]
    log_format: Option<Format>,
    /// Gossip timing profile: for one machine, one site or several sites [default: lan; local with --dev]
    #[arg(long, env = "QUORATE_PROFILE", value_name = "PROFILE", ignore_case = true, value_parser = unquoted(EnumValueParser::<Profile>::new()))]
    profile: Option<Profile>,
    #[arg(skip)]
    pub(super) environment: warnings::Environment,
}

/// The value of `--bind` or `--advertise`.
#[derive(Clone, Debug)]
enum AddressOrInterface<T> {
    Address(T),
    /// An interface or a subnet.
    Interface(String),
}

fn bind(text: &str) -> Result<AddressOrInterface<SocketAddr>, String> {
    match interface::is_selected_by_bind(text)? {
        true => Ok(Interface(text.into())),
        false => addresses::socket(text).map(Address),
    }
}

fn advertise(text: &str) -> Result<AddressOrInterface<String>, String> {
    match interface::is_selected_by_advertise(text)? {
        true => Ok(Interface(text.into())),
        false => address(text).map(Address),
    }
}

trait OptionalSwitch {
    /// Accepts both `--flag` and `--flag=false`, so that the flag can override the file in either direction.
    fn optional_switch(self) -> Self;
}

impl OptionalSwitch for clap::Arg {
    fn optional_switch(self) -> Self {
        let flag = self.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true");
        flag.hide_possible_values(true).value_parser(unquoted(switch()))
    }
}

/// The command-line values for [`GossipProfile`].
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Profile {
    Local,
    Lan,
    Wan,
}

impl From<Profile> for GossipProfile {
    fn from(profile: Profile) -> Self {
        match profile {
            Profile::Local => Self::Local,
            Profile::Lan => Self::Lan,
            Profile::Wan => Self::Wan,
        }
    }
}

/// Runs an agent until it is asked to stop. The exit reason is written to the agent's log output, in the log format.
pub(crate) fn run(global: &Global, args: &AgentArgs) -> Result<(), CliError> {
    // Choose the log format for errors that occur before the configuration has been loaded.
    let is_json =
        args.log_format.map_or_else(|| args.config.as_deref().is_some_and(wants_json), |it| it == Format::Json);
    let mut format = if is_json { LogFormat::Json } else { LogFormat::Text };
    let result = serve(global, args, &mut format);
    logging::finish(&Ui::new(global.format), format, result)
}

fn serve(global: &Global, args: &AgentArgs, format: &mut LogFormat) -> Result<(), CliError> {
    let marker = if args.check { None } else { StartupMarker::create() };
    if args.expect.is_some_and(|n| n > 0) && args.bootstrap == Some(true) {
        let what = "--bootstrap and --expect cannot be used together (the first bootstraps a cluster alone, the second with other agents)";
        return Err(CliError::new(Exit::Usage, what.to_owned(), "use only one of them"));
    }
    let (mut config, warnings) = resolve(global, args).map_err(|error| config_error(error, args.config.as_deref()))?;
    *format = config.log_format;
    let level = logging::start_agent(&config.log, config.log_format)?;
    if args.check {
        // The configured filter is valid, but may hide the warnings.
        let _ = level.set("warn");
    }
    args.environment.near_misses.iter().chain(&warnings).for_each(|warning| tracing::warn!("{warning}"));
    let token = TokenSource::new(config.token_file.clone(), std::env::var_os(TOKEN_VARIABLE));
    let token = Arc::new(token.with_consul_file(config.consul_token_file.clone()));
    if config.cert_ttl.is_some() && !config.init && (config.expect == 0 || !token.is_given()) {
        tracing::warn!("--cert-ttl has no effect without --init, or a cluster token and --expect");
    }
    if args.check {
        return check(config, &token, &Ui::new(global.format));
    }
    let initial = config.clone();
    // Suppress human-readable notes, which would break a log of JSON lines.
    let ui = Ui::new(if config.log_format == LogFormat::Json { Format::Json } else { global.format });
    let home = if config.dev { Some(dev::prepare(&mut config, &ui)?) } else { None };
    if let Some(profile) = args.profile {
        config.profile = profile.into();
    }
    let reload_args = (global.clone(), args.clone());
    let applied = RefCell::new(initial.clone());
    let mut process = ProcessState::new(&config, &token);
    process.config_file.clone_from(&args.config);
    let (handlers, services, tags) = (process.handlers.clone(), process.services.clone(), process.tags.clone());
    let reload = move || {
        let (config, warnings) = resolve(&reload_args.0, &reload_args.1).map_err(|e| e.to_string())?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let mut needs_restart = keys::changed(&initial, &config);
        needs_restart.retain(|key| !RELOADED_KEYS.contains(key));
        for key in &needs_restart {
            tracing::warn!("the change of `{key}` takes effect only after a restart");
        }
        let mut changed = keys::changed(&applied.borrow(), &config);
        changed.retain(|key| RELOADED_KEYS.contains(key));
        let old_level = applied.borrow().log.clone();
        let message = if old_level == config.log {
            format!("the log level stays {old_level}")
        } else {
            // This can fail, and a refused reload must change nothing.
            level.set(&config.log)?;
            format!("the log level changes from {old_level} to {}", config.log)
        };
        handlers.set(config.handler.clone());
        services.set(config.service.clone());
        tags.set(Vec::from_iter(config.tags.clone()));
        applied.replace(config);
        let [changed, needs_restart] = [changed, needs_restart].map(|keys| keys.into_iter().map(Into::into).collect());
        Ok((message, ReloadReport { changed, needs_restart, warnings, errors: Vec::new() }))
    };
    let port = home.as_ref().and_then(|home| home.port.clone());
    let is_new_cluster = Arc::new(AtomicBool::new(false));
    let (is_announced, data) = (Arc::clone(&is_new_cluster), config.data.clone().unwrap_or_default());
    let describe = |reason: Option<&str>| marker.iter().for_each(|marker| marker.describe(&data, reason));
    describe(None);
    let started = |agent: &server::Agent| {
        // The directory stays in the marker, because the agent starts again after it has reset its log.
        describe(None);
        if is_announced.load(Ordering::Acquire) {
            next_machine::announce(agent, data.clone());
        }
    };
    let shared = process.clone();
    let options = move || {
        let bind = port.as_ref().map_or(config.bind, |port| dev::recheck_bind_addr(port, config.bind));
        let prepared = server::prepare(Config { bind, ..config.clone() }, &token, &shared)?;
        is_new_cluster.store(prepared.is_new_cluster, Ordering::Release);
        let options = AgentOptions::resolve::<Error>(&prepared.config)?;
        logging::set_agent_name(&options.name);
        Ok(options)
    };
    let result = server::run(Arc::new(options), &reload, &process, describe, started);
    drop(home);
    result.map_err(|error| agent_error(&error))
}

/// Implements `--check`.
fn check(mut config: Config, token: &Arc<TokenSource>, ui: &Ui) -> Result<(), CliError> {
    if config.dev {
        dev::validate(&mut config)?;
    }
    server::check(&config, token).map_err(|error| agent_error(&error))?;
    if ui.is_json() {
        ui.json(&serde_json::json!({ "v": 1, "valid": true }))?;
    } else {
        ui.line("the configuration is valid")?;
    }
    ui.flush()
}

/// Builds the configuration and its warnings. Flags override the environment (clap does this), which overrides the file.
fn resolve(global: &Global, args: &AgentArgs) -> Result<(Config, Vec<String>), ConfigError> {
    let (file, contents) = args.config.as_deref().map(load).transpose()?.unwrap_or_default();
    let mut config = file.clone();
    let args = args.clone();
    config.name = args.name.or(config.name);
    config.data = args.data.or(config.data);
    (config.bind, config.bind_interface) = match args.bind {
        Some(Address(addr)) => (addr, None),
        Some(Interface(text)) => (Config::default().bind, Some(text)),
        None => (config.bind, config.bind_interface),
    };
    (config.advertise, config.advertise_interface) = match args.advertise {
        Some(Address(address)) => (Some(address), None),
        Some(Interface(text)) => (None, Some(text)),
        None => (config.advertise, config.advertise_interface),
    };
    if !args.join.is_empty() {
        config.join = args.join.into_iter().flatten().collect();
    }
    config.bootstrap = args.bootstrap.unwrap_or(config.bootstrap);
    config.expect = args.expect.unwrap_or(config.expect);
    config.init = args.init.unwrap_or(config.init);
    config.cert_ttl = args.cert_ttl.or(config.cert_ttl);
    config.token_file = args.token_file.or(config.token_file);
    config.light = args.light.unwrap_or(config.light);
    config.dev = args.dev.unwrap_or(config.dev);
    config.certs = global.certs.clone().or(config.certs);
    for handler in args.environment.hidden_by_flag("event_handler", str::parse)?.into_iter().chain(args.event_handler) {
        // A handler that is given twice must not run twice.
        if !config.handler.iter().any(|known| (&known.on, &known.command) == (&handler.on, &handler.command)) {
            config.handler.push(handler);
        }
    }
    let parse_services = |text: &str| text.split(',').map(|it| quotes::unquoted(it).trim().parse()).collect();
    for given in [args.environment.hidden_by_flag("service", parse_services)?.unwrap_or_default(), args.service] {
        config.service.retain(|service| given.iter().all(|given: &CheckedService| given.name != service.name));
        config.service.extend(given);
    }
    config.http = args.http.or(config.http);
    config.dns = args.dns.or(config.dns);
    config.dns_domain = args.dns_domain.or(config.dns_domain);
    config.datacenter = args.datacenter.or(config.datacenter);
    config.api = args.api.or(config.api);
    config.api_certs = args.api_certs.or(config.api_certs);
    if !args.api_origin.is_empty() {
        config.api_origin = args.api_origin;
    }
    config.kafka = args.kafka.or(config.kafka);
    config.kafka_advertise = args.kafka_advertise.or(config.kafka_advertise);
    config.kafka_topics = args.kafka_topics.or(config.kafka_topics);
    config.consul = args.consul.or(config.consul);
    config.consul_token_file = args.consul_token_file.or(config.consul_token_file);
    config.feature_level_max = args.feature_level_max.or(config.feature_level_max);
    config.shard_replicas_max = args.shard_replicas_max.unwrap_or(config.shard_replicas_max);
    let tags = args.environment.hidden_by_flag("tag", tag_list::parse)?.into_iter().chain(args.tag);
    config.tags.extend(tags.flat_map(|list| list.0));
    let logs = [global.log.clone(), Some(config.log), Some(Config::default().log)];
    config.log = logs.into_iter().flatten().find(|log| logging::is_given(&log.as_str())).unwrap_or_default();
    config.log_format = match args.log_format {
        Some(Format::Text) => LogFormat::Text,
        Some(Format::Json) => LogFormat::Json,
        None => config.log_format,
    };
    config.profile = args.profile.map_or(config.profile, GossipProfile::from);
    config.check()?;
    let mut warnings = contents.warnings;
    warnings.extend(args.environment.file_warnings(&contents.sources, &file, &config));
    Ok((config, warnings))
}

/// Loads the configuration file and expands the paths in it. Unlike command-line arguments, these paths have not been
/// expanded by a shell. Also returns the texts, because the file may be a pipe, which cannot be read again.
fn load(path: &Path) -> Result<(Config, Contents), ConfigError> {
    let contents = directory::read(path)?;
    let mut config = Config::merge(&contents.sources)?;
    let paths = [
        ("data", &mut config.data),
        ("certs", &mut config.certs),
        ("token_file", &mut config.token_file),
        ("api_certs", &mut config.api_certs),
        ("consul_token_file", &mut config.consul_token_file),
    ];
    for (key, configured) in paths {
        if let Some(configured) = configured {
            let refused = |why| ConfigError::new(format!("{}: {key}", path.display()), why, "correct it");
            *configured = paths::expand_path(configured.as_os_str()).map_err(refused)?;
        }
    }
    Ok((config, contents))
}

/// Returns whether a command line that failed to parse (`args`) was meant to start an agent with JSON log output.
/// `commands` is the clap tree of all commands.
pub(super) fn logs_json(args: &[OsString], commands: &clap::Command) -> bool {
    let command = args.iter().skip(1).find_map(|arg| commands.find_subcommand(arg));
    let setting = |flag: &str, variable: &str| {
        let separate = args.windows(2).find(|pair| pair[0] == flag).map(|pair| pair[1].clone());
        let joined = || args.iter().find_map(|arg| Some(arg.to_str()?.strip_prefix(flag)?.strip_prefix('=')?.into()));
        let value = separate.or_else(joined).or_else(|| std::env::var_os(variable))?;
        Some(quotes::unquoted(value.to_str()?).trim().to_owned()).filter(|value| !value.is_empty())
    };
    command.is_some_and(|command| command.get_name() == "agent")
        && match setting("--log-format", "QUORATE_LOG_FORMAT") {
            Some(format) => format.eq_ignore_ascii_case("json"),
            None => setting("--config", "QUORATE_CONFIG").is_some_and(|file| wants_json(Path::new(&file))),
        }
}

/// Returns whether a rejected configuration file asks for JSON logs. Works even if the file is not valid TOML.
fn wants_json(path: &Path) -> bool {
    let log_format_of =
        |line: &str| Some(line.trim_start().strip_prefix("log_format")?.split('#').next()?.to_ascii_lowercase());
    let asks =
        |bytes: Vec<u8>| text::decode_lossy(&bytes).lines().filter_map(log_format_of).any(|it| it.contains("json"));
    directory::files(path).iter().flat_map(std::fs::read).any(asks)
}

/// Converts a configuration error into a CLI error. Two causes may be temporary: a transient disk error, and a network
/// interface that does not exist yet. They get the generic exit code, so that a supervisor may restart the agent.
fn config_error(error: ConfigError, path: Option<&Path>) -> CliError {
    let is_transient = path.into_iter().flat_map(directory::files).any(|file| match std::fs::read(file) {
        Ok(bytes) => Config::lacks_interface(&text::decode_lossy(&bytes)),
        Err(error) => !server::needs_operator(&error),
    });
    CliError { exit: if is_transient { Exit::Error } else { Exit::Config }, ..error.into() }
}

/// Converts an agent error into a CLI error with the matching exit code.
fn agent_error(error: &Error) -> CliError {
    let exit = match error.exit_code() {
        75 => Exit::InUse,
        78 => Exit::Config,
        11 => Exit::Corrupt,
        _ => Exit::Error,
    };
    CliError::from_parts(exit, error.what_and_next())
}

#[cfg(test)]
mod tests;
