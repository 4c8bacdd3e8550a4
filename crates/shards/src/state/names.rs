//! Derives valid names for shared sequences from the names in a database.

use highwater_common::sequence::SequenceName;

use crate::state::keys::Key;

/// The length of the part of an invalid name that is kept.
const READABLE_LENGTH: usize = 100;

/// Returns the name that a key with a sequence of its own gets without a prefix.
pub(crate) fn usual_name(key: &Key) -> String {
    valid_name(&format!("{}_{}_seq", key.table, key.column))
}

pub(crate) fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-')
}

/// Returns the text if it is a valid name. Otherwise a hash keeps the result distinct.
pub(crate) fn valid_name(text: &str) -> String {
    if text.chars().all(is_plain) && text.parse::<SequenceName>().is_ok() {
        return text.to_owned();
    }
    let readable = text.replace(|it| !is_plain(it), "_");
    let readable = readable.trim_start_matches(['_', '-']);
    let hash = blake3::hash(text.as_bytes()).to_string();
    let name = format!("{readable:.READABLE_LENGTH$}-{hash:.8}");
    name.trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_text_gets_a_valid_name_of_its_own(text in ".{0,130}") {
            prop_assert!(valid_name(&text).parse::<SequenceName>().is_ok());
            prop_assert_ne!(valid_name(&format!("ä{text}")), valid_name(&format!("ö{text}")));
        }
    }
}
