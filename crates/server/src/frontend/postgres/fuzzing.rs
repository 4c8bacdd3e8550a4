//! The fuzz target for PostgreSQL messages and statements.
#![expect(
    clippy::missing_panics_doc,
    reason = "a fuzz target reports a failure by panicking"
)]

use std::sync::Arc;

use super::error::{Error, Severity};
use super::message::{Framing, Message, Opening};
use super::query::{Portal, parse_all};
use super::statement::PARAMETERS_MAX;
use super::value::{BOOL, Format, INT2, INT4, INT8, REGCLASS, UNSPECIFIED, Value};
use super::{reply, settings};
use crate::frontend::session::COMMAND_BYTES_MAX;

/// Parses `bytes` as a startup message, as a stream of messages, as SQL and as a parameter.
pub fn postgres(bytes: &[u8]) {
    for frame in frames(bytes, Framing::Startup) {
        if let Some(Opening::Startup { parameters, .. }) = checked(Opening::parse(frame)) {
            for (name, value) in parameters {
                checked(settings::check_startup(name, value));
            }
        }
    }
    let mut latest = None;
    for frame in frames(bytes, Framing::Tagged) {
        match (checked(Message::parse(frame)), &latest) {
            (Some(Message::Query(text) | Message::Parse { text, .. }), _) => {
                latest = checked(parse_all(text)).and_then(|mut all| all.pop().map(Arc::new));
            }
            (Some(Message::Bind(bind)), Some(prepared)) => {
                checked(Portal::new(Arc::clone(prepared), &bind));
            }
            _ => {}
        }
    }
    for prepared in checked(parse_all(bytes)).unwrap_or_default() {
        assert!(prepared.types.len() <= PARAMETERS_MAX);
        assert!(!prepared.types.contains(&UNSPECIFIED));
        let mut output = Vec::new();
        reply::row_description(&mut output, prepared.statement.columns(), &[]);
        assert_one_message(&output);
    }
    for oid in [BOOL, INT2, INT4, INT8, REGCLASS] {
        for format in [Format::Text, Format::Binary] {
            if let Some(value) = checked(Value::decode(Some(bytes), oid, format)) {
                checked(value.integer());
                checked(value.boolean());
                checked(value.sequence());
            }
        }
    }
}

/// Returns the complete messages at the start of `input`.
fn frames(mut input: &[u8], framing: Framing) -> Vec<&[u8]> {
    let mut frames = Vec::new();
    while let Some(needed) = checked(framing.needed(input)) {
        assert!((4..=COMMAND_BYTES_MAX).contains(&needed));
        let Some(frame) = input.split_off(..needed) else {
            break;
        };
        frames.push(frame);
    }
    frames
}

/// Asserts that an error is one message with exactly its four fields, whatever text it quotes.
fn checked<T>(result: Result<T, Error>) -> Option<T> {
    let assert_well_formed = |error: &Error| {
        let mut output = Vec::new();
        reply::error(&mut output, Severity::Error, error);
        assert_one_message(&output);
        assert_eq!(output.iter().skip(5).filter(|&&byte| byte == 0).count(), 5);
    };
    result.inspect_err(assert_well_formed).ok()
}

fn assert_one_message(output: &[u8]) {
    let length = u32::try_from(output.len() - 1).unwrap_or_default();
    assert_eq!(output.get(1..5), Some(length.to_be_bytes().as_slice()));
}

#[cfg(test)]
mod tests {
    use bytes::BufMut as _;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::frontend::postgres::message::Bind;

    const WORDS: &str = "select |nextval\\(|setval\\(|cast\\(| as |'a'|\\$1|\\$99|::|int8|regclass|\
        \\)|,|;|-1|null| from generate_series\\(|set |show |begin |rollback to |=|\"|/\\*|\\PC";

    fn frame(tag: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).unwrap();
        [&[tag], length.to_be_bytes().as_slice(), body].concat()
    }

    fn messages() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let tags = proptest::sample::select(b"pQPBDECHSX?".as_slice());
        let body = vec(prop_oneof![0..3_u8, any::<u8>()], 0..24);
        vec((tags, body).prop_map(|(tag, body)| frame(tag, &body)), 0..8)
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(
            bytes in vec(any::<u8>(), 0..64),
            messages in messages(),
            words in vec(WORDS, 0..12),
        ) {
            postgres(&bytes);
            postgres(&messages.concat());
            postgres(words.concat().as_bytes());
            postgres(format!("select {}", words.concat()).as_bytes());
        }

        #[test]
        fn split_input_gives_the_same_messages(messages in messages(), size in 1..20_usize) {
            let mut input = Vec::new();
            let mut found = Vec::new();
            for chunk in messages.concat().chunks(size) {
                input.extend(chunk);
                let whole = frames(&input, Framing::Tagged);
                let taken: usize = whole.iter().map(|frame| frame.len()).sum();
                found.extend(whole.into_iter().map(<[u8]>::to_vec));
                input.drain(..taken);
            }
            prop_assert_eq!(found, messages);
        }

        #[test]
        fn bind_round_trips_and_its_prefixes_are_rejected(
            name in "[a-z]{0,4}",
            parameters in vec(proptest::option::of(vec(any::<u8>(), 0..9)), 0..4),
        ) {
            let mut body = format!("{name}\0s\0\0\x01\0\x01").into_bytes();
            body.put_u16(parameters.len().try_into().unwrap());
            for parameter in &parameters {
                body.put_i32(parameter.as_ref().map_or(-1, |bytes| bytes.len().try_into().unwrap()));
                body.extend(parameter.iter().flatten());
            }
            body.put_u16(0);

            let whole = frame(b'B', &body);
            let expected = Message::Bind(Bind {
                portal: name.as_bytes(),
                statement: b"s",
                parameter_formats: vec![Format::Binary],
                parameters: parameters.iter().map(Option::as_deref).collect(),
                result_formats: Vec::new(),
            });
            prop_assert_eq!(Message::parse(&whole), Ok(expected));
            for length in 0..body.len() {
                prop_assert!(Message::parse(&frame(b'B', &body[..length])).is_err());
            }
        }
    }
}
