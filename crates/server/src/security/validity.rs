//! Reads the expiry time from a DER certificate. rustls checks that time but does not expose it.

use highwater_common::trust;

/// The tag of the optional version field, which precedes a certificate's other fields.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns the certificate's `notAfter` time in Unix seconds, or `None` if the bytes are not a
/// certificate (RFC 5280 §4.1).
pub(super) fn expiry(certificate: &[u8]) -> Option<i64> {
    parse(certificate).map(|fields| fields.expires)
}

/// Returns the earliest expiry time of the CAs that the PEM `chain` names as issuers. It searches the
/// chain and `trusted`, which may also contain unrelated CAs.
pub(super) fn ca_expiry(chain: &[u8], trusted: &[u8]) -> Option<i64> {
    let chain = trust::certificates(chain);
    let trusted = trust::certificates(trusted);
    let issuers = chain.iter().filter_map(|der| Some(parse(der)?.issuer));
    let issuers: Vec<&[u8]> = issuers.collect();
    let known = chain
        .iter()
        .skip(1)
        .chain(&trusted)
        .filter_map(|der| parse(der));
    known
        .filter(|ca| issuers.contains(&ca.subject))
        .map(|ca| ca.expires)
        .min()
}

/// The names and the expiry time of a certificate.
struct Fields<'a> {
    issuer: &'a [u8],
    subject: &'a [u8],
    expires: i64,
}

fn parse(certificate: &[u8]) -> Option<Fields<'_>> {
    let (_, certificate) = Der(certificate).next()?;
    let (_, fields) = Der(certificate).next()?;
    let mut fields = Der(fields);
    let (first, _) = fields.next()?;
    if first == VERSION {
        let _serial = fields.next()?;
    }
    let _signature = fields.next()?;
    let (_, issuer) = fields.next()?;
    let (_, validity) = fields.next()?;
    let mut validity = Der(validity);
    let _not_before = validity.next()?;
    let (tag, not_after) = validity.next()?;
    let (_, subject) = fields.next()?;
    Some(Fields {
        issuer,
        subject,
        expires: seconds(tag, not_after)?,
    })
}

/// A reader of consecutive tag-length-value items (X.690, DER).
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let ([tag, length], rest) = self.0.split_first_chunk::<2>()?;
        let (length, rest) = match length {
            0..=0x7f => (usize::from(*length), rest),
            0x81 => {
                let (length, rest) = rest.split_first()?;
                (usize::from(*length), rest)
            }
            0x82 => {
                let (length, rest) = rest.split_first_chunk::<2>()?;
                (usize::from(u16::from_be_bytes(*length)), rest)
            }
            _ => return None,
        };
        let (value, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((*tag, value))
    }
}

/// Parses `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`, depending on the tag, into Unix seconds.
fn seconds(tag: u8, text: &[u8]) -> Option<i64> {
    let mut digits = text.strip_suffix(b"Z")?.iter();
    let mut two_digits = || {
        let digit = |byte: &u8| byte.is_ascii_digit().then(|| i64::from(byte - b'0'));
        Some(digit(digits.next()?)? * 10 + digit(digits.next()?)?)
    };
    let year = match tag {
        UTC_TIME => match two_digits()? {
            year @ 0..50 => 2000 + year,
            year => 1900 + year,
        },
        GENERALIZED_TIME => two_digits()? * 100 + two_digits()?,
        _ => return None,
    };
    let month = two_digits()?;
    let day = two_digits()?;
    let hour = two_digits()?;
    let minute = two_digits()?;
    let second = two_digits()?;
    Some(((days(year, month, day) * 24 + hour) * 60 + minute) * 60 + second)
}

/// Returns the number of days since 1970-01-01. Years are counted from March, so that a leap day is
/// the last day of its year.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let leap_days = year / 4 - year / 100 + year / 400;
    // 719,468 is the number of days from 0000-03-01 to 1970-01-01.
    year * 365 + leap_days + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::security::testing::TestCa;

    fn certificate_until(year: i32) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let files = TestCa::new("ours").node_until(directory.path(), "node", year);
        let certificate = CertificateDer::from_pem_file(files.certificate).unwrap();
        certificate.to_vec()
    }

    #[test]
    fn expiry_is_read_from_certificate() {
        // From 2050 on, years are encoded with four digits.
        for (year, not_after) in [
            (2020, 1_577_836_800),
            (2040, 2_208_988_800),
            (2060, 2_840_140_800),
        ] {
            assert_eq!(expiry(&certificate_until(year)), Some(not_after), "{year}");
        }
        assert_eq!(seconds(UTC_TIME, b"240229235959Z"), Some(1_709_251_199));
    }

    #[test]
    fn truncated_certificate_has_no_expiry() {
        let certificate = certificate_until(2040);
        let whole = (0..certificate.len()).find(|length| expiry(&certificate[..*length]).is_some());

        assert_eq!(whole, None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            expiry(&bytes);
        }
    }
}
