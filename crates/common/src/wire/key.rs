//! The `Idempotency-Key` header, which makes retries safe
//! (draft-ietf-httpapi-idempotency-key-header).

use std::fmt;
use std::str::FromStr;

use crate::random;

/// The name of the request header.
pub const KEY_HEADER: &str = "idempotency-key";
/// The request header of a client that hedges. It is `true` if another attempt is in flight.
#[doc(hidden)]
pub const HEDGED_HEADER: &str = "highwater-hedged";
/// The response header that marks a replay of an earlier response to the same key.
pub const REPLAYED_HEADER: &str = "idempotency-replayed";
/// The maximum length of an idempotency key, in bytes.
/// Tests: `key_must_be_one_header_of_1_to_255_visible_characters`,
/// `key_must_be_1_to_255_printable_characters`.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// An idempotency key. For up to 10 minutes, the cluster treats requests with the same key as
/// one request, whichever node receives them.
///
/// A key consists of 1 to [`IDEMPOTENCY_KEY_BYTES_MAX`] printable ASCII characters, without leading
/// or trailing spaces.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct IdempotencyKey(String);

impl IdempotencyKey {
    /// Generates a unique key from 128 random bits.
    #[must_use]
    pub fn random() -> Self {
        Self(format!("{:032x}", u128::from_le_bytes(random::bytes())))
    }

    /// Parses the value of an `Idempotency-Key` header, which may be a quoted string (RFC 8941
    /// §3.3.3).
    ///
    /// The quotes stay part of the key, because release 0.1.0 stores them. Without them, a retry
    /// would miss its stored response during a rolling upgrade. They are removed only if the key
    /// does not fit with them, and 0.1.0 never stored such a value.
    ///
    /// # Errors
    /// [`IdempotencyKeyError`] if the value is the empty string in quotes, or is not a valid key in
    /// either form.
    #[doc(hidden)]
    pub fn from_header(value: &str) -> Result<Self, IdempotencyKeyError> {
        // A client sends this if its variable for the key is unset. All its requests would share it.
        if value == "\"\"" {
            return Err(IdempotencyKeyError);
        }
        let unquoted = || unquote(value).ok_or(IdempotencyKeyError)?.parse::<Self>();
        value.parse::<Self>().or_else(|_too_long| unquoted())
    }

    /// Returns the key as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn unquote(value: &str) -> Option<String> {
    let mut characters = value.strip_prefix('"')?.strip_suffix('"')?.chars();
    let mut text = String::new();
    while let Some(character) = characters.next() {
        text.push(match character {
            '"' => return None,
            '\\' => characters
                .next()
                .filter(|next| matches!(next, '"' | '\\'))?,
            plain => plain,
        });
    }
    Some(text)
}

impl FromStr for IdempotencyKey {
    type Err = IdempotencyKeyError;

    fn from_str(text: &str) -> Result<Self, IdempotencyKeyError> {
        let visible = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
        let fits = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len());
        if fits && text.trim() == text && text.bytes().all(visible) {
            Ok(Self(text.to_owned()))
        } else {
            Err(IdempotencyKeyError)
        }
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An error for a string that is not a valid idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "an idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters, \
     without a space at either end"
)]
pub struct IdempotencyKeyError;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_must_be_1_to_255_printable_characters() {
        let longest = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX);
        for text in ["k", "order 17/2", &longest] {
            assert_eq!(text.parse::<IdempotencyKey>().unwrap().as_str(), text);
        }
        for text in ["", " k", "k ", "a\nb", "a\tb", "ä", &format!("{longest}k")] {
            assert_eq!(
                text.parse::<IdempotencyKey>(),
                Err(IdempotencyKeyError),
                "{text:?}"
            );
        }
        assert_ne!(IdempotencyKey::random(), IdempotencyKey::random());
    }
}
