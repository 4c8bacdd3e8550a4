//! Purges of dated names, such as `order:20261225`. They require the `admin` scope.
//!
//! A purge cannot be undone, so the service first checks on a linearizable read that the range looks
//! like the past. These checks catch an operator's mistakes. Uniqueness (I1) does not depend on them.
//!
//! The checks run outside the state machine, so they can change without a feature level.

use std::cmp::Ordering;
use std::ops::Range;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{PurgeBody, PurgedBody};
use time::{Date, Duration, OffsetDateTime};
use tokio::time::Instant;

use super::error::unexpected_outcome;
use super::{DryRun, RequestContext, Service, ServiceError};
use crate::host;
use crate::table::{Command, NameRange, Outcome, Table};

/// How far the last time zone, UTC−12, is behind UTC.
const LAST_ZONE_LAG: Duration = Duration::hours(12);
/// The start of every year that the checks can compare with the clock. A prefix cannot be empty, so
/// this is also the prefix of names that start with their date.
const CENTURY: &str = "20";

/// The reason why a range may include names that are still needed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnsafePurge {
    #[error("{before} is not the prefix {prefix} followed by a date")]
    NotDated {
        prefix: SequenceName,
        before: SequenceName,
    },
    #[error("the date of {before} has its year last, so the range would include future dates")]
    YearLast { before: SequenceName },
    #[error("sequence {name} is in the range, but does not have the format of {before}")]
    OtherFormat {
        name: SequenceName,
        before: SequenceName,
    },
    #[error("the range may reach into the future: no active sequence is dated {before} or later")]
    NoLaterName { before: SequenceName },
    #[error("the date of {before} is later than tomorrow")]
    Future { before: SequenceName },
    #[error("sequence {name} is in the range, but its date has not ended in every time zone")]
    Current { name: SequenceName },
}

impl UnsafePurge {
    pub(super) fn hint(&self) -> &'static str {
        match self {
            Self::NotDated { .. } => {
                "put all that precedes the date in the prefix, or use the prefix 20 if the names \
                 start with the date; write the date like 20260101 or 2026-01-01"
            }
            Self::YearLast { .. } => {
                "names can be purged only if their date starts with the year; retire these \
                 sequences instead"
            }
            Self::OtherFormat { .. } => {
                "write the date as the names do; if that sequence is no longer needed, retire it \
                 first"
            }
            Self::Future { .. } => "check the date, and this node's clock",
            Self::Current { .. } => {
                "use an earlier date, or wait until 12:00 UTC on the following day; if that \
                 sequence is no longer needed, retire it first"
            }
            Self::NoLaterName { .. } => {
                "check the prefix, or use an earlier date; a purge keeps the newest sequence"
            }
        }
    }
}

impl Service {
    /// Purges the range, or as much of it as half of the request's time allows.
    pub(crate) async fn purge(
        &self,
        context: RequestContext<'_>,
        request: PurgeBody,
        dry_run: DryRun,
    ) -> Result<PurgedBody, ServiceError> {
        let now = Instant::now();
        let until = now + context.deadline.saturating_duration_since(now) / 2;
        self.authorize_change(context).await?;
        let table = self.read_latest(context).await?;
        // The range may hold a million sequences, so scan it on a blocking thread.
        let preview =
            host::blocking(move || preview(&table, &request, OffsetDateTime::now_utc())).await;
        let (command, mut body) = preview.map_err(|_shutdown| ServiceError::Starting)??;
        if dry_run == DryRun::Yes {
            return Ok(body);
        }
        let step = || self.submit(command.clone(), context);
        body.complete = is_complete(step().await?.outcome)?;
        while !body.complete && Instant::now() < until {
            // A part is purged, so an error must not report that nothing changed (I5). If its cause
            // persists, the next request returns it.
            let Ok(complete) = step().await.and_then(|done| is_complete(done.outcome)) else {
                break;
            };
            body.complete = complete;
        }
        Ok(body)
    }
}

fn is_complete(outcome: Outcome) -> Result<bool, ServiceError> {
    match outcome {
        Outcome::Purged { complete } => Ok(complete),
        Outcome::Refused(refusal) => Err(ServiceError::Refused(refusal)),
        _ => Err(unexpected_outcome()),
    }
}

/// The sequences in the range of a purge, including the retired ones.
#[derive(Debug, Default)]
struct Contents<'a> {
    sequences: u64,
    first: Option<&'a SequenceName>,
    last: Option<&'a SequenceName>,
    last_active: Option<&'a SequenceName>,
}

/// Checks the request, and returns its command and the response to a complete purge. The checks are
/// in the order of "Purges" in docs/reference/sequences.md.
fn preview(
    table: &Table,
    request: &PurgeBody,
    now: OffsetDateTime,
) -> Result<(Command, PurgedBody), ServiceError> {
    let names = range(request, now.year())?;
    let contents = check_formats(table, &names)?;
    check_later_name_remains(table, request, contents.last, now)?;
    check_not_future(request, now)?;
    check_day_has_ended(request, contents.last_active, now)?;
    let body = PurgedBody {
        from: names.from.clone(),
        before: request.before.clone(),
        sequences: contents.sequences,
        first: contents.first.cloned(),
        last: contents.last.cloned(),
        complete: true,
    };
    let command = Command::Purge {
        names: names.clone(),
    };
    // A purge does not depend on the time.
    is_complete(table.dry_run(&command, 0))?;
    Ok((command, body))
}

/// Scans the range. Fails if an active sequence in it has another date format, because such names
/// do not sort by their dates.
fn check_formats<'a>(table: &'a Table, names: &'a NameRange) -> Result<Contents<'a>, UnsafePurge> {
    let mut contents = Contents::default();
    for (name, sequence) in table.in_range(names) {
        contents.sequences += 1;
        contents.first.get_or_insert(name);
        contents.last = Some(name);
        // A retired sequence is no longer needed, whatever its name.
        if sequence.retired {
            continue;
        }
        if !has_format(name, &names.before) {
            return Err(UnsafePurge::OtherFormat {
                name: name.clone(),
                before: names.before.clone(),
            });
        }
        contents.last_active = Some(name);
    }
    Ok(contents)
}

/// Fails if no active sequence with the prefix and the format would remain, because only such a
/// sequence shows that the range is in the past. `last` is the last name in the range.
fn check_later_name_remains(
    table: &Table,
    request: &PurgeBody,
    last: Option<&SequenceName>,
    now: OffsetDateTime,
) -> Result<(), UnsafePurge> {
    let PurgeBody { prefix, before } = request;
    // A restored backup may predate the days that must be purged again, so the clock decides.
    // Today is not exempt, which allows a day for time zones.
    let is_restore_pending = !table.restore_steps().pending().is_empty();
    let yesterday = now.date().previous_day();
    if is_restore_pending && compare_name(request, before, yesterday).is_some_and(Ordering::is_le) {
        return Ok(());
    }
    let mut later = table
        .page(Some(prefix), last)
        .skip_while(|(name, _)| *name < before);
    if later.any(|(name, sequence)| !sequence.retired && has_format(name, before)) {
        return Ok(());
    }
    let before = before.clone();
    Err(UnsafePurge::NoLaterName { before })
}

/// Fails if `before` is later than tomorrow in UTC, which allows a day for time zones.
fn check_not_future(request: &PurgeBody, now: OffsetDateTime) -> Result<(), UnsafePurge> {
    let tomorrow = now.date().next_day();
    if compare_name(request, &request.before, tomorrow).is_some_and(Ordering::is_gt) {
        let before = request.before.clone();
        return Err(UnsafePurge::Future { before });
    }
    Ok(())
}

/// Fails if the day of an active sequence in the range has not ended in all time zones. Active
/// names have one format, so the last one has the latest date.
fn check_day_has_ended(
    request: &PurgeBody,
    last_active: Option<&SequenceName>,
    now: OffsetDateTime,
) -> Result<(), UnsafePurge> {
    let Some(name) = last_active else {
        return Ok(());
    };
    let earliest_today = now.checked_sub(LAST_ZONE_LAG).map(OffsetDateTime::date);
    if compare_name(request, name, earliest_today).is_some_and(Ordering::is_ge) {
        return Err(UnsafePurge::Current { name: name.clone() });
    }
    Ok(())
}

/// Returns the names below `before` in which a digit follows the prefix.
fn range(
    PurgeBody { prefix, before }: &PurgeBody,
    this_year: i32,
) -> Result<NameRange, UnsafePurge> {
    let not_dated = || UnsafePurge::NotDated {
        prefix: prefix.clone(),
        before: before.clone(),
    };
    if !before.as_str().starts_with(prefix.as_str()) {
        return Err(not_dated());
    }
    let label = label(prefix);
    let date = before.as_str().strip_prefix(label).unwrap_or_default();
    if !is_date(date) {
        return Err(not_dated());
    }
    // A label that ends in a digit would split a number, so the rest is not the whole date.
    if label.ends_with(|last: char| last.is_ascii_digit()) {
        return Err(not_dated());
    }
    // Such names do not sort by their dates: 01012027 is below 31122025.
    if has_year_last(date, this_year) {
        let before = before.clone();
        return Err(UnsafePurge::YearLast { before });
    }
    // Without a label, only a year distinguishes a date from any other number.
    if label.is_empty() && !starts_with_year(date) {
        return Err(not_dated());
    }
    let Ok(from) = format!("{prefix}0").parse() else {
        return Err(not_dated());
    };
    let before = before.clone();
    Ok(NameRange { from, before })
}

/// Returns the text that precedes the date in the names with this prefix.
fn label(prefix: &SequenceName) -> &str {
    match prefix.as_str() {
        CENTURY => "",
        label => label,
    }
}

/// Returns whether the text consists of groups of digits, none longer than the first. That excludes
/// most names with another number before the date, such as `17-20260101`.
fn is_date(text: &str) -> bool {
    let mut groups = text.split(['-', '.', '_']);
    let longest = groups.clone().next().map_or(0, str::len);
    groups.all(|group| {
        (1..=longest).contains(&group.len()) && group.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns whether a year of this century follows a day and a month in either order, or the number
/// of a month, week or day. A year with 2 digits looks the same as a day.
fn has_year_last(date: &str, this_year: i32) -> bool {
    let digits: String = date.chars().filter(char::is_ascii_digit).collect();
    let is_between_1_and = |limit: u16, place: Range<usize>| {
        let number = digits.get(place).and_then(|text| text.parse().ok());
        number.is_some_and(|number| (1..=limit).contains(&number))
    };
    let has_year_at = |start: usize| digits.get(start..start + 2) == Some(CENTURY);
    match digits.len() {
        // These can also start with their year, as 202012 and 2012001 do.
        6 | 7 if digits.starts_with(CENTURY) => false,
        6 => is_between_1_and(53, 0..2) && has_year_at(2),
        7 => is_between_1_and(366, 0..3) && has_year_at(3),
        8.. if is_recent_hour(&digits, this_year) => false,
        // A time may follow. In a date that starts with its year, no month is 20.
        8 | 10 | 12 | 14 => {
            let is_day_first = is_between_1_and(31, 0..2) && is_between_1_and(12, 2..4);
            let is_month_first = is_between_1_and(12, 0..2) && is_between_1_and(31, 2..4);
            (is_day_first || is_month_first) && has_year_at(4)
        }
        _ => false,
    }
}

/// Returns whether the digits start with an hour of this year or the last in the format YYMMDDHH. On
/// the 20th of a month, they also look like a day before 2024 whose year comes last.
fn is_recent_hour(digits: &str, this_year: i32) -> bool {
    let number = |place: Range<usize>| digits.get(place)?.parse::<i32>().ok();
    let is_recent = number(0..2).is_some_and(|year| (0..=1).contains(&(this_year % 100 - year)));
    is_recent && number(6..8).is_some_and(|hour| hour < 24)
}

/// Compares the date in `name` with a day, as [`compare_date`] does. The date is in the same place
/// as in the request's `before`.
fn compare_name(request: &PurgeBody, name: &SequenceName, day: Option<Date>) -> Option<Ordering> {
    let date_part = label(&request.prefix).len()..request.before.as_str().len();
    compare_date(name.as_str().get(date_part)?, day)
}

/// Compares `text` with a day. A year or month equals each of its days, and an hour equals its day.
/// Returns `None` unless the text starts with a year of this century.
fn compare_date(text: &str, day: Option<Date>) -> Option<Ordering> {
    if !starts_with_year(text) {
        return None;
    }
    let (year, month, day) = day?.to_calendar_date();
    let day = format!("{year}{:02}{day:02}", u8::from(month));
    let digits = text.bytes().filter(u8::is_ascii_digit).take(day.len());
    let day = day.bytes().take(digits.clone().count());
    Some(digits.cmp(day))
}

/// Returns whether the text starts with a year of this century.
fn starts_with_year(text: &str) -> bool {
    let first_group = text.split(['-', '.', '_']).next().unwrap_or_default();
    // An odd length suggests a count of days since 1970.
    text.starts_with(CENTURY) && first_group.len() >= 4 && first_group.len().is_multiple_of(2)
}

/// Returns whether `name` differs from `example` only in its digits, and in a suffix that does not
/// continue the date's last number.
fn has_format(name: &SequenceName, example: &SequenceName) -> bool {
    let mut name = name.as_str().bytes();
    let matches = |expected: u8| {
        name.next().is_some_and(|found| {
            found == expected || found.is_ascii_digit() && expected.is_ascii_digit()
        })
    };
    example.as_str().bytes().all(matches) && name.next().is_none_or(|next| !next.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::Settings;

    use super::*;
    use crate::table::Sequence;

    /// Previews a purge of `order:{old}` and `order:{retired}` at this hour of 2 January 2027, UTC.
    fn preview_at(hour: u8, [old, retired, before]: [&str; 3]) -> Result<u64, ServiceError> {
        let name = |date: &str| format!("order:{date}").parse().unwrap();
        let mut table = Table::default();
        for date in [old, retired, before] {
            let sequence = Sequence {
                settings: Settings::default(),
                high: Some(1),
                last_grant_index: None,
                retired: date == retired,
                time: None,
            };
            table.restore(name(date), sequence);
        }
        let prefix = name("");
        let before = name(before);
        let day = Date::from_calendar_date(2027, time::Month::January, 2).unwrap();
        let now = day.with_hms(hour, 0, 0).unwrap().assume_utc();
        preview(&table, &PurgeBody { prefix, before }, now).map(|(_, body)| body.sequences)
    }

    #[test]
    fn active_sequence_is_kept_until_its_date_has_ended_in_every_time_zone() {
        for (hour, names) in [
            (11, ["20270101", "20270101:x", "20270102"]),
            (23, ["20270102:west", "20270101", "20270103"]),
            (11, ["2027-01-01", "2026-12-31", "2027-01-02"]),
            (11, ["2027010100", "2027010101", "2027010200"]),
        ] {
            let name = format!("order:{}", names[0]).parse().unwrap();
            let rejected = Err(UnsafePurge::Current { name }.into());
            assert_eq!(preview_at(hour, names), rejected, "{names:?}");
        }
        for (hour, names) in [
            (12, ["20270101", "20261231", "20270102"]),
            (0, ["20261231", "20270102", "20270103"]),
            (0, ["2026-12", "2026-11", "2027-01"]),
            (0, ["20819", "20818", "20820"]),
        ] {
            assert_eq!(preview_at(hour, names), Ok(2), "{names:?}");
        }
    }

    #[test]
    fn only_text_that_starts_with_a_year_is_compared_with_a_day() {
        let day = Date::from_calendar_date(2027, time::Month::January, 1).ok();

        for (texts, expected) in [
            (
                &["20270102", "2027-01-02", "202702", "2028"][..],
                Some(Ordering::Greater),
            ),
            (
                &["20270101", "2027010123", "2027-01", "2027"],
                Some(Ordering::Equal),
            ),
            (&["20261231", "2026-12", "2026"], Some(Ordering::Less)),
            (&["20819", "261231"], None),
        ] {
            for text in texts {
                assert_eq!(compare_date(text, day), expected, "{text}");
            }
        }
    }
}
