//! Parses the `NAME=VALUE` argument of `--floor`.

use std::str::FromStr;

use highwater_common::sequence::{NameError, SequenceName};

use crate::cli::args::{AbsoluteError, parse_absolute};

/// The minimum high-water mark of a sequence after the restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Floor {
    pub(super) name: SequenceName,
    pub(super) value: u64,
}

/// An invalid floor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FloorError {
    /// The separator is missing, or the value is not a number.
    #[error("expected NAME=VALUE with an integer from 0 to 2^64 - 1, such as photos=5000")]
    Form,
    /// The value has a plus sign.
    #[error(
        "a floor is the highest leased id, not an increase: omit the + sign, or use --advance-by"
    )]
    Relative,
    /// The sequence name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
}

impl FromStr for Floor {
    type Err = FloorError;

    fn from_str(text: &str) -> Result<Self, FloorError> {
        let (name, value) = text.split_once('=').ok_or(FloorError::Form)?;
        let value = parse_absolute(value.trim()).map_err(|error| match error {
            AbsoluteError::Relative => FloorError::Relative,
            AbsoluteError::Number(_) => FloorError::Form,
        })?;
        let name = name.trim().parse()?;
        Ok(Self { name, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floor(name: &str, value: u64) -> Floor {
        Floor {
            name: name.parse().unwrap(),
            value,
        }
    }

    #[test]
    fn parses_name_and_value() {
        let largest = format!("p={}", u64::MAX);

        assert_eq!("photos=17".parse(), Ok(floor("photos", 17)));
        assert_eq!(largest.parse(), Ok(floor("p", u64::MAX)));
        for text in [
            "photos",
            "photos=",
            "photos=-1",
            "photos=+1000",
            "photos=1e3",
            "=17",
            "photos,17",
        ] {
            assert!(text.parse::<Floor>().is_err(), "{text}");
        }
        assert_eq!("photos=many".parse::<Floor>(), Err(FloorError::Form));
    }
}
