//! Empty databases for the tests, and queries that work on both kinds.

use super::postgres_server::PostgresServer;
use quorate::view::rusqlite::types::ValueRef;
use quorate::view::rusqlite::{self, Connection};
use quorate::view::tokio_postgres::{self, Client, NoTls, SimpleQueryMessage};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The tests kill processes but not the machine, so `fsync` is not needed.
const SETTINGS: &str =
    "fsync = off\nssl = on\nssl_ca_file = 'root.crt'\nshared_buffers = 16MB\nmax_connections = 300\njit = off";
const ACCESS: &str = "local all all trust
    hostssl all with_tls 127.0.0.1/32 trust
    hostssl all with_certificate,with_default_certificate 127.0.0.1/32 cert
    hostnossl all without_tls 127.0.0.1/32 trust
    host all with_password,with_stored_password 127.0.0.1/32 scram-sha-256
    host all postgres 127.0.0.1/32 trust";

/// An authority, and what it has issued, in the PEM format.
pub(crate) struct Certificates {
    pub(crate) authority: String,
    /// The certificate and the key of the server `localhost`.
    server: [String; 2],
    /// The certificate and the key of the user `with_certificate`.
    pub(crate) client: [String; 2],
    /// The certificate and the key of the user `with_default_certificate`.
    pub(crate) default_client: [String; 2],
}

pub(crate) static CERTIFICATES: LazyLock<Certificates> = LazyLock::new(|| {
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issue = |name: &str| {
        let (own_key, mut own) = (KeyPair::generate().unwrap(), CertificateParams::new([name.to_owned()]).unwrap());
        own.distinguished_name.push(DnType::CommonName, name);
        [own.signed_by(&own_key, &Issuer::from_params(&params, &key)).unwrap().pem(), own_key.serialize_pem()]
    };
    let authority = params.self_signed(&key).unwrap().pem();
    let [server, client, default_client] = ["localhost", "with_certificate", "with_default_certificate"].map(issue);
    Certificates { authority, server, client, default_client }
});

static SERVER: LazyLock<Option<RwLock<PostgresServer>>> = LazyLock::new(|| {
    let Certificates { authority, server: [certificate, key], .. } = &*CERTIFICATES;
    let files = [
        ("postgresql.auto.conf", SETTINGS),
        ("pg_hba.conf", ACCESS),
        ("root.crt", authority),
        ("server.crt", certificate),
        ("server.key", key),
    ];
    PostgresServer::start_with(&files).map(RwLock::new)
});

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());

/// Returns the server for a test that does not disturb others, or `None` if PostgreSQL is not installed.
pub(crate) fn shared_server() -> Option<RwLockReadGuard<'static, PostgresServer>> {
    SERVER.as_ref().map(|server| server.read().unwrap_or_else(PoisonError::into_inner))
}

/// Returns the server for a test that crashes it.
pub(crate) fn exclusive_server() -> Option<RwLockWriteGuard<'static, PostgresServer>> {
    SERVER.as_ref().map(|server| server.write().unwrap_or_else(PoisonError::into_inner))
}

#[derive(Clone, Debug)]
pub(crate) enum Db {
    /// A URL.
    Postgres(String),
    /// A path.
    Sqlite(String),
}

impl Db {
    pub(crate) fn postgres(server: &PostgresServer) -> Self {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let name = format!("test{}", CREATED.fetch_add(1, Ordering::Relaxed));
        Self::Postgres(server.url("postgres")).query(&format!("CREATE DATABASE {name} TEMPLATE template0"));
        Self::Postgres(server.url(&name))
    }

    pub(crate) fn sqlite(path: &Path) -> Self {
        Self::Sqlite(path.to_str().unwrap().into())
    }

    /// Returns the subcommand of `quorate view`.
    pub(crate) fn kind(&self) -> &'static str {
        self.pick("postgres", "sqlite")
    }

    pub(crate) fn url(&self) -> &str {
        let (Self::Postgres(url) | Self::Sqlite(url)) = self;
        url
    }

    pub(crate) fn pick<T>(&self, postgres: T, sqlite: T) -> T {
        if matches!(self, Self::Postgres(_)) { postgres } else { sqlite }
    }

    pub(crate) fn connect(&self) -> Result<Session, String> {
        match self {
            Self::Postgres(url) => {
                let (client, io) =
                    RUNTIME.block_on(tokio_postgres::connect(url, NoTls)).map_err(|e| format!("{e:?}"))?;
                RUNTIME.spawn(io);
                Ok(Session::Postgres(client))
            }
            Self::Sqlite(path) => {
                let connection = Connection::open(path).unwrap();
                connection.busy_timeout(Duration::from_mins(1)).unwrap();
                Ok(Session::Sqlite(connection))
            }
        }
    }

    /// Runs statements on a new connection. Returns a line for each row, with `|` between the columns.
    #[track_caller]
    pub(crate) fn query(&self, sql: &str) -> Vec<String> {
        self.connect().unwrap().query(sql).unwrap()
    }

    /// Returns the names of all tables, including those of replays.
    pub(crate) fn tables(&self) -> Vec<String> {
        self.query(self.pick(
            "SELECT tablename FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema') ORDER BY 1",
            "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY 1",
        ))
    }
}

pub(crate) enum Session {
    Postgres(Client),
    Sqlite(Connection),
}

impl Session {
    pub(crate) fn query(&self, sql: &str) -> Result<Vec<String>, String> {
        match self {
            Self::Postgres(client) => {
                let messages = RUNTIME.block_on(client.simple_query(sql)).map_err(|error| format!("{error:?}"))?;
                let line = |message| {
                    let SimpleQueryMessage::Row(row) = message else { return None };
                    Some((0..row.len()).map(|i| row.get(i).unwrap_or("NULL")).collect::<Vec<_>>().join("|"))
                };
                Ok(messages.into_iter().filter_map(line).collect())
            }
            Self::Sqlite(connection) => query_sqlite(connection, sql).map_err(|error| error.to_string()),
        }
    }
}

fn query_sqlite(connection: &Connection, sql: &str) -> rusqlite::Result<Vec<String>> {
    let mut lines = Vec::new();
    for sql in sql.split("; ") {
        let mut statement = connection.prepare(sql)?;
        let (columns, mut rows) = (statement.column_count(), statement.raw_query());
        while let Some(row) = rows.next()? {
            let text = |index| match row.get_ref_unwrap(index) {
                ValueRef::Null => "NULL".into(),
                ValueRef::Integer(integer) => integer.to_string(),
                ValueRef::Real(real) => real.to_string(),
                ValueRef::Text(text) => String::from_utf8(text.into()).unwrap(),
                ValueRef::Blob(bytes) => format!("\\x{}", hex::encode(bytes)),
            };
            lines.push((0..columns).map(text).collect::<Vec<_>>().join("|"));
        }
    }
    Ok(lines)
}
