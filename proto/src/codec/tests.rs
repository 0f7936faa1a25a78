//! Checks the decoder against `rmp_serde`, which writes the data and which earlier releases read it with.

use std::collections::BTreeMap;
use std::{net::IpAddr, time::Duration};

use proptest::{prelude::*, test_runner::RngSeed};
use serde::{Deserialize, Serialize};

use super::{decode, encode};
use crate::model::SensitiveBytes;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

/// Covers every part of serde's data model that the decoder supports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Empty,
    Units((), Unit),
    Numbers(u8, u64, i8, i64, f32, f64),
    Text {
        text: String,
        letter: char,
        flag: Option<bool>,
    },
    Bytes(SensitiveBytes, Vec<u8>),
    Standard(IpAddr, Duration),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
}

fn values() -> impl Strategy<Value = Value> {
    // The shifts produce integers of every encoded width.
    let numbers = (any::<(u8, u64, i8, i64)>(), 0..64u32, -1e9..1e9f32, -1e99..1e99f64)
        .prop_map(|((a, b, c, d), shift, e, f)| Value::Numbers(a, b >> shift, c, d >> shift, e, f));
    let leaf = prop_oneof![
        Just(Value::Empty),
        Just(Value::Units((), Unit)),
        numbers,
        (".{0,100}", any::<char>(), any::<Option<bool>>()).prop_map(|(text, letter, flag)| Value::Text {
            text,
            letter,
            flag
        }),
        prop::collection::vec(any::<u8>(), 0..300).prop_map(|bytes| Value::Bytes(bytes.clone().into(), bytes)),
        any::<(IpAddr, Duration)>().prop_map(|(address, duration)| Value::Standard(address, duration)),
    ];
    leaf.prop_recursive(3, 40, 20, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..20).prop_map(Value::List),
            prop::collection::btree_map("[a-z]{0,4}", inner, 0..20)
                .prop_map(BTreeMap::from_iter)
                .prop_map(Value::Map),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn round_trips_and_refuses_truncated_input(value in values(), cut in any::<prop::sample::Index>()) {
        let bytes = encode(&value).unwrap();
        prop_assert_eq!(decode::<Value>(&bytes).unwrap(), value);
        prop_assert!(decode::<Value>(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn skips_unknown_fields(value in values()) {
        #[derive(Deserialize)]
        struct Old {
            known: Value,
        }
        let bytes = encode(&BTreeMap::from([("added", &value), ("known", &value)])).unwrap();
        prop_assert_eq!(decode::<Old>(&bytes).unwrap().known, value);
    }

    #[test]
    fn damaged_input_is_refused_or_read_as_rmp_serde_reads_it(
        value in values(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode(&value).unwrap();
        *at.get_mut(&mut bytes) = byte;
        if let Ok(ours) = decode::<Value>(&bytes) {
            let theirs: Value = rmp_serde::from_slice(&bytes).unwrap();
            // The bytes are compared because the damage may have produced a NaN.
            prop_assert_eq!(encode(&ours).unwrap(), encode(&theirs).unwrap());
        }
    }
}

#[test]
fn reads_32_bit_lengths() {
    let long = Value::List(vec![
        Value::Text {
            text: "x".repeat(70_000),
            letter: 'x',
            flag: None,
        },
        Value::Bytes(vec![1; 70_000].into(), vec![2; 70_000]),
        Value::Map((0..70_000).map(|key| (key.to_string(), Value::Empty)).collect()),
    ]);
    assert!(decode::<Value>(&encode(&long).unwrap()).unwrap() == long);
}

#[test]
fn refuses_deep_nesting() {
    let nested = (0..100).fold(Value::Empty, |inner, _| Value::List(vec![inner]));
    let error = decode::<Value>(&encode(&nested).unwrap()).unwrap_err();
    assert_eq!(
        std::error::Error::source(&error).unwrap().to_string(),
        "values are nested too deeply"
    );
}
