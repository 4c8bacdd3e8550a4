//! Compares requested settings with those of a sequence that exists.

use std::fmt::{self, Display};
use std::num::NonZeroU64;

use highwater_common::sequence::{Settings, TimeLayout};
use highwater_common::wire::{CreateBody, SequenceBody};

use super::existing::value;
use crate::marks::{Mark, SequenceState};

/// A setting whose value in the cluster is not the requested one.
#[derive(Debug)]
pub struct Difference {
    pub(crate) setting: &'static str,
    found: String,
    requested: String,
}

impl Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            setting,
            found,
            requested,
        } = self;
        write!(f, "{setting} is {found} in the cluster, not {requested}")
    }
}

fn compare<T: Display + PartialEq>(
    setting: &'static str,
    found: T,
    requested: T,
) -> Option<Difference> {
    (found != requested).then(|| Difference {
        setting,
        found: found.to_string(),
        requested: requested.to_string(),
    })
}

/// Compares the numeric settings that `requested` specifies.
fn in_numbers(requested: &CreateBody, found: &SequenceBody) -> Vec<Difference> {
    let settings = [
        ("start", value(found.start), requested.start),
        ("increment", value(found.increment), requested.increment),
        ("max_value", value(found.max_value), requested.max_value),
        ("cache", found.cache, requested.cache),
        ("max_lease", found.max_lease.into(), requested.max_lease),
    ];
    let differences = settings
        .into_iter()
        .filter_map(|(setting, found, requested)| compare(setting, found, value(requested?)));
    differences.collect()
}

/// Compares the time layouts. `None` requests a counter.
fn in_time(requested: Option<TimeLayout>, found: &SequenceBody) -> Option<Difference> {
    let text = |time: Option<TimeLayout>| time.map_or("unset".to_owned(), |it| it.to_string());
    compare("time", text(found.time), text(requested))
}

/// Compares the settings of `sequence create`, in which an omitted setting requests its default.
pub fn in_create(requested: &CreateBody, found: &SequenceBody) -> Vec<Difference> {
    let time = requested.time;
    let default = Settings::default();
    let increment = requested
        .increment
        .and_then(|it| NonZeroU64::new(value(it)));
    let increment = increment.unwrap_or(default.increment());
    let max_value = time.map(TimeLayout::default_max_value);
    let max_lease = time.map_or(default.max_lease(), |it| {
        it.fit(default.max_lease(), increment)
    });
    let complete = CreateBody {
        start: requested.start.or(Some(default.start().into())),
        increment: Some(increment.get().into()),
        max_value: requested
            .max_value
            .or(Some(max_value.unwrap_or(default.max_value()).into())),
        column: None,
        cache: requested.cache.or(Some(default.cache().into())),
        max_lease: requested
            .max_lease
            .or(Some(u64::from(max_lease.get()).into())),
        time,
    };
    let mut differences = in_numbers(&complete, found);
    differences.extend(in_time(time, found));
    differences
}

/// Compares everything that an entry of a list specifies.
pub(crate) fn in_entry(mark: &Mark, found: &SequenceBody) -> Vec<Difference> {
    let mut differences = in_numbers(&mark.settings, found);
    // An export has every setting, so its entry without a layout is a counter.
    if mark.settings.time.is_some() || mark.is_export() {
        differences.extend(in_time(mark.settings.time, found));
    }
    if let Some(state) = mark.state {
        differences.extend(compare(
            "state",
            SequenceState::of(found).name(),
            state.name(),
        ));
    }
    differences
}

/// Returns the message of a conflict.
pub fn describe(differences: &[Difference]) -> String {
    let differences = Vec::from_iter(differences.iter().map(Difference::to_string));
    format!(
        "the sequence already exists with different settings: {}",
        differences.join("; ")
    )
}
