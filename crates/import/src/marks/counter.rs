//! Turns another system's counter into a mark and the settings that continue its ids.
//!
//! The rules are those of "Dumps" and "Stored ids" in docs/reference/file-formats.md. Numbers are
//! `i128` until the end, because a source can have negative values, and a sum can exceed 2^64 - 1.

use highwater_common::sequence::{NUMBER_SAFE_MAX, source};
use highwater_common::wire::{Column, CreateBody, Number};

use super::Origin;
use super::entry::{Entry, is_null};
use super::number::rounding_error;
use super::report::Warning;

/// The `max_value` of a sequence that is created without one, 2^53 - 1.
const MAX_VALUE_DEFAULT: i128 = NUMBER_SAFE_MAX as i128;

/// What a system's stored value says about its ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    /// No id is above the value.
    Highest,
    /// The value is the next one that the system returns.
    Next,
    /// The value is the last one that the system returned. An application may have used it as the
    /// start of a block with one increment of ids, as Hibernate's pooled-lo optimizer does.
    Last,
}

/// The value that a system stores for a counter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) meaning: Meaning,
    pub(super) value: i128,
}

impl Position {
    /// Returns the highest id that the counter may have handed out, or 0 if it is not positive.
    fn mark(self, increment: i128) -> i128 {
        let highest = match self.meaning {
            Meaning::Highest => self.value,
            Meaning::Next => self.value.saturating_sub(1),
            Meaning::Last => self.value.saturating_add(increment - 1),
        };
        highest.max(0)
    }
}

/// The values of a sequence: `start`, `start + increment`, and so on.
#[derive(Debug, Clone, Copy)]
struct Values {
    /// The lowest positive value, so it is at most `increment`.
    start: i128,
    increment: i128,
}

impl Values {
    /// Returns the values that are in step with `value`. `increment` must be positive.
    fn in_step_with(value: i128, increment: i128) -> Self {
        Self {
            start: value.saturating_sub(1).rem_euclid(increment) + 1,
            increment,
        }
    }

    /// Returns the lowest value at or above `id`.
    fn round_up(self, id: i128) -> i128 {
        id.saturating_add((self.start - id).rem_euclid(self.increment))
    }
}

/// A counter as its system describes it.
#[derive(Debug, Clone, Default)]
pub(super) struct Counter {
    pub(super) name: String,
    pub(super) position: Option<Position>,
    pub(super) increment: Option<i128>,
    /// The remainder of each id when it is divided by the increment.
    pub(super) remainder: Option<i128>,
    /// The highest value of the source's sequence or column.
    pub(super) limit: Option<i128>,
    pub(super) cycles: bool,
    /// The highest id in the rows of a dump, or 0.
    pub(super) stored: u64,
}

/// The reason why a counter cannot be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Unusable {
    #[error("sequences without a position, as in a dump with --table or --schema-only")]
    NoPosition,
    #[error("counters that a stored id at their limit would exhaust")]
    StoredAtLimit,
    #[error("sequences without a last_value, which may be unused, restarted or not readable")]
    NoLastValue,
    #[error("tables without AUTO_INCREMENT=, which may be unused or edited")]
    NoAutoIncrement,
    #[error("counter tables without rows, as in a dump without data")]
    NoRows,
    #[error("sequences that descend, cycle or leave the range from 0 to 2^64 - 1")]
    Unsupported,
    #[error("invalid names")]
    Name,
}

impl Unusable {
    pub(super) fn fix(self) -> &'static str {
        match self {
            Self::NoPosition | Self::NoRows => "dump the whole schema and the data together",
            Self::StoredAtLimit => {
                "import such a counter from a list, with a max_value below that id"
            }
            Self::NoLastValue => "import the output of pg_dump, which has every position",
            Self::NoAutoIncrement => {
                "import the unedited output of mysqldump or an export with the auto-increment \
                 values, or create an unused counter yourself"
            }
            Self::Unsupported => "keep a descending or cycling sequence in its database",
            Self::Name => {
                "rename the counter in the source and in the application, with only letters, \
                 digits and . _ : -"
            }
        }
    }
}

impl Counter {
    /// Sets the position, unless an earlier statement has set a higher one.
    pub(super) fn raise(&mut self, meaning: Meaning, value: i128) {
        if let Some(earlier) = self.position {
            if value < earlier.value {
                return;
            }
            // Of two equal values, a last value covers the most ids.
            if value == earlier.value && earlier.meaning == Meaning::Last {
                return;
            }
        }
        self.position = Some(Position { meaning, value });
    }

    /// Applies the limit of the narrowest column that the counter has not outgrown.
    pub(super) fn narrow(&mut self, column_limits: impl Iterator<Item = u64> + Clone) {
        let column_limits = column_limits.map(i128::from);
        let Some(widest) = column_limits.clone().max() else {
            return;
        };
        let position = self.position.map_or(0, |position| position.value);
        let reached = position.max(self.stored.into());
        // A column that a shared counter has outgrown no longer gets ids from it, so it must not
        // exhaust the counter for the wider ones.
        let narrowest = column_limits.filter(|limit| reached <= *limit).min();
        // A counter that has outgrown every column is exhausted.
        self.lower_limit(narrowest.unwrap_or(widest));
    }

    /// Sets the limit, unless the counter already has a lower one.
    pub(super) fn lower_limit(&mut self, limit: i128) {
        self.limit = Some(self.limit.map_or(limit, |own| own.min(limit)));
    }

    /// Returns whether the counter is below its limit, but a stored id has reached it.
    pub(super) fn is_exhausted_by_rows(&self) -> bool {
        let Some(position) = self.position else {
            return false;
        };
        let Some(limit) = self.limit else {
            return false;
        };
        position.value < limit && limit <= self.stored.into()
    }

    /// Returns an entry whose mark covers the stored ids, and every id that the counter may have
    /// handed out.
    pub(super) fn entry(&self, origin: Origin) -> Result<Entry, Unusable> {
        let increment = match self.increment {
            // MariaDB's increment 0 stands for a server setting, whose default is 1.
            None | Some(0) => 1,
            Some(increment) => increment,
        };
        // A mark only rises, so a sequence can neither descend nor cycle.
        if increment < 0 {
            return Err(Unusable::Unsupported);
        }
        if self.cycles {
            return Err(Unusable::Unsupported);
        }
        let Ok(sequence) = source::name(&self.name) else {
            return Err(Unusable::Name);
        };
        // A counter without a position may have handed out any id.
        let Some(position) = self.position else {
            return Err(Unusable::NoPosition);
        };

        // The sequence keeps its increment, and continues with the source's next value.
        let values = self.values(position, increment);

        // A counter can lag behind its table, so the mark covers both.
        let counter_mark = position.mark(increment);
        let stored = i128::from(self.stored);
        let is_behind = counter_mark < stored;
        // An application may use the whole block below the next value, as Hibernate's pooled
        // optimizer does. Rounding up keeps the stored id out of that block.
        let mark = match stored {
            0 => counter_mark,
            _ => counter_mark.max(values.round_up(stored)),
        };

        let max_value = self.max_value(mark);
        // The sequence would have no positive value.
        if max_value < values.start {
            return Err(Unusable::Unsupported);
        }

        let mut warnings = Vec::new();
        if max_value > MAX_VALUE_DEFAULT {
            warnings.push(Warning::Wide(sequence.clone()));
        }
        if is_null(&self.name) {
            warnings.push(Warning::NullName(sequence.clone()));
        }
        if is_behind {
            warnings.push(Warning::Behind(sequence.clone(), counter_mark, self.stored));
        }
        // Empty tables do not show that their sequence has granted any id.
        let has_mark = origin != Origin::StoredIds || mark > 0;
        Ok(Entry {
            value: has_mark.then_some(number(mark)?),
            rounding_error: u64::try_from(position.value).map_or(0, rounding_error),
            settings: settings(values, max_value)?,
            sequence,
            origin,
            state: None,
            warnings,
        })
    }

    /// Returns the values that the source hands out.
    fn values(&self, position: Position, increment: i128) -> Values {
        let known_value = match position.meaning {
            // An upper bound need not be one of the values.
            Meaning::Highest => self.remainder.unwrap_or(1),
            Meaning::Next | Meaning::Last => position.value,
        };
        Values::in_step_with(known_value, increment)
    }

    /// Returns the `max_value` of the sequence that continues above `mark`.
    fn max_value(&self, mark: i128) -> i128 {
        let limit = if mark < MAX_VALUE_DEFAULT {
            // The source's limit, but at most 2^53 - 1, so that the ids stay JSON numbers.
            let source_limit = self.limit.unwrap_or(MAX_VALUE_DEFAULT);
            source_limit.min(MAX_VALUE_DEFAULT)
        } else {
            // The ids have reached 2^53 - 1, so it is the source's limit or else 2^63 - 1.
            self.limit.unwrap_or(Column::Int8.max_value().into())
        };
        // A mark above the limit stays, so that it still holds after the limit is raised.
        limit.max(mark)
    }
}

/// Builds the settings of a counter. It omits those that have their defaults.
fn settings(values: Values, max_value: i128) -> Result<CreateBody, Unusable> {
    let mut body = CreateBody::default();
    if values.increment != 1 {
        body.start = Some(number(values.start)?);
        body.increment = Some(number(values.increment)?);
    }
    if max_value != MAX_VALUE_DEFAULT {
        body.max_value = Some(number(max_value)?);
    }
    Ok(body)
}

/// Rejects a value outside the range from 0 to 2^64 - 1.
fn number(value: i128) -> Result<Number, Unusable> {
    let value = u64::try_from(value).map_err(|_range| Unusable::Unsupported)?;
    Ok(value.into())
}
