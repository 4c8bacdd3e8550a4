//! The fuzz target for Redis requests.

use super::command::Command;
use super::reply::{Reply, Version};
use super::request::{NoRequest, Request};
use super::script_shape::Shape;
use crate::frontend::session::COMMAND_BYTES_MAX;

/// Parses `bytes` as a script, and as a stream of Redis commands.
///
/// # Panics
/// Panics if a request depends on how the input is split or does not round-trip, or if an error
/// reply is not exactly one line.
pub fn redis(mut bytes: &[u8]) {
    let _shape = Shape::of(bytes);
    loop {
        let request = match Request::parse(bytes) {
            Ok(request) => request,
            Err(NoRequest::Incomplete(needed)) => {
                assert!(bytes.len() < needed && needed <= COMMAND_BYTES_MAX);
                return;
            }
            Err(NoRequest::TooLarge | NoRequest::Malformed(_)) => return,
        };
        assert!((1..=COMMAND_BYTES_MAX).contains(&request.bytes));
        let (whole, rest) = bytes.split_at(request.bytes);
        assert_eq!(Request::parse(whole).as_ref(), Ok(&request));
        for length in [whole.len() / 3, whole.len() / 2, whole.len() - 1] {
            assert_incomplete(whole, length);
        }
        assert_round_trip(&request);
        if let Some(Err(error)) = Command::parse(&request) {
            let line = error.encode();
            let controls = line.iter().copied().filter(u8::is_ascii_control);
            assert!(controls.eq(*b"\r\n") && line.ends_with(b"\r\n"));
        }
        bytes = rest;
    }
}

/// Asserts that the first `length` bytes of a request make the parser wait, but not for too much.
fn assert_incomplete(whole: &[u8], length: usize) {
    let parsed = Request::parse(whole.split_at(length).0);
    let possible = length + 1..=whole.len();
    assert!(matches!(parsed, Err(NoRequest::Incomplete(needed)) if possible.contains(&needed)));
}

fn assert_round_trip(request: &Request<'_>) {
    let Some(name) = request.name() else {
        return;
    };
    let Some(arguments) = request.arguments() else {
        return;
    };
    let encoded = encode(&[&[name], arguments].concat());
    // An inline command grows when it is encoded as an array.
    if encoded.len() <= COMMAND_BYTES_MAX {
        let again = Request::parse(&encoded);
        let words = again.as_ref().map(|it| (it.name(), it.arguments()));
        assert_eq!(words, Ok((Some(name), Some(arguments))));
    }
}

fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let words = words.iter().map(|word| Reply::Bulk(word.as_ref().to_vec()));
    let mut encoded = Vec::new();
    let result = Reply::Array(words.collect()).encode(Version::Resp2, &mut encoded);
    assert!(result.is_ok());
    encoded
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::request::WORDS_MAX;
    use super::*;

    const FRAGMENTS: &str = "*|$|\r\n|\n| |\"|'|\\|0|1|2|3|-1|9223372036854775807|*2\r\n|$1\r\na\r\n|\
        incr |incrby |set |nx |hello |auth |expire |sentinel |master |subscribe |client |a |eval |script |ex ";

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..300)) {
            redis(&bytes);
        }

        #[test]
        fn arbitrary_protocol_fragments_do_not_panic(
            fragments in vec(select(FRAGMENTS.split('|').collect::<Vec<_>>()), 0..40),
        ) {
            redis(fragments.concat().as_bytes());
        }

        #[test]
        fn request_round_trips_and_is_incomplete_at_every_split(
            words in vec(vec(any::<u8>(), 0..12), 1..=WORDS_MAX),
        ) {
            let encoded = encode(&words);

            let request = Request::parse(&encoded).unwrap();

            prop_assert_eq!(request.bytes, encoded.len());
            prop_assert_eq!(request.name().unwrap(), &words[0][..]);
            prop_assert_eq!(request.arguments().unwrap(), &words[1..]);
            for length in 0..encoded.len() {
                assert_incomplete(&encoded, length);
            }
            redis(&encoded);
        }
    }
}
