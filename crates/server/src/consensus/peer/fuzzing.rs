//! Fuzz targets for the decoders of the peer protocol.
#![expect(clippy::panic, reason = "a fuzz target reports a failure by panicking")]

use std::fmt::Debug;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::append::{Append, AppendReply};
use super::frame::{FRAME_BYTES_MAX, untag};
use super::handshake::{HELLO_BYTES_MAX, HELLO_REPLY_BYTES_MAX};
use super::messages::{Call, Hello, HelloReply, Reply};
use crate::codec;
use crate::table::Batch;
use crate::types::BATCH_BYTES_MAX;

/// Fuzzes the decoding of frames that follow the handshake, and of the batches in them.
pub fn frames(bytes: &[u8]) {
    let Ok((_, message)) = untag(Bytes::copy_from_slice(bytes)) else {
        return;
    };
    check_round_trip::<Call, FRAME_BYTES_MAX>(&message);
    check_round_trip::<Reply, FRAME_BYTES_MAX>(&message);
    check_round_trip::<Append, FRAME_BYTES_MAX>(&message);
    check_round_trip::<AppendReply, FRAME_BYTES_MAX>(&message);
    check_round_trip::<Batch, BATCH_BYTES_MAX>(&message);
}

/// Fuzzes the decoding of handshake messages, which follow the magic bytes and the version.
pub fn handshakes(bytes: &[u8]) {
    check_round_trip::<Hello, HELLO_BYTES_MAX>(bytes);
    check_round_trip::<HelloReply, HELLO_REPLY_BYTES_MAX>(bytes);
}

/// Checks that a decoded message survives an encode and decode round trip.
fn check_round_trip<T, const LIMIT: usize>(bytes: &[u8])
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let Ok(message) = codec::decode::<T, LIMIT>(bytes) else {
        return;
    };
    let written = codec::encode(&message);
    // A decoded message must not be larger than its input.
    assert!(written.len() <= bytes.len(), "{message:?}");
    match codec::decode::<T, LIMIT>(&written) {
        Ok(again) => assert_eq!(again, message),
        Err(error) => panic!("{error}: {message:?}"),
    }
}
