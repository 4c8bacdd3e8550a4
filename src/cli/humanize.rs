//! Formats durations and usage for people.

use highwater_common::exhaustion::HORIZON_SECONDS;
use highwater_common::wire::SequenceBody;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Formats the percentage of a sequence that is used, without the unit. Only an exhausted sequence
/// shows 100.
pub(super) fn used_percent(sequence: &SequenceBody) -> String {
    let most = if sequence.next.is_some() {
        99.99
    } else {
        100.0
    };
    format!("{:.2}", (sequence.used_ratio * 100.0).min(most))
}

/// Formats a duration as a flag takes it, such as `90d`. It is rounded to the largest unit in which
/// it is at least 2.
pub(super) fn short_duration(seconds: u64) -> String {
    let units = [("d", DAY), ("h", HOUR), ("m", MINUTE)];
    let rounded = units.map(|(unit, length)| (seconds.saturating_add(length / 2) / length, unit));
    match rounded.into_iter().find(|(count, _)| *count >= 2) {
        Some((count, unit)) => format!("{count}{unit}"),
        None => format!("{seconds}s"),
    }
}

/// Formats a duration as a flag takes it, without rounding.
pub(super) fn exact_duration(seconds: u64) -> String {
    let mut units = [("d", DAY), ("h", HOUR), ("m", MINUTE)].into_iter();
    match units.find(|(_, length)| seconds > 0 && seconds.is_multiple_of(*length)) {
        Some((unit, length)) => format!("{}{unit}", seconds / length),
        None => format!("{seconds}s"),
    }
}

/// Formats an estimate in words, such as "5 days". It is rounded down.
pub(super) fn duration_in_words(seconds: u64) -> String {
    let units = [
        ("years", 365 * DAY),
        ("days", DAY),
        ("hours", HOUR),
        ("minutes", MINUTE),
    ];
    match units.into_iter().find(|(_, size)| 2 * size <= seconds) {
        _ if seconds >= HORIZON_SECONDS => "100+ years".to_owned(),
        Some((unit, size)) => format!("{} {unit}", seconds / size),
        None if seconds == 1 => "1 second".to_owned(),
        None => format!("{seconds} seconds"),
    }
}

/// Formats a duration in its two largest units, such as "1 d 4 h".
pub(super) fn precise_duration(seconds: u64) -> String {
    let days = seconds / DAY;
    let hours = seconds % DAY / HOUR;
    let minutes = seconds % HOUR / MINUTE;
    if days > 0 {
        format!("{days} d {hours} h")
    } else if hours > 0 {
        format!("{hours} h {minutes} min")
    } else if minutes > 0 {
        format!("{minutes} min {} s", seconds % MINUTE)
    } else {
        format!("{seconds} s")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_uses_largest_unit_with_at_least_two() {
        for (seconds, text) in [
            (0, "0s"),
            (89, "89s"),
            (90, "2m"),
            (3_600, "60m"),
            (7_200, "2h"),
            (86_400, "24h"),
            (90 * 86_400 - 1, "90d"),
            (u64::MAX, "213503982334601d"),
        ] {
            assert_eq!(short_duration(seconds), text);
        }
    }

    #[test]
    fn age_uses_two_largest_units() {
        for (seconds, text) in [
            (0, "0 s"),
            (61, "1 min 1 s"),
            (3_599, "59 min 59 s"),
            (90_000, "1 d 1 h"),
        ] {
            assert_eq!(precise_duration(seconds), text);
        }
    }
}
