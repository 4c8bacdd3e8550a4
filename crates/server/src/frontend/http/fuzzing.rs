//! The fuzz target for request bodies.
#![expect(clippy::panic, reason = "a fuzz target reports a failure by panicking")]

use std::fmt::Debug;

use highwater_common::wire::{
    AdmitBody, AdvanceBody, AlterBody, CreateBody, ImportBody, LeaseBody, LeasePartBody,
    ReplaceBody, TransferBody,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::json::{List, Object, parse};

/// Parses `bytes` as several request body types and checks that accepted bodies round-trip.
pub fn bodies(bytes: &[u8]) {
    assert_round_trip::<CreateBody>(bytes);
    assert_round_trip::<AlterBody>(bytes);
    assert_round_trip::<LeaseBody>(bytes);
    assert_round_trip::<AdvanceBody>(bytes);
    assert_round_trip::<TransferBody>(bytes);
    assert_round_trip::<AdmitBody>(bytes);
    assert_round_trip::<ReplaceBody>(bytes);
    assert_list_round_trip::<LeasePartBody>(bytes);
    assert_list_round_trip::<ImportBody>(bytes);
}

/// Checks that an object that parses is unchanged by serializing and parsing it again.
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    let Ok(Object(body)) = parse::<Object<T>>(bytes) else {
        return;
    };
    let written = serde_json::to_vec(&body).unwrap_or_default();
    match parse::<Object<T>>(&written) {
        Ok(Object(again)) => assert_eq!(again, body),
        Err(error) => panic!("{error:?}: {body:?}"),
    }
}

/// Checks that each element of a list that parses round-trips.
fn assert_list_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    let Ok(List(bodies)) = parse::<List<Object<T>>>(bytes) else {
        return;
    };
    for Object(body) in bodies {
        let written = serde_json::to_vec(&body).unwrap_or_default();
        assert_round_trip::<T>(&written);
    }
}
