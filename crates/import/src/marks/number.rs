//! Parses integers as spreadsheets and data tools format them, without ever rounding.

use highwater_common::sequence::NUMBER_SAFE_MAX;

/// The characters that group digits: comma, period, spaces, apostrophes and underscore.
const GROUPING: [char; 9] = [
    ',', '.', ' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}', '_',
];
/// The number of significant digits that a spreadsheet keeps.
const SPREADSHEET_DIGITS: usize = 15;

/// A parsed integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    Exact(u64),
    /// The larger of two readings: `41,999` could also be a decimal.
    Larger(u64),
}

/// The reason why a value is not a usable integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum NumberError {
    #[error("which is not an integer")]
    Invalid,
    #[error("which is negative")]
    Negative,
    #[error("which is above the limit of 2^64 - 1")]
    TooLarge,
    #[error("so a spreadsheet or data tool has dropped digits")]
    DigitsDropped,
}

impl NumberError {
    pub(super) fn fix(self) -> &'static str {
        match self {
            Self::Invalid | Self::Negative | Self::TooLarge => {
                "write an integer from 0 to 18446744073709551615"
            }
            Self::DigitsDropped => {
                "export the list again from its source, with this column as text or integers"
            }
        }
    }
}

/// Parses an integer with optional digit grouping, a zero fraction or an exact exponent.
pub(super) fn parse(text: &str) -> Result<Reading, NumberError> {
    // A leading apostrophe marks a spreadsheet cell as text.
    let text = text.strip_prefix(['+', '\'']).unwrap_or(text);
    if is_digits(text) {
        return integer(text).map(Reading::Exact);
    }
    if !text.starts_with(|character: char| character.is_ascii_digit()) {
        let magnitude = text.strip_prefix(['-', '\u{2212}']);
        return Err(match magnitude {
            Some(digits) if is_digits(digits) => NumberError::Negative,
            _ => NumberError::Invalid,
        });
    }
    if let Some((mantissa, exponent)) = text.split_once(['e', 'E']) {
        return scientific(mantissa, exponent).and_then(from_float);
    }
    if let Some(digits) = ungroup(text) {
        let is_ambiguous = text.matches([',', '.']).count() == 1;
        let value = integer(&digits)?;
        return Ok(if is_ambiguous {
            Reading::Larger(value)
        } else {
            Reading::Exact(value)
        });
    }
    let (whole, fraction) = text.rsplit_once([',', '.']).ok_or(NumberError::Invalid)?;
    let point = text
        .chars()
        .rfind(|character| matches!(character, ',' | '.'));
    if !is_zeros(fraction) || point.is_some_and(|point| whole.contains(point)) {
        return Err(NumberError::Invalid);
    }
    let digits = ungroup(whole).unwrap_or_else(|| whole.to_owned());
    integer(&digits).and_then(from_float)
}

/// Returns the most that `value` has lost if a spreadsheet replaced its last digits with zeros.
pub(super) fn rounding_error(value: u64) -> u64 {
    let digits = value.to_string();
    let zeros = digits.get(SPREADSHEET_DIGITS..).filter(|it| is_zeros(it));
    let zeros = zeros.unwrap_or_default();
    zeros.bytes().fold(0, |error, _zero| error * 10 + 9)
}

/// Returns whether two neighboring cells could be the start of one number with digit grouping.
pub(super) fn may_be_split(left: &str, right: &str) -> bool {
    let right = right.split('.').next().unwrap_or(right);
    is_leading_group(left) && is_digits(right) && right.len() == 3
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

pub(super) fn is_zeros(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte == b'0')
}

fn is_leading_group(text: &str) -> bool {
    is_digits(text) && text.len() <= 3 && !text.starts_with('0')
}

fn integer(digits: &str) -> Result<u64, NumberError> {
    if !is_digits(digits) {
        return Err(NumberError::Invalid);
    }
    digits.parse().map_err(|_overflow| NumberError::TooLarge)
}

/// Accepts a value that was written as a floating-point number only if that type holds it exactly.
fn from_float(value: u64) -> Result<Reading, NumberError> {
    if value > NUMBER_SAFE_MAX {
        return Err(NumberError::DigitsDropped);
    }
    Ok(Reading::Exact(value))
}

/// Removes grouping in threes (`1,234,567`) or in the Indian style (`12,34,567`).
fn ungroup(text: &str) -> Option<String> {
    let separator = text
        .chars()
        .find(|character| GROUPING.contains(character))?;
    let groups: Vec<&str> = text.split(separator).collect();
    let [first, middle @ .., last] = groups.as_slice() else {
        return None;
    };
    let has_length = |length| middle.iter().all(|group| group.len() == length);
    let is_grouped = is_leading_group(first)
        && last.len() == 3
        && (has_length(3) || has_length(2))
        && groups.iter().all(|group| is_digits(group));
    is_grouped.then(|| groups.concat())
}

/// Parses scientific notation, if the mantissa has every digit down to the units.
fn scientific(mantissa: &str, exponent: &str) -> Result<u64, NumberError> {
    let (whole, fraction) = mantissa.split_once([',', '.']).unwrap_or((mantissa, ""));
    let exponent: usize = exponent.parse().map_err(|_sign| NumberError::Invalid)?;
    if !is_digits(&format!("{whole}{fraction}")) {
        return Err(NumberError::Invalid);
    }
    match fraction.split_at_checked(exponent) {
        None => Err(NumberError::DigitsDropped),
        Some((digits, rest)) if rest.is_empty() || is_zeros(rest) => {
            integer(&format!("{whole}{digits}"))
        }
        Some(_) => Err(NumberError::Invalid),
    }
}
