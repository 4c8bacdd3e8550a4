//! The system variables that clients read, and the settings that `SET` accepts.

use super::SERVER_VERSION;
use super::packet::HEADER_BYTES;
use super::statement::Statement;
use super::value::{Operand, Value, list, name_or_string};
use crate::frontend::session::COMMAND_BYTES_MAX;
use crate::frontend::sql::Cursor;

pub(super) const SET_HINT: &str = "SET accepts only session settings that cannot affect ids; \
    instead of auto_increment_increment, auto_increment_offset, insert_id or last_insert_id, use \
    CREATE SEQUENCE with START and INCREMENT, or SETVAL";

/// Returns the fixed value of a system variable.
pub(super) fn value(name: &str) -> Option<Value> {
    let text = |text: &str| Value::Text(text.to_owned());
    Some(match name {
        "auto_increment_increment" | "auto_increment_offset" => Value::Integer(1),
        "lower_case_table_names"
        | "performance_schema"
        | "query_cache_size"
        | "read_only"
        | "sql_auto_is_null"
        | "transaction_read_only"
        | "tx_read_only" => Value::Integer(0),
        "max_allowed_packet" | "net_buffer_length" => {
            Value::Integer((COMMAND_BYTES_MAX - HEADER_BYTES).try_into().ok()?)
        }
        // MySQL's highest value. The node has no idle timeout.
        "interactive_timeout" | "wait_timeout" => Value::Integer(31_536_000),
        "net_write_timeout" => Value::Integer(60),
        "default_storage_engine" => text("InnoDB"),
        "init_connect" | "socket" => text(""),
        "license" => text(env!("CARGO_PKG_LICENSE")),
        "query_cache_type" => text("OFF"),
        "sql_mode" => text("STRICT_TRANS_TABLES"),
        "system_time_zone" => text("UTC"),
        "time_zone" => text("SYSTEM"),
        "transaction_isolation" | "tx_isolation" => text("REPEATABLE-READ"),
        "version" => text(SERVER_VERSION),
        "version_comment" => text(concat!("Highwater ", env!("CARGO_PKG_VERSION"))),
        _ if name.starts_with("character_set_") => text("utf8mb4"),
        _ if name.starts_with("collation_") => text("utf8mb4_general_ci"),
        _ => return None,
    })
}

/// Returns whether a setting cannot affect ids, so that `SET` may accept it without effect.
fn is_harmless(name: &str) -> bool {
    const PREFIXES: [&str; 4] = ["character_set_", "collation_", "lc_", "session_track_"];
    const NAMES: [&str; 19] = [
        "default_storage_engine",
        "foreign_key_checks",
        "group_concat_max_len",
        "max_execution_time",
        "max_join_size",
        "max_statement_time",
        "note_verbosity",
        "sql_auto_is_null",
        "sql_log_bin",
        "sql_mode",
        "sql_notes",
        "sql_safe_updates",
        "sql_select_limit",
        "time_zone",
        "transaction_isolation",
        "transaction_read_only",
        "tx_isolation",
        "tx_read_only",
        "unique_checks",
    ];
    NAMES.contains(&name)
        || name.ends_with("_timeout")
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Parses a variable's name, and converts it to lower case.
pub(super) fn name(cursor: &mut Cursor<'_>) -> Option<String> {
    cursor.identifier().map(|name| name.to_ascii_lowercase())
}

/// Parses the rest of a `SET` statement.
pub(super) fn parse_set(cursor: &mut Cursor<'_>) -> Option<Statement> {
    if cursor.eat_any(&["transaction", "session transaction"]) {
        return list(cursor, transaction_mode).map(|_| Statement::NoEffect);
    }
    let statements = list(cursor, assignment)?;
    let effective = statements
        .into_iter()
        .rfind(|found| *found != Statement::NoEffect);
    Some(effective.unwrap_or(Statement::NoEffect))
}

pub(super) fn transaction_mode(cursor: &mut Cursor<'_>) -> Option<()> {
    let modes = [
        "read only",
        "read write",
        "with consistent snapshot",
        "isolation level read uncommitted",
        "isolation level read committed",
        "isolation level repeatable read",
        "isolation level serializable",
    ];
    cursor.eat_any(&modes).then_some(())
}

fn assignment(cursor: &mut Cursor<'_>) -> Option<Statement> {
    if cursor.eat_any(&["names", "character set", "charset"]) {
        name_or_string(cursor)?;
        if cursor.eat("collate") {
            name_or_string(cursor)?;
        }
        return Some(Statement::NoEffect);
    }
    cursor.eat_any(&["session", "local", "@ @ session .", "@ @ local .", "@ @"]);
    // A dump saves settings in user variables, and later restores them.
    if cursor.eat("@") {
        cursor.identifier()?;
        cursor
            .eat_any(&["= @ @ session .", "= @ @"])
            .then_some(())?;
        return name(cursor).map(|_| Statement::NoEffect);
    }
    let name = name(cursor)?;
    cursor.eat(":");
    cursor.expect("=")?;
    if name != "autocommit" {
        skip_value(cursor)?;
        return is_harmless(&name).then_some(Statement::NoEffect);
    }
    let is_on = cursor.eat_any(&["1", "on", "true", "default"]);
    (is_on || cursor.eat_any(&["0", "off", "false"])).then_some(Statement::Autocommit { is_on })
}

/// Skips a value without side effects: a constant, a variable, or `CONCAT` and `REPLACE` of those.
/// It counts parentheses instead of recursing, so that deep nesting cannot overflow the stack.
fn skip_value(cursor: &mut Cursor<'_>) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        while cursor.eat_any(&["concat (", "replace (", "( select"]) {
            depth += 1;
        }
        cursor.eat_any(&["@ @ session .", "@ @ global .", "@ @", "@"]);
        if Operand::parse(cursor).is_none() {
            cursor.identifier()?;
        }
        while depth > 0 && cursor.eat(")") {
            depth -= 1;
        }
        if depth == 0 {
            return Some(());
        }
        cursor.expect(",")?;
    }
}
