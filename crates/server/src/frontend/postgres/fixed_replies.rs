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

/// Returns the reply to a query for objects that do not exist here.
const fn no_rows(pattern: &'static str) -> FixedReply<Oid> {
    FixedReply {
        pattern,
        columns: &[("oid", TEXT)],
        rows: &[],
    }
}

pub(super) static FIXED_REPLIES: [FixedReply<Oid>; 11] = [
    // psycopg 3 and 2 look up `hstore`.
    no_rows("SELECT typname AS name, oid, typarray AS array_oid, … FROM pg_type t …"),
    no_rows("SELECT t.oid, typarray FROM pg_type t …"),
    // Sequelize, postgres.js and R2DBC look up range, array and extension types.
    no_rows("WITH ranges AS (SELECT pg_range.rngtypid …"),
    no_rows("SELECT b.oid, b.typarray FROM pg_catalog.pg_type …"),
    no_rows("SELECT oid, * FROM pg_catalog.pg_type WHERE typname IN …"),
    // Npgsql looks up composite types and enums, and cannot read a type that is not listed.
    no_rows("SELECT typ.oid, att.attname, att.atttypid FROM pg_type …"),
    no_rows("SELECT … enumlabel FROM pg_enum …"),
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
            "pg_catalog,16,bool,b,f,",
            "pg_catalog,19,name,b,f,",
            "pg_catalog,20,int8,b,f,",
            "pg_catalog,21,int2,b,f,",
            "pg_catalog,23,int4,b,f,",
            "pg_catalog,25,text,b,f,",
            "pg_catalog,1043,varchar,b,f,",
            "pg_catalog,1184,timestamptz,b,f,",
            "pg_catalog,2278,void,p,f,",
        ],
    },
    // Active Record returns an id as a string if its type is not listed.
    FixedReply {
        pattern: "SELECT t.oid, t.typname … FROM pg_type AS t …",
        columns: &[("oid", OID), ("typname", NAME)],
        rows: &[
            "16,bool",
            "19,name",
            "20,int8",
            "21,int2",
            "23,int4",
            "25,text",
            "1043,varchar",
            "1184,timestamptz",
        ],
    },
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
