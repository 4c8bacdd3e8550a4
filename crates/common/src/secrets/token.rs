//! The token format: `hwt_`, 256 random bits and a checksum. The prefix and checksum let secret
//! scanners recognize a leaked token.

use std::fmt;
use std::str::FromStr;

use crate::random;

/// The prefix that identifies a string as a Highwater token.
pub const PREFIX: &str = "hwt_";
/// The number of base-62 digits for 256 random bits.
const RANDOM_DIGITS: usize = 43;
/// The number of base-62 digits for the 32-bit checksum.
const CHECK_DIGITS: usize = 6;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The secret text of a bearer token. Anyone who holds it has the token's permissions. Its `Debug`
/// output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret(Box<str>);

impl TokenSecret {
    /// Generates a token with 256 random bits from the operating system.
    #[must_use]
    pub fn generate() -> Self {
        let random = encode_base62(random::bytes::<32>(), RANDOM_DIGITS);
        let check = check_digits(&random);
        Self(format!("{PREFIX}{random}{check}").into())
    }

    /// Returns the secret text. Do not log it.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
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

/// An error from parsing a token. It never includes the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenSecretError {
    /// The text does not start with `hwt_`.
    #[error("a token must start with {PREFIX}; create one with highwater token create")]
    Prefix,
    /// The length or checksum is wrong, so the token is truncated or mistyped.
    #[error("the token's checksum does not match; copy the complete token again")]
    Check,
}

fn check_digits(random: &str) -> String {
    encode_base62(crc_32(random.as_bytes()).to_be_bytes(), CHECK_DIGITS)
}

/// Encodes a big-endian number as exactly `digits` base-62 digits.
fn encode_base62<const BYTES: usize>(mut number: [u8; BYTES], digits: usize) -> String {
    let mut text = vec!['0'; digits];
    for place in text.iter_mut().rev() {
        let mut rest = 0;
        for byte in &mut number {
            let value = rest * 256 + u16::from(*byte);
            // The quotient is below 256, because the previous remainder was below 62.
            *byte = u8::try_from(value / 62).unwrap_or(u8::MAX);
            rest = value % 62;
        }
        let digit = DIGITS.get(usize::from(rest)).copied();
        *place = digit.unwrap_or(b'0').into();
    }
    text.into_iter().collect()
}

/// Returns the CRC-32 used by zip and PNG, which secret scanners support.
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
        // The standard check value of CRC-32.
        assert_eq!(crc_32(b"123456789"), 0xcbf4_3926);
        assert_eq!(encode_base62([0; 32], RANDOM_DIGITS), "0".repeat(43));
        assert_eq!(encode_base62(61_u32.to_be_bytes(), 6), "00000z");
        assert_eq!(encode_base62(u32::MAX.to_be_bytes(), 6), "4gfFC3");
        // The largest number needs all its digits.
        assert_ne!(&encode_base62([u8::MAX; 32], RANDOM_DIGITS)[..1], "0");

        let one = TokenSecret::generate();
        let other = TokenSecret::generate();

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
            "the token's checksum does not match; copy the complete token again"
        );
    }
}
