//! The fuzz target and the property tests for the requests of Leaf and TinyId.
#![expect(
    clippy::missing_panics_doc,
    reason = "a fuzz target reports a failure by panicking"
)]

use highwater_common::secrets::TOKEN_PREFIX;
use http::Request;
use http::header::CONTENT_TYPE;

use super::request::{BATCH_SIZE_MAX, parse};
use crate::config::Protocol;

/// Parses the first line of `bytes` as a request target, and the rest as a form. Checks that a batch
/// stays within its limit, and that an error quotes no token.
pub fn segment(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let request = Request::post(parts.next().unwrap_or_default())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(parts.next().unwrap_or_default());
    let Ok((head, body)) = request.map(Request::into_parts) else {
        return;
    };
    let snowflake = "snowflake".parse().ok();
    for protocol in [Protocol::Leaf, Protocol::Tinyid] {
        let lease = parse(protocol, snowflake.as_ref(), &head, body).and_then(|(route, query)| {
            assert!(query.batch_size.is_none_or(|size| size <= BATCH_SIZE_MAX));
            query.lease(route, 1_000)
        });
        if let Err(failure) = lease {
            assert!(!failure.detail.contains(TOKEN_PREFIX));
            assert!(!failure.detail.contains(char::is_control));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use highwater_common::sequence::{Range, RangeCount};
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::super::request::{Format, Route};
    use super::super::response::{Segment, grant};
    use super::*;

    fn range() -> impl Strategy<Value = Range> {
        let first = prop_oneof![0..20_u64, 0..u64::MAX / 4];
        (first, 1..1_500_u32, 1..30_u64).prop_map(|(first, count, increment)| {
            let increment = NonZeroU64::new(increment).unwrap();
            Range::starting_at(first, RangeCount::constant(count), increment).unwrap()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_requests_do_not_panic(
            path in "/api/(segment|snowflake)/get/|/tinyid/id/next(Segment)?Id(Simple)?\\?",
            rest in "(bizType=|token=|batchSize=|hwt_|%[0-9a-f]{0,2}|[-&/+\n0-9a]){0,20}",
            tail in prop::collection::vec(any::<u8>(), 0..4),
        ) {
            segment(&[path.as_bytes(), rest.as_bytes(), &tail].concat());
        }

        #[test]
        fn parameters_round_trip_in_any_split_between_query_and_form(
            name in ".{0,20}",
            token in ".{0,20}",
            size in any::<i64>(),
            split in 0..=3_usize,
        ) {
            let pairs = [("bizType", &name), ("token", &token), ("batchSize", &size.to_string())]
                .map(|(key, value)| format!("{key}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
            let request = Request::post(format!("/tinyid/id/nextId?{}", pairs[..split].join("&")))
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded; charset=UTF-8");
            let (head, form) = request.body(pairs[split..].join("&")).unwrap().into_parts();

            let (_, query) = parse(Protocol::Tinyid, None, &head, form.as_bytes()).unwrap();

            prop_assert_eq!(query.sequence, Some(name));
            prop_assert_eq!(query.token, Some(token));
            prop_assert_eq!(query.batch_size, Some(size.min(BATCH_SIZE_MAX)));
        }

        #[test]
        fn segment_describes_exactly_the_granted_ids(range in range()) {
            let Segment { current_id, loading_id, max_id, delta, remainder } = range.into();

            let described = (current_id + 1..=max_id)
                .filter(|id| id % i128::from(delta) == i128::from(remainder));

            prop_assert!(described.eq(range.values().map(i128::from)));
            prop_assert!((current_id..=max_id).contains(&loading_id));
        }

        #[test]
        fn id_list_has_the_granted_ids_and_the_declared_length(range in range()) {
            let (head, body) = grant(Route::Ids(Format::Json), range).into_parts();

            let body = pollster::block_on(axum::body::to_bytes(body, usize::MAX)).unwrap();

            let parsed: serde_json::Value = serde_json::from_slice(&body).unwrap();
            prop_assert_eq!(&parsed["data"], &range.values().collect::<serde_json::Value>());
            prop_assert_eq!(&head.headers["content-length"], &body.len().to_string());
        }
    }
}
