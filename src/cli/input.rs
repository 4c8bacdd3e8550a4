//! Reads the text files that users supply, with a size limit. A file is UTF-8, unless its byte
//! order mark declares UTF-16.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::error::CliError;

/// The number of bytes that are read to detect the format of an input.
pub(super) const HEAD_BYTES: u64 = 16 * 1024;

/// Returns the name of an input for messages. The path `-` is standard input.
pub(super) fn display_name(path: &Path) -> String {
    if path == Path::new("-") {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    }
}

/// Reads a whole file, or standard input for `-`, and decodes it. The result has no byte order
/// mark. Fails if the input is larger than `limit` bytes, or if any of it is invalid text.
pub(super) fn read_text(path: &Path, limit: u64) -> Result<String, CliError> {
    Input::open(path)?.text(limit)
}

/// An open file or standard input, which is not in a known binary format.
pub(super) struct Input {
    pub(super) name: String,
    /// The size of a file, or 0 for a stream.
    pub(super) size: u64,
    head: Vec<u8>,
    rest: Box<dyn Read>,
}

impl Input {
    pub(super) fn open(path: &Path) -> Result<Self, CliError> {
        let name = display_name(path);
        let (size, rest): (_, Box<dyn Read>) = if path == Path::new("-") {
            (0, Box::new(io::stdin()))
        } else {
            let file = File::open(path).map_err(|source| CliError::Open {
                name: name.clone(),
                source,
            })?;
            (
                file.metadata().map_or(0, |metadata| metadata.len()),
                Box::new(file),
            )
        };
        Self::new(name, size, rest)
    }

    pub(super) fn new(name: String, size: u64, mut rest: Box<dyn Read>) -> Result<Self, CliError> {
        let mut head = Vec::new();
        match rest
            .by_ref()
            .take(HEAD_BYTES)
            .read_to_end(&mut head)
            .and_then(|_| check_text(&head))
        {
            Err(source) => Err(CliError::Read { name, source }),
            Ok(()) => {
                // A terminal would wait for a second end of input.
                if u64::try_from(head.len()).is_ok_and(|length| length < HEAD_BYTES) {
                    rest = Box::new(io::empty());
                }
                Ok(Self {
                    name,
                    size,
                    head,
                    rest,
                })
            }
        }
    }

    /// Returns the start of the text, with a replacement for each invalid character.
    pub(super) fn head(&self) -> String {
        decode(&self.head)
    }

    /// Returns the whole text, like [`read_text`].
    pub(super) fn text(self, limit: u64) -> Result<String, CliError> {
        self.read(limit, decode_strictly)
    }

    /// Returns the whole text, with a replacement for each invalid character. The caller must reject
    /// a replacement in any value that it uses.
    pub(super) fn lossy_text(self, limit: u64) -> Result<String, CliError> {
        self.read(limit, |bytes| Ok(decode(bytes)))
    }

    fn read(self, limit: u64, decode: fn(&[u8]) -> io::Result<String>) -> Result<String, CliError> {
        let Self {
            name,
            size,
            head,
            rest,
        } = self;
        let bytes = read_bytes(Cursor::new(head).chain(rest), size, limit);
        bytes
            .and_then(|bytes| decode(&bytes))
            .and_then(reject_zero_bytes)
            .map_err(|source| CliError::Read { name, source })
    }

    /// Returns the bytes, like [`decode_stream`].
    pub(super) fn stream(self) -> impl Read {
        decode_stream(Cursor::new(self.head).chain(self.rest))
    }
}

/// Returns the text, with a replacement for each invalid character.
pub(super) fn decode(bytes: &[u8]) -> String {
    let (text, _, _) = UTF_8.decode(bytes);
    text.into_owned()
}

/// Returns the bytes without a byte order mark. Only UTF-16 is converted, to UTF-8.
pub(super) fn decode_stream(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(source)
}

/// Reads at most `limit` bytes. `size` is the expected size, or 0 for a stream.
fn read_bytes(source: impl Read, size: u64, limit: u64) -> io::Result<Vec<u8>> {
    let too_large = || {
        let reason = format!("it is larger than the limit of {} MiB", limit >> 20);
        io::Error::new(io::ErrorKind::FileTooLarge, reason)
    };
    if limit < size {
        return Err(too_large());
    }
    let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    let mut source = source.take(limit);
    source.read_to_end(&mut bytes)?;
    match source.into_inner().read(&mut [0])? {
        0 => Ok(bytes),
        _ => Err(too_large()),
    }
}

/// Describes a file that starts with the signature of a common binary format, and says what to do.
pub(super) fn binary_format(start: &[u8]) -> Option<&'static str> {
    Some(match start {
        [b'P', b'K', 3, 4, ..] => {
            "it is a ZIP archive or a spreadsheet (.xlsx, .ods); unpack it, or save it as CSV"
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "it is an Excel workbook (.xls); save it as CSV",
        [0x1f, 0x8b, ..] => "it is compressed with gzip; decompress it first",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "it is compressed with zstd; decompress it first",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "it is compressed with xz; decompress it first",
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => {
            "it is compressed with bzip2; decompress it first"
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => "it is compressed with lz4; decompress it first",
        _ if start.starts_with(b"PGDMP") || start.starts_with(b"toc.dat\0") => {
            "it is an archive of pg_dump; convert it to plain SQL with `pg_restore -f - FILE`"
        }
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "it is UTF-32; save it as UTF-8",
        [b'{', b'\\', b'r', b't', b'f', ..] => "it is rich text (.rtf); save it as plain text",
        _ => return None,
    })
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

fn check_text(start: &[u8]) -> io::Result<()> {
    binary_format(start).map_or(Ok(()), |reason| Err(invalid(reason)))
}

fn decode_strictly(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if has_errors {
        let before = text
            .chars()
            .take_while(|it| *it != char::REPLACEMENT_CHARACTER);
        let line = before.filter(|it| *it == '\n').count() + 1;
        let encoding = encoding.name();
        let reason = format!("line {line} is not valid {encoding}; save the file as UTF-8");
        return Err(invalid(&reason));
    }
    Ok(text.into_owned())
}

fn reject_zero_bytes(text: String) -> io::Result<String> {
    if text.contains('\0') {
        let reason = "it contains zero bytes; if it is a text file, save it as UTF-8";
        return Err(invalid(reason));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "sequence,at_least\r\ncafé,1\r\n";

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    fn read(bytes: Vec<u8>) -> Result<String, CliError> {
        Input::new("f".to_owned(), 0, Box::new(Cursor::new(bytes)))?.text(1 << 20)
    }

    #[test]
    fn byte_order_mark_chooses_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            let streamed = io::read_to_string(decode_stream(bytes.as_slice()));
            assert_eq!(streamed.unwrap(), TEXT);
            assert_eq!(read(bytes).unwrap(), TEXT);
        }
    }

    #[test]
    fn binary_files_and_invalid_text_are_rejected_with_the_cause() {
        for (bytes, cause) in [
            (&b"PK\x03\x04\x14\x00"[..], "spreadsheet"),
            (b"\x1f\x8b\x08", "gzip"),
            (b"BZh91AY&SY", "bzip2"),
            (b"PGDMP\x01\x0e", "pg_restore"),
            (b"\xff\xfe1\x002", "line 1 is not valid UTF-16LE"),
            (
                b"a\r\n# caf\xe9",
                "line 2 is not valid UTF-8; save the file",
            ),
            (b"a\0,\x001\0", "save it as UTF-8"),
            (b"photos,12\0\0\0", "zero bytes"),
        ] {
            let error = format!("{:?}", read(bytes.to_vec()).unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn stream_is_accepted_up_to_the_limit_and_rejected_past_it() {
        let read = |size| read_bytes(io::repeat(b'a').take(size), 0, 1 << 20);

        assert_eq!(read(1 << 20).unwrap().len(), 1 << 20);
        let error = read(u64::MAX).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than the limit of 1 MiB");
    }
}
