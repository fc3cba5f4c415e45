//! Compares the decoder with `rmp_serde`, on valid messages and on their mutations.

use crate::codec::{decode, encode, encode_named};
use proptest::prelude::*;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Debug, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Serialize, Deserialize)]
struct Newtype(u16);

#[derive(Debug, Serialize, Deserialize)]
struct Fields {
    number: u8,
    #[serde(default)]
    optional: Option<Newtype>,
}

/// Has every shape of serde's data model.
#[derive(Debug, Serialize, Deserialize)]
enum Shape {
    Empty,
    Unit(Unit, ()),
    Integers(u64, i64, i8),
    Wide(u128, i128),
    Floats(f32, f64),
    Text(String, char, bool),
    Binary(ByteBuf),
    Array([u8; 2], Vec<u8>),
    Struct(Fields),
    Map(BTreeMap<String, u32>),
    Standard(SocketAddr, Duration),
    Nested {
        shapes: Vec<Shape>,
    },
    #[serde(other)]
    Other,
}

/// Returns encodings of all shapes, with and without the names of fields.
fn messages() -> Vec<Vec<u8>> {
    let shapes = [
        Shape::Empty,
        Shape::Unit(Unit, ()),
        Shape::Integers(u64::MAX, i64::MIN, -100),
        Shape::Integers(70_000, -70_000, -1),
        Shape::Integers(300, -300, 1),
        Shape::Wide(u128::MAX, -2),
        Shape::Floats(1.5, -0.1),
        Shape::Text("ä".repeat(20), 'x', true),
        Shape::Binary(ByteBuf::from([0xc0, 0xff])),
        Shape::Array([1, 200], vec![7; 17]),
        Shape::Struct(Fields { number: 1, optional: Some(Newtype(500)) }),
        Shape::Struct(Fields { number: 1, optional: None }),
        Shape::Map([("a".into(), 1), ("b".into(), 2)].into()),
        Shape::Standard(([127, 0, 0, 1], 80).into(), Duration::from_millis(1500)),
        Shape::Nested { shapes: vec![Shape::Empty, Shape::Nested { shapes: Vec::new() }] },
    ];
    shapes.iter().flat_map(|shape| [encode(shape), encode_named(shape)]).collect()
}

/// Asserts that both decoders refuse `bytes` or return the same value. Returns whether they accept it.
fn assert_same<T: DeserializeOwned + Debug>(bytes: &[u8]) -> bool {
    let mut rest = bytes;
    #[expect(clippy::disallowed_methods, reason = "this is how released versions decode")]
    let mut released = rmp_serde::Deserializer::new(&mut rest);
    released.set_max_depth(24);
    let expected = T::deserialize(&mut released).ok().filter(|_| rest.is_empty());
    assert_eq!(format!("{:?}", decode::<T>(bytes, "").ok()), format!("{expected:?}"), "{bytes:02x?}");
    expected.is_some()
}

#[test]
fn every_change_of_one_byte_and_every_prefix_is_decoded_as_by_rmp_serde() {
    for message in messages() {
        assert!(assert_same::<Shape>(&message), "{message:02x?}");
        for at in 0..message.len() {
            assert!(!assert_same::<Shape>(&message[..at]));
            for byte in 0..=u8::MAX {
                let mut changed = message.clone();
                changed[at] = byte;
                assert_same::<Shape>(&changed);
                assert_same::<IgnoredAny>(&changed);
            }
        }
    }
}

#[test]
fn nesting_is_limited_to_23_levels() {
    for innermost in [&b"\x00"[..], b"\xd4\x01\x02", b"\xc4\x01\x02"] {
        for level in [&b"\x91"[..], b"\x81\x00"] {
            let accepts = |depth| assert_same::<IgnoredAny>(&[&level.repeat(depth), innermost].concat());
            assert_eq!([22, 23, 24, 100_000].map(accepts), [true, innermost[0] != 0xd4, false, false]);
        }
    }
}

/// Generates a MessagePack value, often with a wider header than it needs.
fn value() -> impl Strategy<Value = Vec<u8>> {
    fn header(markers: &'static [(u8, usize)], choice: usize, len: usize) -> Vec<u8> {
        match markers[choice % markers.len()] {
            (marker, 0) => vec![marker + len as u8],
            (marker, width) => [&[marker], &(len as u64).to_be_bytes()[8 - width..]].concat(),
        }
    }
    const NUMBERS: &[(u8, usize)] = &[(0, 0), (0xe0, 0), (0xcc, 1), (0xcf, 8), (0xd0, 1), (0xd2, 4), (0xca, 4)];
    const STRINGS: &[(u8, usize)] = &[(0xa0, 0), (0xd9, 1), (0xda, 2), (0xdb, 4), (0xc4, 1), (0xc5, 2), (0xc6, 4)];
    const EXTENSIONS: &[(u8, usize)] = &[(0xc7, 1), (0xc8, 2), (0xc9, 4)];
    const ARRAYS: &[(u8, usize)] = &[(0x90, 0), (0xdc, 2), (0xdd, 4)];
    const MAPS: &[(u8, usize)] = &[(0x80, 0), (0xde, 2), (0xdf, 4)];
    let strings = [&b""[..], b"x", b"\xc0\x01", b"\xff\x01\x02", b"number", b"optional", b"Empty", b"0123456789abcdef"];
    let string = prop::sample::select(strings.to_vec());
    let scalar = prop_oneof![
        prop::sample::select(vec![vec![0xc0], vec![0xc2]]),
        (any::<usize>(), 0..14_usize).prop_map(|(choice, number)| header(NUMBERS, choice, number)),
        (any::<usize>(), string).prop_map(|(choice, it)| [&header(STRINGS, choice, it.len()), it].concat()),
        any::<usize>().prop_map(|choice| [header(EXTENSIONS, choice, 2), vec![1, 2, 3]].concat()),
    ];
    scalar.prop_recursive(3, 12, 4, |inner| {
        (any::<usize>(), any::<bool>(), prop::collection::vec(inner, 0..5)).prop_map(|(choice, is_map, items)| {
            let (markers, len) =
                if is_map && items.len() % 2 == 0 { (MAPS, items.len() / 2) } else { (ARRAYS, items.len()) };
            [header(markers, choice, len), items.concat()].concat()
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    fn values_that_other_encoders_write_are_decoded_as_by_rmp_serde(value in value()) {
        assert_same::<IgnoredAny>(&value);
        assert_same::<Shape>(&value);
        assert_same::<u128>(&value);
        for variant in 0..13 {
            assert_same::<Shape>(&[&[0x81, variant], &value[..]].concat());
        }
    }
}
