//! Maps the names in a header row, or the keys of a JSON object, to the fields of an entry.

use super::Purpose;
use super::report::{Excerpt, Problem};

/// The query that exports PostgreSQL's sequences as a list. The mark covers the whole last
/// increment, because an application may use each value as a block of ids.
const PG_QUERY: &str = "SELECT schemaname || '.' || sequencename AS sequence, \
    last_value::numeric + increment_by - 1 AS at_least, \
    (last_value::numeric + increment_by - 1) % increment_by + 1 AS start, \
    increment_by AS increment, least(max_value, 9007199254740991) AS max_value \
    FROM pg_sequences";

/// A field of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Sequence,
    AtLeast,
    Start,
    Increment,
    MaxValue,
    ColumnType,
    Cache,
    MaxLease,
}

impl Field {
    const ALL: [Self; 8] = [
        Self::Sequence,
        Self::AtLeast,
        Self::Start,
        Self::Increment,
        Self::MaxValue,
        Self::ColumnType,
        Self::Cache,
        Self::MaxLease,
    ];

    pub(super) fn name(self) -> &'static str {
        self.spellings().0
    }

    /// Returns the field's name, its normalized name, and other tools' names for the same setting.
    fn spellings(self) -> (&'static str, &'static str, &'static [&'static str]) {
        match self {
            Self::Sequence => ("sequence", "sequence", &[]),
            Self::AtLeast => ("at_least", "atleast", &[]),
            Self::Start => ("start", "start", &["startvalue", "startwith"]),
            Self::Increment => ("increment", "increment", &["incrementby", "step"]),
            Self::MaxValue => ("max_value", "maxvalue", &["max", "maximum", "maximumvalue"]),
            Self::ColumnType => ("column", "column", &["columntype", "datatype"]),
            Self::Cache => ("cache", "cache", &["cachesize"]),
            Self::MaxLease => ("max_lease", "maxlease", &[]),
        }
    }

    /// Returns the field with this normalized name.
    fn named(key: &str) -> Option<Self> {
        (Self::ALL.into_iter()).find(|field| field.spellings().1 == key)
    }

    /// Returns whether an unknown normalized name was probably meant to be this field.
    fn resembles(self, key: &str) -> bool {
        let (_, own, synonyms) = self.spellings();
        let typos_max = if own.len() < 7 { 1 } else { 2 };
        synonyms.contains(&key)
            || (key != "minvalue"
                && key.len().abs_diff(own.len()) <= typos_max
                && strsim::osa_distance(key, own) <= typos_max)
    }

    fn is_required(self) -> bool {
        matches!(self, Self::Sequence | Self::AtLeast)
    }
}

/// The meaning of a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Column {
    Field(Field),
    /// A column with an unknown name.
    Ignored(String),
    /// A row index, a table border or a blank spreadsheet column.
    Unnamed,
}

/// Reduces a column name to its letters and digits, in lower case.
pub(super) fn normalize(name: &str) -> String {
    let kept = name.chars().filter(|sign| sign.is_alphanumeric());
    kept.flat_map(char::to_lowercase).collect()
}

fn has(names: &[String], key: &str) -> bool {
    names.iter().any(|name| normalize(name) == key)
}

/// Returns whether the names include both required columns.
pub(super) fn is_header(names: &[String]) -> bool {
    has(names, "sequence") && has(names, "atleast")
}

/// Explains why a row that resembles a header is not one. Returns `None` for any other row.
pub(super) fn incomplete_header(names: &[String]) -> Option<Problem> {
    if has(names, "sequencename") && has(names, "lastvalue") {
        return Some(Problem::new(
            "this is an export of pg_sequences, whose last_value can be below an id in use",
            format!("follow docs/migrating.md, or export with this query: {PG_QUERY}"),
        ));
    }
    let missing = match (has(names, "sequence"), has(names, "atleast")) {
        (true, false) => "at_least",
        (false, true) => "sequence",
        _ => return None,
    };
    Some(Problem::new(
        format!("{missing} is missing from {}", Excerpt(&names.join(","))),
        "name the column of names sequence, and the column of marks at_least",
    ))
}

/// Identifies the columns. Rejects a duplicate and a probable typo, which would lose a setting.
pub(super) fn identify(names: &[String], purpose: Purpose) -> Result<Vec<Column>, Problem> {
    let is_used = |field: &Field| purpose == Purpose::Marks || field.is_required();
    let mut columns = Vec::with_capacity(names.len());
    for name in names {
        let key = normalize(name);
        let column = if let Some(field) = Field::named(&key).filter(is_used) {
            if columns.contains(&Column::Field(field)) {
                let why = format!("column {} appears twice", field.name());
                return Err(Problem::new(why, "remove one of them"));
            }
            Column::Field(field)
        } else if key.is_empty() {
            Column::Unnamed
        } else if let Some(field) =
            (Field::ALL.into_iter().filter(is_used)).find(|field| field.resembles(&key))
        {
            return Err(Problem::new(
                format!("unknown column {}", Excerpt(name)),
                format!("rename it to {}, or remove it", field.name()),
            ));
        } else {
            Column::Ignored(name.clone())
        };
        columns.push(column);
    }
    Ok(columns)
}
