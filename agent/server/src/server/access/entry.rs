//! Executes the steps by which an agent enters a cluster, until it has a certificate. `quorate_node::entry` chooses them.
//!
//! `cert.pem` is written last. A start that was interrupted before it begins again, and one after it ignores `init` and
//! the token.

use super::identity_files::{ATTEMPT_TIMEOUT, block_on, enrol_agent, failure, lock_identity};
use super::situation::{is_newcomer, observe};
use super::{cluster_token, existing_cluster, signing_key};
use crate::config::token::TokenSource;
use crate::config::{AgentOptions, CERT_TTL_DEFAULT, Config, ConfigError, host_name};
use crate::server::data_dir::archive::{IDENTITY, INIT, JOINING, discard_provisional_node};
use crate::server::data_dir::{DataDir, files};
use crate::server::error::Error;
use crate::server::init_probe::ResponderSlot;
use crate::server::lifecycle::wait_log::WaitLog;
use quorate_certs::{AgentName, CertsError, ClusterId, Date, Issued, Joiner, OwnAuthority, Subject, Validity};
use quorate_client::client::enrol::Enrolment;
use quorate_node::entry::{Certificate, Founding, Refusal, Situation, Step, Survey};
use quorate_protocol::log;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between the attempts of an agent that has stopped in order to enter again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The entry of one agent.
pub(in crate::server) struct Entry<'a> {
    pub(in crate::server) config: &'a Config,
    pub(in crate::server) data: &'a Path,
    pub(in crate::server) tokens: &'a TokenSource,
    pub(in crate::server) responder: &'a ResponderSlot,
}

impl Entry<'_> {
    /// Executes steps until the node may run, and returns the locked data directory. After an error that
    /// [`is_passing`](Error::is_passing), the caller tries again.
    pub(super) fn attempt(&self, survey: Option<Survey>) -> Result<(DataDir, Founding), Error> {
        // The operator may correct the file while the agent waits. One that is being written changes nothing.
        let _ = self.tokens.refresh();
        let result = self.execute_steps(survey);
        if result.as_ref().is_err_and(Error::is_passing) && !self.config.init {
            // Founders take the announcement as proof that no cluster is behind this address.
            if is_newcomer(self.data) {
                self.responder.announce_waiting(self.config.bind);
            } else {
                self.responder.release_port();
            }
        }
        result
    }

    fn execute_steps(&self, mut survey: Option<Survey>) -> Result<(DataDir, Founding), Error> {
        let Self { config, data, tokens, .. } = *self;
        // Search before anything is written, so that a refused or interrupted start leaves the directory empty.
        if config.init && observe(config, data, tokens, None).next_step() == Step::Search {
            survey = Some(self.search()?);
        }
        // Opening completes an interrupted `leave`, which archives the certificate.
        let mut dir = DataDir::open(data)?;
        dir.restrict_identity()?;
        loop {
            let situation = observe(config, data, tokens, survey.clone());
            let step = situation.next_step();
            self.validate(&situation, step)?;
            match step {
                Step::Run(founding) => return Ok((dir, founding)),
                Step::Search => survey = Some(self.search()?),
                Step::CreateAuthority => {
                    create_cluster(data, agent_name(config)?, config.cert_ttl.unwrap_or(CERT_TTL_DEFAULT))?;
                }
                Step::Inquire => survey = Some(cluster_token::inquire(&config.join, tokens)?),
                Step::SignProvisional => cluster_token::sign_provisional(data, &agent_name(config)?, tokens)?,
                Step::RecordMeeting => files::write(data, JOINING, b"")?,
                Step::Discard => {
                    discard_provisional_node(data)?;
                    drop(dir);
                    (dir, survey) = (DataDir::open(data)?, None);
                }
                Step::Enrol if tokens.cluster_tokens().is_empty() => join(config, &dir, &agent_name(config)?, tokens)?,
                Step::Enrol => cluster_token::join(&dir, &config.join, &agent_name(config)?, tokens)?,
                Step::AwaitClock | Step::Refuse(_) => return Err(self.explain(step)),
            }
        }
    }

    /// Fails for the mistakes that must be found before a certificate is made or discarded.
    pub(super) fn validate(&self, situation: &Situation, step: Step) -> Result<(), Error> {
        match step {
            Step::Refuse(_) => return Err(self.explain(step)),
            Step::Discard => drop(self.tokens.read_cluster_tokens()?),
            Step::Run(_) => {}
            _ if situation.directory.certificate == Certificate::Missing => {
                agent_name(self.config)?;
                // Find this mistake before a use of the token is spent.
                if !self.config.init {
                    self.config.reject_loopback_advertise()?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn search(&self) -> Result<Survey, Error> {
        block_on(existing_cluster::refuse(self.config, self.responder))?.map(|()| Survey::default())
    }

    /// Returns why the agent waits or refuses to start.
    pub(super) fn explain(&self, step: Step) -> Error {
        let Step::Refuse(refusal) = step else { return CertsError::ClockNotSet { now: Date::now() }.into() };
        let foreign = |what: &str, next| Error::Foreign { path: self.data.into(), what: what.into(), next };
        let invalid = |what: &str, why: &str, next: &str| ConfigError::new(what, why, next).into();
        match refusal {
            Refusal::ForeignLog => foreign(
                "contains a log, but no certificate of a cluster's own authority",
                "start this agent with its --certs, or use an empty --data with --init or a token",
            ),
            Refusal::InitAfterLeaving => foreign(
                "belongs to an agent that has left its cluster, so --init is refused",
                "to join again, use a token and --join instead; for a new cluster, use an empty --data",
            ),
            Refusal::NoJoinAddress => invalid(
                "--join is missing",
                "a token is exchanged at a running agent",
                "add --join HOST:PORT; a new cluster needs a cluster token and --expect, or --init instead of a token",
            ),
            Refusal::ClusterTokenWithBootstrap => invalid(
                "a cluster token cannot be used together with --bootstrap",
                "its agents create their log together",
                "use --expect N on the first N machines",
            ),
            Refusal::LightTokenWithExpect => invalid(
                "a light token cannot be used together with --expect",
                "it founds no cluster",
                "omit --expect, or give this machine the servers' token",
            ),
            Refusal::JoinTokenWithFounding => invalid(
                "a token cannot be used together with --bootstrap or --expect",
                "it joins an existing cluster",
                "omit them, or found a cluster with a token from `quorate token generate`",
            ),
            Refusal::UnknownToken => match self.tokens.read_cluster_tokens() {
                Err(error) => error.into(),
                Ok(_) => invalid("the token has changed", "it could not be read a moment ago", "start the agent again"),
            },
        }
    }
}

/// Lets a founder that has stopped because of `survey` enter again, and updates its `options`. Returns `false` if it was
/// asked to `stop` first. `waiting` receives what it waits for.
pub(in crate::server) fn enter_again(
    options: &mut AgentOptions,
    survey: &Survey,
    (tokens, responder): (&TokenSource, &ResponderSlot),
    waiting: &watch::Sender<Option<String>>,
    stop: &watch::Receiver<bool>,
) -> Result<bool, Error> {
    let config = Config { name: Some(options.name.clone()), ..options.config.clone() };
    let (entry, mut log) = (Entry { config: &config, data: &options.data, tokens, responder }, WaitLog::default());
    while !*stop.borrow() {
        match entry.attempt(Some(survey.clone())) {
            Ok((_, founding)) => {
                options.config = with_founding(options.config.clone(), founding);
                waiting.send_replace(None);
                return Ok(true);
            }
            Err(error) if error.is_passing() => {
                log.report(&error.to_string());
                waiting.send_replace(Some(error.to_string()));
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Ok(false)
}

/// Returns `config` with the flags that make the node follow `founding`.
pub(super) fn with_founding(config: Config, founding: Founding) -> Config {
    let bootstrap = matches!(founding, Founding::AtOnce | Founding::Alone);
    let expect = if matches!(founding, Founding::Together(_)) { config.expect } else { 0 };
    Config { init: false, bootstrap, expect, ..config }
}

fn agent_name(config: &Config) -> Result<AgentName, Error> {
    let name = config.name.clone().or_else(host_name).ok_or_else(|| {
        ConfigError::new("--name is missing", "the name of this host cannot be that of an agent", "add --name NAME")
    })?;
    Ok(AgentName::new(&name).map_err(CertsError::from)?)
}

fn create_cluster(data: &Path, name: AgentName, cert_ttl: Duration) -> Result<(), Error> {
    let authority = OwnAuthority::create(ClusterId::random()?)?;
    signing_key::create(data, &authority)?;
    files::write(data, INIT, b"")?;
    let dir = lock_identity(data, &data.join(IDENTITY))?;
    files::sync_dir(data).map_err(files::at("sync", data))?;
    // `install` would briefly keep the authority of an interrupted attempt, and a crash could make that permanent.
    files::remove(&data.join(IDENTITY), "ca.pem")?;
    let (key, principal) = (dir.pending_key()?, Subject::agent(authority.cluster(), name).into());
    let certificate = authority.sign(key.public(), &principal, Validity::starting(Date::now(), cert_ttl))?;
    dir.install(&Issued::from_parts(&key, &[certificate], authority.certificate()))?;
    log::info!("created the cluster {} and its certificate authority", authority.cluster());
    Ok(())
}

fn join(config: &Config, data: &DataDir, name: &AgentName, token: &TokenSource) -> Result<(), Error> {
    let joiner = Joiner::with_token(&token.read()?)?;
    enrol_agent(data, name, |dir, applicant| {
        let (agent_name, applicant) = (Some(name.to_string()), Some(applicant));
        let enrolment = Enrolment { dir, joiner, agent_name, applicant, addrs: &config.join };
        block_on(enrolment.join(ATTEMPT_TIMEOUT))?.map_err(|error| failure("cannot join", error))
    })?;
    log::info!("the token is not needed again");
    Ok(())
}
