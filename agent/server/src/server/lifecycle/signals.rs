//! Handles the stop and reload signals. Platforms without SIGHUP have no reload.

use super::certificate_files::CertificateReloader;
use super::sd_notify;
use crate::config::AgentHooks;
use crate::server::reload_refusals::{ReloadRefusals, Reloaded};
use crate::server::{Agent, Error};
use quorate_protocol::log;
use std::path::Path;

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
    hooks: &AgentHooks,
    refusals: &ReloadRefusals,
) -> Result<(), Error> {
    sd_notify::ready(agent.addr());
    let mut reloader = CertificateReloader::new(certs);
    loop {
        let action = tokio::select! {
            result = agent.ended() => return result,
            action = signals.next() => action,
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
            SignalAction::Reload => reload(&mut reloader, agent, hooks, refusals),
        }
    }
}

fn reload(reloader: &mut CertificateReloader, agent: &Agent, hooks: &AgentHooks, refusals: &ReloadRefusals) {
    reload_configuration(hooks, refusals);
    reloader.reload(agent, refusals);
    #[cfg(feature = "gateway")]
    match agent.reload_api_certs() {
        Ok(()) => refusals.set(Reloaded::ApiCertificate, None),
        Err(error) => {
            refusals.set(Reloaded::ApiCertificate, Some(error.to_string()));
            log::error!(
                "SIGHUP: the new certificate of the HTTP API cannot be used, the agent keeps the old one: {error}"
            );
        }
    }
}

pub(super) fn reload_configuration(hooks: &AgentHooks, refusals: &ReloadRefusals) {
    match (hooks.reload)() {
        Ok(done) => {
            refusals.set(Reloaded::Configuration, None);
            log::info!("SIGHUP: {done}");
        }
        Err(error) => {
            // Clients see the notice, and the reason in parentheses may quote a secret from the file.
            let subject = error.split(" (").next().unwrap_or_default();
            refusals.set(Reloaded::Configuration, Some(format!("{subject} (the agent's log has the reason)")));
            log::error!("SIGHUP: the new configuration cannot be used, the agent keeps the old one: {error}");
        }
    }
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
