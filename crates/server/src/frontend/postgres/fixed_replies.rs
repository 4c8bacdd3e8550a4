//! The catalog queries that clients send when they connect, and their replies.

use super::value::{INT8, NAME, OID, Oid, TEXT};
use crate::frontend::sql::FixedReply;

/// The columns of `information_schema.sequences` that Hibernate reads. The reply has real rows,
/// because it is Hibernate's only check that its block size equals the increment.
pub(super) const SEQUENCE_COLUMNS: [(&str, Oid); 7] = [
    ("sequence_catalog", TEXT),
    ("sequence_schema", TEXT),
    ("sequence_name", TEXT),
    ("start_value", INT8),
    ("minimum_value", INT8),
    ("maximum_value", INT8),
    ("increment", INT8),
];

/// The columns of `SELECT oid, * FROM pg_type`.
const OID_AND_ALL_TYPE_COLUMNS: [(&str, Oid); 33] = [
    ("oid", OID),
    ("oid", OID),
    ("typname", NAME),
    ("typnamespace", OID),
    ("typowner", OID),
    ("typlen", TEXT),
    ("typbyval", TEXT),
    ("typtype", TEXT),
    ("typcategory", TEXT),
    ("typispreferred", TEXT),
    ("typisdefined", TEXT),
    ("typdelim", TEXT),
    ("typrelid", OID),
    ("typsubscript", TEXT),
    ("typelem", OID),
    ("typarray", OID),
    ("typinput", TEXT),
    ("typoutput", TEXT),
    ("typreceive", TEXT),
    ("typsend", TEXT),
    ("typmodin", TEXT),
    ("typmodout", TEXT),
    ("typanalyze", TEXT),
    ("typalign", TEXT),
    ("typstorage", TEXT),
    ("typnotnull", TEXT),
    ("typbasetype", OID),
    ("typtypmod", TEXT),
    ("typndims", TEXT),
    ("typcollation", OID),
    ("typdefaultbin", TEXT),
    ("typdefault", TEXT),
    ("typacl", TEXT),
];

/// The columns of `pg_type` and `pg_range` that Ruby's clients read. A query selects a prefix.
static RUBY_TYPE_COLUMNS: [(&str, Oid); 8] = [
    ("oid", OID),
    ("typname", NAME),
    ("typelem", OID),
    ("typdelim", TEXT),
    ("typinput", TEXT),
    ("rngsubtype", OID),
    ("typtype", TEXT),
    ("typbasetype", OID),
];

/// Returns the reply to a query for the first `width` of [`RUBY_TYPE_COLUMNS`].
const fn ruby_types(pattern: &'static str, width: usize) -> FixedReply<Oid> {
    FixedReply {
        pattern,
        columns: RUBY_TYPE_COLUMNS.split_at(width).0,
        rows: &[
            "16|bool|0|,|boolin||b|0",
            "19|name|18|,|namein||b|0",
            "20|int8|0|,|int8in||b|0",
            "21|int2|0|,|int2in||b|0",
            "23|int4|0|,|int4in||b|0",
            "25|text|0|,|textin||b|0",
            "1043|varchar|0|,|varcharin||b|0",
            "1184|timestamptz|0|,|timestamptz_in||b|0",
        ],
    }
}

/// Returns the reply to a query for objects that do not exist here.
const fn no_rows(
    pattern: &'static str,
    columns: &'static [(&'static str, Oid)],
) -> FixedReply<Oid> {
    FixedReply {
        pattern,
        columns,
        rows: &[],
    }
}

pub(super) static FIXED_REPLIES: [FixedReply<Oid>; 17] = [
    // psycopg 3.1 and later, 3.0 and 2 look up `hstore`.
    no_rows(
        "SELECT typname AS name, oid, typarray AS array_oid, oid::regtype::text AS regtype, \
         typdelim AS delimiter FROM pg_type t …",
        &[
            ("name", NAME),
            ("oid", OID),
            ("array_oid", OID),
            ("regtype", TEXT),
            ("delimiter", TEXT),
        ],
    ),
    no_rows(
        "SELECT typname AS name, oid, typarray AS array_oid, oid::regtype::text AS alt_name, \
         typdelim AS delimiter FROM pg_type t …",
        &[
            ("name", NAME),
            ("oid", OID),
            ("array_oid", OID),
            ("alt_name", TEXT),
            ("delimiter", TEXT),
        ],
    ),
    no_rows(
        "SELECT t.oid, typarray FROM pg_type t …",
        &[("oid", OID), ("typarray", OID)],
    ),
    // Sequelize, postgres.js and R2DBC look up range, array and extension types.
    no_rows(
        "WITH ranges AS (SELECT pg_range.rngtypid, pg_type.typname AS rngtypname, \
         pg_type.typarray AS rngtyparray, pg_range.rngsubtype FROM pg_range \
         LEFT OUTER JOIN pg_type ON pg_type.oid = pg_range.rngtypid) \
         SELECT pg_type.typname, pg_type.typtype, pg_type.oid, pg_type.typarray, \
         ranges.rngtypname, ranges.rngtypid, ranges.rngtyparray FROM pg_type …",
        &[
            ("typname", NAME),
            ("typtype", TEXT),
            ("oid", OID),
            ("typarray", OID),
            ("rngtypname", NAME),
            ("rngtypid", OID),
            ("rngtyparray", OID),
        ],
    ),
    no_rows(
        "SELECT b.oid, b.typarray FROM pg_catalog.pg_type …",
        &[("oid", OID), ("typarray", OID)],
    ),
    no_rows(
        "SELECT oid, * FROM pg_catalog.pg_type WHERE typname IN …",
        &OID_AND_ALL_TYPE_COLUMNS,
    ),
    // Npgsql looks up composite types and enums, and cannot read a type that is not listed.
    no_rows(
        "SELECT typ.oid, att.attname, att.atttypid FROM pg_type …",
        &[("oid", OID), ("attname", NAME), ("atttypid", OID)],
    ),
    no_rows(
        "SELECT pg_type.oid, enumlabel FROM pg_enum …",
        &[("oid", OID), ("enumlabel", NAME)],
    ),
    no_rows(
        "SELECT typ.oid, enumlabel FROM pg_enum …",
        &[("oid", OID), ("enumlabel", NAME)],
    ),
    FixedReply {
        pattern: "SELECT ns.nspname, t.oid, t.typname, t.typtype, t.typnotnull, t.elemtypoid FROM …",
        columns: &[
            ("nspname", NAME),
            ("oid", OID),
            ("typname", NAME),
            ("typtype", TEXT),
            ("typnotnull", TEXT),
            ("elemtypoid", OID),
        ],
        rows: &[
            "pg_catalog|16|bool|b|f|",
            "pg_catalog|19|name|b|f|",
            "pg_catalog|20|int8|b|f|",
            "pg_catalog|21|int2|b|f|",
            "pg_catalog|23|int4|b|f|",
            "pg_catalog|25|text|b|f|",
            "pg_catalog|1043|varchar|b|f|",
            "pg_catalog|1184|timestamptz|b|f|",
            "pg_catalog|2278|void|p|f|",
        ],
    },
    // Active Record returns an id as a string if its type is not listed.
    ruby_types("SELECT t.oid, t.typname FROM pg_type AS t …", 2),
    ruby_types(
        "SELECT t.oid, t.typname, t.typelem, t.typdelim, t.typinput, r.rngsubtype, t.typtype, \
         t.typbasetype FROM pg_type AS t …",
        8,
    ),
    // The type maps of the pg gem have three forms of their query.
    ruby_types(
        "SELECT t.oid, t.typname, t.typelem, t.typdelim, ti.proname AS typinput FROM pg_type AS t …",
        5,
    ),
    ruby_types(
        "SELECT t.oid, t.typname::text, t.typelem, t.typdelim, t.typinput::text, r.rngsubtype \
         FROM pg_type AS t …",
        6,
    ),
    ruby_types(
        "SELECT t.oid, t.typname, t.typelem, t.typdelim, t.typinput, r.rngsubtype FROM pg_type AS t …",
        6,
    ),
    // The metadata calls of pgjdbc fail without a row.
    FixedReply {
        pattern: "SELECT string_agg(word, ',') FROM pg_catalog.pg_get_keywords() …",
        columns: &[("string_agg", TEXT)],
        rows: &["abort"],
    },
    FixedReply {
        pattern: "SELECT setting FROM pg_catalog.pg_settings WHERE name = 'default_transaction_isolation'",
        columns: &[("setting", TEXT)],
        rows: &["read committed"],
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
