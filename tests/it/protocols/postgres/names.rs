//! Names that PostgreSQL treats as equal.

use crate::support::examples::{assert_prints, console_examples, read_section};
use crate::support::postgres::{Wire, query};
use crate::support::protocols::Server;

const INVALID_NAME: &str = "E(42602) Z(I)";

/// Returns the next value of a sequence, or the summary of the error.
async fn nextval(wire: &mut Wire<tokio::net::TcpStream>, name: &str) -> Result<u64, String> {
    let reply = wire.ask(&query(&format!("SELECT nextval('{name}')"))).await;
    let row = reply.split_once(" D(").ok_or(&reply)?.1;
    Ok(row.split_once(')').unwrap().0.parse().unwrap())
}

#[tokio::test]
async fn name_that_is_equal_after_truncation_is_not_created() {
    let server = Server::start(&["--auto-create-prefix=*"]).await;
    let mut wire = Wire::highwater(&server).await;
    let short = "s".repeat(63);

    for (existing, sent) in [
        (short.clone(), format!("{short}_seq")),
        (format!("sales.{short}"), format!("sales.{short}_seq")),
        (format!("{short}.orders"), format!("{short}_1.orders")),
        (
            format!("public.{}", "p".repeat(63)),
            format!("{}_seq", "p".repeat(63)),
        ),
        (format!("{}_seq", "f".repeat(63)), "f".repeat(63)),
    ] {
        server.cli(&format!("sequence create {existing}")).await;

        for statement in [
            format!("SELECT nextval('{sent}')"),
            format!("SELECT setval('{sent}', 1)"),
            format!("CREATE SEQUENCE IF NOT EXISTS {sent}"),
            format!("CREATE SEQUENCE {sent}"),
        ] {
            let reply = wire.ask(&query(&statement)).await;
            assert_eq!(reply, INVALID_NAME, "{statement}");
        }
    }
}

#[tokio::test]
async fn long_name_works_if_it_exists_or_differs_within_63_bytes() {
    let server = Server::start(&["--auto-create-prefix=*"]).await;
    let mut wire = Wire::highwater(&server).await;
    let stem = "s".repeat(62);
    for name in [format!("{stem}a"), format!("{stem}a_seq")] {
        server.cli(&format!("sequence create {name}")).await;
    }

    for name in [
        format!("{stem}a_seq"),
        format!("{stem}b_seq"),
        format!("sales.{stem}a_seq"),
        stem.clone(),
    ] {
        assert_eq!(nextval(&mut wire, &name).await, Ok(1), "{name}");
    }
}

// A pooled optimizer uses the 50 ids that end at each value.
#[tokio::test]
async fn documented_merge_keeps_pooled_blocks_above_the_ids_of_both_sequences() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::highwater(&server).await;
    for command in [
        "create public.items_seq --increment 50",
        "advance public.items_seq 4001",
        "create items_seq",
        "advance items_seq 5000",
    ] {
        server.cli(&format!("sequence {command}")).await;
    }
    let conflict = nextval(&mut wire, "public.items_seq").await;
    assert_eq!(conflict, Err(INVALID_NAME.to_owned()));

    let names = read_section("docs/guide/protocols.md", "Name errors");
    let (_, conflicts) = names.split_once("### Name conflicts").unwrap();
    let url = format!("http://{}", server.address("api"));
    for (command, output) in console_examples(conflicts) {
        assert_prints(&server.path(""), &url, &command, &output);
    }

    let first = nextval(&mut wire, "public.items_seq").await.unwrap();
    let second = nextval(&mut wire, "items_seq").await.unwrap();
    assert!(first - 50 >= 5000, "{first}");
    assert_eq!(second, first + 50);
}
