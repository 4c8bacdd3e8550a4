//! Packet framing, and the integers and strings inside packets.

use bytes::Bytes;
use highwater_common::wire::ProblemCode;

use super::error::{Error, Stop};
use crate::frontend::session::{COMMAND_BYTES_MAX, Connection, Failure};

/// A header has the payload's length in 3 bytes, and a sequence number.
pub(super) const HEADER_BYTES: usize = 4;

/// Returns the size, with its header, of the packet at the start of `input`, and its sequence
/// number. Returns `None` if the header is incomplete.
pub(super) fn header(input: &[u8]) -> Option<(usize, u8)> {
    let [low, middle, high, sequence] = *input.first_chunk()?;
    let length = usize::from(low) | usize::from(middle) << 8 | usize::from(high) << 16;
    Some((HEADER_BYTES + length, sequence))
}

/// Adds the header to a payload. No reply comes near the 16 MiB that would need a second packet.
pub(super) fn framed(sequence: u8, payload: &[u8]) -> Vec<u8> {
    let [low, middle, high, ..] = payload.len().to_le_bytes();
    [&[low, middle, high, sequence], payload].concat()
}

/// A connection that carries numbered packets.
pub(super) struct Channel {
    pub(super) connection: Connection,
    /// The sequence number of the next packet to send.
    sequence: u8,
}

impl Channel {
    pub(super) fn new(connection: Connection) -> Self {
        Self {
            connection,
            sequence: 0,
        }
    }

    /// Returns the payload of the next packet.
    pub(super) async fn receive(&mut self) -> Result<Bytes, Stop> {
        self.connection.fill(HEADER_BYTES).await?;
        let (size, sequence) = header(self.connection.input()).ok_or_else(Error::malformed)?;
        self.sequence = sequence.wrapping_add(1);
        if size > COMMAND_BYTES_MAX {
            let detail =
                format!("the packet has {size} bytes, and the limit is {COMMAND_BYTES_MAX}");
            let hint = "send a shorter statement";
            return Err(Error::from(Failure::new(ProblemCode::BodyTooLarge, detail, hint)).into());
        }
        self.connection.fill(size).await?;
        Ok(self.connection.take(size).split_off(HEADER_BYTES))
    }

    /// Adds a packet to the output.
    pub(super) fn send(&mut self, payload: &[u8]) {
        self.connection
            .output
            .extend(framed(self.sequence, payload));
        self.sequence = self.sequence.wrapping_add(1);
    }

    pub(super) fn send_all(&mut self, payloads: Vec<Vec<u8>>) {
        for payload in payloads {
            self.send(&payload);
        }
    }
}

/// Appends a length-encoded integer.
pub(super) fn put_integer(output: &mut Vec<u8>, value: u64) {
    let (prefix, width) = match value {
        0..251 => (None, 1),
        251..0x1_0000 => (Some(0xfc), 2),
        0x1_0000..0x100_0000 => (Some(0xfd), 3),
        _ => (Some(0xfe), 8),
    };
    output.extend(prefix);
    output.extend(value.to_le_bytes().into_iter().take(width));
}

/// Appends a length-encoded string.
pub(super) fn put_string(output: &mut Vec<u8>, text: &str) {
    put_integer(output, u64::try_from(text.len()).unwrap_or(u64::MAX));
    output.extend(text.as_bytes());
}

/// Reads the fields of a payload. Each method returns `None` if its field is incomplete.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(payload: &'a [u8]) -> Self {
        Self { rest: payload }
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads an unsigned integer of up to 8 bytes.
    pub(super) fn unsigned(&mut self, width: usize) -> Option<u64> {
        let bytes = self.bytes(width)?.iter().rev();
        Some(bytes.fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    /// Reads a length-encoded integer.
    pub(super) fn integer(&mut self) -> Option<u64> {
        match self.u8()? {
            0xfb | 0xff => None,
            0xfc => self.unsigned(2),
            0xfd => self.unsigned(3),
            0xfe => self.unsigned(8),
            small => Some(small.into()),
        }
    }

    /// Reads a length-encoded string.
    pub(super) fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.integer()?).ok()?;
        self.bytes(length)
    }

    /// Reads a string that ends with a zero byte.
    pub(super) fn terminated(&mut self) -> Option<&'a [u8]> {
        let text = self.bytes(self.rest.iter().position(|byte| *byte == 0)?)?;
        self.u8().map(|_| text)
    }
}
