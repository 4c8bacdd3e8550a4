//! The checksummed frame around stored values, which identifies their type and format version.
//!
//! A frame is a magic string whose last byte is the format version, then a CRC-32C, then the body.
//! The checksum covers the magic and the body, so any single flipped bit is detected.

use crate::codec::DecodeError;

/// The length of the checksum between the magic and the body.
pub(crate) const CHECKSUM_LENGTH: usize = 4;

/// An error decoding a frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// Too short to be a frame.
    #[error("truncated to {length} bytes")]
    Short {
        /// The actual length.
        length: usize,
    },
    /// A different type of frame, or an unsupported version.
    #[error("unknown format")]
    Format,
    /// The frame is corrupt.
    #[error("checksum mismatch")]
    Checksum,
    /// The frame is intact, but its body does not decode.
    #[error("cannot decode the content")]
    Content(#[source] DecodeError),
    /// The body decodes to an invalid value.
    #[error("invalid content: {reason}")]
    Invalid { reason: String },
}

/// Wraps `body` in a frame.
pub(crate) fn seal(magic: &[u8], body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(magic.len() + CHECKSUM_LENGTH + body.len());
    frame.extend_from_slice(magic);
    frame.extend_from_slice(&checksum(magic, body).to_le_bytes());
    frame.extend_from_slice(body);
    frame
}

/// Verifies the magic and checksum, and returns the body.
pub(crate) fn open<'a>(magic: &[u8], frame: &'a [u8]) -> Result<&'a [u8], FrameError> {
    let short = || FrameError::Short {
        length: frame.len(),
    };
    let (found, rest) = frame.split_at_checked(magic.len()).ok_or_else(short)?;
    let (sum, body) = rest
        .split_first_chunk::<CHECKSUM_LENGTH>()
        .ok_or_else(short)?;
    if found != magic {
        return Err(FrameError::Format);
    }
    if u32::from_le_bytes(*sum) != checksum(magic, body) {
        return Err(FrameError::Checksum);
    }
    Ok(body)
}

/// Returns whether `frame` is intact and of the same type as `magic`, but in a newer version.
pub(crate) fn is_newer_version(magic: &[u8], frame: &[u8]) -> bool {
    let Some((found, _)) = frame.split_at_checked(magic.len()) else {
        return false;
    };
    let Some((known, kind)) = magic.split_last() else {
        return false;
    };
    let Some((version, found_kind)) = found.split_last() else {
        return false;
    };
    kind == found_kind && known < version && open(found, frame).is_ok()
}

fn checksum(magic: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(magic), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAGIC: &[u8] = b"test\x01";

    #[test]
    fn frame_format_is_stable() {
        let frame = seal(MAGIC, b"body");

        assert_eq!(frame, b"test\x01\xb0\xda\x27\x98body".to_vec());
        assert_eq!(open(MAGIC, &frame).unwrap(), b"body");
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let frame = seal(MAGIC, b"body");

        for bit in 0..frame.len() * 8 {
            let mut flipped = frame.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open(MAGIC, &flipped).is_err(), "bit {bit}");
        }
        for length in 0..frame.len() {
            assert!(open(MAGIC, &frame[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn newer_version_is_distinguished_from_corruption() {
        let later = seal(b"test\x02", b"other body");
        let mut corrupt = later.clone();
        corrupt[9] ^= 1;

        assert!(is_newer_version(MAGIC, &later));
        assert!(!is_newer_version(MAGIC, &corrupt));
        assert!(!is_newer_version(MAGIC, &seal(MAGIC, b"body")));
        assert!(!is_newer_version(MAGIC, b"te"));
    }
}
