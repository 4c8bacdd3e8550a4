//! Finds the calls of `currval` in a shard's stored code. clients/postgres/currval_calls.sql lists them.

use serde::Deserialize;

use crate::error::Error;
use crate::shard::Shard;
use crate::shard::currval::with_overloads;
use crate::sql;
use crate::state::currval::CurrvalCalls;

/// The most objects that one transaction reads, because it locks the tables that they use. The others
/// follow in further transactions. Test: `test_check_names_the_object_of_each_of_many_schemas`.
const OBJECTS_PER_TRANSACTION_MAX: usize = 20;

/// A regular expression for an identifier that `parse_ident` accepts.
const IDENTIFIER: &str =
    r#"(?:"[^"']+"|(?:[A-Za-z_]|[^[:ascii:]])(?:[A-Za-z0-9_$]|[^[:ascii:]])*)"#;

#[derive(Debug, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
enum Call {
    Lookup {
        object: String,
        relation_oid: u32,
        column: String,
    },
    UnclearName {
        object: String,
        name: String,
    },
}

pub(super) async fn calls(shard: &Shard) -> Result<CurrvalCalls, Error> {
    let overloads = with_overloads();
    let code = sql::STORED_CODE;
    let list = format!("{overloads} SELECT DISTINCT objid FROM ({code}) AS code");
    let objects: Vec<u32> = shard.read(&list).await?;

    let query = sql::CURRVAL_CALLS
        .replace("{overloads}", &overloads)
        .replace("{stored_code}", code)
        .replace(
            "{qualified_name}",
            &format!(r"(?:{IDENTIFIER}\.)?{IDENTIFIER}"),
        );
    let mut calls = CurrvalCalls::default();
    for batch in objects.chunks(OBJECTS_PER_TRANSACTION_MAX) {
        let query = query.replace("$1::", &format!("{}::", sql::array(batch)));
        for call in shard.read(&query).await? {
            match call {
                Call::Lookup {
                    object,
                    relation_oid,
                    column,
                } => {
                    let objects = calls.lookups.entry((relation_oid, column)).or_default();
                    objects.insert(object);
                }
                Call::UnclearName { object, name } => {
                    calls.unclear_names.insert((object, name));
                }
            }
        }
    }
    Ok(calls)
}
