//! Chooses the name and the settings of a sequence that converted keys get back.

use crate::decide::decision::Decision;
use crate::decide::restoration::Restoration;
use crate::error::{Error, Finding};
use crate::shard::Shard;
use crate::sql::{identifier, literal};
use crate::state::keys::{Key, LocalSequence};

/// The longest identifier of PostgreSQL, in bytes.
const IDENTIFIER_LENGTH_MAX: usize = 63;
/// The number of names that are tried for a sequence without a record.
const NAME_ATTEMPTS: usize = 100;

impl Restoration<'_> {
    /// Returns the sequence to create. Without a record, it has the name that PostgreSQL would choose.
    pub(super) async fn sequence(
        &self,
        shard: &Shard,
        decision: &Decision,
    ) -> Result<LocalSequence, Error> {
        let key = self
            .keys
            .first()
            .ok_or_else(|| Finding::new("a sequence has no key", "report this bug"))?;
        let original = self.recorded.map(|it| &it.original);
        // A table that has moved to another schema would have taken its sequence along.
        let has_moved = self.recorded.is_some_and(|it| {
            it.owner
                .as_ref()
                .is_some_and(|[schema, ..]| *schema != key.schema)
        });
        let schema = original
            .filter(|_| !has_moved)
            .map_or(&key.schema, |it| &it.schema);
        let usual = (0..NAME_ATTEMPTS).map(|number| usual_name(key, number));
        for name in original.map(|it| it.name.clone()).into_iter().chain(usual) {
            let quoted = literal(format!("{}.{}", identifier(schema), identifier(&name)));
            let query = format!(
                "SELECT to_json(format('%I.%I', {}, {})) WHERE to_regclass({quoted}) IS NULL",
                literal(schema),
                literal(&name)
            );
            let Some(relation) = shard.read(&query).await?.pop() else {
                continue;
            };
            let increment = i64::try_from(decision.settings.increment).unwrap_or(1);
            let start = i64::try_from(decision.settings.start).unwrap_or(1);
            return Ok(LocalSequence {
                relation,
                schema: schema.clone(),
                name,
                ..original.cloned().unwrap_or_else(|| LocalSequence {
                    increment,
                    start,
                    ..LocalSequence::default()
                })
            });
        }
        let what = format!("every name for the sequence of {key} is taken");
        Err(Finding::new(what, "rename one of those relations")
            .on(shard)
            .into())
    }
}

/// Returns `TABLE_COLUMN_seq` with this number after it, shortened as PostgreSQL does.
fn usual_name(key: &Key, number: usize) -> String {
    let suffix = if number == 0 {
        "seq".to_owned()
    } else {
        format!("seq{number}")
    };
    let room = IDENTIFIER_LENGTH_MAX - suffix.len() - "__".len();
    let mut table_length = key.table.len();
    let mut column_length = key.column.len();
    while table_length + column_length > room {
        if table_length > column_length {
            table_length -= 1;
        } else {
            column_length -= 1;
        }
    }
    format!(
        "{}_{}_{suffix}",
        clip(&key.table, table_length),
        clip(&key.column, column_length)
    )
}

/// Returns the longest start of the text that has whole characters and at most `length` bytes.
fn clip(text: &str, length: usize) -> &str {
    (0..=length)
        .rev()
        .find_map(|end| text.get(..end))
        .unwrap_or_default()
}
