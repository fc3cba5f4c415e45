//! Handles the stop and reload signals, and the requests of `quorate reload`.

use super::certificate_files::CertificateReloader;
use super::sd_notify;
use crate::server::reload_refusals::{ReloadRefusals, Reloaded};
use crate::server::reload_requests::ReloadQueue;
use crate::server::{Agent, Error};
use quorate_protocol::api::control::ReloadReport;
use quorate_protocol::log;
use std::path::Path;

/// Reads the configuration again and applies it. Returns a line for the log and a report, or why nothing has changed.
pub(super) type ReloadHook<'a> = &'a dyn Fn() -> Result<(String, ReloadReport), String>;

/// The action that a signal requests from a running agent.
pub(super) enum SignalAction {
    Stop(&'static str),
    Reload,
}

/// Handles signals until the agent has exited.
pub(super) async fn watch(
    agent: &mut Agent,
    signals: &mut Signals,
    certs: &Path,
    hook: ReloadHook<'_>,
    refusals: &ReloadRefusals,
    mut requests: ReloadQueue,
) -> Result<(), Error> {
    sd_notify::ready(agent.addr());
    let mut reloader = CertificateReloader::new(certs);
    loop {
        let action = tokio::select! {
            result = agent.ended() => return result,
            action = signals.next() => action,
            Some(requester) = requests.recv() => {
                let _ = requester.send(reload(&mut reloader, agent, hook, refusals, "quorate reload").await);
                continue;
            }
        };
        match action {
            SignalAction::Stop(signal) => {
                log::info!(
                    signal,
                    "{signal}: stopping; the agent stays a member, and continues if it is started with the same data"
                );
                sd_notify::stopping();
                agent.stop();
            }
            SignalAction::Reload => drop(reload(&mut reloader, agent, hook, refusals, "SIGHUP").await),
        }
    }
}

/// Reloads the configuration and the certificates. `cause` begins the lines in the log.
async fn reload(
    reloader: &mut CertificateReloader,
    agent: &Agent,
    hook: ReloadHook<'_>,
    refusals: &ReloadRefusals,
    cause: &str,
) -> ReloadReport {
    let mut report = reload_configuration(hook, refusals, cause);
    match reloader.reload(agent, refusals, cause).await {
        Ok(is_new) => report.changed.extend(is_new.then(|| "certificate".into())),
        Err(error) => report.errors.push(refusal("certificate", &error)),
    }
    #[cfg(feature = "gateway")]
    {
        let error = agent.reload_api_certs().err().map(|error| error.to_string());
        if let Some(error) = &error {
            let text = refusal("certificate of the HTTP API", error);
            log::error!("{cause}: {text}");
            report.errors.push(text);
        }
        refusals.set(Reloaded::ApiCertificate, error);
    }
    report
}

pub(super) fn reload_configuration(hook: ReloadHook<'_>, refusals: &ReloadRefusals, cause: &str) -> ReloadReport {
    match hook() {
        Ok((done, report)) => {
            refusals.set(Reloaded::Configuration, None);
            log::info!("{cause}: {done}");
            report
        }
        Err(error) => {
            // All clients see the notice, and the reason in parentheses may quote a secret from the file. Only admins,
            // who may also monitor the log, get the report.
            let subject = error.split(" (").next().unwrap_or_default();
            refusals.set(Reloaded::Configuration, Some(format!("{subject} (the agent's log has the reason)")));
            let text = refusal("configuration", &error);
            log::error!("{cause}: {text}");
            ReloadReport { errors: vec![text], ..ReloadReport::default() }
        }
    }
}

fn refusal(what: &str, error: &str) -> String {
    format!("the new {what} cannot be used, the agent keeps the old one: {error}")
}

#[cfg(unix)]
pub(super) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

#[cfg(unix)]
impl Signals {
    pub(super) fn new() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        super::shutdown::record_sigterm()?;
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    pub(super) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop("SIGTERM"),
            _ = self.interrupt.recv() => SignalAction::Stop("Ctrl-C"),
            _ = self.hangup.recv() => SignalAction::Reload,
        }
    }
}

#[cfg(not(unix))]
pub(super) struct Signals;

#[cfg(not(unix))]
impl Signals {
    pub(super) fn new() -> std::io::Result<Self> {
        Ok(Self)
    }

    pub(super) async fn next(&mut self) -> SignalAction {
        match tokio::signal::ctrl_c().await {
            Ok(()) => SignalAction::Stop("Ctrl-C"),
            Err(_) => std::future::pending().await,
        }
    }
}
