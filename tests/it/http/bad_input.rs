//! Tests of invalid counts, settings and bodies. Each gets a specific error, and a rejected request
//! changes nothing (I5).

use serde_json::json;

use crate::support::cluster::send;
use crate::support::rejections::{RejectionFixture, Request};

const INVALID_KEY_DETAIL: &str = "invalid idempotency key: expected one Idempotency-Key header of \
                                  1 to 255 printable ASCII characters";
const LEASES: &str = "/v1/sequences/small/leases";
const ADVANCE: &str = "/v1/sequences/small/advance";
const NUMBER: &str = "an integer from 0 to 2^64 - 1, as a number or a string of digits";

fn lease(body: impl AsRef<[u8]>) -> Request {
    Request::new("POST", LEASES).body(body)
}

fn advance(body: impl AsRef<[u8]>) -> Request {
    Request::new("POST", ADVANCE).body(body)
}

fn alter(body: impl AsRef<[u8]>) -> Request {
    Request::new("PATCH", "/v1/sequences/small").body(body)
}

fn lease_all(body: impl AsRef<[u8]>) -> Request {
    Request::new("POST", "/v1/leases").body(body)
}

fn create(body: impl AsRef<[u8]>) -> Request {
    Request::new("PUT", "/v1/sequences/x").body(body)
}

fn invalid_body(what: &str) -> String {
    format!("invalid request body: {what}")
}

fn invalid_count(count: &str) -> String {
    format!("invalid count {count}: expected an integer from 1 to 4294967295")
}

#[tokio::test]
async fn invalid_count_is_rejected_in_body_and_query() {
    let subject = RejectionFixture::start().await;
    let in_body = |count: &str, found: &str| {
        let text = format!("`count` must be {NUMBER}, got {found}");
        lease(format!("{{\"count\":{count}}}")).expect_error(
            400,
            "invalid_count",
            invalid_body(&text),
        )
    };
    let out_of_body = |count: &str| {
        let shown = count.trim_matches('"');
        lease(format!("{{\"count\":{count}}}")).expect_error(
            400,
            "invalid_count",
            invalid_count(shown),
        )
    };
    let in_query = |count: &str, shown: &str| {
        Request::new("POST", &format!("{LEASES}?count={count}")).expect_error(
            400,
            "invalid_count",
            invalid_count(shown),
        )
    };

    subject
        .assert_rejects_before_log(&[
            out_of_body("0"),
            out_of_body("\"0\""),
            out_of_body("4294967296"),
            // The error must quote the exact number, not the nearest double.
            out_of_body("9007199254740993"),
            out_of_body("\"9007199254740993\""),
            out_of_body("18446744073709551615"),
            out_of_body("\"18446744073709551616\""),
            in_body("-1", "-1"),
            in_body("1.5", "1.5"),
            in_body("1.0", "1.0"),
            in_body("1e3", "1000.0"),
            in_body("18446744073709551616", "1.8446744073709552e+19"),
            in_body("\"-1\"", "\"-1\""),
            in_body("\"1.5\"", "\"1.5\""),
            in_body("\"1e3\"", "\"1e3\""),
            in_body("\"\"", "\"\""),
            in_body("\" 1\"", "\" 1\""),
            in_body("null", "null"),
            in_body("true", "true"),
            in_body("[1]", "a list"),
            in_query("0", "0"),
            in_query("9007199254740993", "9007199254740993"),
            in_query("18446744073709551616", "18446744073709551616"),
            in_query("-1", "\"-1\""),
            in_query("1.5", "\"1.5\""),
            in_query("1e3", "\"1e3\""),
            in_query("", "\"\""),
            in_query("%00", "\"\\0\""),
            Request::new("POST", &format!("{LEASES}?count=1"))
                .body("{\"count\":1}")
                .expect_error(
                    400,
                    "invalid_count",
                    "the count appears in both the query and the body",
                ),
        ])
        .await;
}

#[tokio::test]
async fn state_machine_rejections_change_no_sequence() {
    let subject = RejectionFixture::start().await;
    let too_large =
        "a lease of 5 ids exceeds the sequence's max_lease: lease at most 4 per request";
    let above = "cannot advance to 9007199254740993: max_value is 10";
    let unknown = "the sequence does not exist";
    let retired = "the sequence is retired";
    let none = |method: &str, rest: &str, body: &str| {
        let path = format!("/v1/sequences/none{rest}");
        let request = Request::new(method, &path).body(body);
        request.expect_error(404, "unknown_sequence", unknown)
    };
    let gone = |method: &str, rest: &str, body: &str| {
        let path = format!("/v1/sequences/gone{rest}");
        let request = Request::new(method, &path).body(body);
        request.expect_error(410, "retired", retired)
    };

    subject
        .assert_state_machine_rejects(&[
            lease("{\"count\":5}").expect_error(400, "invalid_count", too_large),
            lease("{\"count\":\"5\"}").expect_error(400, "invalid_count", too_large),
            advance("{\"to\":9007199254740993}").expect_error(409, "above_max_value", above),
            advance("{\"to\":\"9007199254740993\"}").expect_error(409, "above_max_value", above),
            Request::new("PUT", "/v1/sequences/small")
                .body("{\"start\":2}")
                .expect_error(
                    409,
                    "sequence_exists",
                    "the sequence already exists with different settings",
                ),
            none("GET", "", ""),
            none("PATCH", "", "{\"max_lease\":1}"),
            none("DELETE", "", ""),
            none("POST", "/leases", ""),
            none("POST", "/advance", "{\"to\":1}"),
            gone("PATCH", "", "{\"max_lease\":1}"),
            gone("POST", "/leases", ""),
            gone("POST", "/advance", "{\"to\":9}"),
            gone("POST", "/leases?count=4294967295", ""),
        ])
        .await;
}

#[tokio::test]
async fn immutable_settings_and_max_value_below_mark_are_rejected() {
    let subject = RejectionFixture::start().await;
    let immutable =
        |request: Request, what: &str| request.expect_error(409, "immutable_setting", what);
    let numbers =
        "the sequence's ids are JSON numbers, so max_value must stay at or below 2^53 - 1";
    let strings = "the sequence's ids are JSON strings, so max_value must stay above 2^53 - 1";
    let below = "max_value 1 is below the high-water mark: use 2 or more";
    let big = |body: &str| Request::new("PATCH", "/v1/sequences/big").body(body);

    subject
        .assert_state_machine_rejects(&[
            alter("{\"max_value\":1}").expect_error(409, "below_granted", below),
            alter("{\"max_value\":\"1\",\"max_lease\":2}").expect_error(
                409,
                "below_granted",
                below,
            ),
            Request::new("PUT", "/v1/sequences/gone")
                .body("{\"max_value\":4}")
                .expect_error(
                    409,
                    "below_granted",
                    "max_value 4 is below the high-water mark: use 5 or more",
                ),
            immutable(
                alter("{\"start\":2,\"max_lease\":2}"),
                "cannot change start from 1 to 2: it is fixed when the sequence is created",
            ),
            immutable(
                alter("{\"increment\":\"9007199254740993\"}"),
                "cannot change increment from 1 to 9007199254740993: it is fixed when the \
                 sequence is created",
            ),
            immutable(
                alter("{\"max_value\":9007199254740992}"),
                &format!("cannot change max_value to 9007199254740992: {numbers}"),
            ),
            immutable(
                alter("{\"max_value\":18446744073709551615,\"max_lease\":2}"),
                &format!("cannot change max_value to 18446744073709551615: {numbers}"),
            ),
            big("{\"max_value\":9007199254740992}").expect_error(
                400,
                "invalid_body",
                "max_value 9007199254740992 is below start 9007199254740993, so the sequence \
                 would have no ids",
            ),
        ])
        .await;
    let wide = format!("{}/v1/sequences/wide", subject.url);
    let created = send("PUT", &wide, "{\"max_value\":9007199254740993}", &[]).await;
    assert_eq!(created.status, 201, "{}", created.text);
    subject
        .assert_state_machine_rejects(&[immutable(
            Request::new("PATCH", "/v1/sequences/wide").body("{\"max_value\":9007199254740991}"),
            &format!("cannot change max_value to 9007199254740991: {strings}"),
        )])
        .await;
}

#[tokio::test]
async fn multi_lease_is_rejected_atomically_with_position() {
    let subject = RejectionFixture::start().await;
    let invalid = |body: &str, what: &str| {
        let what = invalid_body(what);
        lease_all(body).expect_error(400, "invalid_body", what)
    };
    let many = |length: usize| {
        let list = vec!["{\"sequence\":\"small\"}"; length].join(",");
        let detail = format!("a request must list 1 to 256 leases, got {length}");
        lease_all(format!("[{list}]")).expect_error(400, "invalid_body", detail)
    };

    subject
        .assert_rejects_before_log(&[
            invalid("{}", "expected a list, got an object"),
            invalid("null", "expected a list, got null"),
            many(0),
            many(257),
            invalid(
                "[{\"sequence\":\"small\"},[\"small\",1]]",
                "expected an object, got a list",
            )
            .at_position(1),
            invalid("[{\"count\":1}]", "missing field `sequence`").at_position(0),
            lease_all("[{\"sequence\":\"small\",\"n\":1}]")
                .expect_error(
                    400,
                    "unknown_field",
                    "invalid request body: unknown field `n`: expected `sequence` or `count`",
                )
                .at_position(0),
            lease_all("[{\"sequence\":\"small\"},{\"sequence\":\"small\",\"count\":-1}]")
                .expect_error(
                    400,
                    "invalid_count",
                    invalid_body(&format!("`count` must be {NUMBER}, got -1")),
                )
                .at_position(1),
            lease_all(
                "[{\"sequence\":\"small\"},{\"sequence\":\"small\",\"count\":9007199254740993}]",
            )
            .expect_error(400, "invalid_count", invalid_count("9007199254740993"))
            .at_position(1),
            lease_all("[{\"sequence\":\"small\"},{\"sequence\":\"..\"}]")
                .expect_error(
                    400,
                    "invalid_name",
                    "invalid character '.' at byte 0 of the sequence name: start with a letter or \
                     digit, then use letters, digits, '.', '_', ':' or '-'",
                )
                .at_position(1),
        ])
        .await;
    subject
        .assert_state_machine_rejects(&[
            lease_all("[{\"sequence\":\"small\",\"count\":2},{\"sequence\":\"none\"}]")
                .expect_error(404, "unknown_sequence", "the sequence does not exist")
                .at_position(1),
            lease_all("[{\"sequence\":\"small\"},{\"sequence\":\"gone\"}]")
                .expect_error(
                    410,
                    "retired",
                    "the sequence is retired",
                )
                .at_position(1),
            lease_all("[{\"sequence\":\"small\"},{\"sequence\":\"small\",\"count\":5}]")
                .expect_error(
                    400,
                    "invalid_count",
                    "a lease of 5 ids exceeds the sequence's max_lease: lease at most 4 per \
                     request",
                )
                .at_position(1),
            // The third lease is checked after the first two have taken their values.
            lease_all(
                "[{\"sequence\":\"small\",\"count\":4},{\"sequence\":\"small\",\"count\":3},{\"sequence\":\"small\",\"count\":2}]",
            )
            .expect_error(
                409,
                "exhausted",
                "the sequence is exhausted: 2 requested, 1 remaining up to max_value",
            )
            .at_position(2),
        ])
        .await;
}

// Numbers above 2^53 are never silently rounded.
#[tokio::test]
async fn numbers_above_2_pow_53_round_trip_exactly() {
    let subject = RejectionFixture::start().await;
    let big = format!("{}/v1/sequences/big", subject.url);

    let sent_as_number = send("GET", &big, "", &[]).await.json();
    let again = send(
        "PUT",
        &big,
        r#"{"start":"9007199254740993","max_value":"18446744073709551615","max_lease":"4294967295"}"#,
        &[],
    )
    .await;
    let first = send("POST", &format!("{big}/leases"), "", &[]).await.json();
    let mut highs = Vec::new();
    for body in [r#"{"to":9007199254740995}"#, r#"{"to":"9007199254740997"}"#] {
        let advanced = send("POST", &format!("{big}/advance"), body, &[]).await;
        highs.push(advanced.json()["high"].clone());
    }
    let last = send(
        "POST",
        &format!("{big}/leases"),
        "{\"count\":\"4294967295\"}",
        &[],
    )
    .await;

    assert_eq!(sent_as_number["start"], json!("9007199254740993"));
    assert_eq!(sent_as_number["max_value"], json!("18446744073709551615"));
    assert_eq!(again.status, 200, "{}", again.text);
    assert_eq!(first["first"], json!("9007199254740993"));
    assert_eq!(
        highs,
        [json!("9007199254740995"), json!("9007199254740997")]
    );
    assert_eq!(last.json()["first"], json!("9007199254740998"));
    assert_eq!(last.json()["last"], json!("9007203549708292"));
}

#[tokio::test]
async fn malformed_body_or_unknown_field_is_rejected() {
    let subject = RejectionFixture::start().await;
    let body = |body: &[u8], what: &str| {
        let what = invalid_body(what);
        lease(body).expect_error(400, "invalid_body", what)
    };
    let unknown = |body: &str, what: &str| {
        let what = format!("invalid request body: unknown field {what}");
        lease(body).expect_error(400, "unknown_field", what)
    };
    let no_object =
        |text: &[u8], found: &str| body(text, &format!("expected an object, got {found}"));
    let malformed = |text: &[u8], column: usize, reason: &str| {
        body(
            text,
            &format!("malformed JSON at line 1, column {column}: {reason}"),
        )
    };
    let no_value = "expected a value; text needs double quotes";
    let truncated = "the text ends too early; check for a missing quote or bracket";
    let unquoted = "field names need double quotes, which a shell may have removed";
    let bom = "it starts with a byte order mark: send UTF-8 without one";
    let form = r#"expected JSON such as {"field": 1}, got form data (field=1)"#;
    let long = "a".repeat(60_000);
    let whole = format!("invalid request body: unknown field `{long}");
    let cut: String = whole.chars().take(500).chain(['…']).collect();

    subject
        .assert_rejects_before_log(&[
            unknown("{\"cuont\":1}", "`cuont`: did you mean `count`?"),
            unknown("{\"Count\":1}", "`Count`: did you mean `count`?"),
            unknown("{\"count\":1,\"x\":2}", "`x`: expected `count`"),
            unknown("{\"a: b\":1}", "`a: b`: expected `count`"),
            body(b"{\"count\":1,\"count\":1}", "duplicate field `count`"),
            malformed(b"{\"count\":1", 10, truncated),
            malformed(
                b"{\"count\":1}{}",
                12,
                "unexpected text after the JSON value",
            ),
            malformed(
                b"{\"count\":1,}",
                12,
                "remove the comma after the last item",
            ),
            malformed(b"{\"count\":NaN}", 10, no_value),
            malformed(b"{\"count\":0x10}", 11, "expected `,` or `}`"),
            malformed(b"{\"count\":01}", 11, "invalid number"),
            malformed(b"{count:1}", 2, unquoted),
            malformed(b"{\"count\":\"\xff\"}", 11, "invalid unicode code point"),
            body(b"\xff\xfe", bom),
            body(b"\xef\xbb\xbf{\"count\":1}", bom),
            body(b"\xff\xfe{\0}\0", bom),
            malformed(b"\0", 1, no_value),
            body(b"count=1", form),
            malformed(b" ", 1, truncated),
            no_object(b"[]", "a list"),
            no_object(b"[1]", "a list"),
            no_object("[".repeat(60_000).as_bytes(), "a list"),
            no_object(b"null", "null"),
            no_object(b"3", "3"),
            no_object(b"\"3\"", "\"3\""),
            unknown(&"{\"a\":".repeat(12_000), "`a`: expected `count`"),
            // Input quoted in an error is truncated.
            lease(format!("{{\"{long}\":1}}")).expect_error(400, "unknown_field", cut),
        ])
        .await;
}

#[expect(clippy::too_many_lines, reason = "a table of cases")]
#[tokio::test]
async fn invalid_settings_marks_and_keys_are_rejected() {
    let subject = RejectionFixture::start().await;
    let invalid =
        |request: Request, detail: &str| request.expect_error(400, "invalid_body", detail);
    let field =
        |name: &str, found: &str| invalid_body(&format!("`{name}` must be {NUMBER}, got {found}"));
    let pair = "0 to 2^64 - 1";

    subject
        .assert_rejects_before_log(&[
            invalid(advance(""), &invalid_body("missing field `to`")),
            invalid(advance("{}"), &invalid_body("missing field `to`")),
            invalid(advance("{\"to\":null}"), &field("to", "null")),
            invalid(advance("{\"to\":-1}"), &field("to", "-1")),
            invalid(advance("{\"to\":1.5}"), &field("to", "1.5")),
            invalid(
                advance("{\"to\":\"18446744073709551616\"}"),
                &format!("to is out of range: expected {pair}"),
            ),
            advance("{\"to\":1,\"x\":2}").expect_error(
                400,
                "unknown_field",
                "invalid request body: unknown field `x`: expected `to`",
            ),
            invalid(create("{\"start\":-1}"), &field("start", "-1")),
            invalid(
                create("{\"start\":\"18446744073709551616\"}"),
                &format!("start is out of range: expected {pair}"),
            ),
            invalid(create("{\"start\":null}"), &field("start", "null")),
            invalid(create("{\"increment\":0}"), "increment must be at least 1"),
            invalid(
                create("{\"max_value\":0}"),
                "max_value 0 is below start 1, so the sequence would have no ids",
            ),
            invalid(
                create("{\"start\":9007199254740993}"),
                "max_value 9007199254740991 is below start 9007199254740993, so the sequence \
                 would have no ids",
            ),
            invalid(
                create("{\"max_lease\":0}"),
                "max_lease is out of range: expected 1 to 2^32 - 1",
            ),
            invalid(
                create("{\"max_lease\":4294967296}"),
                "max_lease is out of range: expected 1 to 2^32 - 1",
            ),
            invalid(
                create("{\"start\":1,\"start\":1}"),
                &invalid_body("duplicate field `start`"),
            ),
            invalid(
                create("[1,1]"),
                &invalid_body("expected an object, got a list"),
            ),
            invalid(
                alter(""),
                "no setting to change: set max_value, column, cache or max_lease",
            ),
            invalid(
                alter("{}"),
                "no setting to change: set max_value, column, cache or max_lease",
            ),
            invalid(alter("{\"max_value\":null}"), &field("max_value", "null")),
            invalid(
                alter("{\"max_lease\":0}"),
                "max_lease is out of range: expected 1 to 2^32 - 1",
            ),
            invalid(
                alter("{\"max_value\":\"18446744073709551616\"}"),
                &format!("max_value is out of range: expected {pair}"),
            ),
            invalid(
                Request::new("DELETE", "/v1/sequences/small").body("{}"),
                &invalid_body("this endpoint does not accept a body"),
            ),
            invalid(
                alter("{\"cache\":4294967296}"),
                "cache is out of range: expected 0 to 2^32 - 1",
            ),
            alter("{\"colour\":\"id\"}").expect_error(
                400,
                "unknown_field",
                "invalid request body: unknown field `colour`: expected one of `start`, \
                 `increment`, `max_value`, `column`, `cache`, `max_lease`, `time`",
            ),
            invalid(
                create("{\"cache\":\"18446744073709551616\"}"),
                "cache is out of range: expected 0 to 2^32 - 1",
            ),
            create("{\"cycle\":true}").expect_error(
                400,
                "unknown_field",
                "invalid request body: unknown field `cycle`: expected one of `start`, `increment`, \
                 `max_value`, `column`, `cache`, `max_lease`, `time`",
            ),
            lease("")
                .header(&format!("Idempotency-Key: {}", "k".repeat(256)))
                .expect_error(400, "invalid_key", INVALID_KEY_DETAIL),
            lease("")
                .header("Idempotency-Key: \"\"")
                .expect_error(400, "invalid_key", INVALID_KEY_DETAIL),
            lease("")
                .header("Idempotency-Key: a")
                .header("Idempotency-Key: b")
                .expect_error(400, "invalid_key", INVALID_KEY_DETAIL),
            create("{}").header("Idempotency-Key: k").expect_error(
                400,
                "invalid_key",
                "this endpoint does not accept an Idempotency-Key header; retry without one",
            ),
        ])
        .await;
}

#[tokio::test]
async fn oversized_or_truncated_body_is_rejected() {
    let subject = RejectionFixture::start().await;
    let too_large = |request: Request| {
        request.expect_error(
            413,
            "body_too_large",
            "the request body exceeds the limit of 65536 bytes",
        )
    };
    let chunked = |body: &str| {
        let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
        Request::new("POST", LEASES)
            .header("Transfer-Encoding: chunked")
            .raw_body(chunks)
    };
    let cut_off = |request: Request, what: &str| {
        request
            .expect_error(400, "invalid_body", invalid_body(what))
            .half_close()
    };

    subject
        .assert_rejects_before_log(&[
            too_large(lease(" ".repeat(64 * 1024 + 1))),
            too_large(chunked(&" ".repeat(64 * 1024 + 1))),
            too_large(chunked(&"[".repeat(1024 * 1024))),
            too_large(
                Request::new("POST", LEASES)
                    .header("Content-Length: 18446744073709551613")
                    .raw_body("{"),
            ),
            cut_off(
                Request::new("POST", LEASES)
                    .header("Content-Length: 100")
                    .raw_body("{\"count\":1}"),
                "end of file before message length reached",
            ),
            cut_off(
                Request::new("POST", LEASES)
                    .header("Transfer-Encoding: chunked")
                    .raw_body("b\r\n{\"count\":1}\r\n"),
                "unexpected EOF during chunk size line",
            ),
        ])
        .await;
    // A body of exactly the maximum size is read. The state machine then rejects its count.
    let count = "{\"count\":9}";
    let longest = " ".repeat(64 * 1024 - count.len()) + count;
    let too_many = "a lease of 9 ids exceeds the sequence's max_lease: lease at most 4 per request";
    subject
        .assert_state_machine_rejects(
            &[chunked(&longest), lease(&longest)]
                .map(|whole| whole.expect_error(400, "invalid_count", too_many)),
        )
        .await;
}
