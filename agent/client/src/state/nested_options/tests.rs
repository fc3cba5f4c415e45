//! Tests that every shape of state survives its encoding, and that the encoding is plain MessagePack where possible.

use super::*;
use proptest::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

type Nested = Option<Option<Option<u8>>>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Nested);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(Nested, f32);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Plain {
    Unit,
    Newtype(Nested),
    Tuple(Nested, char),
    Struct { field: Nested },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Host { address: IpAddr, field: Nested, plain: Plain },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Text(String),
    Fields { field: Nested },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct State {
    newtype: Option<Newtype>,
    others: (Unit, Pair, i128, u128, serde_bytes::ByteBuf, Value),
    plain: Vec<Plain>,
    tagged: Tagged,
    untagged: Vec<Untagged>,
    keys: BTreeMap<Nested, u64>,
    #[serde(flatten)]
    flattened: BTreeMap<String, Nested>,
}

fn state(field: Nested) -> State {
    let extension = vec![0xd4, EXTENSION, 1].into();
    State {
        newtype: field.map(|_| Newtype(field)),
        others: (
            Unit,
            Pair(field, 0.1),
            i128::MIN,
            u128::MAX,
            extension,
            json!({ "a": [null, -1.5, "x".repeat(70_000)] }),
        ),
        plain: vec![Plain::Unit, Plain::Newtype(field), Plain::Tuple(field, 'ü'), Plain::Struct { field }],
        tagged: Tagged::Host { address: [192, 0, 2, 1].into(), field, plain: Plain::Newtype(field) },
        untagged: vec![Untagged::Text(String::new()), Untagged::Fields { field }],
        keys: [(field, u64::MAX)].into(),
        flattened: (0..20).map(|key| (key.to_string(), field)).collect(),
    }
}

#[test]
fn nested_none_survives_in_every_shape() {
    for field in [Some(None), Some(Some(None))] {
        let bytes = encode(&state(field)).unwrap();
        assert!(bytes.starts_with(PREFIX));
        assert_eq!(decode::<State>(&bytes).unwrap(), state(field));
    }
    let nulls = (Some(()), Some(Value::Null), None::<Value>);
    assert_eq!(decode::<(Option<()>, Option<Value>, Option<Value>)>(&encode(&nulls).unwrap()).unwrap(), nulls);
}

#[test]
fn state_without_a_nested_none_is_plain_messagepack() {
    for field in [None, Some(Some(Some(7)))] {
        let mut plain = Vec::new();
        encoding::encode(&mut plain, &state(field)).unwrap();
        assert_eq!(encode(&state(field)).unwrap(), plain);
        assert_eq!(decode::<State>(&[PREFIX, &plain].concat()).unwrap(), state(field));
    }
}

#[test]
fn added_and_removed_fields_are_handled_as_in_plain_messagepack() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Later {
        newtype: Option<Newtype>,
        added: Option<u8>,
    }
    let later: Later = decode(&encode(&state(Some(None))).unwrap()).unwrap();
    assert_eq!(later, Later { newtype: Some(Newtype(Some(None))), added: None });
    assert!(decode::<(Nested,)>(&encode(&(Some(None::<u8>), 1)).unwrap()).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
        let _ = decode::<Value>(&[PREFIX, &bytes].concat());
        let _ = crate::state::msgpack::for_each_scalar(&bytes, drop);
    }
}
