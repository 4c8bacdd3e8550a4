//! The spellings of a row's key that MySQL treats as equal.
//!
//! MySQL compares a key by its column's type, which the listener does not know. A key therefore
//! counts as every type that it could be. A string with a dot may also be a version or a month, so
//! it equals only the spellings that a `DECIMAL` column would have exported for it.

use std::fmt;

use crate::service::KeyType;

/// The most digits that an integer column prints with `ZEROFILL` by default.
const INTEGER_DIGITS: usize = 20;
/// The most digits that a `DECIMAL` column has after the point.
const FRACTION_DIGITS: usize = 30;
/// The characters of a sequence name that MySQL accepts between the parts of a date.
const DATE_SEPARATORS: [char; 4] = ['-', '.', ':', '_'];

/// Returns the spellings of a key, which is in lower case. They may include the key itself.
pub(super) fn equal_keys(key: &str, key_type: KeyType) -> Vec<String> {
    let mut keys = Vec::new();
    if let Some(number) = Number::parse(key) {
        match key.split_once('.') {
            // '1.5' finds the imported 1.50, but the version '1.10' does not find '1.1'.
            Some((_, fraction)) if key_type == KeyType::Text => {
                keys.extend(number.as_decimals(fraction.len() + 1));
            }
            _ => keys.extend(number.as_integers().chain(number.as_decimals(1))),
        }
    }
    if let Some(date) = Date::parse(key) {
        keys.extend(date.spellings_with_separators());
        // Two integers are compared only as numbers. Otherwise customer 260309 would keep customer
        // 20260309 from being created.
        if !is_digits(key) {
            keys.extend(date.years().map(|year| date.padded(&year, "")));
        }
    }
    if let Some(uuid) = Uuid::parse(key) {
        keys.push(uuid.to_string());
        keys.push(uuid.digits);
    }
    keys
}

/// Returns the spellings of a key's number with any leading and trailing zeros. They may include the
/// key itself. It skips the spellings whose integer part fails `starts_a_key`.
pub(super) fn same_number(key: &str, starts_a_key: impl Fn(&str) -> bool) -> Vec<String> {
    let Some(number) = Number::parse(key) else {
        return Vec::new();
    };
    let fraction = number.fraction;
    let integer_part = Number {
        fraction: "",
        ..number
    };
    let mut keys = Vec::new();
    for whole in integer_part.as_integers().filter(|it| starts_a_key(it)) {
        if fraction.is_empty() {
            keys.push(whole.clone());
        }
        let scales = fraction.len().max(1)..=FRACTION_DIGITS;
        keys.extend(scales.map(|scale| format!("{whole}.{fraction:0<scale$}")));
    }
    keys
}

/// A decimal number without its leading and trailing zeros.
struct Number<'a> {
    sign: &'a str,
    whole: &'a str,
    fraction: &'a str,
}

impl<'a> Number<'a> {
    fn parse(key: &'a str) -> Option<Self> {
        let (sign, unsigned) = match key.strip_prefix('-') {
            Some(unsigned) => ("-", unsigned),
            None => ("", key),
        };
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        if !is_digits(&[whole, fraction].concat()) {
            return None;
        }
        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        let is_zero = whole.is_empty() && fraction.is_empty();
        Some(Self {
            sign: if is_zero { "" } else { sign },
            whole,
            fraction,
        })
    }

    /// Returns the number with each count of leading zeros.
    fn as_integers(&self) -> impl Iterator<Item = String> {
        let Self {
            sign,
            whole,
            fraction,
        } = *self;
        let point = if fraction.is_empty() { "" } else { "." };
        let widths = whole.len().clamp(1, INTEGER_DIGITS)..=INTEGER_DIGITS;
        widths.map(move |width| format!("{sign}{whole:0>width$}{point}{fraction}"))
    }

    /// Returns the number as each `DECIMAL` column with at least `scale_min` decimal places prints it.
    fn as_decimals(&self, scale_min: usize) -> impl Iterator<Item = String> {
        let Self {
            sign,
            whole,
            fraction,
        } = *self;
        let scales = scale_min.max(fraction.len())..=FRACTION_DIGITS;
        scales.map(move |scale| format!("{sign}{whole:0>1}.{fraction:0<scale$}"))
    }
}

struct Date {
    year: u32,
    month: u32,
    day: u32,
}

impl Date {
    /// Parses `2026-3-9`, `26.03.09`, `20260309` and the like, with an optional time of midnight.
    fn parse(key: &str) -> Option<Self> {
        let (text, time) = key.split_once('t').unwrap_or((key, ""));
        if !time.chars().all(|part| matches!(part, '0' | ':' | '.')) {
            return None;
        }
        let parts: Vec<&str> = if is_digits(text) {
            Self::split_digits(text)?
        } else {
            text.split(DATE_SEPARATORS).collect()
        };
        let &[year, month, day] = parts.as_slice() else {
            return None;
        };
        let year = match year.len() {
            4 => year.parse().ok()?,
            2 => full_year(year.parse().ok()?),
            _ => return None,
        };
        let month = month
            .parse()
            .ok()
            .filter(|month| (1..=12).contains(month))?;
        let day = day.parse().ok().filter(|day| (1..=31).contains(day))?;
        Some(Self { year, month, day })
    }

    /// Splits `YYMMDD` or `YYYYMMDD`, which the time `000000` may follow.
    fn split_digits(digits: &str) -> Option<Vec<&str>> {
        let date = match digits.len() {
            6 | 8 => digits,
            12 | 14 => digits.strip_suffix("000000")?,
            _ => return None,
        };
        let (year, rest) = date.split_at_checked(date.len() - 4)?;
        let (month, day) = rest.split_at_checked(2)?;
        Some(vec![year, month, day])
    }

    /// Returns the year with 4 digits, and with 2 if they mean the same year.
    fn years(&self) -> impl Iterator<Item = String> {
        let short = self.year % 100;
        let abbreviated = (full_year(short) == self.year).then(|| format!("{short:02}"));
        [format!("{:04}", self.year)].into_iter().chain(abbreviated)
    }

    fn padded(&self, year: &str, separator: &str) -> String {
        format!(
            "{year}{separator}{:02}{separator}{:02}",
            self.month, self.day
        )
    }

    fn spellings_with_separators(&self) -> Vec<String> {
        let Self { month, day, .. } = self;
        let mut spellings = Vec::new();
        for year in self.years() {
            for separator in DATE_SEPARATORS {
                spellings.push(self.padded(&year, &separator.to_string()));
                spellings.push(format!("{year}{separator}{month}{separator}{day}"));
            }
        }
        spellings
    }
}

/// Returns the year that MySQL reads from 2 digits.
fn full_year(short: u32) -> u32 {
    if short < 70 {
        2000 + short
    } else {
        1900 + short
    }
}

/// A value of MariaDB's `UUID` type, which prints hyphens and accepts a literal without them.
struct Uuid {
    digits: String,
}

impl Uuid {
    fn parse(key: &str) -> Option<Self> {
        let digits = key.replace('-', "");
        if digits.len() != 32 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        Some(Self { digits })
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, digit) in self.digits.char_indices() {
            if matches!(index, 8 | 12 | 16 | 20) {
                f.write_str("-")?;
            }
            write!(f, "{digit}")?;
        }
        Ok(())
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(sent: &str, existing: &str) -> bool {
        let keys = equal_keys(sent, KeyType::Number);
        keys.iter().any(|key| key == existing)
    }

    #[test]
    fn spellings_of_one_number_date_or_uuid_find_each_other() {
        for spellings in [
            &["7", "007", "7.0", "7.00"][..],
            &["0", "000", "0.0"],
            &["-7", "-07"],
            &["0.5", "0.50"],
            &[
                "2026-03-09",
                "2026-3-9",
                "26-03-09",
                "2026.03.09",
                "20260309",
            ],
            &["1999-12-31", "991231"],
            &[
                "6f1c2b7e-52d4-4c0a-9a57-3f8e1d0b4c21",
                "6f1c2b7e52d44c0a9a573f8e1d0b4c21",
            ],
        ] {
            for sent in spellings {
                for existing in spellings.iter().filter(|existing| *existing != sent) {
                    assert!(finds(sent, existing), "{sent} must find {existing}");
                }
            }
        }
    }

    #[test]
    fn other_literals_of_a_date_find_the_spelling_that_mysql_prints() {
        for sent in [
            "2026-3-09",
            "2026-03-09t00:00",
            "2026-03-09t00:00:00.000",
            "20260309t000000",
            "20260309000000",
            "260309000000",
        ] {
            assert!(finds(sent, "2026-03-09"), "{sent}");
        }
    }

    #[test]
    fn other_literals_of_a_number_find_the_spelling_that_mysql_prints() {
        for (sent, printed) in [("42.", "0042"), (".5", "0.50"), ("-0", "0")] {
            assert!(finds(sent, printed), "{sent}");
        }
    }

    #[test]
    fn distinct_keys_do_not_find_each_other() {
        for (one, other) in [
            ("1-11", "11-1"),
            ("1-11", "111"),
            ("2026-1-11", "2026-11-1"),
            ("7", "70"),
            ("7", "-7"),
            ("1.5", "15"),
            ("260309", "20260309"),
            ("1926-03-09", "26-03-09"),
            ("2026-03-09t09:00", "2026-03-09"),
            ("acme-007", "acme-7"),
        ] {
            assert!(!finds(one, other), "{one} must not find {other}");
            assert!(!finds(other, one), "{other} must not find {one}");
        }
    }
}
