//! Tests of the rules for DNS names.

use super::*;

#[test]
fn names_are_normalized_or_refused_with_their_reason() {
    for name in ["quorate", "app_quorate_1", "1st.example", "*.quorate.default.svc", "my-quorate.internal"] {
        assert_eq!(dns_name(&format!("{}.", name.to_uppercase())).as_deref(), Ok(name));
    }
    let (long_label, long_name) = ("x".repeat(64), "x.".repeat(127) + "x");
    for (reason, texts) in [
        ("IP address", &["10.0.0.1", "::1", "[::1]", "7381"][..]),
        ("only the host name", &["n1:9092", "10.0.0.1:9092", "https://n1", "n1/v1"]),
        ("wildcard", &["*", "*.internal", "n*.a.b", "a.*.b.c", "*.*.a.b", "*.a_b.c"]),
        ("ASCII", &["a,b", "a b", "bücher.example", "a\0"]),
        ("labels of", &["", ".", ".a", "a..", "-a", "a-.b", &long_label, &long_name]),
        ("reserved", &["quorate.internal", "*.x.quorate.internal", "agent.x.Quorate.Internal."]),
    ] {
        for text in texts {
            assert!(dns_name(text).is_err_and(|why| why.contains(reason)), "{text}: {:?}", dns_name(text));
        }
    }
}

#[test]
fn full_list_accepts_only_changes_that_do_not_grow_it() {
    let full: BTreeSet<_> = (0..NAMES_MAX).map(|number| format!("n{number}")).collect();
    let apply = |add: &str, remove: &str| {
        DnsNameChange { add: vec![add.into()], remove: vec![remove.into()] }.applied_to(&full)
    };
    assert_eq!(apply("N0", "absent").as_ref(), Ok(&full));
    assert!(apply("new", "N0.").is_ok_and(|names| names.contains("new") && !names.contains("n0")));
    assert!(apply("new", "absent").unwrap_err().contains("at most"));
    assert!(apply("n0", "N0").unwrap_err().contains("both"));
}
