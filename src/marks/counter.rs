//! Turns another system's counter into a mark and the settings that continue its ids.

use highwater_common::sequence::{NUMBER_SAFE_MAX, source};
use highwater_common::wire::{Column, ImportBody};

use super::Origin;
use super::entry::{Entry, is_null};
use super::report::Warning;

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

/// A counter as its system describes it.
#[derive(Debug, Clone, Default)]
pub(super) struct Counter {
    pub(super) name: String,
    pub(super) position: Option<(Meaning, i128)>,
    pub(super) increment: Option<i128>,
    /// The remainder of each id when it is divided by the increment.
    pub(super) remainder: Option<i128>,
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
        let positions = self.position.into_iter().chain([(meaning, value)]);
        self.position =
            positions.max_by_key(|(meaning, value)| (*value, *meaning == Meaning::Last));
    }

    /// Applies the limit of the narrowest column. A column that a shared counter has outgrown no
    /// longer gets ids from it, so it must not exhaust the counter for the wider ones.
    pub(super) fn narrow(&mut self, limits: impl Iterator<Item = u64> + Clone) {
        let reached = self
            .position
            .map_or(0, |(_, value)| value)
            .max(self.stored.into());
        let limits = limits.map(i128::from);
        let narrowest = limits.clone().filter(|limit| reached <= *limit).min();
        self.limit = self
            .limit
            .into_iter()
            .chain(narrowest.or(limits.max()))
            .min();
    }

    /// Returns an entry whose mark covers the stored ids, and every id that the counter may have
    /// handed out.
    pub(super) fn entry(&self, origin: Origin) -> Result<Entry, Unusable> {
        // MariaDB's increment 0 stands for a server setting, whose default is 1.
        let increment = self.increment.filter(|step| *step != 0).unwrap_or(1);
        if self.cycles || increment < 0 {
            return Err(Unusable::Unsupported);
        }
        let sequence = source::name(&self.name).map_err(|_invalid| Unusable::Name)?;
        let (mark, in_step) = match self.position.ok_or(Unusable::NoPosition)? {
            (Meaning::Highest, value) => (value, self.remainder.unwrap_or(1)),
            (Meaning::Next, value) => (value.saturating_sub(1), value),
            (Meaning::Last, value) => (value.saturating_add(increment - 1), value),
        };
        let start = in_step.saturating_sub(1).rem_euclid(increment) + 1;
        let stored = i128::from(self.stored);
        let (mut mark, mut behind) = (mark.max(0), None);
        if mark < stored {
            behind = Some(Warning::Behind(sequence.clone(), mark, self.stored));
            // Round up to a value of the sequence, because an application may use the whole block
            // below the next value, as Hibernate's pooled optimizer does.
            mark = stored.saturating_add((start - stored).rem_euclid(increment));
        }
        let last_value = mark - (mark - start).rem_euclid(increment);
        let in_next_block = (last_value.max(0) < stored)
            .then(|| Warning::InNextBlock(sequence.clone(), self.stored));
        // Ids become JSON strings above the default limit, so it stays unless they have reached it.
        let default = i128::from(NUMBER_SAFE_MAX);
        let limit = if mark < default {
            self.limit.unwrap_or(default).min(default)
        } else {
            self.limit.unwrap_or(Column::Int8.max_value().into())
        };
        // A mark above the limit stays, so that it still holds after the limit is raised.
        let limit = limit.max(mark);
        if limit < start {
            return Err(Unusable::Unsupported);
        }
        let number = |value: i128| u64::try_from(value).map_err(|_range| Unusable::Unsupported);
        let setting = |value, is_given: bool| Ok(is_given.then_some(number(value)?.into()));
        let body = ImportBody {
            sequence: sequence.to_string(),
            at_least: number(mark)?.into(),
            start: setting(start, increment != 1)?,
            increment: setting(increment, increment != 1)?,
            max_value: setting(limit, limit != default)?,
            cache: None,
            max_lease: None,
        };
        let wide = (default < limit).then(|| Warning::Wide(sequence.clone()));
        let unnamed = is_null(&self.name).then(|| Warning::NullName(sequence.clone()));
        Ok(Entry {
            sequence,
            body,
            origin,
            warnings: [wide, unnamed, behind, in_next_block]
                .into_iter()
                .flatten()
                .collect(),
        })
    }
}
