//! The scripts that run on a shard, and the quoting of values in statements.

use std::fmt::Display;

pub(super) const KEYS: &str = include_str!("../../clients/postgres/keys.sql");
pub(super) const SEQUENCE_USES: &str = include_str!("../../clients/postgres/sequence_uses.sql");
pub(super) const STAND_IN: &str = include_str!("../../clients/postgres/stand_in.sql");
const FUNCTION: &str = include_str!("../../clients/postgres/highwater.sql");
const CONVERT: &str = include_str!("../../clients/postgres/convert.sql");
const GUARD: &str = include_str!("../../clients/postgres/guard.sql");
/// Users copy this script alone, so it is the home of the rules that it shares with the command.
const SWITCH: &str = include_str!("../../examples/migrate/switch.sql");
const END_OF_SWITCH_RULES: &str = "-- The steps for a plan";

/// Returns the statements that create or upgrade all routines.
pub(super) fn install() -> String {
    let rules = SWITCH.lines().take_while(|it| *it != END_OF_SWITCH_RULES);
    let rules: Vec<_> = rules.filter(|line| !line.starts_with('\\')).collect();
    let rules = rules.join("\n");
    let keys = literal(KEYS);
    format!(
        "SELECT pg_advisory_xact_lock(hashtextextended('highwater install', 0));
         SET LOCAL highwater.converting = on;
         {FUNCTION}\n{rules}\n{CONVERT}
         CREATE OR REPLACE FUNCTION highwater.keys(oid[]) RETURNS SETOF jsonb
         LANGUAGE sql STABLE SET search_path FROM CURRENT SET jit = off AS {keys};
         {GUARD}
         GRANT EXECUTE ON ALL ROUTINES IN SCHEMA highwater TO PUBLIC;"
    )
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
