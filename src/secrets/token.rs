//! The text of a token: `hwt_`, 256 random bits, and a checksum by which scanners tell a token that leaked from any other text.

use std::fmt;
use std::str::FromStr;

use rand::rngs::OsRng;
use rand::{Rng as _, TryRngCore as _};

/// By which a token is known wherever it turns up.
pub(crate) const PREFIX: &str = "hwt_";
/// 256 bits in digits of base 62.
const RANDOM_DIGITS: usize = 43;
/// 32 bits in digits of base 62.
const CHECK_DIGITS: usize = 6;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// A token as it is shown to a node. Whoever has it may do what it is good for.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret(Box<str>);

impl TokenSecret {
    /// A new one, which nobody can guess.
    #[must_use]
    pub fn generate() -> Self {
        // A forked child would repeat the output of its parent's thread-local generator.
        let random = encode_base62(OsRng.unwrap_err().random::<[u8; 32]>(), RANDOM_DIGITS);
        let check = check_digits(&random);
        Self(format!("{PREFIX}{random}{check}").into())
    }

    /// The text itself, for whoever it is meant for.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// All that a cluster knows of it.
    #[cfg(feature = "server")]
    pub(crate) fn hash(&self) -> [u8; 32] {
        hash_of(self.reveal())
    }
}

/// BLAKE3 of a text that may be a token.
#[cfg(feature = "server")]
pub(crate) fn hash_of(text: &str) -> [u8; 32] {
    *blake3::hash(text.as_bytes()).as_bytes()
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}…")
    }
}

impl FromStr for TokenSecret {
    type Err = TokenSecretError;

    fn from_str(text: &str) -> Result<Self, TokenSecretError> {
        let rest = text.strip_prefix(PREFIX).ok_or(TokenSecretError::Prefix)?;
        let parts = rest.split_at_checked(RANDOM_DIGITS);
        let has_valid_length = rest.len() == RANDOM_DIGITS + CHECK_DIGITS;
        match parts {
            Some((random, check)) if has_valid_length && check_digits(random) == check => {
                Ok(Self(text.into()))
            }
            _ => Err(TokenSecretError::Check),
        }
    }
}

/// Why a text is no token. It does not repeat the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenSecretError {
    /// It begins otherwise.
    #[error("a token begins with {PREFIX}: highwater token create makes one")]
    Prefix,
    /// It is cut off or mistyped.
    #[error("the token's checksum does not match: copy the whole of it again")]
    Check,
}

fn check_digits(random: &str) -> String {
    encode_base62(crc_32(random.as_bytes()).to_be_bytes(), CHECK_DIGITS)
}

/// A number, its highest byte first, in so many digits.
fn encode_base62<const BYTES: usize>(mut number: [u8; BYTES], digits: usize) -> String {
    let mut text = vec!['0'; digits];
    for place in text.iter_mut().rev() {
        let mut rest = 0;
        for byte in &mut number {
            let value = rest * 256 + u16::from(*byte);
            // Less than 256, because the rest was less than 62.
            *byte = u8::try_from(value / 62).unwrap_or(u8::MAX);
            rest = value % 62;
        }
        let digit = DIGITS.get(usize::from(rest)).copied();
        *place = digit.unwrap_or(b'0').into();
    }
    text.into_iter().collect()
}

/// The checksum of zip and PNG, which scanners know.
fn crc_32(bytes: &[u8]) -> u32 {
    let bits = |remainder: u32, _| (remainder >> 1) ^ (0xedb8_8320 * (remainder & 1));
    let step = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), bits);
    !bytes.iter().fold(u32::MAX, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_has_prefix_random_bits_and_checksum() {
        // The check value of the catalogue of checksums.
        assert_eq!(crc_32(b"123456789"), 0xcbf4_3926);
        assert_eq!(encode_base62([0; 32], RANDOM_DIGITS), "0".repeat(43));
        assert_eq!(encode_base62(61_u32.to_be_bytes(), 6), "00000z");
        assert_eq!(encode_base62(u32::MAX.to_be_bytes(), 6), "4gfFC3");
        // The largest number needs all its digits.
        assert_ne!(&encode_base62([u8::MAX; 32], RANDOM_DIGITS)[..1], "0");

        let (one, other) = (TokenSecret::generate(), TokenSecret::generate());

        assert_ne!(one, other);
        assert_eq!(one.reveal().len(), 53);
        assert_eq!(one.reveal().parse(), Ok(one.clone()));
        assert_eq!(format!("{one:?}"), "hwt_…");
    }

    #[test]
    fn malformed_token_is_rejected_without_echo() {
        let token = TokenSecret::generate();
        let text = token.reveal();
        let flipped = if text.ends_with('0') { "1" } else { "0" };
        let mistyped = format!("{}{flipped}", &text[..52]);
        let wrong = [
            (String::new(), TokenSecretError::Prefix),
            (text[4..].to_owned(), TokenSecretError::Prefix),
            (text[..52].to_owned(), TokenSecretError::Check),
            (format!("{text}0"), TokenSecretError::Check),
            (mistyped, TokenSecretError::Check),
            ("hwt_ä".to_owned(), TokenSecretError::Check),
        ];
        for (text, error) in wrong {
            assert_eq!(text.parse::<TokenSecret>(), Err(error));
        }
        assert_eq!(
            TokenSecretError::Check.to_string(),
            "the token's checksum does not match: copy the whole of it again"
        );
    }
}
