//! Sequence names, validated once where they enter the system.

use std::cmp::Ordering;
use std::fmt;

use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use smol_str::SmolStr;

/// The maximum length of a sequence name, in bytes.
/// Test: `invalid_names_are_rejected_with_reason`.
pub const NAME_LENGTH_MAX: usize = 128;

/// A valid sequence name: `[A-Za-z0-9][A-Za-z0-9._:-]{0,127}`.
///
/// These characters need no escaping in a URL, a file or a shell. The rule for the first character
/// excludes `..` and names that look like command-line options.
///
/// ```
/// # mod highwater { pub use highwater_common::{secrets::*, sequence::*, wire}; }
/// use highwater::SequenceName;
///
/// let name: SequenceName = "photos".parse()?;
/// assert_eq!(name.as_str(), "photos");
/// assert!("../photos".parse::<SequenceName>().is_err());
/// # Ok::<(), highwater::NameError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SequenceName(SmolStr);

impl SequenceName {
    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::str::FromStr for SequenceName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        check(text)?;
        Ok(Self(SmolStr::from(text)))
    }
}

impl TryFrom<String> for SequenceName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        check(&text)?;
        Ok(Self(SmolStr::from(text)))
    }
}

impl Ord for SequenceName {
    fn cmp(&self, other: &Self) -> Ordering {
        #[cfg(feature = "test-util")]
        comparisons::count();
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for SequenceName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Serializes as a string without copying, because every request's command is encoded.
impl Serialize for SequenceName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// Deserializes from a borrowed string where possible, because every node decodes the name of every
/// grant.
impl<'de> Deserialize<'de> for SequenceName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = SequenceName;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<SequenceName, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_str(Text)
    }
}

impl From<SequenceName> for String {
    fn from(name: SequenceName) -> Self {
        name.as_str().to_owned()
    }
}

impl fmt::Display for SequenceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for SequenceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

/// The reason why a string is not a valid sequence name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The string is empty.
    #[error(
        "the sequence name is empty: use 1 to {NAME_LENGTH_MAX} letters, digits, '.', '_', ':' or \
         '-'"
    )]
    Empty,
    /// The string is longer than [`NAME_LENGTH_MAX`] bytes.
    #[error(
        "the sequence name is too long: it has {length} bytes, and the limit is {NAME_LENGTH_MAX}"
    )]
    TooLong {
        /// The string's length in bytes.
        length: usize,
    },
    /// The string contains a character that is not allowed at its position.
    #[error(
        "invalid character {found:?} at byte {at} of the sequence name: start with a letter or \
         digit, then use letters, digits, '.', '_', ':' or '-'"
    )]
    Character {
        /// The first invalid character.
        found: char,
        /// Its zero-based byte offset.
        at: usize,
    },
}

/// Counts name comparisons, so that tests can measure the cost of a lookup independently of the
/// machine.
#[cfg(feature = "test-util")]
pub mod comparisons {
    use std::cell::Cell;

    thread_local! {
        static COUNTED: Cell<u64> = const { Cell::new(0) };
    }

    pub(super) fn count() {
        COUNTED.set(COUNTED.get() + 1);
    }

    /// Runs `work` and returns the number of comparisons it made on this thread.
    pub fn measure(work: impl FnOnce()) -> u64 {
        let before = COUNTED.get();
        work();
        COUNTED.get() - before
    }
}

fn check(text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty);
    }
    if text.len() > NAME_LENGTH_MAX {
        return Err(NameError::TooLong { length: text.len() });
    }
    let invalid = text.char_indices().find(|&(at, found)| {
        let is_valid =
            found.is_ascii_alphanumeric() || (at > 0 && matches!(found, '.' | '_' | ':' | '-'));
        !is_valid
    });
    match invalid {
        Some((at, found)) => Err(NameError::Character { found, at }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_accepted() {
        for text in [
            "a",
            "Z",
            "0",
            "photos",
            "a.b_c:d-e",
            &"x".repeat(NAME_LENGTH_MAX),
        ] {
            let name: SequenceName = text.parse().unwrap();

            assert_eq!(name.as_str(), text);
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_reason() {
        let cases = [
            ("", NameError::Empty),
            (&*"x".repeat(129), NameError::TooLong { length: 129 }),
            (".", NameError::Character { found: '.', at: 0 }),
            ("..", NameError::Character { found: '.', at: 0 }),
            ("-x", NameError::Character { found: '-', at: 0 }),
            ("a/b", NameError::Character { found: '/', at: 1 }),
            ("a b", NameError::Character { found: ' ', at: 1 }),
            (
                "a\u{0}",
                NameError::Character {
                    found: '\u{0}',
                    at: 1,
                },
            ),
            ("fotös", NameError::Character { found: 'ö', at: 3 }),
        ];
        for (text, expected) in cases {
            assert_eq!(
                text.parse::<SequenceName>().unwrap_err(),
                expected,
                "{text:?}"
            );
        }
        assert_eq!(
            "a/b".parse::<SequenceName>().unwrap_err().to_string(),
            "invalid character '/' at byte 1 of the sequence name: start with a letter or digit, \
             then use letters, digits, '.', '_', ':' or '-'"
        );
    }

    #[test]
    fn deserialization_validates_name() {
        assert!(serde_json::from_str::<SequenceName>("\"photos\"").is_ok());
        assert!(serde_json::from_str::<SequenceName>("\"../photos\"").is_err());
    }
}
