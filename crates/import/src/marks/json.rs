//! Reads a list that is a JSON array of objects, or a series of objects such as JSON Lines.

use std::collections::BTreeSet;
use std::fmt;

use highwater_common::sequence::IdForm;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::columns::{self, Column, Field};
use super::entry::Cell;
use super::number::is_digits;
use super::report::{Excerpt, Problem, Warning};
use super::{Format, LINE_BYTES_MAX, List, Purpose, systems, too_long, too_many_entries};

const FIX: &str = r#"write each entry as {"sequence":"photos","at_least":5000}"#;
/// Maximum number of ignored keys that are remembered, so that each causes only one warning.
const IGNORED_KEYS_MAX: usize = 100;

/// The keys of an object and their meaning. Most objects have the keys of the previous one, and
/// identifying them costs more than reading the values.
struct Header {
    keys: Vec<String>,
    columns: Vec<Column>,
}

pub(super) fn read_array(text: &str, list: &mut List<'_>) {
    // Counting first allocates nothing, whatever the length of the array.
    let count = serde_json::from_str::<Vec<IgnoredAny>>(text).map(|all| all.len());
    if count.as_ref().is_ok_and(|count| list.entries_max < *count) {
        return list.report.abort(1, too_many_entries());
    }
    match count.and_then(|_| serde_json::from_str::<Vec<&RawValue>>(text)) {
        Ok(elements) => read(text, elements.into_iter().map(Ok), list),
        Err(error) => list.report.abort(error.line(), syntax(&error)),
    }
}

pub(super) fn read_objects(text: &str, list: &mut List<'_>) {
    read(text, Deserializer::from_str(text).into_iter(), list);
}

/// Reads `elements`, which are consecutive slices of `text`.
fn read<'a>(
    text: &'a str,
    elements: impl Iterator<Item = serde_json::Result<&'a RawValue>>,
    list: &mut List<'_>,
) {
    list.format = Format::Json;
    let mut line = 1;
    let mut counted = 0;
    let mut ignored = BTreeSet::new();
    let mut last_header = None;
    for element in elements {
        let element = match element {
            Ok(element) => element.get(),
            Err(error) => return list.report.abort(error.line(), syntax(&error)),
        };
        let offset = element.as_ptr().addr() - text.as_ptr().addr();
        let passed = text.get(counted..offset).unwrap_or_default();
        line += passed.matches('\n').count();
        counted = offset;
        if let Err(problem) = object(line, element, list, &mut ignored, &mut last_header) {
            list.report.reject(line, problem);
        }
        if list.report.is_aborted() {
            return;
        }
    }
}

fn object(
    line: usize,
    text: &str,
    list: &mut List<'_>,
    ignored: &mut BTreeSet<String>,
    last_header: &mut Option<Header>,
) -> Result<(), Problem> {
    if text.len() > LINE_BYTES_MAX {
        return Err(too_long("entry"));
    }
    let members = Deserializer::from_str(text).deserialize_map(Members);
    let (keys, values) = members.map_err(|_not_a_map| {
        Problem::new(format!("{} is not a JSON object", Excerpt(text)), FIX)
    })?;
    let same_header = last_header.as_ref().filter(|header| header.keys == keys);
    let (system, columns) = if let Some(header) = same_header {
        (None, header.columns.clone())
    } else if columns::is_header(&keys) {
        let columns = columns::identify(&keys, list.purpose)?;
        *last_header = Some(Header {
            keys,
            columns: columns.clone(),
        });
        (None, columns)
    } else if list.purpose == Purpose::Marks
        && let Some((system, columns)) = systems::identify(&keys)?
    {
        (Some(system), columns)
    } else {
        let neither = || Problem::new("the object has no keys sequence and at_least", FIX);
        return Err(columns::incomplete_header(&keys).unwrap_or_else(neither));
    };
    let mut cells = Vec::new();
    for (column, (text, form)) in columns.into_iter().zip(&values) {
        let text = text.trim();
        let form = *form;
        match column {
            // Without this, `null` and `true` would be valid names.
            Column::Field(Field::Sequence) if form == IdForm::Number && !is_digits(text) => {}
            Column::Field(field) => cells.push(Cell { field, text, form }),
            Column::Ignored(key) => {
                if system.is_none()
                    && ignored.len() < IGNORED_KEYS_MAX
                    && ignored.insert(key.clone())
                {
                    list.report.warn(line, Warning::IgnoredColumn(key));
                }
            }
            Column::Unnamed => {}
        }
    }
    list.add_row(line, system, &cells)
}

fn syntax(error: &serde_json::Error) -> Problem {
    if error.is_eof() {
        let why = "the JSON ends in the middle of a value";
        return Problem::new(why, "the file is truncated; export it again");
    }
    Problem::new(format!("invalid JSON: {error}"), FIX)
}

/// Reads the keys of an object, including duplicates, and the exact text of their values.
struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = (Vec<String>, Vec<(String, IdForm)>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        while let Some((key, value)) = map.next_entry::<String, &RawValue>()? {
            keys.push(key);
            values.push(match serde_json::from_str(value.get()) {
                Ok(text) => (text, IdForm::Text),
                Err(_) => (value.get().to_owned(), IdForm::Number),
            });
        }
        Ok((keys, values))
    }
}
