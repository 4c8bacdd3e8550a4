//! Reads the expiry time from a DER certificate. rustls checks that time but does not expose it.

use highwater_common::trust;
use x509_cert::der::{AnyRef, Decode as _, Encode as _, SliceReader, Tagged as _};
use x509_cert::time::Time;

/// The names and the expiry time of a certificate.
struct Fields<'a> {
    issuer: AnyRef<'a>,
    subject: AnyRef<'a>,
    /// In Unix seconds.
    not_after: i64,
}

/// Returns the certificate's `notAfter` time in Unix seconds, or `None` if the bytes are not a
/// certificate (RFC 5280 §4.1).
pub(super) fn expiry(certificate: &[u8]) -> Option<i64> {
    Some(parse(certificate)?.not_after)
}

/// Returns the earliest expiry time of the CAs that the PEM `chain` names as issuers. It searches the
/// chain and `trusted`, which may also contain unrelated CAs.
pub(super) fn ca_expiry(chain: &[u8], trusted: &[u8]) -> Option<i64> {
    let chain = trust::certificates(chain);
    let trusted = trust::certificates(trusted);
    let issuers = chain.iter().filter_map(|der| Some(parse(der)?.issuer));
    let issuers: Vec<_> = issuers.collect();
    let known = chain
        .iter()
        .skip(1)
        .chain(&trusted)
        .filter_map(|der| parse(der));
    known
        .filter(|ca| issuers.contains(&ca.subject))
        .map(|ca| ca.not_after)
        .min()
}

/// Reads the certificate with which the bytes begin. `x509_cert::Certificate` would also decode the
/// other fields, and reject a long serial number or a validity that starts before 1970.
fn parse(certificate: &[u8]) -> Option<Fields<'_>> {
    let mut reader = SliceReader::new(certificate).ok()?;
    let [signed, _algorithm, _signature] = <[AnyRef<'_>; 3]>::decode(&mut reader).ok()?;
    let mut fields: Vec<AnyRef<'_>> = signed.decode_as().ok()?;
    // This drops the optional fields: the version, the unique identifiers and the extensions.
    fields.retain(|field| !field.tag().is_context_specific());
    let [_serial, _algorithm, issuer, validity, subject, _key] = fields[..] else {
        return None;
    };
    let [_not_before, not_after]: [AnyRef<'_>; 2] = validity.decode_as().ok()?;
    let not_after = Time::from_der(&not_after.to_der().ok()?).ok()?;
    Some(Fields {
        issuer,
        subject,
        not_after: not_after.to_unix_duration().as_secs().try_into().ok()?,
    })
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
    }

    #[test]
    fn serial_number_may_be_longer_than_the_standard_allows() {
        let mut params = rcgen::CertificateParams::default();
        params.serial_number = Some(vec![1; 32].into());
        params.not_after = rcgen::date_time_ymd(2040, 1, 1);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap());

        assert_eq!(expiry(certificate.unwrap().der()), Some(2_208_988_800));
    }

    #[test]
    fn validity_may_start_before_1970() {
        // Before 1950, years are encoded with four digits.
        for year in [1900, 1969] {
            let mut params = rcgen::CertificateParams::default();
            params.not_before = rcgen::date_time_ymd(year, 1, 1);
            params.not_after = rcgen::date_time_ymd(2040, 1, 1);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap());

            assert_eq!(expiry(certificate.unwrap().der()), Some(2_208_988_800));
        }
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
    fn overflowing_length_is_rejected_without_a_panic() {
        let serial_with_largest_length =
            [&[0x30, 12, 0x30, 10, 0x02, 0x88][..], &[0xff; 8]].concat();

        assert_eq!(expiry(&serial_with_largest_length), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            expiry(&bytes);
        }
    }
}
