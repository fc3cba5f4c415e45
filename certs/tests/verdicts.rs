//! Checks that Quorate accepts and rejects the same test certificates as OpenSSL, except for listed exceptions that
//! each have a reason. GnuTLS must accept the agents' certificates that both accept, with listed exceptions too.
//!
//! `zoo/make.py` generates the corpus of certificates with OpenSSL. `zoo/animals/verdicts` holds OpenSSL's verdicts,
//! `zoo/ours` holds Quorate's, and `zoo/exceptions` lists where they differ and why. `QUORATE_ZOO` selects another
//! corpus directory (`.ci/zoo` regenerates the corpus and compares). If `QUORATE_ZOO_BLESS` is set, `zoo/ours` is
//! rewritten instead of compared.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::shake::run_handshake;
use quorate_certs::{
    Finding, Identity, Issued, KeyHash, KeyStatus, Policy, Principal, Refusal, Severity, Tls, Verdict, inspect,
    provider, verify,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, DigitallySignedStruct, ServerConnection, SignatureScheme};

const ALPN: &[u8] = b"zoo/1";
const DNS: &str = "agent.5a005a005a005a005a005a005a005a00.quorate.internal";

/// A test certificate, read from one line of `animals/verdicts`. The line holds three verdicts from OpenSSL: whether a
/// server may use the certificate, whether a client may use it, and whether its key is acceptable. A fourth
/// says whether GnuTLS accepts it from a server.
#[derive(Default)]
struct CertCase {
    name: String,
    is_accepted_by_gnutls: bool,
    openssl: [String; 3],
}

/// Our verdicts on a test certificate: `Ok`, or the reason for the rejection.
#[derive(Debug, PartialEq, Eq)]
struct OurVerdicts {
    server: Result<(), String>,
    client: Result<(), String>,
    /// The verdict of an agent with a new data directory.
    load: Result<(), String>,
    /// Whether only such an agent rejects it.
    is_tolerated: bool,
}

fn corpus_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/zoo")
}

fn cases_dir() -> PathBuf {
    std::env::var_os("QUORATE_ZOO").map_or_else(|| corpus_dir().join("animals"), PathBuf::from)
}

fn cases() -> Vec<CertCase> {
    let text = fs::read_to_string(cases_dir().join("verdicts")).unwrap();
    let cases: Vec<CertCase> = text
        .lines()
        .map(|line| {
            let words: Vec<&str> = line.split('\t').collect();
            let [name, server, client, key, gnutls] = words[..] else { panic!("{line}") };
            CertCase {
                name: name.into(),
                is_accepted_by_gnutls: gnutls == "ok",
                openssl: [server, client, key].map(str::to_owned),
            }
        })
        .collect();
    assert!(cases.len() >= 100, "{} animals", cases.len());
    cases
}

impl CertCase {
    /// Reads this case's `ca`, `cert` or `key` file, falling back to the file of the `good` case.
    fn file(&self, kind: &str) -> Vec<u8> {
        let own = cases_dir().join(format!("{}.{kind}.pem", self.name));
        fs::read(&own).unwrap_or_else(|_| fs::read(cases_dir().join(format!("good.{kind}.pem"))).unwrap())
    }

    /// Whether this is a client certificate, which is never valid as a server.
    fn is_client(&self) -> bool {
        self.name.starts_with("good-client") || self.name == "client-of-no-role"
    }

    /// Returns whether OpenSSL accepts this certificate in three uses: by a server, by a client, and as an identity
    /// loaded at startup. The server and client uses also require a matching key.
    fn openssl_accepts(&self) -> [bool; 3] {
        let [server, client, key] = self.openssl.each_ref().map(|word| word == "ok");
        let key_matches = self.openssl[2] != "mismatch";
        [server && key_matches, client && key_matches, client && key && (server || self.is_client())]
    }

    /// Writes this case as an identity directory, laid out as by `quorate certs issue`.
    fn write_identity_dir(&self, dir: &Path) -> PathBuf {
        let at = dir.join(&self.name);
        fs::create_dir(&at).unwrap();
        for kind in ["ca", "cert", "key"] {
            fs::write(at.join(format!("{kind}.pem")), self.file(kind)).unwrap();
        }
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(at.join("key.pem"), fs::Permissions::from_mode(0o600)).unwrap();
        }
        at
    }

    /// Builds our side of the handshake: the `good` agent, trusting this case's CA file.
    fn verifier_tls(&self, good: &CertCase) -> Result<Tls, String> {
        let text = |kind: &str, of: &CertCase| String::from_utf8_lossy(&of.file(kind)).into_owned();
        let issued = Issued {
            cert_pem: text("cert", good),
            key_pem: text("key", good),
            ca_pem: String::from_utf8(self.file("ca")).unwrap(),
        };
        let identity = Identity::unchecked(&issued).map_err(|error| error.to_string())?;
        Ok(Tls::new(&identity).unwrap())
    }

    /// Returns the chain and key that this test case presents in a handshake. An unsupported key is replaced with the
    /// key of the `good` case, which is enough because the verifier checks the certificate before the key.
    fn presented(&self, good: &CertCase) -> Result<Arc<SingleCertAndKey>, String> {
        let chain: Result<Vec<CertificateDer<'static>>, _> =
            CertificateDer::pem_slice_iter(&self.file("cert")).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("no certificate could be shown")?;
        let load = |pem: &[u8]| {
            let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
            provider().key_provider.load_private_key(key).ok()
        };
        let key = load(&self.file("key")).or_else(|| load(&good.file("key"))).unwrap();
        Ok(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
    }

    fn as_client(&self, good: &CertCase, adjust: fn(Tls) -> Tls) -> Result<(), String> {
        let (tls, presented) = (adjust(self.verifier_tls(good)?), self.presented(good)?);
        let verdict = Verdict::new();
        let server = ServerConnection::new(Arc::new(tls.server(&[ALPN], &verdict).unwrap())).unwrap();
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyServer))
            .with_client_cert_resolver(presented);
        config.alpn_protocols = vec![ALPN.to_vec()];
        let mut client = ClientConnection::new(Arc::new(config), DNS.try_into().unwrap()).unwrap();
        let (_, ours) = run_handshake(&mut client, server);
        outcome(ours, &verdict)
    }

    fn as_server(&self, good: &CertCase, adjust: fn(Tls) -> Tls) -> Result<(), String> {
        let (tls, presented) = (adjust(self.verifier_tls(good)?), self.presented(good)?);
        let verdict = Verdict::new();
        let config = tls.client(ALPN, &verdict).unwrap();
        let mut client = ClientConnection::new(Arc::new(config), DNS.try_into().unwrap()).unwrap();
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(presented);
        config.alpn_protocols = vec![ALPN.to_vec()];
        let (ours, _) = run_handshake(&mut client, ServerConnection::new(Arc::new(config)).unwrap());
        outcome(ours, &verdict)
    }
}

/// Converts a handshake result to the message that our side would log.
fn outcome(ours: Result<(), rustls::Error>, verdict: &Verdict) -> Result<(), String> {
    ours.map_err(|error| verdict.refusal().unwrap_or_else(|| Refusal::from_rustls(&error)).to_string())
}

/// A verifier that accepts every server certificate, as an attacker would.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Computes our verdicts and the `verify` finding for every test certificate.
fn evaluate_all() -> Vec<(CertCase, OurVerdicts, Finding)> {
    let dir = tempfile::tempdir().unwrap();
    let good = CertCase { name: "good".into(), ..CertCase::default() };
    let plain = |text: String| text.replace(&format!("{}/", dir.path().display()), "");
    cases()
        .into_iter()
        .map(|case| {
            let at = case.write_identity_dir(dir.path());
            let mut findings = verify(&at);
            assert_eq!(findings.len(), 1, "{}", case.name);
            // `inspect` must not panic on any input.
            let _ = inspect(&at.join("cert.pem")).map(|result| result.subject);
            let _ = inspect(&at.join("ca.pem"));
            let objection = Identity::load(&at).map(|identity| identity.tls_objection());
            let is_tolerated = matches!(objection, Ok(Some(_)));
            let load = objection.map_err(|error| plain(strip_current_time(&error.to_string())));
            let load = load.and_then(|objection| objection.map_or(Ok(()), Err));
            let short = |result: Result<(), String>| result.map_err(|why| why.replace("/ca.pem", "ca.pem"));
            let (server, client) = (case.as_server(&good, |tls| tls), case.as_client(&good, |tls| tls));
            let result = OurVerdicts { server: short(server), client: short(client), load, is_tolerated };
            (case, result, findings.swap_remove(0))
        })
        .collect()
}

/// Removes the current time from an error message, to make it deterministic.
fn strip_current_time(text: &str) -> String {
    match (text.find(" (it is "), text.find(" now)")) {
        (Some(from), Some(to)) if from < to => format!("{}{}", &text[..from], &text[to + " now)".len()..]),
        _ => text.to_owned(),
    }
}

#[test]
fn certificate_validation_matches_openssl_except_listed_cases() {
    let text = fs::read_to_string(corpus_dir().join("exceptions")).unwrap();
    let mut reasons = BTreeMap::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split('\t').collect();
        let [name, contexts, reason] = words[..] else { panic!("expected name, contexts, reason: {line}") };
        for context in contexts.split(',') {
            assert!(reasons.insert((name.to_owned(), context.to_owned()), reason).is_none(), "twice: {name} {context}");
        }
    }
    let mut unexplained = Vec::new();
    for (case, result, _) in evaluate_all() {
        let ours = [&result.server, &result.client, &result.load].map(Result::is_ok);
        for ((context, ours), theirs) in ["server", "client", "load"].into_iter().zip(ours).zip(case.openssl_accepts())
        {
            let explained = reasons.remove(&(case.name.clone(), context.to_owned())).is_some();
            // A difference from OpenSSL must be listed as an exception. Even then, a handshake must never accept what
            // OpenSSL rejects, unless a new data directory rejects it too. The loading of local files may be more lenient.
            if (ours != theirs) != explained || (ours && !theirs && context != "load" && !result.is_tolerated) {
                let is = if explained { "listed, and differs no more" } else { "differs" };
                unexplained.push(format!("{}\t{context}\t{is}: openssl {:?}, we {result:?}", case.name, case.openssl));
            }
        }
        let differs = result.load.is_ok() && case.openssl_accepts()[0] && !case.is_accepted_by_gnutls;
        if differs != reasons.remove(&(case.name.clone(), "gnutls".to_owned())).is_some() {
            unexplained.push(format!("{}\tgnutls\tdiffers: {differs}", case.name));
        }
    }
    unexplained.extend(reasons.keys().map(|(name, context)| format!("{name}\t{context}\tlisted, and not in the zoo")));
    assert!(unexplained.is_empty(), "{}", unexplained.join("\n"));
}

/// The access table of a cluster with an outside authority that has revoked nothing.
struct EmptyTable;

impl Policy for EmptyTable {
    fn authorities(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn certificate_status(&self, _: &KeyHash, _: &Principal) -> KeyStatus {
        KeyStatus::Unknown
    }

    fn joining_status(&self, _: &KeyHash) -> KeyStatus {
        KeyStatus::Unknown
    }

    fn is_for_agent(&self, _key: &KeyHash) -> bool {
        false
    }
}

/// Agents always verify under a policy, which the recorded verdicts do not.
#[test]
fn empty_access_table_changes_no_verdict() {
    let good = CertCase { name: "good".into(), ..CertCase::default() };
    for case in cases() {
        let verdicts = |adjust: fn(Tls) -> Tls| [case.as_server(&good, adjust), case.as_client(&good, adjust)];
        assert_eq!(verdicts(|tls| tls.with_policy(Arc::new(EmptyTable))), verdicts(|tls| tls), "{}", case.name);
    }
}

#[test]
fn certificate_rejection_messages_match_golden_file() {
    let line = |result: &Result<(), String>| result.as_ref().map_or_else(String::clone, |()| "ok".to_owned());
    let mut text = String::new();
    for (case, result, finding) in evaluate_all() {
        let (server, client, load) = (line(&result.server), line(&result.client), line(&result.load));
        assert!(
            [&server, &client, &load].iter().all(|result| result.chars().all(|c| !c.is_control())),
            "{}",
            case.name
        );
        assert!([&server, &client, &load].iter().all(|result| result.len() < 400), "{}", case.name);
        // `verify` must report an error exactly when every agent would fail to load the identity at startup.
        assert_eq!(
            finding.severity == Severity::Error,
            result.load.is_err() && !result.is_tolerated,
            "{}: {finding:?}",
            case.name
        );
        assert!(!result.is_tolerated || finding.severity == Severity::Warning, "{}: {finding:?}", case.name);
        text.push_str(&format!("{}\n  as server  {server}\n  as client  {client}\n  at start   {load}\n", case.name));
    }
    let path = corpus_dir().join("ours");
    if std::env::var_os("QUORATE_ZOO_BLESS").is_some() {
        fs::write(&path, &text).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap_or_default();
    for (expected, now) in expected.lines().zip(text.lines()) {
        assert_eq!(expected, now, "zoo/ours differs; regenerate it with QUORATE_ZOO_BLESS=1");
    }
    assert_eq!(expected.lines().count(), text.lines().count());
}
