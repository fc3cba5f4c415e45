//! Tests of health checks against real sockets and shells.

use super::*;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, rustls};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

fn service(address: &str, check: &str) -> HealthCheck {
    toml::from_str::<crate::config::CheckedService>(&format!(
        "name = \"x\"\naddress = \"{address}\"\ntimeout = \"60s\"\n{check}"
    ))
    .unwrap()
    .health_checks()
    .remove(0)
}

async fn check_at(ip: [u8; 4], service: &HealthCheck) -> Result<Reached, String> {
    let agent = AgentAddresses { ip: ip.into(), listeners: Vec::new() };
    probe(service, &agent, &TrustCache::default(), std::future::pending()).await.map_err(|error| match error {
        ProbeError::Failed(reason) => reason,
        other => panic!("{other:?}"),
    })
}

async fn check(address: &str, check: &str) -> Result<(), String> {
    check_at([127, 0, 0, 1], &service(address, check)).await.map(drop)
}

/// Reads a request head, sends `response`, and returns the head.
async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await.is_ok_and(|len| len > 0) {}
    let _ = stream.write_all(response.as_bytes()).await;
    let _ = stream.shutdown().await;
    String::from_utf8_lossy(&head).into_owned()
}

/// Starts a test server. Returns its `:PORT` and a channel with the requests it receives.
async fn serve(response: &'static str, tls: Option<TlsAcceptor>) -> (String, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, (seen, requests)) = (listener.local_addr().unwrap().port(), mpsc::unbounded_channel());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = seen.send(match &tls {
                None => respond(stream, response).await,
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => respond(stream, response).await,
                    Err(_) => continue,
                },
            });
        }
    });
    (format!(":{port}"), requests)
}

#[tokio::test]
async fn port_check_falls_back_from_published_address_to_loopback() {
    let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let at_second = service(&format!(":{}", listener.local_addr().unwrap().port()), "");
    assert_eq!(check_at([127, 0, 0, 2], &at_second).await, Ok(Reached::Published));
    // TCP cannot connect to a multicast address, so no packet is sent.
    let at_loopback = service(&serve(OK, None).await.0, "http = \"/\"");
    assert_eq!(check_at([224, 0, 0, 1], &at_loopback).await, Ok(Reached::OnlyLoopback));
    let _mute = TcpListener::bind(format!("127.0.0.2{}", at_loopback.address)).await.unwrap();
    let attempt = HealthCheck { timeout: Duration::from_secs(2), ..at_loopback };
    // This test needs the check to fall back from the published address to loopback. If the published address is itself
    // a loopback address, like 127.0.0.2, the check does not fall back once it has connected. So use the IPv6-mapped
    // form, which does not count as loopback.
    let mapped = &AgentAddresses { ip: Ipv4Addr::new(127, 0, 0, 2).to_ipv6_mapped().into(), listeners: Vec::new() };
    assert_eq!(
        probe(&attempt, mapped, &TrustCache::default(), std::future::pending()).await,
        Ok(Reached::OnlyLoopback)
    );
    let bound = tokio::net::TcpSocket::new_v4().unwrap();
    bound.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    assert!(check(&bound.local_addr().unwrap().to_string(), "").await.unwrap_err().contains("refused"));
}

#[tokio::test]
async fn http_check_passes_only_on_2xx_or_3xx_status() {
    for (response, reason) in [
        (OK, None),
        ("HTTP/1.1 302 Found\r\ncontent-length: 0\r\n\r\n", None),
        ("HTTP/1.0 200 OK\r\n\r\nuntil the end", None),
        ("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n", Some("GET /health answers 503")),
        (format!("HTTP/1.0 200 OK\r\n{}\r\n", "set-cookie: a=b\r\n".repeat(120)).leak(), None),
        ("SSH-2.0-x\r\n", Some("no HTTP answer")),
        ("", Some("no HTTP answer")),
    ] {
        let verdict = check(&serve(response, None).await.0, "http = \"/health\"").await;
        assert_eq!(verdict.is_ok(), reason.is_none(), "{response}: {verdict:?}");
        assert!(reason.is_none_or(|reason| verdict.unwrap_err().contains(reason)), "{response}");
    }
}

#[tokio::test]
async fn http_check_reads_body_before_closing_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        for part in ["HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n", "a", "b", "c"] {
            stream.write_all(part.as_bytes()).await.expect("the check still reads");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert_eq!(tokio::join!(check(&address, "http = \"/\""), server).0, Ok(()));
}

#[tokio::test]
async fn https_check_verifies_certificate_and_sends_headers() {
    let dir = tempfile::tempdir().unwrap();
    let (ca_key, leaf_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    // Mimic `openssl req -x509`: a CA certificate that the server also uses as its own.
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&ca_key).unwrap();
    let issuer = Issuer::from_params(&params, &ca_key);
    let leaf = CertificateParams::new(["shop.example".to_owned()]).unwrap().signed_by(&leaf_key, &issuer).unwrap();
    let other = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert;
    for (file, text) in [("ca", ca.pem()), ("other", other.pem()), ("leaf", leaf.pem()), ("empty", String::new())] {
        std::fs::write(dir.path().join(file), text).unwrap();
    }
    let acceptor = |cert: &rcgen::Certificate, key: &KeyPair, version| {
        let config = rustls::ServerConfig::builder_with_provider(quorate_certs::provider());
        let config = config.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        Some(TlsAcceptor::from(Arc::new(config.with_single_cert(vec![cert.der().clone()], key).unwrap())))
    };
    let (signed, mut requests) = serve(OK, acceptor(&leaf, &leaf_key, &rustls::version::TLS13)).await;
    let (own, _) = serve(OK, acceptor(&ca, &ca_key, &rustls::version::TLS12)).await;
    for (address, file, more, reason) in [
        (&signed, "ca", "headers = { Host = \"shop.example:443\", Authorization = \"Bearer t\" }", None),
        (&signed, "ca", "server_name = \"shop.example\"", None),
        (&signed, "ca", "", Some("server_name")),
        (&signed, "other", "server_name = \"shop.example\"", Some("ca_file")),
        (&signed, "leaf", "server_name = \"shop.example\"", None),
        (&own, "ca", "", None),
        (&own, "ca", "server_name = \"shop.example\"", Some("server_name")),
        (&own, "other", "", Some("CA:TRUE")),
        (&own, "empty", "", Some("no certificate")),
        (&own, "missing", "", Some("cannot read")),
    ] {
        let verdict = check(address, &format!("https = \"/\"\nca_file = {:?}\n{more}", dir.path().join(file))).await;
        assert_eq!(verdict.is_ok(), reason.is_none(), "{file} {more}: {verdict:?}");
        assert!(
            reason.is_none_or(|reason| verdict.as_ref().unwrap_err().contains(reason)),
            "{file} {more}: {verdict:?}"
        );
    }
    let head = requests.recv().await.unwrap().to_lowercase();
    assert!(head.contains("authorization: bearer t\r\n") && head.contains("host: shop.example:443\r\n"), "{head}");
    assert_eq!(head.matches("host:").count(), 1, "{head}");
}

#[tokio::test]
async fn command_check_result_follows_exit_status() {
    let run = async |command: &str| check(":1", &format!("command = '{command}'")).await;
    assert_eq!(run("exit 0").await, Ok(()));
    assert_eq!(run("echo; echo not ready; exit 2").await, Err("not ready".into()));
    assert_eq!(run("echo no server >&2; exit 2").await, Err("no server".into()));
    assert!(run("exit 3").await.unwrap_err().contains("exit status: 3"));
    // The background process holds the pipes open until the directory is deleted.
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run(&format!("while [ -d {} ]; do sleep 0.05; done & exit 0", dir.path().display())).await, Ok(()));
    let mut hangs = service(":1", "command = \"sleep 1000 | cat\"");
    hangs.timeout = Duration::from_millis(50);
    assert_eq!(check_at([127, 0, 0, 1], &hangs).await, Err("the check was stopped after 50ms".into()));
}
