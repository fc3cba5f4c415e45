//! Opens connections to a PostgreSQL server, and classifies its errors.

use super::pooler::{self, Pooling};
use super::tls::Connector;
use super::{files, settings, tls};
use crate::view::database::Failure;
use crate::view::error::{BoxError, ViewError, causes, describe};
use crate::view::report::Warnings;
use quorate_protocol::limits::printable;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The default of `connect_timeout`, which also bounds the wait for a server that has stopped responding.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The directories of the server's socket on Debian and Red Hat, and elsewhere.
const SOCKET_DIRECTORIES: [&str; 2] = ["/var/run/postgresql", "/tmp"];
/// The SQLSTATE prefixes after which a retry can succeed: a failed connection, a serialization failure, a deadlock, a
/// lack of resources, a lock timeout, a shutdown, a session timeout, and a read-only server during a failover.
const TEMPORARY_STATES: [&str; 13] =
    ["0800", "40001", "40003", "40P01", "531", "532", "533", "55P03", "57P01", "57P02", "57P03", "57P05", "25P03"];
const READ_ONLY_STATE: &str = "25006";

/// The address of a server, and the credentials for it.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) config: Config,
    pub(super) timeout: Duration,
    pub(super) tls: MakeRustlsConnect,
    /// The names and values of the settings that each session gets.
    pub(super) session: Vec<(&'static str, String)>,
    pub(super) warnings: Warnings,
    /// It is read for each connection, so that a changed password needs no restart.
    password_file: Option<PathBuf>,
    /// Whether a connection without TLS is a fallback that the user has not asked for.
    prefers_tls: bool,
    pooling: Arc<OnceCell<Pooling>>,
}

/// The task that performs a connection's I/O. Dropping it closes the socket, which rolls back an open transaction.
#[derive(Debug)]
pub(super) struct IoTask(JoinHandle<Result<(), Error>>);

impl Drop for IoTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Server {
    pub(super) fn parse(text: &str) -> Result<Self, ViewError> {
        let invalid = |why: &str| ViewError::invalid(format!("the PostgreSQL URL is invalid: {why}"));
        let (mut settings, mut ignored) = settings::resolve(text).map_err(|why| invalid(&why))?;
        let allows_plain_text = settings.get("sslmode").is_some_and(|mode| mode == "allow");
        let (ssl_mode, tls) = tls::configure(&mut settings, &mut ignored).map_err(|why| invalid(&why))?;
        let session = settings::SESSION.into_iter().filter_map(|key| Some((key, settings.remove(key)?))).collect();
        let password_file = settings.remove("passfile").map(PathBuf::from).or_else(|| files::in_home(".pgpass"));
        if let Some(name) = settings.remove("fallback_application_name") {
            settings.entry("application_name".into()).or_insert(name);
        }
        let warnings = Warnings::default();
        let exposed = password_file.as_deref().filter(|path| files::is_exposed(path));
        ignored.extend(exposed.map(|path| format!("{} (its mode must be 600)", printable(&path.to_string_lossy()))));
        if !ignored.is_empty() {
            warnings.add("view_setting_ignored", || {
                format!("the view does not support, and ignores: {}", ignored.join(", "))
            });
        }
        let [preferred, fallback] = SOCKET_DIRECTORIES;
        let directory = if Path::new(preferred).is_dir() { preferred } else { fallback };
        let address = settings.get("hostaddr").cloned();
        let hosts = settings.entry("host".into()).or_insert_with(|| address.clone().unwrap_or(directory.into()));
        let is_local = address.is_none() && hosts.split(',').all(|host| host.starts_with('/'));
        let pair =
            |(key, value): (&String, &String)| format!("{key}='{}' ", value.replace('\\', "\\\\").replace('\'', "\\'"));
        let config = settings.iter().map(pair).collect::<String>().parse::<Config>();
        let mut config =
            config.map_err(|error| invalid(&describe(&error.into_source().unwrap_or_else(|| "".into()))))?;
        let timeout =
            config.get_connect_timeout().map_or(TIMEOUT_DEFAULT, |timeout| *timeout.min(&(TIMEOUT_DEFAULT * 360)));
        // Like libpq, ignore `sslmode` for a Unix socket.
        config.ssl_mode(if is_local { SslMode::Disable } else { ssl_mode }).connect_timeout(timeout);
        let prefers_tls = config.get_ssl_mode() == SslMode::Prefer && !allows_plain_text;
        let (tls, pooling) = (MakeRustlsConnect::new(tls), Arc::default());
        Ok(Self { config, timeout, tls, session, warnings, password_file, prefers_tls, pooling })
    }

    /// Looks up the password for the first host, because the driver uses one password for all.
    fn stored_password(&self) -> Option<String> {
        let path = self.password_file.as_deref().filter(|path| !files::is_exposed(path))?;
        let host = match self.config.get_hosts().first()? {
            Host::Tcp(host) => host,
            #[cfg(unix)]
            Host::Unix(directory) => {
                directory.to_str().filter(|it| !SOCKET_DIRECTORIES.contains(it)).unwrap_or("localhost")
            }
        };
        let port = self.config.get_ports().first().unwrap_or(&5432).to_string();
        let user = self.config.get_user().map(Into::into).or_else(|| std::env::var("USER").ok()).unwrap_or_default();
        files::password(path, [host, &port, self.config.get_dbname().unwrap_or(&user), &user])
    }

    /// Returns how connections such as `client` are pooled. Only the first call asks the server.
    pub(super) async fn pooling(&self, client: &Client) -> Result<Pooling, Error> {
        let connect = async { self.connect("quorate probe").await.ok() };
        self.pooling.get_or_try_init(|| pooler::detect(client, connect)).await.copied()
    }

    /// Connects, under the name `application` unless the URL sets one.
    pub(super) async fn connect(&self, application: &str) -> Result<(Client, IoTask), Failure> {
        let mut config = self.config.clone();
        if config.get_application_name().is_none() {
            config.application_name(application);
        }
        if config.get_password().is_none()
            && let Some(password) = self.stored_password()
        {
            config.password(password);
        }
        let mut fallback = None;
        let attempts = async {
            let connector = Connector::new(self.tls.clone());
            match config.connect(connector.clone()).await {
                Ok(connected) if !connector.is_used() => {
                    fallback = Some("the server does not offer it".to_owned());
                    Ok(connected)
                }
                Err(error) if config.get_ssl_mode() == SslMode::Prefer && is_tls_failure(&error) => {
                    fallback = Some(describe(&error.into()));
                    config.ssl_mode(SslMode::Disable).connect(self.tls.clone()).await
                }
                // `pg_hba.conf` may admit this user only without TLS. If it does not, keep the first error.
                Err(error) if config.get_ssl_mode() == SslMode::Prefer && is_not_admitted(&error) => {
                    fallback = Some("the server admits this user only without it".into());
                    let plain = config.ssl_mode(SslMode::Disable).connect(self.tls.clone()).await;
                    plain.map_err(|second| if is_not_admitted(&second) { error } else { second })
                }
                result => result,
            }
        };
        // The driver's timeout covers only the TCP handshake with each host.
        let timeout = self.timeout * (self.config.get_hosts().len() as u32 + 1);
        let connected = tokio::time::timeout(timeout, attempts).await;
        let (client, connection) =
            connected.map_err(|_| Failure::temporary("the server did not respond in time"))??;
        if let Some(why) = fallback.filter(|_| self.prefers_tls) {
            let text = || {
                format!(
                    "the connection to the database has no TLS ({why}); set sslmode=require to insist on it, or sslmode=disable to accept this"
                )
            };
            self.warnings.add("view_plain_text", text);
        }
        Ok((client, IoTask(tokio::spawn(connection))))
    }
}

fn io_error(error: &Error) -> Option<&io::Error> {
    std::error::Error::source(error)?.downcast_ref()
}

fn is_tls_failure(error: &Error) -> bool {
    io_error(error).and_then(io::Error::get_ref).is_some_and(|inner| inner.is::<tokio_rustls::rustls::Error>())
}

fn is_not_admitted(error: &Error) -> bool {
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

fn is_temporary(error: &Error) -> bool {
    match error.code().map(|state| state.code()) {
        _ if error.as_db_error().is_some_and(pooler::is_outage) => true,
        Some(state) => state == READ_ONLY_STATE || TEMPORARY_STATES.iter().any(|prefix| state.starts_with(prefix)),
        None => {
            // The driver reports invalid parameters and messages with these kinds, and rustls a bad certificate.
            let is_network =
                |io: &io::Error| !matches!(io.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData);
            error.is_closed() || io_error(error).is_some_and(is_network)
        }
    }
}

/// Classifies an error that may wrap one of the driver.
pub(super) fn classify(cause: BoxError) -> Failure {
    let is_misplaced = |state| [SqlState::DUPLICATE_PSTATEMENT, SqlState::UNDEFINED_PSTATEMENT].contains(state);
    if causes(&cause).filter_map(|error| error.downcast_ref::<Error>()?.code()).any(is_misplaced) {
        return Failure::permanent(format!(
            "{}; a connection pooler seems to be in transaction mode",
            describe(&cause)
        ));
    }
    let is_temporary = causes(&cause).filter_map(|error| error.downcast_ref()).any(is_temporary);
    Failure { cause, is_temporary, offset: None }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        classify(error.into())
    }
}
