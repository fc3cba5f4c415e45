//! Development agents, which create their own certificates and need no configuration.

use super::Agent;
use super::data_dir::archive::{IDENTITY, LOG};
use super::data_dir::files::at;
use super::error::Error;
use crate::config::{Config, GossipProfile};
use quorate_certs::{AgentName, Authority, CertsError, ClusterId, Subject};
use quorate_client::client::{Client, ClientError};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The subdirectory of a development agent's data directory that holds its identity files.
pub const IDENTITY_DIR: &str = IDENTITY;
/// The name of an embedded development agent.
const NAME: &str = "dev";
/// How long a development agent may take to replay its log and become the leader.
const READY_TIMEOUT: Duration = Duration::from_mins(1);

impl Agent {
    /// Starts a single-node cluster for examples and tests, and returns once it serves requests.
    ///
    /// The agent listens on a free loopback port and has its own certificate authority. Its log is in a temporary
    /// directory, which is deleted when the agent is dropped.
    ///
    /// ```
    /// # mod quorate { pub use {quorate_protocol::record, quorate_server::server}; }
    /// use quorate::record::Record;
    /// use quorate::server::Agent;
    ///
    /// #[tokio::main]
    /// async fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     let agent = Agent::dev()?;
    ///     let client = agent.client()?;
    ///     assert_eq!(client.append(&[Record::of("hello")]).await?.first, 0);
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails if the directory cannot be created or the agent cannot start.
    pub fn dev() -> Result<Self, Error> {
        let dir = temporary_dir(NAME).map_err(at("create a directory in", &std::env::temp_dir()))?;
        let mut agent = Self::dev_in(dir.path())?;
        agent.temporary_dir = Some(dir);
        Ok(agent)
    }

    /// Starts a development agent like [`dev`](Self::dev), but keeps its log and its certificate in `dir`. The next call
    /// with the same directory continues that log, on another port.
    ///
    /// The directory is created if it does not exist. Other programs can connect with the identity in `dir/identity`.
    ///
    /// # Errors
    /// Fails if another agent is using `dir`, if `dir` holds the log of an agent with other certificates, or if the
    /// agent cannot start.
    pub fn dev_in(dir: impl AsRef<Path>) -> Result<Self, Error> {
        let data = dir.as_ref();
        let certs = data.join(IDENTITY_DIR);
        if !has_identity(&certs) {
            if data.join(LOG).exists() {
                let what = "contains a log, but not the certificate of a development agent".into();
                let next = "choose another directory, or start this agent with `Agent::from_config`";
                return Err(Error::Foreign { path: data.into(), what, next });
            }
            // If another process was faster, its lock on the directory gives the more useful error.
            create_identity(&certs).or_else(|error| if has_identity(&certs) { Ok(()) } else { Err(error) })?;
        }
        let agent = Self::from_config(&Config {
            data: Some(data.into()),
            certs: Some(certs),
            bind: (Ipv4Addr::LOCALHOST, 0).into(),
            bootstrap: true,
            profile: GossipProfile::Local,
            ..Config::default()
        })?;
        // The caller may be inside a runtime, where no other runtime can be started.
        let ready = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || agent.wait_until_ready());
            thread.map_err(|source| Error::System { what: "a thread", source }).map(|thread| thread.join())
        });
        ready?.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(agent)
    }

    /// Blocks until the agent can serve every record of its log. Until then, a read would find an empty log.
    fn wait_until_ready(&self) -> Result<(), Error> {
        let runtime = quorate_transport::runtime().map_err(|source| Error::System { what: "a runtime", source })?;
        let ready = runtime.block_on(async {
            let client = Client::connect(self.connect_options().timeout(READY_TIMEOUT).pinned()).await?;
            client.barrier().await?;
            Ok(())
        });
        ready.map_err(|error: ClientError| Error::Stopped(format!("its log did not become available: {error}")))
    }
}

/// Returns whether the directory `certs` contains a certificate.
pub fn has_identity(certs: &Path) -> bool {
    certs.join("cert.pem").exists()
}

/// Creates a private temporary data directory for the development agent `name`.
pub fn temporary_dir(name: &str) -> std::io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    builder.prefix(&format!("quorate-dev-{name}-")).tempdir()
}

/// Writes the only identity of a new cluster to `certs`. It is valid as long as its authority, whose key is discarded.
fn create_identity(certs: &Path) -> Result<(), CertsError> {
    let cluster = ClusterId::random()?;
    let authority = Authority::create(cluster)?;
    authority.issue(&Subject::agent(cluster, AgentName::new(NAME)?), authority.validity())?.save(certs)
}
