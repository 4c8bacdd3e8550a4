//! Validates the values of one table row or JSON object.

use highwater_common::sequence::{IdForm, RangeCount, SequenceName, Settings, TimeLayout, source};
use highwater_common::wire::{self, CreateBody, Number};

use super::columns::{Column, Field};
use super::number::{self, Reading};
use super::report::{Excerpt, Problem, Warning};
use super::{Origin, SequenceState, UNUSED};

/// The ways in which databases and data tools write a missing value.
const NULLS: [&str; 10] = [
    "", "NULL", "\\N", "(null)", "[NULL]", "NA", "<NA>", "N/A", "NaN", "None",
];

/// One value of an entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cell<'a> {
    pub(super) field: Field,
    pub(super) text: &'a str,
    /// Whether the value was a JSON number or text. JSON output repeats it in the same form.
    pub(super) form: IdForm,
}

/// A valid entry.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) sequence: SequenceName,
    pub(super) value: Option<Number>,
    /// The most that the value has lost if the file has passed through a spreadsheet.
    pub(super) rounding_error: u64,
    pub(super) settings: CreateBody,
    pub(super) origin: Origin,
    pub(super) state: Option<SequenceState>,
    pub(super) warnings: Vec<Warning>,
}

/// Pairs the values of a row with the fields of their columns.
pub(super) fn cells<'a>(columns: &[Column], values: &'a [String]) -> Vec<Cell<'a>> {
    let cell = |(column, text): (&Column, &'a String)| match *column {
        Column::Field(field) => Some(Cell {
            field,
            text,
            form: IdForm::Text,
        }),
        Column::Ignored(_) | Column::Unnamed => None,
    };
    columns.iter().zip(values).filter_map(cell).collect()
}

/// Validates an entry and resolves its `column` to a `max_value`.
pub(super) fn parse(cells: &[Cell<'_>]) -> Result<Entry, Problem> {
    let cell = |field| cells.iter().find(|cell| cell.field == field);
    let given = |field| cell(field).filter(|cell| !is_null(cell.text));
    let sequence = name(cell(Field::Sequence).map_or("", |cell| cell.text))?;
    let mut warnings = Vec::new();
    let time = given(Field::Time).map(|cell| layout(cell.text, &sequence));
    let time = time.transpose()?;
    let state = given(Field::State).map(|cell| state(cell.text, &sequence));
    let state = state.transpose()?;
    let is_unused = given(Field::AtLeast).is_some_and(|cell| cell.text == UNUSED);
    let mut number = |field| {
        let parsed = given(field).map(|cell| parse_number(cell, sequence.as_str(), &mut warnings));
        parsed.transpose()
    };
    let value = if is_unused {
        None
    } else {
        Some(number(Field::AtLeast)?.ok_or_else(|| no_mark(&sequence))?)
    };
    let mut body = CreateBody {
        start: number(Field::Start)?,
        increment: number(Field::Increment)?,
        max_value: number(Field::MaxValue)?,
        column: None,
        cache: number(Field::Cache)?,
        max_lease: number(Field::MaxLease)?,
        time,
    };
    if let Some(Cell { text, .. }) = given(Field::ColumnType) {
        let column = column_type(text, sequence.as_str())?;
        let limit = column.limit(body.max_value.and_then(Number::get));
        let limit = limit.map_err(|error| invalid_settings(&sequence, &error))?;
        body.max_value = Some(limit.into());
    }
    // The sequence is imported as a counter first, which has another default.
    if let Some(layout) = time {
        body.max_value = body.max_value.or(Some(layout.default_max_value().into()));
    }
    let settings = settings(&sequence, &body)?;
    let mark = value.map_or(0, |value| value.get().unwrap_or(u64::MAX));
    // A counter that was never used is one increment below its start.
    let start = settings.start();
    if !is_unused && mark.saturating_add(settings.increment().get()) < start {
        warnings.push(Warning::BelowStart(sequence.clone(), mark, start));
    }
    if ["Total", "TOTAL", "Totals", "Sum", "SUM"].contains(&sequence.as_str()) {
        warnings.push(Warning::Total(sequence.clone()));
    }
    if is_null(sequence.as_str()) {
        warnings.push(Warning::NullName(sequence.clone()));
    }
    // These warnings are about misplaced and lost cells, which an export cannot have.
    if state.is_some() {
        warnings.retain(|it| !matches!(it, Warning::BelowStart(..) | Warning::NullName(_)));
    }
    Ok(Entry {
        sequence,
        value,
        rounding_error: number::rounding_error(mark),
        settings: body,
        origin: Origin::List,
        state,
        warnings,
    })
}

fn layout(text: &str, sequence: &SequenceName) -> Result<TimeLayout, Problem> {
    text.parse().map_err(|error| {
        let why = format!("time_layout of {sequence} is {}: {error}", Excerpt(text));
        Problem::new(why, "correct the layout, or leave it empty for a counter")
    })
}

fn state(text: &str, sequence: &SequenceName) -> Result<SequenceState, Problem> {
    let states = [SequenceState::Active, SequenceState::Retired];
    let state = states.into_iter().find(|state| state.name() == text);
    state.ok_or_else(|| {
        let why = format!("highwater_state of {sequence} is {}", Excerpt(text));
        Problem::new(why, "write active or retired")
    })
}

pub(super) fn column_type(text: &str, sequence: &str) -> Result<wire::Column, Problem> {
    text.parse().map_err(|error| {
        let why = format!("column of {sequence} is {}: {error}", Excerpt(text));
        Problem::new(why, "correct the type, or set max_value instead")
    })
}

/// Parses a name without the quotes of SQL identifiers, as in `public."Users_id_seq"`.
pub(super) fn name(text: &str) -> Result<SequenceName, Problem> {
    let is_quoted = text.matches(['"', '`']).count().is_multiple_of(2);
    let parsed = if is_quoted {
        source::name(&text.replace(['"', '`'], ""))
    } else {
        source::name(text)
    };
    parsed.map_err(|error| {
        Problem::new(
            format!("invalid name {}: {error}", Excerpt(text)),
            "correct the name here and in the application, or delete the line if it is not an entry",
        )
    })
}

pub(super) fn is_null(text: &str) -> bool {
    NULLS.iter().any(|null| null.eq_ignore_ascii_case(text))
}

fn no_mark(sequence: &SequenceName) -> Problem {
    Problem::new(
        format!("at_least of {sequence} is NULL or empty"),
        "check that the old counter is stopped and that you may read it, then export again; \
         write 0 only if the counter was never used",
    )
}

pub(super) fn parse_number(
    cell: &Cell<'_>,
    sequence: &str,
    warnings: &mut Vec<Warning>,
) -> Result<Number, Problem> {
    let Cell { field, text, form } = *cell;
    let reading = match (number::parse(text), form) {
        // The point in a JSON number is never digit grouping.
        (Ok(Reading::Larger(_)), IdForm::Number) => number::parse(&format!("{text}0")),
        (reading, _) => reading,
    };
    match reading {
        Ok(Reading::Exact(value)) => Ok(Number::new(value, form)),
        Ok(Reading::Larger(value)) => {
            warnings.push(Warning::Ambiguous(text.to_owned(), value));
            Ok(Number::new(value, form))
        }
        Err(error) => {
            let field = field.name();
            let text = Excerpt(text);
            let sequence = sequence.escape_debug();
            let why = format!("{field} of {sequence} is {text}, {error}");
            Err(Problem::new(why, error.fix()))
        }
    }
}

/// Validates the settings, so that no part of a list with invalid settings is imported.
fn settings(sequence: &SequenceName, body: &CreateBody) -> Result<Settings, Problem> {
    let default = Settings::default();
    let value =
        |number: Option<Number>, otherwise| number.and_then(Number::get).unwrap_or(otherwise);
    let max_lease = value(body.max_lease, default.max_lease().get().into());
    let max_lease = RangeCount::try_from(max_lease).map_err(|_out_of_range| {
        let why = format!("max_lease of {sequence} is {max_lease}");
        Problem::new(why, "write an integer from 1 to 4294967295")
    })?;
    Settings::new(
        value(body.start, default.start()),
        value(body.increment, default.increment().get()),
        value(body.max_value, default.max_value()),
        max_lease,
    )
    .map_err(|error| invalid_settings(sequence, &error))
}

fn invalid_settings(sequence: &SequenceName, error: &dyn std::error::Error) -> Problem {
    Problem::new(
        format!("invalid settings for {sequence}: {error}"),
        "correct the settings on this line",
    )
}
