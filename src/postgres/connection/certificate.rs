//! Reads the fields of a DER certificate (RFC 5280 §4.1) that rustls does not expose.

use std::iter;

use rustls::pki_types::SignatureVerificationAlgorithm;
use time::{Date, Month};

const BIT_STRING: u8 = 0x03;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// The object identifier 2.5.29.17.
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];

/// A DER value.
#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    tag: u8,
    pub(super) content: &'a [u8],
    /// The tag, the length and the content.
    pub(super) encoding: &'a [u8],
}

pub(super) struct Certificate<'a> {
    /// The bytes that the issuer signed.
    pub(super) body: &'a [u8],
    pub(super) signature_algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
    pub(super) issuer: &'a [u8],
    /// The start of the validity, in Unix seconds.
    pub(super) not_before: i64,
    /// The end of the validity, in Unix seconds.
    pub(super) not_after: i64,
    subject: Value<'a>,
    pub(super) public_key: Value<'a>,
    /// The optional fields after the public key, which include the extensions.
    optional_fields: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut parts = values(der)
            .next()
            .filter(|value| value.tag == SEQUENCE)?
            .parts();
        let body = parts.next()?;
        let algorithm = parts.next()?;
        let signature = parts.next()?.bits()?;

        let mut fields = body.content;
        if fields.first() == Some(&VERSION) {
            let _version = take(&mut fields)?;
        }
        let _serial = take(&mut fields)?;
        // The body repeats the algorithm, so that the signature covers it.
        if take(&mut fields)?.encoding != algorithm.encoding {
            return None;
        }
        let issuer = take(&mut fields)?.content;
        let mut validity = take(&mut fields)?.parts();
        let not_before = validity.next()?.seconds()?;
        let not_after = validity.next()?.seconds()?;
        let subject = take(&mut fields)?;
        let public_key = take(&mut fields)?;
        Some(Self {
            body: body.encoding,
            signature_algorithm: algorithm.content,
            signature,
            issuer,
            not_before,
            not_after,
            subject,
            public_key,
            optional_fields: fields,
        })
    }

    pub(super) fn has_extensions(&self) -> bool {
        !self.optional_fields.is_empty()
    }

    pub(super) fn has_alternative_names(&self) -> bool {
        let field = values(self.optional_fields).find(|field| field.tag == EXTENSIONS);
        field.is_some_and(|field| field.lookup(ALTERNATIVE_NAMES).is_some())
    }

    pub(super) fn common_name(&self) -> Option<&'a str> {
        str::from_utf8(self.subject.lookup(COMMON_NAME)?.content).ok()
    }
}

/// Checks a signature against the content of a `SubjectPublicKeyInfo`.
pub(super) fn is_valid_signature(
    algorithm: &dyn SignatureVerificationAlgorithm,
    public_key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let mut parts = values(public_key);
    if parts
        .next()
        .is_none_or(|kind| *kind.content != *algorithm.public_key_alg_id())
    {
        return false;
    }
    let key = parts.next().and_then(Value::bits);
    key.is_some_and(|key| algorithm.verify_signature(key, message, signature).is_ok())
}

impl<'a> Value<'a> {
    fn parts(self) -> impl Iterator<Item = Self> {
        values(self.content)
    }

    /// Returns the value of the first entry with this identifier, in a name or in the extensions.
    fn lookup(self, identifier: &[u8]) -> Option<Self> {
        self.parts().flat_map(Self::parts).find_map(|entry| {
            let mut parts = entry.parts();
            parts.next().filter(|key| key.content == identifier)?;
            parts.last()
        })
    }

    /// Returns a bit string that consists of whole bytes.
    fn bits(self) -> Option<&'a [u8]> {
        self.content
            .strip_prefix(&[0])
            .filter(|_| self.tag == BIT_STRING)
    }

    /// Converts `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ` to Unix seconds.
    fn seconds(self) -> Option<i64> {
        let pairs = self.content.strip_suffix(b"Z")?.chunks(2);
        let mut numbers = pairs.map(|pair| str::from_utf8(pair).ok()?.parse::<u8>().ok());
        let mut next = || numbers.next().flatten();
        let first = i32::from(next()?);
        let year = match self.tag {
            UTC_TIME if first < 50 => 2000 + first,
            UTC_TIME => 1900 + first,
            GENERALIZED_TIME => first * 100 + i32::from(next()?),
            _ => return None,
        };
        let month = Month::try_from(next()?).ok()?;
        let date = Date::from_calendar_date(year, month, next()?).ok()?;
        let time = date.with_hms(next()?, next()?, next()?).ok()?;
        Some(time.assume_utc().unix_timestamp())
    }
}

/// Returns the consecutive values in the input, up to the first invalid one.
fn values(mut input: &[u8]) -> impl Iterator<Item = Value<'_>> {
    iter::from_fn(move || take(&mut input))
}

/// Removes the first value from the input. Like rustls, it accepts lengths below 64 KiB.
fn take<'a>(input: &mut &'a [u8]) -> Option<Value<'a>> {
    let (&tag, after_tag) = input.split_first()?;
    let (length, after_length) = match after_tag {
        [length @ 0..=0x7f, rest @ ..] | [0x81, length, rest @ ..] => (u16::from(*length), rest),
        [0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
        _ => return None,
    };
    let (content, rest) = after_length.split_at_checked(length.into())?;
    let encoding = input.get(..input.len().checked_sub(rest.len())?)?;
    *input = rest;
    Some(Value {
        tag,
        content,
        encoding,
    })
}
