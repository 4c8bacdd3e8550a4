//! The scripts that run on a shard, and the quoting of values in statements.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

/// The release of this command and of its scripts.
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");

pub(super) const SEQUENCE_USES: &str = include_str!("../sql/sequence_uses.sql");
pub(super) const STAND_IN: &str = include_str!("../sql/stand_in.sql");
pub(super) const CONSTRAINTS: &str = include_str!("../sql/constraints.sql");
pub(super) const COLUMNS: &str = include_str!("../sql/columns.sql");
pub(super) const COMPARED_COLUMNS: &str = include_str!("../sql/compared_columns.sql");
pub(super) const IS_INDEXED: &str = include_str!("../sql/is_indexed.sql");
pub(super) const DEPENDENTS: &str = include_str!("../sql/dependents.sql");
pub(super) const REGISTERS: &str = include_str!("../sql/registers.sql");
pub(super) const HELD_IDS: &str = include_str!("../sql/held_ids.sql");
pub(super) const STORED_CODE: &str = include_str!("../sql/stored_code.sql");
pub(super) const CURRVAL_CALLS: &str = include_str!("../sql/currval_calls.sql");
const ROUTINES: &str = include_str!("../sql/routines.sql");
const KEYS: &str = include_str!("../sql/keys.sql");
const FUNCTION: &str = include_str!("../sql/highwater.sql");
const SWITCH_RULES: &str = include_str!("../sql/switch_rules.sql");
const SEQUENCES: &str = include_str!("../sql/sequences.sql");
const CONVERT: &str = include_str!("../sql/convert.sql");
const BANDS: &str = include_str!("../sql/bands.sql");
const GUARD: &str = include_str!("../sql/guard.sql");

/// Removes the guard, the band and its triggers, the link and the token.
pub(super) const UNLINK: &str = "DROP EVENT TRIGGER IF EXISTS highwater_save_defaults;
    DROP EVENT TRIGGER IF EXISTS highwater_check_defaults;
    DROP EVENT TRIGGER IF EXISTS highwater_protect_schema;
    DROP FUNCTION IF EXISTS highwater.enter_band, highwater.band CASCADE;
    DROP FUNCTION IF EXISTS highwater.set_token;
    DROP SERVER IF EXISTS highwater CASCADE";

/// A regular expression for a call of `next_id` in a default, up to the name that it captures.
const NEXT_ID_CALL: &str = r"highwater\.next_id\((?:sequence_name => )?\(*'([^']*)'";

/// Fills in the placeholder of a script. A shared SQL function would not exist before the install.
fn expand(script: &str) -> String {
    script.replace("{next_id_call}", NEXT_ID_CALL)
}

/// Returns the query for the keys of all tables, including these columns even if they have no default.
pub(super) fn keys<'a>(recorded: impl Iterator<Item = &'a [String; 3]>) -> String {
    let columns = array(recorded.map(|path| path.join(".")));
    (expand(KEYS).replace("$1::", "NULL::")).replace("$2::", &format!("{columns}::"))
}

/// Returns the query for the routines that `install` defines. The schema may also have others.
pub(super) fn routines() -> String {
    let names = array(routine_names(&install()));
    ROUTINES.replace("$1::", &format!("{names}::"))
}

/// Returns the names of the routines in `highwater.sql`, which users can also run on its own.
pub(super) fn script_routines() -> BTreeSet<&'static str> {
    routine_names(FUNCTION)
}

fn routine_names(script: &str) -> BTreeSet<&str> {
    let definitions = ["FUNCTION highwater.", "PROCEDURE highwater."].into_iter();
    let rests = definitions.flat_map(|start| script.split(start).skip(1));
    rests
        .filter_map(|rest| rest.split(['(', ' ']).next())
        .collect()
}

/// Returns the statements that create or upgrade the routines for native sequences.
pub(super) fn install_native() -> String {
    format!("CREATE SCHEMA IF NOT EXISTS highwater;\n{SWITCH_RULES}\n{SEQUENCES}")
}

/// Returns the statements that create or upgrade all routines.
pub(super) fn install() -> String {
    // The function always gets a list of tables. Its one plan can use indexes only if it knows that.
    let keys = (expand(KEYS).replace("$1::oid[] IS NULL", "false")).replace("$2::", "'{}'::");
    // Planning takes longer than the query, and only PL/pgSQL keeps a plan.
    let keys = literal(format_args!("BEGIN RETURN QUERY\n{keys}; END"));
    let guard = expand(GUARD);
    format!(
        "SELECT pg_advisory_xact_lock(hashtextextended('highwater install', 0));
         SET LOCAL highwater.converting = '{RELEASE}';
         {FUNCTION}\n{SWITCH_RULES}\n{SEQUENCES}\n{CONVERT}
         CREATE OR REPLACE FUNCTION highwater.keys(oid[]) RETURNS SETOF jsonb
         LANGUAGE plpgsql STABLE SET search_path FROM CURRENT SET jit = off
         SET enable_seqscan = off SET plan_cache_mode = force_generic_plan AS {keys};
         {BANDS}
{guard}
         CALL highwater.restore_objects();
         GRANT EXECUTE ON ALL ROUTINES IN SCHEMA highwater TO PUBLIC;"
    )
}

/// Returns the statement that limits each wait for a lock in the current transaction.
pub(super) fn lock_timeout(time: Duration) -> String {
    format!("SET LOCAL lock_timeout = {}", time.as_millis())
}

/// Returns the statement that limits each later statement of the current transaction.
pub(super) fn statement_timeout(time: Duration) -> String {
    format!("SET LOCAL statement_timeout = {}", time.as_millis())
}

/// Quotes a string. The result does not depend on `standard_conforming_strings`.
pub(super) fn literal(value: impl Display) -> String {
    let escaped = value.to_string().replace('\\', r"\\").replace('\'', "''");
    format!("E'{escaped}'")
}

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns an array of type `text[]`.
pub(super) fn array(values: impl IntoIterator<Item = impl Display>) -> String {
    let values: Vec<_> = values.into_iter().map(literal).collect();
    format!("ARRAY[{}]::text[]", values.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_names_this_release() {
        let declaration = format!("this_release CONSTANT pg_catalog.text := '{RELEASE}';");

        assert!(FUNCTION.contains(&declaration));
    }

    #[test]
    fn script_for_users_has_the_same_switch_rules_as_the_command() {
        let script = include_str!("../../../examples/migrate/switch.sql");
        let (_comment, rules) = SWITCH_RULES.split_once("\n\n").unwrap();

        assert!(script.contains(rules));
    }
}
