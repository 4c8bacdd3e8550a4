//! Recognizes a dump by its first lines, and its completeness by its last.

use std::collections::BTreeMap;

use highwater_sql::Dialect;

use super::super::columns;

const RESTORE_MODE: &str = "SET SQL_MODE=@OLD_SQL_MODE";
const MYSQLDUMP_END: &str = "-- Dump completed";
/// The texts that identify the output of `mysqldump`. With `--compact`, it has only the last.
const MYSQLDUMP_SIGNS: [&str; 3] = ["-- MySQL dump", "-- MariaDB dump", "SET @saved_cs_client"];
/// The texts that open a dump, each with the text that shows that it is complete.
const FRAMES: [(&str, &str); 5] = [
    (
        "-- PostgreSQL database dump",
        "-- PostgreSQL database dump complete",
    ),
    (
        "-- PostgreSQL database cluster dump",
        "-- PostgreSQL database cluster dump complete",
    ),
    ("-- MySQL dump", MYSQLDUMP_END),
    ("-- MariaDB dump", MYSQLDUMP_END),
    ("SET @OLD_SQL_MODE=", RESTORE_MODE),
];
/// The first words of a dump that has no opening comment.
const OPENINGS: [&str; 14] = [
    "/*",
    "\\restrict ",
    "\\connect ",
    "set ",
    "use ",
    "create ",
    "alter ",
    "drop ",
    "copy ",
    "insert ",
    "lock ",
    "select pg_catalog.",
    "select setval",
    "do setval",
];

/// Returns the dialect if `head`, the start of a file, is SQL and not a list.
pub fn detect(head: &str) -> Option<Dialect> {
    let is_banner = |line: &&str| {
        // Only a version can follow, so that a list may have a comment with the same words.
        let mut rests = FRAMES
            .iter()
            .take(4)
            .filter_map(|(open, _)| line.strip_prefix(open));
        rests.any(|rest| !rest.trim().starts_with(char::is_alphabetic))
    };
    if let Some(banner) = head.lines().find(is_banner) {
        let is_postgres = banner.contains("PostgreSQL");
        return Some(if is_postgres {
            Dialect::Postgres
        } else {
            Dialect::Mysql
        });
    }
    let head = head.to_ascii_lowercase();
    let mut lines = head.lines().map(str::trim);
    let first =
        lines.find(|line| !line.is_empty() && !line.starts_with("--") && !line.starts_with('#'))?;
    // A list can start with a title, or with the statements that a client has echoed.
    let is_sql = OPENINGS.iter().any(|opening| first.starts_with(opening))
        && head.contains(';')
        && !columns::normalize(&head).contains("atleast");
    let is_mysql = !head.contains("pg_catalog")
        && (["`", "/*!", "auto_increment", "do setval"].iter()).any(|marker| head.contains(marker));
    is_sql.then_some(if is_mysql {
        Dialect::Mysql
    } else {
        Dialect::Postgres
    })
}

/// The dumps that a file has opened so far.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// How often each closing text of `FRAMES` is still expected.
    expected: BTreeMap<&'static str, usize>,
    /// Whether the current dump is from `mysqldump` or `mariadb-dump`.
    pub(super) is_mysqldump: bool,
}

impl Frames {
    /// Notes a statement or a comment.
    pub(super) fn observe(&mut self, mut text: &str) {
        if MYSQLDUMP_SIGNS.iter().any(|sign| text.starts_with(sign)) {
            self.is_mysqldump = true;
        } else if text.starts_with(MYSQLDUMP_END) {
            self.is_mysqldump = false;
        }
        // HeidiSQL restores the mode with a fallback.
        if text.starts_with("SET SQL_MODE=IFNULL(@OLD_SQL_MODE") {
            text = RESTORE_MODE;
        }
        if let Some((_, close)) = FRAMES.iter().find(|(_, close)| text.starts_with(close)) {
            let count = self.expected.entry(close).or_default();
            *count = count.saturating_sub(1);
        } else if let Some((_, close)) = FRAMES.iter().find(|(open, _)| text.starts_with(open)) {
            *self.expected.entry(close).or_default() += 1;
        }
    }

    pub(super) fn are_closed(&self) -> bool {
        self.expected.values().all(|count| *count == 0)
    }
}
