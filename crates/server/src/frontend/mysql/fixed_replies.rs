//! The metadata queries that clients send when they connect, and their replies.

use super::reply::ColumnType::{self, Signed, Text};
use crate::frontend::sql::FixedReply;

/// Every cell is text.
pub(super) static FIXED_REPLIES: [FixedReply<ColumnType>; 4] = [
    FixedReply {
        pattern: "SHOW WARNINGS",
        columns: &[("Level", Text), ("Code", Signed), ("Message", Text)],
        rows: &[],
    },
    // MySQL Connector/J
    FixedReply {
        pattern: "SELECT WORD FROM INFORMATION_SCHEMA.KEYWORDS …",
        columns: &[("WORD", Text)],
        rows: &[],
    },
    // MySql.Data for .NET fails on a partial list of collations.
    FixedReply {
        pattern: "SHOW COLLATION",
        columns: &[
            ("Collation", Text),
            ("Charset", Text),
            ("Id", Signed),
            ("Default", Text),
            ("Compiled", Text),
            ("Sortlen", Signed),
            ("Pad_attribute", Text),
        ],
        rows: &[],
    },
    FixedReply {
        pattern: "SELECT TIMEDIFF(NOW(), UTC_TIMESTAMP())",
        columns: &[("TIMEDIFF(NOW(), UTC_TIMESTAMP())", Text)],
        rows: &["00:00:00"],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reply_fixes_its_columns() {
        for reply in &FIXED_REPLIES {
            reply.assert_fixes_its_columns();
        }
    }
}
