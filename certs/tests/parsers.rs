//! Tests and fuzzes the decoders of tokens, principals, signing requests and proofs.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use quorate_certs::{
    AgentName, ApiToken, Authority, ClusterId, Identity, JoinToken, KeyHash, Principal, PrincipalError, PrivateKey,
    PublicKey, Role, Subject, Tls, TokenError, Validity,
};

const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

fn join_token() -> JoinToken {
    JoinToken::generate(KeyHash::from_bytes([9; 32])).unwrap()
}

#[test]
fn tokens_round_trip_with_surrounding_whitespace() {
    let (join, api) = (join_token(), ApiToken::generate().unwrap());
    for (before, after) in [("", ""), ("", "\n"), ("", "\r\n"), (" \t", "\u{a0}\n\n")] {
        let parsed: JoinToken = format!("{before}{}{after}", join.reveal()).parse().unwrap();
        assert_eq!((parsed.key_hash(), parsed.authority()), (join.key_hash(), join.authority()));
        assert!(format!("{before}{}{after}", api.reveal()).parse::<ApiToken>().unwrap().matches(&api.hash()));
    }
    assert!(!ApiToken::generate().unwrap().matches(&api.hash()));
    assert!(
        !format!("{join:?}").contains(&join.reveal()[4..20]) && !format!("{api:?}").contains(&api.reveal()[21..37])
    );
}

#[test]
fn mistyped_truncated_and_confused_tokens_are_rejected() {
    let (join, api) = (join_token().reveal(), ApiToken::generate().unwrap().reveal());
    let mistyped = |text: &str, at: usize| {
        format!("{}{}{}", &text[..at], if &text[at..=at] == "0" { "1" } else { "0" }, &text[at + 1..])
    };
    for at in 4..join.len() {
        assert_eq!(mistyped(&join, at).parse::<JoinToken>().unwrap_err(), TokenError::Damaged);
        assert_eq!(join[..at].parse::<JoinToken>().unwrap_err(), TokenError::Length { found: at, expected: 140 });
    }
    for at in 4..api.len() {
        assert_eq!(mistyped(&api, at).parse::<ApiToken>().unwrap_err(), TokenError::Damaged);
    }
    assert_eq!(api.parse::<JoinToken>().unwrap_err(), TokenError::NotForJoining);
    assert_eq!(join.parse::<ApiToken>().unwrap_err(), TokenError::NotForApi);
    assert_eq!(" \n".parse::<JoinToken>().unwrap_err(), TokenError::Empty);
    assert_eq!(join[1..].parse::<JoinToken>().unwrap_err(), TokenError::Prefix { expected: "qj1_" });
}

#[test]
fn team_uri_has_one_form_and_is_no_subject() {
    let member = Principal::client(CLUSTER, Role::Append, "shop/web").unwrap();
    assert_eq!(member.uri(), format!("spiffe://{}/team/shop/append/web", CLUSTER.zone()));
    assert_eq!(Principal::from_uri(&member.uri()).as_ref(), Ok(&member));
    assert_eq!(member.to_string(), "client shop/web (append)");
    assert!(Subject::from_uri(&member.uri()).is_err());
    for path in ["shop/admin/web", "quorate/read/web", "shop/read", "shop/read/a/b", "/read/web", "Shop/read/web"] {
        assert!(Principal::from_uri(&format!("spiffe://{}/team/{path}", CLUSTER.zone())).is_err(), "{path}");
    }
    assert_eq!(Principal::client(CLUSTER, Role::Admin, "shop/web"), Err(PrincipalError::TeamRole));
    assert_eq!(Principal::client(CLUSTER, Role::Read, "quorate/web"), Err(PrincipalError::ReservedTeam));
    assert!(Principal::client(CLUSTER, Role::Read, "a/b/c").is_err());
}

/// Runs `check` on arbitrary bytes, and on `valid` with a few bytes replaced, for `QUORATE_FUZZ_SECONDS` or a fifth of
/// a second.
fn fuzz(valid: &[u8], check: impl Fn(&[u8])) {
    let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    let check = AssertUnwindSafe(check);
    let time = seconds.map_or(Duration::from_millis(200), Duration::from_secs);
    bolero::check!().with_test_time(time).for_each(|bytes: &[u8]| {
        let check = &check;
        check(bytes);
        let mut changed = valid.to_vec();
        for edit in bytes.as_chunks::<3>().0.iter().take(1 + bytes.len() % 3) {
            changed[usize::from(u16::from_be_bytes([edit[0], edit[1]])) % valid.len()] = edit[2];
        }
        check(&changed);
    });
}

#[test]
fn fuzzed_token_is_rejected_or_canonical() {
    for valid in [join_token().reveal(), ApiToken::generate().unwrap().reveal()] {
        fuzz(valid.as_bytes(), |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let join = text.parse::<JoinToken>().map(|token| token.reveal());
            let parsed = join.or_else(|_| text.parse::<ApiToken>().map(|token| token.reveal()));
            assert!(parsed.ok().is_none_or(|revealed| revealed == valid));
        });
    }
}

#[test]
fn fuzzed_principal_is_rejected_or_canonical() {
    let member = Principal::client(CLUSTER, Role::Read, "shop/web").unwrap();
    fuzz(member.uri().as_bytes(), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        assert!(Principal::from_uri(&text).ok().is_none_or(|principal| principal.uri() == text));
    });
    let issued = Authority::create(CLUSTER).unwrap().issue_for(&member, Validity::default()).unwrap();
    fuzz(&Identity::from_issued(&issued).unwrap().chain()[0], |bytes| {
        let _ = (Principal::from_der(bytes), KeyHash::of_certificate(bytes));
    });
}

#[test]
fn fuzzed_signing_request_never_yields_another_key() {
    let key = PrivateKey::generate().unwrap();
    fuzz(&key.csr().unwrap(), |bytes| assert!(PublicKey::from_csr(bytes).ok().is_none_or(|it| it == *key.public())));
}

#[test]
fn fuzzed_proof_never_yields_another_peer() {
    let agent = Subject::agent(CLUSTER, AgentName::new("n1").unwrap());
    let issued = Authority::create(CLUSTER).unwrap().issue(&agent, Validity::default()).unwrap();
    let identity = Identity::from_issued(&issued).unwrap();
    let tls = Tls::new(&identity).unwrap();
    fuzz(&tls.prove(b"challenge").unwrap(), |bytes| {
        let peer = tls.verify_proof(bytes, b"challenge").ok();
        assert!(peer.is_none_or(|it| it.key_hash() == identity.key_hash() && it.principal() == identity.principal()));
    });
}
