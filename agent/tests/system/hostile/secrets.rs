//! Tests that private keys never appear in logs, command output or the descriptor files by which local commands find an
//! agent, and that key files are created with private permissions.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::tested;
use quorate_certs::Role;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// One encoding of a private key, to search for in output.
struct Secret {
    what: String,
    bytes: Vec<u8>,
}

const BASE64: [&[u8; 64]; 2] = [
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/",
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_",
];

/// Encodes only complete 3-byte groups as base64, so the result has no padding and does not depend on surrounding
/// bytes.
fn base64(bytes: &[u8], alphabet: &[u8; 64]) -> Vec<u8> {
    let groups =
        bytes.as_chunks::<3>().0.iter().map(|c| u32::from(c[0]) << 16 | u32::from(c[1]) << 8 | u32::from(c[2]));
    groups.flat_map(|all| [18, 12, 6, 0].map(|shift| alphabet[(all >> shift) as usize & 63])).collect()
}

fn unbase64(text: &str) -> Vec<u8> {
    let digits = text.bytes().filter_map(|b| BASE64[0].iter().position(|d| *d == b));
    let bits: Vec<u8> = digits.flat_map(|digit| (0..6).rev().map(move |bit| (digit >> bit & 1) as u8)).collect();
    bits.as_chunks::<8>().0.iter().map(|byte| byte.iter().fold(0, |all, bit| all << 1 | bit)).collect()
}

/// Returns the encodings in which 24 bytes from the middle of a key could leak. The ends are skipped because they are
/// identical in all keys of one type.
fn encodings(what: &str, der: &[u8], secret_at: std::ops::Range<usize>) -> Vec<Secret> {
    let secret = &der[secret_at];
    let core = &secret[4..28];
    let hex: String = core.iter().map(|b| format!("{b:02x}")).collect();
    let list: String = core.iter().map(|b| format!("{b}, ")).collect();
    let escaped = core.escape_ascii().to_string();
    let mut all = vec![
        ("raw", core.to_vec()),
        ("hex", hex.clone().into_bytes()),
        ("HEX", hex.to_uppercase().into_bytes()),
        ("a list of numbers", list.trim_end_matches(", ").as_bytes().to_vec()),
        ("escaped", escaped.into_bytes()),
    ];
    for alphabet in BASE64 {
        for shift in 0..3 {
            all.push(("base64", base64(&secret[4 + shift..28], alphabet)));
        }
    }
    all.into_iter().map(|(encoding, bytes)| Secret { what: format!("{what} in {encoding}"), bytes }).collect()
}

/// Returns the search patterns for a PEM key file: its lines, and the encodings of the decoded key.
fn secrets_in_pem(what: &str, path: &Path) -> Vec<Secret> {
    let text = fs::read_to_string(path).unwrap();
    let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("-----")).collect();
    let mut all: Vec<_> =
        lines.iter().map(|line| Secret { what: format!("{what} as PEM"), bytes: line.as_bytes().to_vec() }).collect();
    all.extend(secrets_in_der(what, &unbase64(&lines.concat())));
    all
}

/// Returns the search patterns for a PKCS#8 key, whose 32 secret bytes follow the octet string header `04 20`.
fn secrets_in_der(what: &str, der: &[u8]) -> Vec<Secret> {
    let at = der.windows(2).position(|pair| pair == [4, 32]).expect("a private key of 32 bytes") + 2;
    encodings(what, der, at..at + 32)
}

fn find_secret<'a>(secrets: &'a [Secret], text: &[u8]) -> Option<&'a str> {
    let holds = |secret: &&Secret| memchr::memmem::find(text, &secret.bytes).is_some();
    secrets.iter().find(holds).map(|secret| secret.what.as_str())
}

fn files_under(dir: &Path, all: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            files_under(&entry.path(), all);
        } else if kind.is_file() {
            all.push(entry.path());
        }
    }
}

/// Issues certificates, runs commands against two agents, kills one and stops the other, all at trace level and in both
/// log formats. No output or file contains a private key, except the key's own file.
#[test]
fn private_keys_never_appear_in_logs_files_or_output() {
    let mut cluster = Cluster::new();
    let pki = cluster.path("made");
    let dir = pki.to_str().unwrap();
    let mut outputs = Vec::new();
    let mut run = |cluster: &Cluster, args: &[&str]| {
        let output = cluster.run(args);
        outputs.extend([output.out.into_bytes(), output.err.into_bytes()]);
    };
    run(&cluster, &["certs", "init", "--out", dir, "--log", "trace"]);
    run(&cluster, &["certs", "issue", "agent", "x1", "--out", dir, "--log", "trace"]);
    run(&cluster, &["certs", "issue", "agent", "x1", "--out", dir, "--log", "trace"]);
    run(&cluster, &["certs", "inspect", dir]);
    run(&cluster, &["certs", "inspect", &format!("{dir}/x1"), "--format", "json"]);
    cluster.start("n1", &["--bootstrap", "--log", "trace", "--log-format", "json"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--log", "trace"]);
    cluster.wait_group(1, 1);
    let admin = cluster.client_certs("admin", Role::Admin);
    for args in [
        &["append", "x"][..],
        &["tail"],
        &["members"],
        &["status"],
        &["status", "--format", "json"],
        &["tail", "-o", "nonsense"],
    ] {
        let output = cluster.run_via_as("n2", &admin, &[args, &["--log", "trace"]].concat());
        outputs.extend([output.out.into_bytes(), output.err.into_bytes()]);
    }
    // The errors for a world-readable key and for a malformed key must not quote the file's contents.
    let bad_certs = cluster.path("spoilt");
    fs::create_dir(&bad_certs).unwrap();
    for name in ["ca.pem", "cert.pem", "key.pem"] {
        fs::copy(admin.join(name), bad_certs.join(name)).unwrap();
    }
    for mode in [0o644, 0o600] {
        fs::set_permissions(bad_certs.join("key.pem"), fs::Permissions::from_mode(mode)).unwrap();
        let output = cluster.run_via_as("n2", &bad_certs, &["status", "--log", "trace"]);
        outputs.extend([output.out.into_bytes(), output.err.into_bytes()]);
        let key = fs::read_to_string(admin.join("key.pem")).unwrap();
        fs::write(bad_certs.join("key.pem"), key.replace("-----END", "=-----END")).unwrap();
    }
    let mut secrets = secrets_in_pem("the authority's key", &pki.join("ca.key"));
    secrets.extend(secrets_in_pem("an issued key", &pki.join("x1/key.pem")));
    secrets.extend(secrets_in_pem("a client's key", &admin.join("key.pem")));
    for name in ["n1", "n2"] {
        secrets.extend(secrets_in_pem("an agent's key", &cluster.certs(name).join("key.pem")));
        secrets.extend(secrets_in_der("a node key", &fs::read(cluster.data(name).join("node.key")).unwrap()));
        let quic = fs::read(cluster.data(name).join("quic.key")).unwrap();
        secrets.extend(encodings("a QUIC key", &quic, 0..32));
    }
    let mut written = Vec::new();
    files_under(&cluster.path("run"), &mut written);
    assert!(written.len() >= 2, "two descriptors: {written:?}");
    cluster.kill("n2");
    cluster.stop("n1");
    files_under(&cluster.path("data"), &mut written);
    let is_key = |path: &PathBuf| ["node.key", "node.key.copy", "quic.key"].iter().any(|name| path.ends_with(name));
    let mut texts: Vec<(String, Vec<u8>)> = outputs.into_iter().map(|text| ("said".to_owned(), text)).collect();
    let others = written.iter().filter(|path| !is_key(path));
    // Log segment files are mostly zeros, with all written data at the start, so searching the first 1 MiB is enough.
    let start = |path: &PathBuf| {
        fs::read(path).map(|mut bytes| {
            bytes.truncate(1 << 20);
            bytes
        })
    };
    texts.extend(others.filter_map(|path| Some((path.display().to_string(), start(path).ok()?))));
    for name in ["n1", "n2"] {
        let log = cluster.log(name);
        assert!(log.contains("TRACE"), "the log of {name} is not at trace level");
        println!("{name} wrote {} bytes of log", log.len());
        // Keys are read at startup, so the first 4 MiB of the log are enough.
        texts.push((format!("the log of {name}"), log.into_bytes()[..].iter().copied().take(4 << 20).collect()));
    }
    println!("{} secrets looked for in {} texts", secrets.len(), texts.len());
    for (origin, text) in &texts {
        assert_eq!(find_secret(&secrets, text), None, "in {origin}");
    }
    // Check that the search finds each secret in surrounding text. Otherwise the test would prove nothing.
    for secret in &secrets {
        let text = [b"something before ", &secret.bytes[..], b" and after"].concat();
        assert!(find_secret(&secrets, &text).is_some(), "{}", secret.what);
    }
}

/// Even with umask 0, keys are created with mode 0600 and directories with 0700.
#[test]
fn key_files_are_private_regardless_of_umask() {
    let cluster = Cluster::new();
    let (pki, data, run) = (cluster.path("pki0"), cluster.path("data0"), cluster.path("run"));
    let quorate = tested::program();
    let script = format!(
        "umask 0; {quorate} certs init --out {pki} && {quorate} certs issue agent a1 --out {pki} && \
         exec {quorate} agent --bind 127.0.0.1:0 --bootstrap --certs {pki}/a1 --data {data}",
        pki = pki.display(),
        data = data.display()
    );
    let log = fs::File::create(cluster.path("log0")).unwrap();
    let mut child = Command::new("sh")
        .args(["-c", &script])
        .env("QUORATE_RUNTIME_DIR", &run)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    wait_until("the agent has bootstrapped its log", || {
        assert_eq!(child.try_wait().unwrap(), None, "{}", fs::read_to_string(cluster.path("log0")).unwrap());
        fs::read_to_string(cluster.path("log0")).unwrap().contains("bootstrapped log").then_some(())
    });
    let mut files = Vec::new();
    for dir in [&pki, &data, &run] {
        files_under(dir, &mut files);
    }
    child.kill().unwrap();
    child.wait().unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert!(files.len() > 8, "{files:?}");
    let public = ["ca.pem", "cert.pem"];
    for file in files.iter().filter(|file| file.exists()) {
        let is_public = public.iter().any(|name| file.ends_with(name));
        let others = if is_public { 0o022 } else { 0o077 };
        assert_eq!(mode(file) & others, 0, "{} has mode {:o}", file.display(), mode(file));
    }
    for dir in [&pki, &data, &data.join("log"), &run] {
        assert_eq!(mode(dir), 0o700, "{}", dir.display());
    }
}
