//! Maps the names in a header row, or the keys of a JSON object, to the fields of an entry.

use super::report::{Excerpt, Problem};
use super::{INVALID_TEXT, Purpose, number};

const NAME_COLUMNS: &str = "export the names as sequence, and the highest ids that may be in use \
    as at_least; docs/reference/file-formats.md lists the other accepted tables";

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
    Time,
    State,
    /// Only in the table of another system.
    Schema,
    /// Only in the table of another system.
    Cycle,
}

/// The names of a field.
struct Spellings {
    name: &'static str,
    normalized: &'static str,
    /// Other tools' normalized names for the same setting.
    synonyms: &'static [&'static str],
}

impl Field {
    const ALL: [Self; 10] = [
        Self::Sequence,
        Self::AtLeast,
        Self::Start,
        Self::Increment,
        Self::MaxValue,
        Self::ColumnType,
        Self::Cache,
        Self::MaxLease,
        Self::Time,
        Self::State,
    ];

    pub(super) fn name(self) -> &'static str {
        self.spellings().name
    }

    fn spellings(self) -> Spellings {
        let (name, normalized, synonyms): (_, _, &[&str]) = match self {
            Self::Sequence => ("sequence", "sequence", &[]),
            Self::AtLeast => ("at_least", "atleast", &[]),
            Self::Start => ("start", "start", &["startvalue", "startwith"]),
            Self::Increment => ("increment", "increment", &["incrementby", "step"]),
            Self::MaxValue => ("max_value", "maxvalue", &["max", "maximum", "maximumvalue"]),
            Self::ColumnType => ("column", "column", &["columntype", "datatype"]),
            Self::Cache => ("cache", "cache", &["cachesize"]),
            Self::MaxLease => ("max_lease", "maxlease", &[]),
            // Many lists have an unrelated column `time` or `state`, which is ignored.
            Self::Time => ("time_layout", "timelayout", &[]),
            Self::State => ("highwater_state", "highwaterstate", &[]),
            Self::Schema => ("schema", "schema", &[]),
            Self::Cycle => ("cycle", "cycle", &[]),
        };
        Spellings {
            name,
            normalized,
            synonyms,
        }
    }

    /// Returns the field with this normalized name.
    fn named(key: &str) -> Option<Self> {
        (Self::ALL.into_iter()).find(|field| field.spellings().normalized == key)
    }

    /// Returns whether an unknown normalized name was probably meant to be this field.
    fn resembles(self, key: &str) -> bool {
        let spellings = self.spellings();
        if spellings.synonyms.contains(&key) {
            return true;
        }
        // This is another setting, although it is only 2 edits from `maxvalue`.
        if key == "minvalue" {
            return false;
        }
        let own = spellings.normalized;
        let typos_max = if own.len() < 7 { 1 } else { 2 };
        key.len().abs_diff(own.len()) <= typos_max && strsim::osa_distance(key, own) <= typos_max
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

/// Reduces a column name to its letters and digits, in lower case. Invalid text may be a letter.
pub(super) fn normalize(name: &str) -> String {
    let kept = (name.chars()).filter(|it| it.is_alphanumeric() || *it == INVALID_TEXT);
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
    let missing = match (has(names, "sequence"), has(names, "atleast")) {
        (true, false) => "at_least",
        (false, true) => "sequence",
        _ => return None,
    };
    Some(Problem::new(
        format!("{missing} is missing from {}", Excerpt(&names.join(","))),
        NAME_COLUMNS,
    ))
}

/// Explains why the first line of a table is not a header. `names` are its cells.
pub(super) fn unknown_header(line: &str, names: &[String]) -> Problem {
    let shown = Excerpt(line);
    let line = line.trim_start();
    if line.starts_with("-[ RECORD") || line.starts_with("*****") {
        let why = "the export has one field per line";
        Problem::new(why, "export a table, without \\G or psql -x")
    } else if line.starts_with('<') {
        Problem::new("the export is XML or HTML", "export CSV or plain SQL")
    } else if names.iter().any(|name| number::parse(name).is_ok()) {
        let why = format!("the header row is missing above {shown}");
        let fix = "export the table with its column names; add the line sequence,at_least only if \
                   each row has a name and the highest id that may be in use";
        Problem::new(why, fix)
    } else {
        let why = format!("{shown} starts neither a known table nor a PostgreSQL or MySQL dump");
        Problem::new(why, NAME_COLUMNS)
    }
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
            // In other systems, these two names do not mean the setting that they resemble.
            let fix = match key.as_str() {
                "step" => "remove it: the size of a reserved range is not a setting".to_owned(),
                "max" => {
                    "remove it, and check that at_least is not below the highest id".to_owned()
                }
                _ => format!("rename it to {} if it is that setting", field.name()),
            };
            return Err(Problem::new(
                format!("unknown column {}", Excerpt(name)),
                fix,
            ));
        } else {
            Column::Ignored(name.clone())
        };
        columns.push(column);
    }
    Ok(columns)
}
