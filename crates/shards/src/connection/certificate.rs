//! Reads the fields of a certificate that rustls does not expose.
//!
//! rustls represents names, algorithms and the keys of CAs by their *content*, which is their DER
//! encoding without the outer tag and length.

use std::time::Duration;

use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_cert::TbsCertificate;
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::oid::db::{rfc4519::COMMON_NAME, rfc5280::ID_CE_SUBJECT_ALT_NAME};
use x509_cert::der::{Decode as _, Encode as _, EncodeValue, Reader as _, SliceReader};

pub(super) struct Certificate {
    fields: TbsCertificate,
    /// The bytes that the issuer signed.
    pub(super) body: Vec<u8>,
    pub(super) signature: Vec<u8>,
    pub(super) algorithm_content: Vec<u8>,
    pub(super) issuer_content: Vec<u8>,
    pub(super) public_key: Vec<u8>,
    pub(super) public_key_content: Vec<u8>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let certificate = x509_cert::Certificate::from_der(der).ok()?;
        let fields = certificate.tbs_certificate;
        // The body repeats the algorithm, so that the signature covers it.
        if fields.signature != certificate.signature_algorithm {
            return None;
        }
        // Encoding the fields again could give other bytes than those that were signed.
        let mut parts = SliceReader::new(AnyRef::from_der(der).ok()?.value()).ok()?;
        Some(Self {
            body: parts.tlv_bytes().ok()?.to_vec(),
            signature: certificate.signature.as_bytes()?.to_vec(),
            algorithm_content: content(&fields.signature)?,
            issuer_content: content(&fields.issuer)?,
            public_key: fields.subject_public_key_info.to_der().ok()?,
            public_key_content: content(&fields.subject_public_key_info)?,
            fields,
        })
    }

    /// Returns the start of the validity, in Unix time.
    pub(super) fn not_before(&self) -> Duration {
        self.fields.validity.not_before.to_unix_duration()
    }

    /// Returns the end of the validity, in Unix time.
    pub(super) fn not_after(&self) -> Duration {
        self.fields.validity.not_after.to_unix_duration()
    }

    pub(super) fn has_extensions(&self) -> bool {
        self.fields.extensions.is_some()
    }

    pub(super) fn has_alternative_names(&self) -> bool {
        let mut extensions = self.fields.extensions.iter().flatten();
        extensions.any(|extension| extension.extn_id == ID_CE_SUBJECT_ALT_NAME)
    }

    pub(super) fn common_name(&self) -> Option<&str> {
        let mut attributes = self.fields.subject.0.iter().flat_map(|part| part.0.iter());
        let name = attributes.find(|attribute| attribute.oid == COMMON_NAME)?;
        str::from_utf8(name.value.value()).ok()
    }
}

/// Checks a signature against the content of a `SubjectPublicKeyInfo`.
pub(super) fn is_valid_signature(
    algorithm: &dyn SignatureVerificationAlgorithm,
    public_key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    key_for(algorithm, public_key)
        .is_some_and(|key| algorithm.verify_signature(key, message, signature).is_ok())
}

/// Returns the key in the content of a `SubjectPublicKeyInfo`, if its type suits the algorithm.
fn key_for<'a>(
    algorithm: &dyn SignatureVerificationAlgorithm,
    public_key: &'a [u8],
) -> Option<&'a [u8]> {
    let mut parts = SliceReader::new(public_key).ok()?;
    let kind = AnyRef::decode(&mut parts).ok()?;
    if *kind.value() != *algorithm.public_key_alg_id() {
        return None;
    }
    BitStringRef::decode(&mut parts).ok()?.as_bytes()
}

fn content(value: &impl EncodeValue) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    value.encode_value(&mut bytes).ok()?;
    Some(bytes)
}
