//! Runs the queries of docs/guide/sequences.md that select rows by time against real databases.

use std::path::Path;

use serde_json::Value;
use time::{Duration, OffsetDateTime};

use crate::support::cli::highwater;
use crate::support::databases::{Database, maria_db, postgres};
use crate::support::examples::read_section;
use crate::support::node::{Node, serve_args, wait_until_ready};

/// The times in the page's queries.
const FROM: &str = "2026-12-27 10:00";
const UNTIL: &str = "2026-12-27 11:00";
const FROM_UNIX_MS: u64 = 1_798_365_600_000;
const HOUR_MS: u64 = 3_600_000;

/// The page's limit for the lead of an id over the clock.
const LEAD_MAX: Duration = Duration::milliseconds(1_500);

/// Each layout, its `since_ms` and its `shift`.
const LAYOUTS: [(&str, u64, u32); 3] = [
    ("js", 1_735_689_600_000, 12),
    ("snowflake", 1_288_834_974_657, 22),
    ("tso", 0, 18),
];

struct Dialect {
    /// The comment above the page's query.
    label: &'static str,
    /// The statements that move a session away from UTC, and make it prefer an index.
    settings: &'static str,
    /// The text in a query plan that shows a range scan of an index.
    range_scan: &'static str,
}

impl Dialect {
    /// Returns the page's query, adapted to a layout as the page describes.
    fn query(&self, since_ms: u64, shift: u32) -> String {
        let section = read_section("docs/guide/sequences.md", "Time-based ids");
        let (_, rest) = section.split_once(self.label).unwrap();
        let (query, _) = rest.split_once(';').unwrap();
        query
            .replace("4096", &(1_u64 << shift).to_string())
            .replace("1735689600000", &since_ms.to_string())
    }

    /// Stores `ids` in a new table, and returns those that `query` selects.
    async fn select(&self, server: &Database, ids: &[u64], query: &str) -> Vec<u64> {
        let rows: Vec<_> = ids.iter().map(|id| format!("({id})")).collect();
        let script = format!(
            "{}; CREATE TEMPORARY TABLE events (id bigint PRIMARY KEY);
             INSERT INTO events VALUES {}; {query}; EXPLAIN {query}",
            self.settings,
            rows.join(",")
        );
        let output = server.run("shop", &script).await;
        assert!(output.contains(self.range_scan), "{output}");
        // The lines of the plan are not numbers.
        let selected = output.lines().filter_map(|line| line.parse().ok());
        let mut selected: Vec<u64> = selected.collect();
        selected.sort_unstable();
        selected
    }
}

fn sql_time(time: OffsetDateTime) -> String {
    let (hour, minute, second, millis) = time.to_hms_milli();
    let date = time.date();
    format!("{date} {hour:02}:{minute:02}:{second:02}.{millis:03}")
}

async fn assert_selects_by_time(directory: &Path, server: &Database, dialect: Dialect) {
    server.recreate("shop", "").await;
    let data = directory.join("data");
    let _node = Node::start(&directory.join("node.log"), serve_args(&data));
    let url = wait_until_ready(&data).await;
    let cli = |command: String| {
        let words: Vec<_> = command.split(' ').chain(["--url", &url]).collect();
        let output = highwater(&words);
        assert_eq!(output.exit, 0, "{}", output.err);
        output.out
    };

    for (name, since_ms, shift) in LAYOUTS {
        cli(format!("sequence create {name} --time {name}"));
        let query = dialect.query(since_ms, shift);

        // The query and `sequence time` agree on the ids at both ends of the hour.
        let first = (FROM_UNIX_MS - since_ms) << shift;
        let end = first + (HOUR_MS << shift);
        let ids = [first - 1, first, end - 1, end];
        let hours = ids.map(|id| {
            let shown = cli(format!("sequence time {name} {id} --json"));
            let shown: Value = serde_json::from_str(&shown).unwrap();
            shown["time"].as_str().unwrap()[8..13].to_owned()
        });
        assert_eq!(hours, ["27T09", "27T10", "27T10", "27T11"]);
        assert_eq!(dialect.select(server, &ids, &query).await, ids[1..3]);

        // A time before the layout's start does not wrap around.
        let early = query.replace(FROM, "1969-01-01 00:00");
        assert_eq!(dialect.select(server, &ids, &early).await, ids[..3]);

        // Large leases move the mark ahead of the clock, but stay within the documented lead.
        let before = OffsetDateTime::now_utc();
        let ranges = [(); 5].map(|()| cli(format!("lease {name} 1000000")));
        let after = OffsetDateTime::now_utc();
        let ends = ranges.iter().flat_map(|range| range.split_whitespace());
        let leased: Vec<u64> = ends.map(|id| id.parse().unwrap()).collect();
        let during = query
            .replace(FROM, &sql_time(before))
            .replace(UNTIL, &sql_time(after + LEAD_MAX + Duration::MILLISECOND));
        let stored = [&[1], &leased[..], &[i64::MAX.unsigned_abs()]].concat();
        assert_eq!(dialect.select(server, &stored, &during).await, leased);
    }
}

#[tokio::test]
async fn postgres_query_selects_the_ids_between_two_times() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let dialect = Dialect {
        label: "-- PostgreSQL\n",
        settings: "SET TIME ZONE 9; SET enable_seqscan = off",
        range_scan: "Index Cond: ((id >= ",
    };

    assert_selects_by_time(directory.path(), &server, dialect).await;

    server.stop_postgres().await;
}

#[tokio::test]
async fn mariadb_query_selects_the_ids_between_two_times() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "mariadb").await;
    let dialect = Dialect {
        label: "-- MySQL and MariaDB\n",
        settings: "SET time_zone = '+09:00'",
        range_scan: "range\tPRIMARY",
    };

    assert_selects_by_time(directory.path(), &server, dialect).await;
}
