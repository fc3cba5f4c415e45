//! `quorate console`: serves the web console on loopback, and sends its requests over QUIC with the user's certificate.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_certs::{ApiToken, KeyHash, Role};
use quorate_cli::secret::protect_stdout;
use quorate_client::client::Client;
use quorate_gateway::gateway::backend::{Backend, Probe, Refusal};
use quorate_gateway::gateway::caller::Caller;
use quorate_gateway::gateway::listener::{self, Listener};
use quorate_gateway::gateway::quota::Quotas;
use quorate_protocol::diagnosis::AuthorityKind;
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use quorate_transport::Limits;
use quorate_transport::rpc::RpcClient;
use serde::Serialize;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Far more than a few browser tabs use, and far below the usual limit on open files.
const CONNECTIONS_MAX: usize = 128;
/// How long a health probe waits for the agent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `quorate console`.
#[derive(Debug, Args)]
#[command(
    after_help = "The agents need no --api. The printed URL contains a token with the rights of your certificate, \
which is valid until this command ends."
)]
pub(crate) struct ConsoleArgs {
    // It has no variable, because Kubernetes sets `QUORATE_PORT` for a service named quorate.
    /// The port on 127.0.0.1; by default, any free one
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
}

#[derive(Serialize)]
struct ConsoleObject<'a> {
    v: u32,
    url: &'a str,
}

/// The user, who is known by one random token.
struct SingleCaller {
    token: KeyHash,
    caller: Arc<Caller>,
    client: Client,
}

impl Backend for SingleCaller {
    fn authenticate(&self, token: Option<&str>) -> Result<Arc<Caller>, Refusal> {
        match token.and_then(|token| token.parse::<ApiToken>().ok()) {
            Some(token) if token.matches(&self.token) => Ok(Arc::clone(&self.caller)),
            _ => Err(Refusal::Token {
                what: "the request does not have the token of this console".into(),
                hint: "open the URL that `quorate console` has printed",
            }),
        }
    }

    fn authority_kind(&self) -> AuthorityKind {
        if super::renewal::is_active() { AuthorityKind::Own } else { AuthorityKind::Outside }
    }

    fn dialler(&self) -> Option<RpcClient> {
        RpcClient::new(&*self.client.identity()?, env!("CARGO_PKG_VERSION"), 0, Limits::default()).ok()
    }

    fn probe(&self, probe: Probe) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        let client = self.client.with_timeout(PROBE_TIMEOUT);
        Box::pin(async move {
            match probe {
                Probe::Alive => true,
                Probe::Reads => client.status().await.is_ok(),
                Probe::Writes => client.barrier().await.is_ok(),
            }
        })
    }

    fn why_reads_are_refused(&self) -> Option<&'static str> {
        None
    }

    fn record_bytes_max(&self) -> usize {
        RECORD_BYTES_MAX_CEILING
    }
}

/// Prints the URL, and serves it until the process is interrupted.
pub(crate) async fn run(global: &Global, args: &ConsoleArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    client.status().await.map_err(|error| find::error(error, false))?;
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let listener = Listener::bind(addr, CONNECTIONS_MAX)
        .map_err(|error| CliError::system(&format!("cannot listen on {addr}"), &error, "choose another --port"))?;
    protect_stdout()?;
    let token = ApiToken::generate().map_err(|error| CliError::from_parts(Exit::Error, error.what_and_next()))?;
    let url = format!("http://{}/console#token={}", listener.local_addr(), token.reveal());
    let name = client.identity().map(|identity| identity.principal().name().to_string()).unwrap_or_default();
    let role = client.identity().map_or(Role::Admin, |identity| identity.principal().role());
    let caller = Arc::new(Caller::new(name.clone(), role, client.clone(), Quotas::default().of(&name)));
    if ui.is_json() { ui.json(&ConsoleObject { v: 1, url: &url }) } else { ui.line(&url) }?;
    ui.flush()?;
    ui.note("open this URL in a browser on this machine; end with Ctrl-C");
    let (_running, stop) = watch::channel(false);
    let router = quorate_gateway::gateway::router(
        Arc::new(SingleCaller { token: token.hash(), caller, client }),
        &[],
        stop.clone(),
    );
    listener::serve(listener, None, router, stop).await;
    Ok(())
}
