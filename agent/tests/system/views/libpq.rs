//! Tests that a view obeys libpq's parameters, variables and files, or says that it does not.

use crate::harness::cluster::Cluster;
use crate::harness::database::{CERTIFICATES, Db, shared_server};
use crate::harness::output::CommandOutput;
use crate::harness::postgres_server::PostgresServer;
use crate::views::subject::Subject;
use quorate::view::Postgres;
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Stores what the server knows about the view's session.
const MAPPING: &str = r#"
schema = "CREATE TABLE seen (at bigint, session text)"
[[on]]
sql = """INSERT INTO seen SELECT :offset, concat_ws(' ', user, current_setting('application_name'),
    current_setting('TimeZone'), coalesce(version, 'plain')) FROM pg_stat_ssl WHERE pid = pg_backend_pid()"""
"#;

/// Applies one record with `url` and `variables`. Returns the view's session and its warnings.
#[track_caller]
fn connect(s: &Subject<'_>, url: &str, variables: &[(&str, &str)]) -> (String, String) {
    let offset = s.append(&[s.record("", "", "")]);
    let mut command = s.command(&["--until-end", "--format", "json", "--mapping", &s.file(MAPPING)]);
    command.env("QUORATE_URL", url).env("HOME", s.cluster.path("home")).envs(variables.iter().copied());
    let output = CommandOutput::run(&mut command);
    assert_eq!(output.code, 0, "{url} {variables:?}: {}", output.err);
    (s.db.query(&format!("SELECT session FROM seen WHERE at = {offset}")).concat(), output.err)
}

#[test]
fn variables_and_files_supply_what_the_url_omits() {
    let Some(server) = shared_server() else { return };
    let cluster = Cluster::of(1);
    let s = Subject::new(&cluster, Db::postgres(&server));
    s.db.query("CREATE ROLE with_stored_password LOGIN SUPERUSER PASSWORD 'a:b\\'");
    s.db.query("CREATE ROLE with_default_certificate LOGIN SUPERUSER");
    let (home, port, database) = (cluster.path("home"), server.port(), s.db.url().rsplit('/').next().unwrap());
    fs::create_dir_all(home.join(".postgresql")).unwrap();
    let write = |name: &str, mode, content: &str| {
        fs::write(home.join(name), content).unwrap();
        fs::set_permissions(home.join(name), fs::Permissions::from_mode(mode)).unwrap();
    };
    let service = format!(
        "[other]\nport=1\n\n[shop]\r\n# a comment\nhost=127.0.0.1\nport={port}\ndbname={database}\n[last]\nport=2"
    );
    write(".pg_service.conf", 0o644, &service);
    write(".pgpass", 0o600, &format!("*:1:*:*:wrong\n127.0.0.1:{port}:*:with_stored_password:a\\:b\\\\\n"));

    let variables =
        [("PGPORT", "1"), ("PGAPPNAME", "shop"), ("PGTZ", "Asia/Tokyo"), ("PGSSLMAXPROTOCOLVERSION", "TLSv1.2")];
    let (session, warnings) = connect(&s, "service=shop user=with_stored_password keepalives_count=3", &variables);
    assert_eq!((&*session, &*warnings), ("with_stored_password shop Asia/Tokyo TLSv1.2", ""));

    write(".pgpass", 0o644, "");
    let variables = [("PGSERVICE", "shop"), ("PGKRBSRVNAME", "db"), ("PGCLIENTENCODING", "UTF8")];
    let (_, warnings) = connect(&s, "user=postgres", &variables);
    assert!(warnings.contains("view_setting_ignored") && warnings.contains("PGKRBSRVNAME, /"), "{warnings}");
    let mut protected = s.command(&["--until-end"]);
    let refused = CommandOutput::run(protected.env("PGSSLCRL", "crl.pem"));
    assert!(refused.code != 0 && refused.err.contains("protection that PGSSLCRL asks for"), "{}", refused.err);

    write(".pgpass", 0o600, "");
    write(".postgresql/postgresql.crt", 0o644, &CERTIFICATES.default_client[0]);
    write(".postgresql/postgresql.key", 0o600, &CERTIFICATES.default_client[1]);
    assert_eq!(connect(&s, "service=shop user=with_default_certificate", &[]).1, "");
}

#[test]
fn unsupported_parameter_is_named() {
    for parameter in ["sslcrl=x", "require_auth=scram-sha-256", "gssencmode=require", "target_session_attrs=standby"] {
        let error = Postgres::new(&format!("host=db {parameter}")).unwrap_err().to_string();
        assert!(error.contains(parameter.split('=').next().unwrap()) && error.contains("not supported"), "{error}");
    }
}

/// Returns a self-signed certificate of X.509 version 1 and its key, in the PEM format.
fn version_1_certificate() -> [String; 2] {
    let der = |tag: u8, parts: &[&[u8]]| {
        let (content, len) = (parts.concat(), parts.concat().len());
        let header = [vec![tag, len as u8], vec![tag, 0x81, len as u8], vec![tag, 0x82, (len >> 8) as u8, len as u8]];
        [&header[usize::from(len > 127) + usize::from(len > 255)][..], &content].concat()
    };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let ecdsa_with_sha256 = der(0x30, &[b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02"]);
    let name = der(0x30, &[&der(0x31, &[&der(0x30, &[b"\x06\x03\x55\x04\x03", &der(0x0c, &[b"postgres"])])])]);
    let validity = der(0x30, &[&der(0x17, &[b"200101000000Z"]), &der(0x18, &[b"99991231235959Z"])]);
    let body =
        der(0x30, &[b"\x02\x01\x01", &ecdsa_with_sha256, &name, &validity, &name, &key.subject_public_key_info()]);
    let certificate = der(0x30, &[&body, &ecdsa_with_sha256, &der(0x03, &[b"\0", &key.sign(&body).unwrap()])]);
    [pem::encode(&pem::Pem::new("CERTIFICATE", certificate)), key.serialize_pem()]
}

#[test]
fn version_1_certificates_work_and_plain_text_is_announced() {
    let [certificate, key] = version_1_certificate();
    let access = "hostssl all postgres 127.0.0.1/32 trust clientcert=verify-full\nhostnossl all all 127.0.0.1/32 trust";
    let files = [
        ("postgresql.auto.conf", "fsync = off\nssl = on\nssl_ca_file = 'server.crt'"),
        ("pg_hba.conf", access),
        ("server.crt", &certificate),
        ("server.key", &key),
    ];
    let Some(server) = PostgresServer::start_with(&files) else { return };
    let cluster = Cluster::of(1);
    let s = Subject::new(&cluster, Db::postgres(&server));
    let (certificate, key) = (s.file(&certificate), s.file(&key));
    for version in ["TLSv1.2", "TLSv1.3"] {
        let variables = [("PGSSLCERT", &*certificate), ("PGSSLKEY", &key), ("PGSSLMAXPROTOCOLVERSION", version)];
        let (session, warnings) = connect(&s, s.db.url(), &variables);
        assert!(session.ends_with(version) && warnings.is_empty(), "{session}: {warnings}");
    }
    for (mode, warns) in [("prefer", true), ("allow", false), ("disable", false)] {
        let (session, warnings) = connect(&s, s.db.url(), &[("PGSSLMODE", mode)]);
        assert!(session.ends_with("plain") && warnings.contains("view_plain_text") == warns, "{mode}: {warnings}");
    }
    let verified = Postgres::new(&format!("{}?sslmode=verify-ca&sslrootcert={certificate}", s.db.url())).unwrap();
    assert!(s.catch_up(&s.view(verified)).is_err_and(|error| error.to_string().contains("version 1")));
}
