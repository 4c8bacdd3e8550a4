//! Parses restore floors: `NAME=VALUE` in an argument, or `NAME,VALUE` on each line of a file.

use std::path::Path;
use std::str::FromStr;

use highwater_common::sequence::{NameError, SequenceName};

use crate::cli::error::CliError;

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
    #[error("{text:?} is not a floor: write a name, {separator:?} and a number up to 2^64 - 1")]
    Form { text: String, separator: char },
    /// The sequence name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
}

impl Floor {
    fn parse(text: &str, separator: char) -> Result<Self, FloorError> {
        let parts = text.split_once(separator);
        let parsed =
            parts.and_then(|(name, value)| Some((name.trim(), value.trim().parse().ok()?)));
        let Some((name, value)) = parsed else {
            let text = text.to_owned();
            return Err(FloorError::Form { text, separator });
        };
        let name = name.parse()?;
        Ok(Self { name, value })
    }
}

impl FromStr for Floor {
    type Err = FloorError;

    fn from_str(text: &str) -> Result<Self, FloorError> {
        Self::parse(text, '=')
    }
}

/// Reads floors from a file. Fails if it contains none.
pub(super) fn read(path: &Path) -> Result<Vec<Floor>, CliError> {
    let name = path.display();
    let text = std::fs::read_to_string(path).map_err(|source| CliError::Open {
        name: name.to_string(),
        source,
    })?;
    let floors = parse(&text)
        .map_err(|(line, error)| CliError::usage(&format!("{name}: line {line}: {error}")))?;
    if floors.is_empty() {
        return Err(CliError::usage(&format!("{name} has no floors")));
    }
    Ok(floors)
}

/// Parses one floor per line, with a comma or tab as separator. Skips blank lines and a header. An
/// error includes the line number.
fn parse(text: &str) -> Result<Vec<Floor>, (usize, FloorError)> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    let mut filled = lines.filter(|(_, line)| !line.trim().is_empty()).peekable();
    filled.next_if(|(_, line)| is_header(line));
    filled
        .map(|(number, line)| {
            let separator = if line.contains(',') || !line.contains('\t') {
                ','
            } else {
                '\t'
            };
            Floor::parse(line, separator).map_err(|error| (number, error))
        })
        .collect()
}

/// Returns whether the line is a header: it names its first column and has no digits, so that a
/// mistyped floor is not skipped.
fn is_header(line: &str) -> bool {
    let first = line.split([',', '\t']).next().unwrap_or(line).trim();
    ["sequence", "name"]
        .iter()
        .any(|word| first.eq_ignore_ascii_case(word))
        && !line.contains(|sign: char| sign.is_ascii_digit())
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
            "photos=1e3",
            "=17",
            "photos,17",
        ] {
            assert!(text.parse::<Floor>().is_err(), "{text}");
        }
        assert_eq!(
            "photos=many".parse::<Floor>().unwrap_err().to_string(),
            "\"photos=many\" is not a floor: write a name, '=' and a number up to 2^64 - 1"
        );
    }

    #[test]
    fn floors_file_may_have_a_header_and_tabs() {
        let both = Ok(vec![floor("photos", 17), floor("name", 3)]);

        assert_eq!(
            parse("\u{feff}sequence,at_least\nphotos,17\nname,3\n"),
            both
        );
        assert_eq!(parse("photos\t17\nname\t3\n"), both);
        assert!(parse("photos,many\n").is_err());
        assert!(parse("name,3x\n").is_err());
    }

    #[test]
    fn parses_one_floor_per_line() {
        let floors = parse("photos,17\n\n albums , 3\r\n");

        assert_eq!(floors, Ok(vec![floor("photos", 17), floor("albums", 3)]));
        let (line, error) = parse("photos,17\nalbums;3\n").unwrap_err();
        assert_eq!(line, 2);
        assert_eq!(
            error.to_string(),
            "\"albums;3\" is not a floor: write a name, ',' and a number up to 2^64 - 1"
        );
    }
}
