//! Purges of dated names, such as `order:20261225`. They require the `admin` scope.
//!
//! A purge cannot be undone, so the service first checks on a linearizable read that the range looks
//! like the past. These checks catch an operator's mistakes. Uniqueness (I1) does not depend on them.
//!
//! The checks run outside the state machine, so they can change without a feature level.

use std::cmp::Ordering;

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
/// The formats of a date, with one letter per digit. `c` is the century, `j` the day of the year,
/// and `e` the number of hours since 1970.
const YEAR_FIRST: &str = "yymm yymmdd yymmddhh ccyy ccyymm ccyyww ccyyjjj ccyymmdd eeeeee";
const YEAR_LAST: &str = "mmyy ddmmyy mmddyy mmccyy wwccyy jjjccyy ddmmccyy mmddccyy";

/// The reason why a range may include names that are still needed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnsafePurge {
    #[error("{before} is not the prefix {prefix} followed by a date")]
    NotDated {
        prefix: SequenceName,
        before: SequenceName,
    },
    #[error("{before} seems to have its year last, so the range may include future dates")]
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
                "if the year comes first, use the first day of that month instead; if it comes \
                 last, the names cannot be purged, so retire their sequences"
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
    let names = range(request, now.date())?;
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
fn range(PurgeBody { prefix, before }: &PurgeBody, today: Date) -> Result<NameRange, UnsafePurge> {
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
    if is_nearest_with_year_last(date, today) {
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

/// Returns whether the reading of `date` that is nearest to today has its year last.
fn is_nearest_with_year_last(date: &str, today: Date) -> bool {
    let digits = date.replace(['-', '.', '_'], "");
    // A day from after tomorrow until next year loses to every earlier one, but may be a mistake.
    let rank = |day: Date| (day.previous_day() <= Some(today)).then_some(day);
    let is_plausible = |day: &Date| day.year() <= today.year() + 1;
    let read = |format| read_date(&digits, format).filter(is_plausible).map(rank);
    YEAR_LAST.split(' ').map(read).max() > YEAR_FIRST.split(' ').map(read).max()
}

/// Returns the first day of the date, if the digits are valid in this format. A time may follow.
fn read_date(digits: &str, format: &str) -> Option<Date> {
    let place = |letter: char| Some(format.find(letter)?..=format.rfind(letter)?);
    let field = |letter| digits.get(place(letter)?)?.parse::<i32>().ok();
    let has_time = format.len() == 8 && matches!(digits.len(), 10 | 12 | 14);
    let fits = digits.len() == format.len() || has_time;
    if !fits || field('c').unwrap_or(20) != 20 || field('h').unwrap_or(0) > 23 {
        return None;
    }
    if let Some(hours) = field('e') {
        return Some((OffsetDateTime::UNIX_EPOCH + Duration::hours(hours.into())).date());
    }
    let year = 2000 + field('y')?;
    if let Some(day) = field('j').or_else(|| Some(7 * field('w')? - 6)) {
        return Date::from_ordinal_date(year, day.try_into().ok()?).ok();
    }
    let number = |letter| u8::try_from(field(letter).unwrap_or(1)).ok();
    Date::from_calendar_date(year, number('m')?.try_into().ok()?, number('d')?).ok()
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

    /// Writes a time in a format with `strftime`'s fields, or as a count of a unit since 1970.
    fn write_date(format: &str, time: OffsetDateTime) -> String {
        if let Ok(seconds) = format.parse::<i64>() {
            return (time.unix_timestamp() / seconds).to_string();
        }
        let (week_year, week, _) = time.to_iso_week_date();
        let fields = format.chars().map(|letter| match letter {
            'Y' => time.year().to_string(),
            'y' => format!("{:02}", time.year() % 100),
            'G' => week_year.to_string(),
            'V' => format!("{week:02}"),
            'm' => format!("{:02}", u8::from(time.month())),
            'd' => format!("{:02}", time.day()),
            'j' => format!("{:03}", time.ordinal()),
            'H' => format!("{:02}", time.hour()),
            other => other.to_string(),
        });
        fields.collect()
    }

    /// Returns the time of each run of a daily job, for 10 years and at varying hours.
    fn daily_runs() -> impl Iterator<Item = OffsetDateTime> {
        let first = Date::from_ordinal_date(2027, 1).unwrap().midnight();
        (0..3_650).map(move |day| first.assume_utc() + Duration::hours(24 * day + 3 + day % 21))
    }

    fn is_rejected(format: &str, before: OffsetDateTime, now: OffsetDateTime) -> bool {
        is_nearest_with_year_last(&write_date(format, before), now.date())
    }

    /// Counts the rejected runs of a daily job that keeps this number of days.
    fn rejections(format: &str, kept_days: i64) -> usize {
        let runs = daily_runs();
        runs.filter(|now| is_rejected(format, *now - Duration::days(kept_days), *now))
            .count()
    }

    #[test]
    fn daily_job_that_keeps_up_to_30_days_is_rejected_only_if_its_year_is_last() {
        let sortable = "Ymd Y-m-d YmdH ymd ymdH Ym ym Y GV Yj 86400 3600 60";
        let year_last = "mdy dmY mdY dmY_H mY my VG jY";
        for kept_days in [2, 30] {
            for format in sortable.split(' ') {
                assert_eq!(rejections(format, kept_days), 0, "{format} {kept_days}");
            }
            for format in year_last.split(' ') {
                assert_eq!(rejections(format, kept_days), 3_650, "{format} {kept_days}");
            }
            // A date such as 270127 is equally near in both readings.
            assert!(rejections("dmy", kept_days) >= 3_650 - 54, "{kept_days}");
        }
    }

    #[test]
    fn first_day_of_a_month_is_rejected_only_if_its_year_is_last() {
        for now in daily_runs() {
            for kept_days in [2, 365, 1_100] {
                let before = (now - Duration::days(kept_days)).replace_day(1).unwrap();

                for format in ["ymd", "ymdH", "Ymd"] {
                    assert!(!is_rejected(format, before, now), "{format} {before}");
                }
                for format in ["dmy", "mdy", "dmY", "mdY"] {
                    assert!(is_rejected(format, before, now), "{format} {before}");
                }
            }
        }
    }

    #[test]
    fn future_date_whose_year_can_only_be_last_is_rejected() {
        for now in daily_runs() {
            assert!(is_rejected("mdY", now + Duration::days(30), now), "{now}");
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
