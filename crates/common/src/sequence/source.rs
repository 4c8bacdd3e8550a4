//! Maps the names of other systems' counters to sequence names. Every listener and the importer use
//! these functions.
//!
//! Two counters that map to one sequence only leave gaps. One counter that maps to two sequences
//! repeats ids, so all spellings of a counter must reach one sequence.

use super::{NameError, SequenceName};

/// PostgreSQL's default schema, which an application may write or omit.
const DEFAULT_SCHEMA: &str = "public.";

/// Returns the sequence for a key, tag or table name. A valid name maps to itself. Otherwise this
/// drops the braces of a Redis hash tag and any leading `:` and `_`, as in Django's `:1:orders`.
///
/// # Errors
/// Fails if the rest is not a valid name.
pub fn name(text: &str) -> Result<SequenceName, NameError> {
    text.parse().or_else(|error| {
        let rest = text.replace(['{', '}'], "");
        rest.trim_start_matches([':', '_']).parse().or(Err(error))
    })
}

/// Returns the other spelling of a name: with `public.` if it has none, and otherwise without. Both
/// spellings stand for one counter, so a caller uses the one that exists.
#[must_use]
pub fn alias(sequence: &SequenceName) -> Option<SequenceName> {
    match sequence.as_str().strip_prefix(DEFAULT_SCHEMA) {
        Some(rest) => name(rest).ok(),
        None => format!("{DEFAULT_SCHEMA}{sequence}").parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_key_shapes_map_to_valid_names() {
        for (text, expected) in [
            (":1:orders", "1:orders"),
            ("{orders}:id", "orders:id"),
            (":1:{shop}:id", "1:shop:id"),
            ("_migrations_id_seq", "migrations_id_seq"),
        ] {
            assert_eq!(name(text).unwrap().as_str(), expected);
        }
        for text in ["", "{}", "::", "a b", "a/b", "-a", "..", "fotös"] {
            assert_eq!(name(text), text.parse(), "{text}");
        }
    }

    #[test]
    fn valid_name_maps_to_itself_and_is_the_alias_of_its_alias() {
        for text in ["photos", "public.photos", "shop.photos", "a::b_"] {
            let sequence = name(text).unwrap();

            assert_eq!(sequence.as_str(), text);
            assert_eq!(alias(&alias(&sequence).unwrap()), Some(sequence));
        }
    }
}
