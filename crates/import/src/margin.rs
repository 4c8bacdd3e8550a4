//! The margin: the ids that an import leaves to an old counter that is still running.
//!
//! A margin ends one increment below the sequence's `start`, which leaves room for a block. The mark
//! rises with every grant, so it cannot show where Highwater's ids begin. No id below `start` is
//! granted, and it changes only if the sequence is retired and created again.
//!
//! The rules are those of "Margins" in docs/reference/import.md.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::str::FromStr;

use highwater_common::sequence::{NUMBER_SAFE_MAX, SequenceName, Settings};
use highwater_common::wire::{CreateBody, Number, SequenceBody};
use serde::Serialize;

use super::ImportError;
use super::existing::{Existing, value};
use super::targets::unqualified;
use crate::marks::Mark;

const EXISTS_HINT: &str = "a margin cannot grow: repeat an import with its original file and margins; for a sequence that has never granted an id, see docs/reference/import.md#margins";

/// The number of sequences for which a hint gives a margin. The next attempt names the others.
const HINTED_MARGINS: usize = 20;

/// The value of `--margin-for`: the size of one sequence's margin.
#[derive(Debug, Clone)]
pub struct NamedSize {
    sequence: SequenceName,
    size: NonZeroU64,
}

impl FromStr for NamedSize {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "use a sequence's name and a margin of 1 or more, as in tags=5000";
        let (sequence, size) = text.split_once('=').ok_or(EXPECTED)?;
        Ok(Self {
            sequence: sequence.parse().or(Err(EXPECTED))?,
            size: size.parse().or(Err(EXPECTED))?,
        })
    }
}

/// The sizes of the margins of one import.
#[derive(Debug)]
pub struct Sizes {
    default: NonZeroU64,
    /// The exceptions by unqualified name, because `x` and `public.x` are one counter.
    named: BTreeMap<SequenceName, NonZeroU64>,
}

impl Sizes {
    /// Combines `--margin` and `--margin-for`.
    pub fn new(
        default: NonZeroU64,
        exceptions: &[NamedSize],
        marks: &[Mark],
    ) -> Result<Self, ImportError> {
        let mut named = BTreeMap::new();
        for NamedSize { sequence, size } in exceptions {
            let name = unqualified(sequence);
            // After a typo, the intended sequence would permanently get the wrong margin.
            if !marks.iter().any(|mark| unqualified(&mark.sequence) == name) {
                let text = format!("--margin-for names {sequence}, which is not in the import");
                return Err(ImportError::Usage(text));
            }
            if let Some(other) = named.insert(name, *size).filter(|other| other != size) {
                let text = format!(
                    "--margin-for gives {sequence} two margins, {other} and {size}; keep one"
                );
                return Err(ImportError::Usage(text));
            }
        }
        Ok(Self { default, named })
    }

    fn of(&self, mark: &Mark) -> u64 {
        let named = self.named.get(&unqualified(&mark.sequence));
        named.unwrap_or(&self.default).get()
    }
}

/// An old counter's position in its margin.
#[derive(Debug, Serialize)]
pub struct Margin {
    pub sequence: SequenceName,
    pub at_least: Number,
    /// The highest id that the old counter may hand out.
    pub limit: Number,
    /// `None` if the old counter is above the limit.
    pub left: Option<Number>,
}

impl Margin {
    /// Returns the margin that the old counter at `mark` has in an existing sequence.
    pub fn of(found: &SequenceBody, mark: &Mark) -> Self {
        Self::below(found.start, value(found.increment), mark)
    }

    /// Returns the margin that the old counter at `mark` has below a sequence's `start`.
    fn below(start: Number, increment: u64, mark: &Mark) -> Self {
        let start = value(start);
        let limit = (start > 0).then(|| start.saturating_sub(increment));
        let left = limit.and_then(|limit| limit.checked_sub(mark.at_least()));
        Self {
            sequence: mark.sequence.clone(),
            at_least: mark.at_least().into(),
            limit: limit.unwrap_or(0).into(),
            left: left.map(Number::from),
        }
    }
}

/// The reason why a sequence cannot leave a margin.
#[derive(Debug, Clone, Copy)]
enum Reason {
    /// The sequence exists, and its ids begin inside the margin or below it.
    Exists { start: Number },
    /// The margin would take more than half of the ids that remain. One of `size_max` would fit.
    TooLarge { max_value: u64, size_max: u64 },
    /// Too few ids remain for any margin.
    NoRoom { max_value: u64 },
}

/// An entry that cannot have its margin.
#[derive(Debug)]
struct Rejection<'a> {
    mark: &'a Mark,
    /// The last id of the requested margin.
    end: u64,
    reason: Reason,
}

impl Rejection<'_> {
    /// Builds the error for this entry. `all` has every rejected entry of the import.
    fn error(&self, all: &[Self], sizes: &Sizes) -> ImportError {
        let name = &self.mark.sequence;
        let what = format!(
            "{}: {name} cannot leave the ids up to {} unused; nothing was imported",
            self.mark.location, self.end
        );
        let (why, fix) = match self.reason {
            Reason::Exists { start } => {
                let why = format!("it exists, and may have granted ids from {start}");
                (why, EXISTS_HINT.to_owned())
            }
            Reason::TooLarge { max_value, .. } => {
                let why = format!("that is over half of the ids left up to max_value {max_value}");
                let has_own = |it: &Self| sizes.named.contains_key(&unqualified(&it.mark.sequence));
                let replace = if all.iter().any(has_own) {
                    ", in place of any earlier margin for the same name"
                } else {
                    ""
                };
                let fix = format!(
                    "if a smaller margin covers the rollout, add --margin-for {} (the most that \
                     fits) or less{replace}; see docs/reference/import.md#margins",
                    largest_sizes(all)
                );
                (why, fix)
            }
            Reason::NoRoom { max_value } => {
                let why = format!("too few ids are left up to max_value {max_value} for a margin");
                let fix = format!(
                    "add --skip {name} to import the others, and keep its writers on the old \
                     counter; see docs/reference/import.md#margins"
                );
                (why, fix)
            }
        };
        ImportError::InvalidMargin { what, why, fix }
    }
}

/// Returns the value of `--margin-for` that reduces the oversized margins to the most that fits.
fn largest_sizes(rejections: &[Rejection<'_>]) -> String {
    let mut sizes = BTreeMap::new();
    for rejection in rejections {
        if let Reason::TooLarge { size_max, .. } = rejection.reason {
            // Several files can list a name, each with its own `max_value`.
            let name = &rejection.mark.sequence;
            let (_, size) = sizes.entry(unqualified(name)).or_insert((name, size_max));
            *size = size_max.min(*size);
        }
    }
    let hinted = BTreeMap::from_iter(sizes.into_values());
    let hinted = hinted.iter().take(HINTED_MARGINS);
    let hinted: Vec<_> = hinted.map(|(name, n)| format!("{name}={n}")).collect();
    hinted.join(",")
}

/// Changes each entry so that its sequence starts above its margin, in step with the old counter.
///
/// A margin that does not fit is an error, and is never reduced automatically. The old counter may
/// have no cap, and would then pass a limit that the operator has not chosen.
pub fn reserve(
    sizes: &Sizes,
    marks: &mut [Mark],
    existing: &Existing,
) -> Result<Vec<Margin>, ImportError> {
    let mut margins = Vec::new();
    let mut rejections = Vec::new();
    for mark in marks {
        let end = mark.at_least().saturating_add(sizes.of(mark));
        let found = existing.get(&mark.sequence);
        let increment = found.map_or(mark.increment(), |found| value(found.increment));
        let start = match found {
            Some(found) => start_of_existing(&mark.settings, found, end),
            None => start_of_new(mark, sizes.of(mark)),
        };
        match start {
            Ok(start) => margins.push(start_at(start, increment, mark)),
            Err(reason) => rejections.push(Rejection { mark, end, reason }),
        }
    }
    match rejections.first() {
        Some(first) => Err(first.error(&rejections, sizes)),
        None => Ok(margins),
    }
}

/// Records the limit in an entry, by giving its sequence a `start` one increment above it.
fn start_at(start: Number, increment: u64, mark: &mut Mark) -> Margin {
    let margin = Margin::below(start, increment, mark);
    mark.settings.start = Some(start);
    mark.value = Some(value(start).saturating_sub(1).into());
    margin
}

/// Returns the `start` to import for a sequence that exists, as when an import is repeated. The
/// margin must reach `end`.
fn start_of_existing(
    settings: &CreateBody,
    found: &SequenceBody,
    end: u64,
) -> Result<Number, Reason> {
    // A margin cannot grow later, because Highwater grants the ids above it.
    if value(found.start) <= end {
        return Err(Reason::Exists { start: found.start });
    }
    // The first block must be above the margin too. A sequence with a mark may come from an earlier
    // import without that room, which must stay repeatable.
    let limit = value(found.start).saturating_sub(value(found.increment));
    if found.high.is_none() && limit < end {
        let start = (limit + 1).into();
        return Err(Reason::Exists { start });
    }
    let Some(listed) = settings.start else {
        return Ok(found.start);
    };
    // A listed start that is out of step with the sequence is sent, so that the cluster rejects it.
    let remainder = |start| value(start).checked_rem(value(found.increment));
    if remainder(listed) != remainder(found.start) {
        return Ok(listed);
    }
    Ok(found.start)
}

/// Returns the `start` of a new sequence: its first value whose block is above a margin of `size`.
fn start_of_new(mark: &Mark, size: u64) -> Result<Number, Reason> {
    let start = mark.settings.start.map_or(1, value);
    let increment = mark.increment();
    let max_value = mark.settings.max_value.map_or(NUMBER_SAFE_MAX, value);
    let no_room = Reason::NoRoom { max_value };
    let settings = Settings::new(start, increment, max_value, Settings::MAX_LEASE_DEFAULT);
    let Ok(settings) = settings else {
        return Err(no_room);
    };
    // The block of the sequence's last value must fit above the margin.
    let size_max = largest_size(&settings, mark.at_least().saturating_add(increment - 1));
    if size_max == 0 {
        return Err(no_room);
    }
    if size_max < size {
        return Err(Reason::TooLarge {
            max_value,
            size_max,
        });
    }
    let first = settings.next_above(Some(settings.round_up(mark.at_least() + size)));
    first.map(Number::from).ok_or(no_room)
}

/// Returns the size of the largest margin above the mark `at_least`, or 0 if none fits.
pub fn largest_size(settings: &Settings, at_least: u64) -> u64 {
    let max_value = settings.max_value();
    // A margin may take at most half of the ids that remain. Highwater takes over the same
    // writers, so it needs at least as many ids.
    let half = max_value.saturating_sub(at_least) / 2;
    // The sequence must have a value above the margin.
    let last = max_value - (max_value - settings.start()) % settings.increment();
    let below_last = last.saturating_sub(at_least).saturating_sub(1);
    half.min(below_last)
}
