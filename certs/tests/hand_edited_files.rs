//! Tests for certificate files assembled by hand, with `cat` or an editor. Either all their contents are used, or the
//! error says what is wrong with the file.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_certs::{
    AgentName, Authority, CertsError, ClusterId, Date, Identity, Issued, Scope, Severity, Subject, Validity,
    chain_not_after, verify, warns_from,
};

const BYTE_ORDER_MARK: &str = "\u{feff}";

fn agent(cluster: ClusterId) -> Subject {
    Subject::agent(cluster, AgentName::new("n1").unwrap())
}

/// Creates a cluster id, a CA, and a second CA of the same cluster to replace the first.
fn two_authorities() -> (ClusterId, Authority, Authority) {
    let cluster = ClusterId::random().unwrap();
    (cluster, Authority::create(cluster).unwrap(), Authority::create(cluster).unwrap())
}

fn days(from: i64, until: i64) -> Validity {
    let now = Date::now();
    Validity { not_before: now.plus_days(from), not_after: now.plus_days(until) }
}

/// Splits PEM text into its certificate blocks.
fn blocks(pem: &str) -> Vec<String> {
    pem.split_inclusive("-----END CERTIFICATE-----\n").map(str::to_owned).collect()
}

/// During a CA rotation `ca.pem` holds two CAs, and both must be trusted.
#[test]
fn all_cas_in_bundle_are_loaded_regardless_of_formatting() {
    let (cluster, ours, other) = two_authorities();
    let issued = ours.issue(&agent(cluster), Validity::default()).unwrap();
    let (a, b) = (ours.ca_pem(), other.ca_pem());
    let indented = |pem: &str| pem.lines().map(|line| format!("    {line}\n")).collect::<String>();
    for (how, ca_pem) in [
        ("one below the other", format!("{a}{b}")),
        ("the other order", format!("{b}{a}")),
        ("no newline between them", format!("{}{b}", a.trim_end())),
        ("no newline between them, the other order", format!("{}{a}", b.trim_end())),
        ("a byte order mark", format!("{BYTE_ORDER_MARK}{a}{b}")),
        ("a byte order mark in each file", format!("{BYTE_ORDER_MARK}{a}{BYTE_ORDER_MARK}{b}")),
        ("Windows", format!("{BYTE_ORDER_MARK}{a}{b}").replace('\n', "\r\n")),
        ("old Macs", format!("{a}{b}").replace('\n', "\r")),
        ("text around them", format!("subject=old CA\n# valid until spring\n{a}\nthe new one:\n{b}\nthat is all")),
        ("pasted into YAML", indented(&format!("{a}{b}"))),
        ("blanks at the ends of lines", format!("{a}{b}").replace('\n', "  \n")),
        ("the label of old programs", format!("{a}{b}").replace("CERTIFICATE", "X509 CERTIFICATE")),
    ] {
        let identity =
            Identity::from_issued(&Issued { ca_pem, ..clone(&issued) }).unwrap_or_else(|e| panic!("{how}: {e}"));
        assert_eq!(identity.roots().len(), 2, "{how}");
    }
}

#[test]
fn identity_in_utf16_loads_like_a_clean_one() {
    let (cluster, ours, _) = two_authorities();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("n1");
    ours.issue(&agent(cluster), Validity::default()).unwrap().save(&dir).unwrap();
    let clean = Identity::load(&dir).unwrap();
    for file in ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.join(name)) {
        let text = format!("{BYTE_ORDER_MARK}{}", fs::read_to_string(&file).unwrap());
        fs::write(file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    }
    assert_eq!(Identity::load(&dir).unwrap().chain(), clean.chain());
}

/// A partly unreadable `ca.pem` is rejected with an error that names the file, so that the operator does not mistake a
/// missing CA for a network problem.
#[test]
fn damaged_ca_bundle_is_rejected_with_specific_error() {
    let (cluster, ours, other) = two_authorities();
    let issued = ours.issue(&agent(cluster), Validity::default()).unwrap();
    let (a, b) = (ours.ca_pem(), other.ca_pem());
    let dir = tempfile::tempdir().unwrap();
    issued.save(&dir.path().join("n1")).unwrap();
    let dir = dir.path().join("n1");
    for (what, bytes) in [
        ("damaged", format!("{a}{}", b.replace("-----END CERTIFICATE-----\n", "")).into_bytes()),
        ("damaged", format!("{}{b}", a.replace("-----END CERTIFICATE-----\n", "")).into_bytes()),
        ("damaged", format!("{a}{}", b.replace("-----BEGIN", "----BEGIN")).into_bytes()),
        ("damaged", format!("{a}{}", b.replace("-----BEGIN CERTIFICATE-----\n", "")).into_bytes()),
        ("damaged", format!("{a}{}", b.replace("-----", "\u{2014}")).into_bytes()),
        ("damaged", format!("{a}{}", &b[..b.len() / 2]).into_bytes()),
        ("damaged", format!("{a}{}", b.replace("M", "*")).into_bytes()),
        ("TRUSTED CERTIFICATE", format!("{a}{}", b.replace("CERTIFICATE", "TRUSTED CERTIFICATE")).into_bytes()),
        ("PKCS #7", b.replace("CERTIFICATE", "PKCS7").into_bytes()),
        ("DER", pem_to_der(a)),
        ("no PEM certificate", Vec::new()),
    ] {
        fs::write(dir.join("ca.pem"), bytes).unwrap();
        let error = Identity::load(&dir).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, CertsError::Malformed { .. }) && text.contains(what), "{what}: {text}");
        assert!(text.contains("ca.pem") && !text.contains('\n'), "{text}");
    }
}

/// A renewed CA has the same name and key as the old one. Their order in `ca.pem` must not matter.
#[test]
fn renewed_ca_is_used_regardless_of_order_in_bundle() {
    let cluster = ClusterId::random().unwrap();
    let pki = tempfile::tempdir().unwrap();
    let old = Authority::create_for(Scope::Cluster(cluster), days(-100, -1)).unwrap();
    old.save(pki.path()).unwrap();
    let new = Authority::load(pki.path()).unwrap().renew_authority(pki.path()).unwrap();
    let issued = old.issue(&agent(cluster), Validity::default()).unwrap();
    assert_matches!(Identity::from_issued(&issued), Err(CertsError::AuthorityExpired { .. }));
    let (old, new) = (old.ca_pem(), new.ca_pem());
    for (order, ca_pem) in
        [("new", new.to_owned()), ("new, old", format!("{new}{old}")), ("old, new", format!("{old}{new}"))]
    {
        let identity =
            Identity::from_issued(&Issued { ca_pem, ..clone(&issued) }).unwrap_or_else(|e| panic!("{order}: {e}"));
        assert!(identity.not_after() > Date::now().plus_days(360), "{order}");
        assert_eq!(identity.ends_soon(Date::now()), None, "{order}");
    }
}

/// If `cert.pem` holds both an old and a new certificate, the valid certificate and its key are used, regardless of
/// their order and of whether the old key is present. Only the valid certificate is presented, because peers would
/// close the connection when the old one expires.
#[test]
fn old_certificate_is_ignored_if_file_also_contains_valid_one() {
    let (cluster, ours, other) = two_authorities();
    let issue = |authority: &Authority, validity| authority.issue(&agent(cluster), validity).unwrap();
    let (new, old) = (issue(&ours, Validity::default()), issue(&ours, days(-20, -10)));
    let (expiring, other_ca) = (issue(&ours, days(-20, 3)), issue(&other, days(-20, 900)));
    let good = Identity::from_issued(&new).unwrap().fingerprint();
    for extra in [&old, &expiring, &other_ca] {
        for (certs, keys) in
            [([&new, extra], vec![&new]), ([extra, &new], vec![&new]), ([extra, &new], vec![&new, &new])]
        {
            let cert_pem = certs.map(|one| one.cert_pem.as_str()).concat();
            let key_pem = keys.iter().map(|one| one.key_pem.as_str()).collect();
            let identity = Identity::from_issued(&Issued { cert_pem, key_pem, ca_pem: new.ca_pem.clone() }).unwrap();
            assert_eq!(identity.fingerprint(), good);
            assert_eq!(identity.chain().len(), 1);
            assert!(identity.not_after() > Date::now().plus_days(360));
        }
    }
    // If the keys of both certificates are present, the certificate that expires last is used.
    for order in [[&expiring, &new], [&new, &expiring]] {
        let both = Issued {
            cert_pem: order.map(|one| one.cert_pem.as_str()).concat(),
            key_pem: [&expiring, &new].map(|one| one.key_pem.as_str()).concat(),
            ca_pem: new.ca_pem.clone(),
        };
        assert_eq!(Identity::from_issued(&both).unwrap().fingerprint(), good);
    }
    // Some other servers require the key to be stored in `cert.pem`. A key in that file is ignored.
    let bundle = Issued { cert_pem: format!("{}{}", new.key_pem, new.cert_pem), ..clone(&new) };
    assert_eq!(Identity::from_issued(&bundle).unwrap().fingerprint(), good);
    // On its own, the old certificate is reported as expired.
    assert_matches!(Identity::from_issued(&old), Err(CertsError::Expired { .. }));
}

/// A chain that is stored with the leaf last is reordered on load. When a peer computes the expiry of a received chain,
/// it ignores unrelated certificates in that chain.
#[test]
fn certificate_chain_is_reordered_and_pruned_on_load() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/zoo/animals");
    let read = |name: &str| fs::read_to_string(fixtures.join(name)).unwrap();
    let mut chain = blocks(&read("three-intermediates.cert.pem"));
    let (key_pem, ca_pem) = (read("good.key.pem"), read("three-intermediates.ca.pem"));
    let load = |chain: &[String]| {
        Identity::from_issued(&Issued { cert_pem: chain.concat(), key_pem: key_pem.clone(), ca_pem: ca_pem.clone() })
            .unwrap()
    };
    let ordered = load(&chain);
    assert_eq!(ordered.chain().len(), 4);
    chain.reverse();
    assert_eq!(load(&chain).chain(), ordered.chain());
    chain.push(read("expired.cert.pem"));
    let with_expired = load(&chain);
    assert_eq!(with_expired.chain(), ordered.chain(), "what does not lead to the authority is not shown");

    // Agents of earlier releases present every certificate in their `cert.pem`. An unrelated expired certificate among
    // them must not cause the connection to be closed.
    let expired = Identity::unchecked(&Issued {
        cert_pem: read("expired.cert.pem"),
        key_pem: key_pem.clone(),
        ca_pem: ca_pem.clone(),
    });
    let mut all = ordered.chain().to_vec();
    all.extend(expired.unwrap().chain().iter().cloned());
    let now = Date::now();
    assert!(chain_not_after(&all, now).unwrap() > now);
    assert_eq!(chain_not_after(&all, now), chain_not_after(ordered.chain(), now));
    assert_eq!(chain_not_after(&[], now), None);
}

/// The expiry warning considers the certificate and its issuing CA, but not other trusted CAs.
#[test]
fn expiry_warning_covers_certificate_and_issuing_ca() {
    let (cluster, _, other) = two_authorities();
    let now = Date::now();
    let short = Authority::create_for(Scope::Cluster(cluster), days(-900, 20)).unwrap();
    let issued = short.issue(&agent(cluster), Validity::default()).unwrap();
    let both = Issued { ca_pem: format!("{}{}", other.ca_pem(), short.ca_pem()), ..clone(&issued) };
    for issued in [&issued, &both] {
        let warning = Identity::from_issued(issued).unwrap().ends_soon(now).unwrap();
        assert!(warning.authority && warning.next().contains("certs renew --authority"), "{warning}");
        assert!(warning.to_string().contains("in 19 days") || warning.to_string().contains("in 20 days"), "{warning}");
    }
    let identity = |validity| Identity::from_issued(&other.issue(&agent(cluster), validity).unwrap()).unwrap();
    let year = identity(days(-300, 65));
    assert_eq!(year.ends_soon(now), None);
    let warning = year.ends_soon(warns_from(year.not_before(), year.not_after())).unwrap();
    assert!(!warning.authority && warning.next().contains("certs renew n1 --out"), "{warning}");
    // For short-lived certificates the warning period is shorter. There is no warning with 9 days left of a 10-day
    // lifetime, but there is one with 2 days left of a 12-day lifetime.
    assert_eq!(identity(days(-1, 9)).ends_soon(now), None);
    assert!(identity(days(-10, 2)).ends_soon(now).is_some());

    // `verify`, which the command line uses, reports a warning too.
    let dir = tempfile::tempdir().unwrap();
    issued.save(&dir.path().join("n1")).unwrap();
    let findings = verify(&dir.path().join("n1"));
    assert_eq!(findings[0].severity, Severity::Warning, "{findings:?}");
}

fn pki(validity: Validity) -> (tempfile::TempDir, PathBuf, Authority, ClusterId) {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("pki");
    let cluster = ClusterId::random().unwrap();
    let authority = Authority::create(cluster).unwrap();
    authority.save(&out).unwrap();
    authority.issue_to(&agent(cluster), validity, &out).unwrap();
    (dir, out, authority, cluster)
}

/// Renewal keeps the name, role and cluster, and replaces the key and the expiry. Other files in the directory are
/// kept.
#[test]
fn expired_identity_is_renewed_in_place() {
    let (_dir, out, authority, cluster) = pki(days(-20, -1));
    let dir = out.join("n1");
    assert_matches!(Identity::load(&dir), Err(CertsError::Expired { .. }));
    let old = fs::read_to_string(dir.join("key.pem")).unwrap();
    fs::write(dir.join("notes.txt"), "rack 4").unwrap();
    fs::create_dir(dir.join("more")).unwrap();

    assert_eq!(authority.renew("n1", Validity::default(), &out).unwrap(), dir);
    let identity = Identity::load(&dir).unwrap();
    assert_eq!(identity.subject(), &agent(cluster));
    assert_ne!(fs::read_to_string(dir.join("key.pem")).unwrap(), old);
    assert_eq!(fs::read_to_string(dir.join("notes.txt")).unwrap(), "rack 4");
    assert!(dir.join("more").is_dir());
    let names: Vec<_> = fs::read_dir(&out).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names.len(), 3, "nothing else is left: {names:?}");

    let error = authority.renew("n9", Validity::default(), &out).unwrap_err();
    assert!(matches!(error, CertsError::Unknown { .. }) && error.to_string().contains("there is n1"), "{error}");
    let other = Authority::create(ClusterId::random().unwrap()).unwrap();
    assert_matches!(other.renew("n1", Validity::default(), &out), Err(CertsError::OtherCluster { .. }));
    assert_eq!(Identity::load(&dir).unwrap().fingerprint(), identity.fingerprint(), "a refusal changes nothing");
}

/// During a CA rotation, the new CA may be listed only in an identity's `ca.pem`. Renewal must keep that entry, or
/// agents with certificates from the new CA would be rejected immediately.
#[test]
fn renewal_keeps_other_trusted_cas() {
    let (_dir, out, authority, cluster) = pki(Validity::default());
    let (next, expired) =
        (Authority::create(cluster).unwrap(), Authority::create_for(Scope::Cluster(cluster), days(-20, -1)).unwrap());
    let path = out.join("n1").join("ca.pem");
    fs::write(&path, format!("{}{}{}", expired.ca_pem(), authority.ca_pem(), next.ca_pem())).unwrap();
    let trusts = |authority: &Authority| {
        let issued = authority.issue(&agent(cluster), Validity::default()).unwrap();
        let ca_pem = fs::read_to_string(&path).unwrap();
        Identity::from_issued(&Issued { ca_pem, ..issued }).is_ok()
    };
    for renewal in ["none", "of the identity", "of the authority", "of the identity again"] {
        match renewal {
            "none" => {}
            "of the authority" => drop(Authority::load(&out).unwrap().renew_authority(&out).unwrap()),
            _ => drop(Authority::load(&out).unwrap().renew("n1", Validity::default(), &out).unwrap()),
        }
        assert!(trusts(&authority) && trusts(&next), "{renewal}");
    }
    assert_eq!(Identity::load(&out.join("n1")).unwrap().roots().len(), 2, "what has ended is gone");
    // A key that other users can read is rejected. The renewed key must not inherit that mode.
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(out.join("n1/key.pem"), fs::Permissions::from_mode(0o644)).unwrap();
        assert_matches!(
            Identity::load(&out.join("n1")),
            Err(CertsError::Loose { .. } | CertsError::LooseToOthers { .. })
        );
        authority.renew("n1", Validity::default(), &out).unwrap();
        Identity::load(&out.join("n1")).unwrap();
    }
}

/// Issued certificates stay valid after a CA renewal, and the `ca.pem` of each identity is updated.
#[test]
fn issued_certificates_stay_valid_after_ca_renewal() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = ClusterId::random().unwrap();
    let out = dir.path();
    Authority::create_for(Scope::Cluster(cluster), days(-900, 3)).unwrap().save(out).unwrap();
    let authority = Authority::load(out).unwrap();
    let at = authority.issue_to(&agent(cluster), Validity::default(), out).unwrap();
    let severities = || verify(out).iter().map(|finding| finding.severity).collect::<Vec<_>>();
    assert_eq!(severities(), [Severity::Warning, Severity::Warning]);
    let before = Identity::load(&at).unwrap();

    authority.renew_authority(out).unwrap();
    let after = Identity::load(&at).unwrap();
    assert_eq!(after.fingerprint(), before.fingerprint());
    assert!(after.not_after() > before.not_after());
    assert_eq!(severities(), [Severity::Good, Severity::Good]);
    let renewed = Authority::load(out).unwrap();
    assert!(renewed.validity().not_after > Date::now().plus_days(3_640));
    Identity::from_issued(&renewed.issue(&agent(cluster), Validity::default()).unwrap()).unwrap();
}

/// The CA's own `ca.pem` may list other CAs. Loading selects the certificate that matches the CA's key, and issued
/// identities trust all CAs in the file.
#[test]
fn ca_load_selects_own_certificate_from_bundle() {
    let (_dir, out, authority, cluster) = pki(Validity::default());
    let other = Authority::create(cluster).unwrap();
    fs::write(out.join("ca.pem"), format!("{BYTE_ORDER_MARK}{}{}", other.ca_pem().trim_end(), authority.ca_pem()))
        .unwrap();
    let loaded = Authority::load(&out).unwrap();
    let issued = loaded.issue(&agent(cluster), Validity::default()).unwrap();
    assert_eq!(Identity::from_issued(&issued).unwrap().roots().len(), 2);
    assert!(!issued.ca_pem.contains("KEY"));
    fs::write(out.join("ca.pem"), other.ca_pem()).unwrap();
    assert_matches!(Authority::load(&out), Err(CertsError::KeyMismatch { .. }));
}

/// Loading while the files are being replaced always returns one consistent identity.
#[test]
fn identity_load_succeeds_during_concurrent_renewal() {
    let (_dir, out, authority, _) = pki(Validity::default());
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..20 {
                authority.renew("n1", Validity::default(), &out).unwrap();
            }
            done.store(true, std::sync::atomic::Ordering::Release);
        });
        let mut seen = std::collections::BTreeSet::new();
        while !done.load(std::sync::atomic::Ordering::Acquire) {
            seen.insert(Identity::load(&out.join("n1")).unwrap().fingerprint());
        }
        assert!(!seen.is_empty());
    });
}

/// Kubernetes and Debian share a key with a service by making it root-owned and readable by the service's group.
#[cfg(unix)]
#[test]
fn root_owned_key_may_be_group_readable() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
    let (_dir, out, authority, _) = pki(Validity::default());
    let key = out.join("n1").join("key.pem");
    let mode = |mode| fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
    if chown(&key, Some(0), Some(12_345)).is_err() {
        // The rest of the test requires root. Without root, only check that a group-readable key owned by a normal user
        // is rejected.
        mode(0o640);
        assert_matches!(Identity::load(&out.join("n1")), Err(CertsError::Loose { .. }));
        return crate::skip::skip("root");
    }
    for good in [0o440, 0o640, 0o400] {
        mode(good);
        Identity::load(&out.join("n1")).unwrap();
    }
    for loose in [0o644, 0o660, 0o604] {
        mode(loose);
        let error = Identity::load(&out.join("n1")).unwrap_err();
        assert!(error.to_string().contains("chmod 640"), "{error}");
    }
    // Renewal preserves the owner, group and mode.
    mode(0o440);
    authority.renew("n1", Validity::default(), &out).unwrap();
    let seen = fs::metadata(&key).unwrap();
    assert_eq!((seen.uid(), seen.gid(), seen.mode() & 0o777), (0, 12_345, 0o440));
    // A key owned by a non-root user must not be group-readable.
    chown(&key, Some(12_345), Some(12_345)).unwrap();
    assert_matches!(Identity::load(&out.join("n1")), Err(CertsError::Loose { .. }));
}

fn clone(issued: &Issued) -> Issued {
    let Issued { cert_pem, key_pem, ca_pem } = issued;
    Issued { cert_pem: cert_pem.clone(), key_pem: key_pem.clone(), ca_pem: ca_pem.clone() }
}

fn pem_to_der(pem: &str) -> Vec<u8> {
    use rustls_pki_types::pem::PemObject;
    rustls_pki_types::CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec()
}
