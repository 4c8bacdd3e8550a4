//! Runs a `SELECT`: leases all of its ids at once, and then produces its rows one by one.

use std::collections::BTreeMap;
use std::iter;

use highwater_common::sequence::{SequenceName, Settings};
use highwater_common::wire::ProblemCode;
use time::UtcDateTime;

use super::error::Error;
use super::statement::{Argument, Column, Expression, Select, Source};
use super::value::{Format, TEXT, Value};
use super::{Backend, settings};
use crate::frontend::session::{Failure, Lease, Reported, sequence_name};
use crate::frontend::sql::{Position, Usage};

/// Maximum rows of a result.
/// Test: `rejected_query_leases_nothing`.
const ROWS_MAX: u32 = 1_000_000;
/// Maximum rows of `information_schema.sequences`.
/// Not reached: no protocol test creates that many.
const LISTED_SEQUENCES_MAX: usize = 10_000;
/// Maximum sequences for which a connection remembers `currval`.
/// Test: `currval_is_forgotten_beyond_the_limit`.
const CURRENT_VALUES_MAX: usize = 1_024;

/// What `currval` and `lastval` return on one connection. It is never the shared high-water mark,
/// which may be another client's id.
#[derive(Debug, Default)]
pub(super) struct CurrentValues {
    values: BTreeMap<SequenceName, i64>,
    /// The sequence of the latest `nextval`.
    last: Option<SequenceName>,
}

impl CurrentValues {
    fn set(&mut self, name: &SequenceName, value: i64) {
        if self.values.len() >= CURRENT_VALUES_MAX && !self.values.contains_key(name) {
            self.values.pop_first();
        }
        self.values.insert(name.clone(), value);
    }

    /// Returns `currval` of a sequence, or `lastval` for `None`.
    fn get(&self, name: Option<&SequenceName>) -> Result<i64, Error> {
        let value = (name.or(self.last.as_ref())).and_then(|name| self.values.get(name));
        value.copied().ok_or_else(|| {
            let what = name.map_or("lastval".into(), |name| format!("currval of \"{name}\""));
            let detail = format!("{what} is not yet defined in this session");
            Error::new("55000", detail, "call nextval on this connection first")
        })
    }

    pub(super) fn forget(&mut self, name: &SequenceName) {
        self.values.remove(name);
    }
}

/// A column's expression after its arguments are resolved.
enum Cell {
    Fixed(Value),
    Next(SequenceName),
    /// `currval` of a sequence, or `lastval`.
    Current(Option<SequenceName>),
}

/// The rows of a result that are not sent yet.
#[derive(Default)]
pub(super) struct Rows {
    cells: Vec<Cell>,
    ids: BTreeMap<SequenceName, Box<dyn Iterator<Item = u64> + Send + Sync>>,
    remaining: u32,
    /// The rows of a source that provides whole rows.
    listed: Option<Box<dyn Iterator<Item = Vec<Value>> + Send + Sync>>,
    /// Whether the statement has leased ids or set a sequence.
    has_changed: bool,
}

impl Rows {
    pub(super) fn listed(rows: impl Iterator<Item = Vec<Value>> + Send + Sync + 'static) -> Self {
        Self {
            listed: Some(Box::new(rows)),
            ..Self::default()
        }
    }

    /// Returns the next row, with the types of its columns.
    pub(super) fn next(
        &mut self,
        columns: &[Column],
        current: &mut CurrentValues,
    ) -> Result<Option<Vec<Value>>, Error> {
        let Some(values) = self.evaluate(current)? else {
            return Ok(None);
        };
        let cast = values
            .into_iter()
            .zip(columns)
            .map(|(value, column)| value.cast(column.oid));
        match cast.collect() {
            Err::<_, Error>(error) if self.has_changed => Err(error.failure.after_lease().into()),
            values => values.map(Some),
        }
    }

    /// Evaluates the next row from left to right.
    fn evaluate(&mut self, current: &mut CurrentValues) -> Result<Option<Vec<Value>>, Error> {
        let Some(remaining) = self.remaining.checked_sub(1) else {
            return Ok(self.listed.as_mut().and_then(Iterator::next));
        };
        self.remaining = remaining;
        let values = self.cells.iter().map(|cell| match cell {
            Cell::Fixed(value) => Ok(value.clone()),
            Cell::Current(name) => current.get(name.as_ref()).map(Value::Integer),
            Cell::Next(name) => {
                let id = self.ids.get_mut(name).and_then(Iterator::next);
                let id = id.and_then(|id| i64::try_from(id).ok()).ok_or_else(|| {
                    Error::new("40003", "the granted range is too short", "report this bug")
                })?;
                current.set(name, id);
                current.last = Some(name.clone());
                Ok(Value::Integer(id))
            }
        });
        values.collect::<Result<_, _>>().map(Some)
    }
}

impl Backend {
    /// Makes the statement's change, if it has one, and returns its rows.
    pub(super) async fn select(
        &mut self,
        select: &Select,
        parameters: &[Value],
    ) -> Result<Rows, Error> {
        check_limit(select, parameters)?;
        let remaining = match &select.source {
            Source::OneRow => 1,
            Source::Series(bounds) => row_count(bounds, parameters)?,
            Source::Sequence(name) => return self.sequence_row(name, &select.columns).await,
            Source::Refill(arguments) => return Box::pin(self.refill(arguments, parameters)).await,
            Source::AllSequences => return self.all_sequences().await,
            Source::Fixed(reply) => {
                self.session.check()?;
                let value = |cell: Option<&str>| {
                    cell.map_or(Value::Null, |text| Value::Text(text.to_owned()))
                };
                return Ok(Rows::listed(
                    reply.rows().map(move |row| row.map(value).collect()),
                ));
            }
        };
        let mut cells = Vec::new();
        let mut counts: BTreeMap<SequenceName, u64> = BTreeMap::new();
        for column in &select.columns {
            let cell = self.cell(&column.expression, parameters).await?;
            match &cell {
                Cell::Next(name) if remaining > 0 => {
                    *counts.entry(name.clone()).or_default() += u64::from(remaining);
                }
                // Fail before the lease, unless an earlier column defines the value.
                Cell::Current(None) if counts.is_empty() => {
                    self.current_values.get(None)?;
                }
                Cell::Current(Some(name)) if !counts.contains_key(name) => {
                    self.check_currval(name).await?;
                }
                _ => {}
            }
            cells.push(cell);
        }
        if counts.is_empty() && remaining > 1 {
            let detail = "a series without nextval is not supported";
            return Err(Error::new("0A000", detail, "select nextval of a sequence"));
        }
        let mut leases = Vec::new();
        for (name, count) in &counts {
            self.check_writable("nextval()")?;
            leases.push(Lease::new(name.clone(), *count, Reported::InFull)?);
        }
        let is_setval = |column: &Column| matches!(column.expression, Expression::Setval(_));
        let has_setval = select.columns.iter().any(is_setval);
        let ranges = match leases.as_slice() {
            // A check after the change could report an applied change as not applied.
            [] if has_setval => Vec::new(),
            [] => self.session.check().map(|()| Vec::new())?,
            [lease] => vec![self.session.lease(lease).await?],
            leases => self.session.lease_all(leases).await?,
        };
        let mut rows = Rows {
            cells,
            remaining,
            has_changed: has_setval || !ranges.is_empty(),
            ..Rows::default()
        };
        for (name, range) in counts.into_keys().zip(ranges) {
            rows.ids.insert(name, Box::new(range.values()));
        }
        Ok(rows)
    }

    /// Reads `last_value` and `is_called`.
    async fn sequence_row(&self, name: &str, columns: &[Column]) -> Result<Rows, Error> {
        let name = sequence_name(name)?;
        let found = self.session.get_active(&name).await?;
        let found = found.ok_or_else(|| Failure::unknown_sequence(&name))?;
        let start = found.settings.start();
        let used = found.high.filter(|&high| start <= high);
        let value = |column: &Column| match column.expression {
            Expression::IsCalled => Value::Bool(used.is_some()),
            _ => bigint(used.unwrap_or(start)),
        };
        Ok(Rows::listed(iter::once(
            columns.iter().map(value).collect(),
        )))
    }

    /// Returns the rows of `information_schema.sequences`. Without a schema, Hibernate uses them all.
    async fn all_sequences(&self) -> Result<Rows, Error> {
        let sequences = self.session.list(LISTED_SEQUENCES_MAX + 1).await?;
        if sequences.len() > LISTED_SEQUENCES_MAX {
            let detail = format!("the token can read more than {LISTED_SEQUENCES_MAX} sequences");
            return Err(Error::new("54000", detail, "use a token with fewer scopes"));
        }
        let row = |(name, settings): (SequenceName, Settings)| {
            let name = name.as_str().trim_start_matches("public.").to_owned();
            let [start, increment, max_value, ..] = settings.numbers().map(bigint);
            vec![
                Value::Null,
                Value::Null,
                Value::Text(name),
                start.clone(),
                start,
                max_value,
                increment,
            ]
        };
        Ok(Rows::listed(sequences.into_iter().map(row)))
    }

    async fn cell(&mut self, expression: &Expression, parameters: &[Value]) -> Result<Cell, Error> {
        let null = Cell::Fixed(Value::Null);
        let text = |text: &str| Cell::Fixed(Value::Text(text.to_owned()));
        Ok(match expression {
            Expression::Constant(value) => Cell::Fixed(value.clone()),
            Expression::Nextval(name) => {
                let name = resolve(name, parameters)?.sequence()?;
                name.map_or(null, Cell::Next)
            }
            Expression::Currval(name) => {
                let name = resolve(name, parameters)?.sequence()?;
                name.map_or(null, |name| Cell::Current(Some(name)))
            }
            Expression::Lastval => Cell::Current(None),
            Expression::LastValue | Expression::IsCalled => null,
            Expression::Now => Cell::Fixed(Value::Time(UtcDateTime::now())),
            Expression::Setval([name, value, is_used]) => {
                let name = resolve(name, parameters)?.sequence()?;
                let value = resolve(value, parameters)?.integer()?;
                let is_used = resolve(is_used, parameters)?.boolean()?;
                // As in PostgreSQL, a call with a NULL argument returns NULL and changes nothing.
                let (Some(name), Some(value), Some(is_used)) = (name, value, is_used) else {
                    self.session.check()?;
                    return Ok(null);
                };
                let usage = if is_used { Usage::Used } else { Usage::Next };
                self.set_position(&name, Position::new(value.into(), usage))
                    .await?;
                if is_used {
                    self.current_values.set(&name, value);
                }
                Cell::Fixed(Value::Integer(value))
            }
            Expression::Setting(name) if name == "transaction_read_only" => {
                text(if self.is_read_only() { "on" } else { "off" })
            }
            Expression::Setting(name) if name == "highwater_cluster_id" => {
                text(&self.session.cluster_id()?)
            }
            Expression::Setting(name) => text(settings::show(name)?),
            Expression::SetConfig([name, value]) => {
                let value = resolve_text(value, parameters)?;
                settings::check(&resolve_text(name, parameters)?, &value)?;
                text(&value)
            }
        })
    }

    /// Fails unless `currval` is defined. A missing sequence has its own error, as in PostgreSQL.
    async fn check_currval(&mut self, name: &SequenceName) -> Result<(), Error> {
        let Err(undefined) = self.current_values.get(Some(name)) else {
            return Ok(());
        };
        if self.session.get_active(name).await?.is_some() {
            return Err(undefined);
        }
        Err(Failure::unknown_sequence(name).into())
    }

    /// Moves a sequence forward. Fails if it is past the position, because the client would then
    /// expect ids that were already granted.
    async fn set_position(
        &mut self,
        name: &SequenceName,
        position: Option<Position>,
    ) -> Result<(), Error> {
        self.check_writable("setval()")?;
        let backward = |detail: String| {
            let hint = "setval only moves a sequence forward";
            Error {
                state: "22003",
                failure: Failure::new(ProblemCode::BelowGranted, detail, hint),
            }
        };
        let position =
            position.ok_or_else(|| backward(format!("the value is too low for \"{name}\"")))?;
        match position.set(&self.session, name).await? {
            Some(high) => Err(backward(format!("\"{name}\" is already at {high}"))),
            None => Ok(()),
        }
    }
}

/// Converts a mark or a setting. No id above the highest `bigint` is granted through this protocol.
pub(super) fn bigint(number: u64) -> Value {
    Value::Integer(number.try_into().unwrap_or(i64::MAX))
}

/// Fails unless the statement's `LIMIT` keeps its one row.
fn check_limit(select: &Select, parameters: &[Value]) -> Result<(), Error> {
    if let Some(limit) = &select.limit
        && let Some(..=0) = resolve(limit, parameters)?.integer()?
    {
        let detail = "a LIMIT below 1 is not supported";
        return Err(Error::new("0A000", detail, "use LIMIT 1"));
    }
    Ok(())
}

fn row_count([first, last]: &[Argument; 2], parameters: &[Value]) -> Result<u32, Error> {
    let first = resolve(first, parameters)?.integer()?;
    let bounds = first.zip(resolve(last, parameters)?.integer()?);
    let count = bounds.map_or(0, |(first, last)| i128::from(last) - i128::from(first) + 1);
    let allowed = u32::try_from(count.max(0)).ok();
    allowed.filter(|&count| count <= ROWS_MAX).ok_or_else(|| {
        let detail = format!("the result would have {count} rows, and the limit is {ROWS_MAX}");
        Error::new("54000", detail, "use several statements")
    })
}

pub(super) fn resolve<'a>(
    argument: &'a Argument,
    parameters: &'a [Value],
) -> Result<&'a Value, Error> {
    match argument {
        Argument::Literal(value) => Ok(value),
        Argument::Parameter(index) => parameters.get(*index).ok_or_else(|| {
            let detail = format!("there is no parameter ${}", index + 1);
            Error::new("42P02", detail, "bind a value to it")
        }),
    }
}

fn resolve_text(argument: &Argument, parameters: &[Value]) -> Result<String, Error> {
    let bytes = resolve(argument, parameters)?.encode(TEXT, Format::Text);
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn currval_is_forgotten_beyond_the_limit() {
        let name = |number: i64| format!("s{number:04}").parse::<SequenceName>().unwrap();
        let mut current = CurrentValues::default();

        (0..=1_024).for_each(|number| current.set(&name(number), number));

        assert_eq!(current.values.len(), CURRENT_VALUES_MAX);
        assert_eq!(current.get(Some(&name(0))).unwrap_err().state, "55000");
        assert_eq!(current.get(Some(&name(1_024))), Ok(1_024));
    }
}
