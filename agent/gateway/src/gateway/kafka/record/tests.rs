//! Tests of the conversion of records.

use super::*;
use proptest::prelude::*;

fn owned(record: KafkaRecord<Cow<'_, [u8]>>) -> KafkaRecord<Bytes> {
    let own = |bytes: Cow<'_, [u8]>| Bytes::from(bytes.into_owned());
    let headers = record.headers.into_iter().map(|(name, value)| (own(name), value.map(own))).collect();
    KafkaRecord { key: record.key.map(own), value: record.value.map(own), headers }
}

fn field() -> impl Strategy<Value = Option<Bytes>> {
    let text = ".{0,3}".prop_map(String::into_bytes);
    prop::option::of(prop_oneof![text, prop::collection::vec(any::<u8>(), 0..4)].prop_map(Bytes::from))
}

proptest! {
    #[test]
    fn produced_record_is_valid_and_returns_unchanged(
        key in field(),
        value in field(),
        headers in prop::collection::vec(("[ab]".prop_map(Bytes::from), field()), 0..4),
        accepts_keys: bool,
    ) {
        let (produced, mut native) = (KafkaRecord { key, value, headers }, Record::of("left over"));
        fill(&mut native, produced.clone(), accepts_keys).unwrap();
        native.check(usize::MAX).unwrap();
        prop_assert!(accepts_keys || native.key.is_empty());
        prop_assert_eq!(&owned(to_kafka(&native)), &produced);

        let mut copy = produced;
        copy.headers.push(("added".into(), Some("later".into())));
        native.headers.push(("added".into(), "later".into()));
        prop_assert_eq!(owned(to_kafka(&native)), copy);
    }
}

#[test]
fn malformed_reserved_headers_are_returned_as_they_are() {
    let cases: [(&str, &[(&str, &str)]); 7] = [
        ("", &[(KEY, "a"), (KEY, "b")]),
        ("", &[(KEY, "a"), (KEY_BASE64, "YQ==")]),
        ("native", &[(KEY, "a")]),
        ("", &[(KEY_BASE64, "not base64")]),
        ("", &[(NULL_VALUE, "")]),
        ("", &[("a", "text"), (HEADER_KINDS, "tt")]),
        ("", &[("a", "text"), (HEADER_KINDS, "n")]),
    ];
    for (key, headers) in cases {
        let pairs = headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let native = Record { key: key.into(), headers: pairs, ..Record::of("value") };
        let headers = headers.iter().map(|(name, value)| (borrow(name), Some(borrow(value)))).collect();
        let key = (!key.is_empty()).then(|| borrow(key));
        assert_eq!(to_kafka(&native), KafkaRecord { key, value: Some(borrow("value")), headers });
    }
}
