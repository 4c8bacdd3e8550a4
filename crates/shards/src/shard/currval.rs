//! Finds, creates and drops the functions that make `currval` fail for a key with a buffer.
//!
//! Such a key has no sequence, so `pg_get_serial_sequence` returns null for it. PostgreSQL's `currval`
//! would return null too, and a child row would lose its parent. The lookup returns `text`, so
//! PostgreSQL prefers a `currval(text)` to its own `currval(regclass)`. It does so for an untyped
//! literal or parameter too. `nextval` gets no such function, because it would capture later defaults.
//!
//! A caller finds a function only through its `search_path`, so each schema with such a key gets one,
//! and so does `public`. A database that has its own `currval(text)` gets none, because a function in
//! another schema could hide it. `read::currval` finds the stored code that these functions cannot protect.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::error::{Error, Finding};
use crate::shard::{End, Shard, Transaction};
use crate::sql::{array, literal};

/// The comment that distinguishes these functions from a user's own. Shards store it, so it must not
/// change.
const MARKER: &str = "Installed by highwater postgres convert.";

/// The function's body. It needs nothing in the schema `highwater`, so it works in every copy. Unlike a
/// cast of text, `regclassin` also accepts an object number, as an untyped argument may be. The error must
/// not have the code of "not yet defined in this session", which a wrapper may catch to return null.
const BODY: &str = "BEGIN
    IF $1 IS NULL THEN
        RAISE null_value_not_allowed USING
            MESSAGE = 'the argument of currval is null, as for a key with a Highwater buffer: use RETURNING or lastval()',
            HINT = 'See docs/reference/shards.md#code-that-names-a-sequence in Highwater''s manual.';
    END IF;
    RETURN pg_catalog.currval(pg_catalog.regclassin(pg_catalog.textout($1)));
END";

/// The number of functions that one transaction drops.
const FUNCTIONS_PER_TRANSACTION: usize = 500;

/// Returns the function's source as a string constant.
fn source() -> String {
    literal(format_args!("\n-- {MARKER}\n{BODY}"))
}

/// Returns a clause that defines `overloads`, the list of all functions `currval(text)`.
pub(crate) fn with_overloads() -> String {
    format!(
        "WITH overloads AS MATERIALIZED (
            SELECT p.oid, pronamespace, proowner, prosrc, strpos(prosrc, '{MARKER}') > 0 AS is_installed
            FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace AND nspname !~ '^pg_'
            WHERE proname = 'currval' AND oidvectortypes(proargtypes) = 'text')"
    )
}

/// A schema whose function must be created or replaced.
#[derive(Debug, Deserialize)]
struct Missing {
    schema: String,
    /// The role that owns the routines.
    role: String,
    may_create: bool,
    may_replace: bool,
}

impl Missing {
    fn obstacle(&self) -> Option<Finding> {
        let Self { schema, role, .. } = self;
        if !self.may_create {
            let what = format!("role {role} may not create the function {schema}.currval(text)");
            let hint =
                format!("as the schema's owner, run GRANT CREATE ON SCHEMA {schema} TO {role};");
            return Some(Finding::new(what, hint));
        }
        if !self.may_replace {
            let what = format!("the function {schema}.currval(text) belongs to another role");
            let hint = format!(
                "as a superuser, run ALTER FUNCTION {schema}.currval(text) OWNER TO {role};"
            );
            return Some(Finding::new(what, hint));
        }
        None
    }
}

/// Returns the query for the schemas that lack this release's function, or in which some role cannot
/// call it. A schema whose keys are gone keeps its function, which is replaced if the role may do so.
fn missing_query(key_schemas: &BTreeSet<&str>) -> String {
    format!(
        "{overloads} SELECT json_build_object('schema', n.oid::regnamespace, 'role', routine.proowner::regrole,
             'may_create', may_create, 'may_replace', pg_has_role(found.proowner, 'USAGE') IS NOT FALSE)
         FROM pg_namespace n LEFT JOIN overloads found ON found.pronamespace = n.oid,
             pg_proc routine, has_schema_privilege(routine.proowner, n.oid, 'CREATE') AS may_create
         WHERE (proname, routine.pronamespace) = ('take_from_buffer', to_regnamespace('highwater'))
             AND CASE WHEN nspname = ANY ({schemas}) OR nspname = 'public' AND may_create
                 THEN (found.prosrc = {source} AND has_function_privilege('public', found.oid, 'EXECUTE')) IS NOT TRUE
                 ELSE found.prosrc <> {source} AND may_create AND pg_has_role(routine.proowner, found.proowner, 'USAGE') END
             AND NOT EXISTS (SELECT FROM overloads WHERE NOT is_installed)
         ORDER BY nspname",
        overloads = with_overloads(),
        schemas = array(key_schemas),
        source = source()
    )
}

/// Returns the schemas whose function `create` would create or replace, given those of the keys with
/// a buffer.
pub(crate) async fn missing(
    shard: &Shard,
    key_schemas: &BTreeSet<&str>,
) -> Result<Vec<String>, Error> {
    if key_schemas.is_empty() {
        return Ok(Vec::new());
    }
    let rows: Vec<Missing> = shard.read(&missing_query(key_schemas)).await?;
    Ok(rows.into_iter().map(|it| it.schema).collect())
}

/// Creates or replaces the functions, given the schemas of the keys that have a buffer or will get one.
pub(crate) async fn create(
    transaction: Transaction<'_>,
    key_schemas: &BTreeSet<&str>,
) -> Result<(), Error> {
    if key_schemas.is_empty() {
        return Ok(());
    }
    let rows: Vec<Missing> = transaction.read(&missing_query(key_schemas)).await?;
    let obstacles = rows.iter().filter_map(Missing::obstacle);
    Error::unless_empty(obstacles.map(|it| it.on(transaction.shard())).collect())?;

    for Missing { schema, .. } in &rows {
        let function = format!("{schema}.currval(text)");
        transaction
            .execute(&format!(
                "CREATE OR REPLACE FUNCTION {function} RETURNS bigint LANGUAGE plpgsql AS {};
                 GRANT EXECUTE ON FUNCTION {function} TO PUBLIC;
                 CALL highwater.match_owner({})",
                source(),
                literal(format_args!("FUNCTION {function}"))
            ))
            .await?;
    }
    Ok(())
}

/// Returns an obstacle for each default, view or other object that is bound to one of the functions.
pub(crate) async fn dependents(shard: &Shard) -> Result<Vec<Finding>, Error> {
    let query = format!(
        "{} SELECT to_json(pg_describe_object(classid, objid, 0)) FROM overloads
         JOIN pg_depend ON (refclassid, refobjid) = ('pg_proc'::regclass, overloads.oid)
         WHERE is_installed ORDER BY classid, objid",
        with_overloads()
    );
    let objects: Vec<String> = shard.read(&query).await?;
    let findings = objects.into_iter().map(|object| {
        let what = format!("{object} calls Highwater's function currval(text)");
        Finding::new(what, "define that object again with pg_catalog.currval")
    });
    Ok(findings.collect())
}

/// Drops the functions, but not a user's own.
pub(crate) async fn drop_all(shard: &Shard) -> Result<(), Error> {
    let query = format!(
        "{} SELECT to_json(oid::regprocedure) FROM overloads WHERE is_installed",
        with_overloads()
    );
    let functions: Vec<String> = shard.read(&query).await?;
    for batch in functions.chunks(FUNCTIONS_PER_TRANSACTION) {
        let drop = format!("DROP FUNCTION {} RESTRICT", batch.join(", "));
        shard.execute(&drop, End::Commit).await?;
    }
    Ok(())
}
