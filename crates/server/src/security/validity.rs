//! Reads the expiry time from a DER certificate. rustls checks that time but does not expose it.

use highwater_common::trust;
use yasna::models::{GeneralizedTime, UTCTime};
use yasna::tags::{TAG_GENERALIZEDTIME, TAG_SEQUENCE, TAG_SET, TAG_UTCTIME};
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag, TagClass};

/// The tag of the optional version field, which precedes a certificate's other fields.
const VERSION: Tag = Tag {
    tag_class: TagClass::ContextSpecific,
    tag_number: 0,
};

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

/// Reads a certificate up to its subject. It accepts BER, because verifying the certificate is the
/// job of rustls and of the clients.
fn parse(certificate: &[u8]) -> Option<Fields<'_>> {
    let mut fields = None;
    // The result is ignored, because yasna reports the unread rest as an error.
    let _unread = yasna::parse_ber(certificate, |reader| {
        reader.read_sequence(|certificate| {
            certificate.next().read_sequence(|signed| {
                fields = read_fields(signed);
                Ok(())
            })
        })
    });
    fields
}

fn read_fields<'a>(signed: &mut BERReaderSeq<'a, '_>) -> Option<Fields<'a>> {
    if signed.next().lookahead_tag().ok()? == VERSION {
        let _version = read_encoded(signed.next()).ok()?;
    }
    let _serial = read_encoded(signed.next()).ok()?;
    let _signature = read_encoded(signed.next()).ok()?;
    let issuer = read_encoded(signed.next()).ok()?;
    let (tag, not_after) = signed.next().read_sequence(read_not_after).ok()?;
    let subject = read_encoded(signed.next()).ok()?;
    Some(Fields {
        issuer,
        subject,
        expires: seconds(tag, &not_after)?,
    })
}

fn read_not_after(validity: &mut BERReaderSeq<'_, '_>) -> ASN1Result<(Tag, Vec<u8>)> {
    let _not_before = read_encoded(validity.next())?;
    let tag = validity.next().lookahead_tag()?;
    let text = validity
        .next()
        .read_tagged_implicit(tag, |time| time.read_bytes())?;
    Ok((tag, text))
}

/// Returns the encoding of the next value. yasna's `read_der` would panic on a length near 2^64.
fn read_encoded<'a>(reader: BERReader<'a, '_>) -> ASN1Result<&'a [u8]> {
    let tag = reader.lookahead_tag()?;
    let has_parts =
        [TAG_SEQUENCE, TAG_SET].contains(&tag) || tag.tag_class == TagClass::ContextSpecific;
    let ((), encoded) = reader.read_with_buffer(|reader| {
        reader.read_tagged_implicit(tag, |value| {
            if has_parts {
                value.read_sequence_of(|part| read_encoded(part).map(drop))
            } else {
                value.read_bytes().map(drop)
            }
        })
    })?;
    Ok(encoded)
}

/// Parses `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`, depending on the tag, into Unix seconds.
fn seconds(tag: Tag, text: &[u8]) -> Option<i64> {
    // RFC 5280 allows no other time zone, and yasna panics if one leads past the year 9999.
    if !text.ends_with(b"Z") {
        return None;
    }
    match tag {
        TAG_UTCTIME => Some(UTCTime::parse(text)?.datetime().unix_timestamp()),
        TAG_GENERALIZEDTIME => Some(GeneralizedTime::parse(text)?.datetime().unix_timestamp()),
        _ => None,
    }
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
        assert_eq!(seconds(TAG_UTCTIME, b"240229235959Z"), Some(1_709_251_199));
    }

    #[test]
    fn truncated_certificate_has_no_expiry() {
        let certificate = certificate_until(2040);
        let whole = (0..certificate.len()).find(|length| expiry(&certificate[..*length]).is_some());

        assert_eq!(whole, None);
    }

    #[test]
    fn bytes_after_a_certificate_are_ignored() {
        let mut certificate = certificate_until(2040);
        certificate.extend_from_slice(&[0; 3]);

        assert_eq!(expiry(&certificate), Some(2_208_988_800));
    }

    #[test]
    fn overflowing_length_or_year_is_rejected_without_a_panic() {
        let serial_with_largest_length =
            [&[0x30, 12, 0x30, 10, 0x02, 0x88][..], &[0xff; 8]].concat();

        assert_eq!(expiry(&serial_with_largest_length), None);
        assert_eq!(seconds(TAG_GENERALIZEDTIME, b"99991231235959-0100"), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            expiry(&bytes);
        }
    }
}
