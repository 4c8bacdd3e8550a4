//! History sources. The checker reads a source twice: once to evaluate it, and again to fetch the
//! lines that demonstrate violations.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek as _, Write};
use std::path::{Path, PathBuf};

use crate::sorter::scratch_file;

const BUFFER_BYTES: usize = 256 * 1024;

/// A named input that contains history lines.
pub struct Source {
    name: String,
    text: Text,
}

enum Text {
    Path(PathBuf),
    Memory(Vec<u8>),
    /// A stream can be read only once, so the first pass copies it to a temporary file.
    Stream(Box<dyn Read>),
    Copied(File),
}

impl Source {
    /// Creates a source that reads a file. If the path is not a regular file, such as a pipe, the
    /// checker copies the data to a temporary file while reading it.
    #[must_use]
    pub fn file(path: &Path) -> Self {
        Self {
            name: path.display().to_string(),
            text: Text::Path(path.to_owned()),
        }
    }

    /// Creates a source that reads a stream. The checker copies the data to a temporary file while
    /// reading it.
    pub fn stream(name: impl Into<String>, stream: impl Read + 'static) -> Self {
        Self {
            name: name.into(),
            text: Text::Stream(Box::new(stream)),
        }
    }

    /// Creates a source from text in memory.
    pub fn text(name: impl Into<String>, text: impl Into<Vec<u8>>) -> Self {
        Self {
            name: name.into(),
            text: Text::Memory(text.into()),
        }
    }

    /// Returns the name that identifies this source in reports and errors.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a reader positioned at the start, for the first or the second pass.
    pub(crate) fn open(&mut self) -> io::Result<Box<dyn BufRead + '_>> {
        if let Text::Path(path) = &self.text {
            let file = File::open(path)?;
            if file.metadata()?.is_file() {
                return Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, file)));
            }
            self.text = Text::Stream(Box::new(file));
        }
        if let Text::Stream(_) = &self.text {
            let copy = scratch_file()?;
            let copied = Text::Copied(copy.try_clone()?);
            if let Text::Stream(stream) = std::mem::replace(&mut self.text, copied) {
                let copy = BufWriter::with_capacity(BUFFER_BYTES, copy);
                return Ok(Box::new(BufReader::new(TeeReader { stream, copy })));
            }
        }
        match &mut self.text {
            Text::Memory(text) => Ok(Box::new(text.as_slice())),
            Text::Copied(file) => {
                file.rewind()?;
                Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, file)))
            }
            Text::Path(_) | Text::Stream(_) => Ok(Box::new(io::empty())),
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// A reader that copies everything it reads to a file.
struct TeeReader {
    stream: Box<dyn Read>,
    copy: BufWriter<File>,
}

impl Read for TeeReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(into)?;
        let copied = into.get(..read).unwrap_or_default();
        self.copy.write_all(copied)?;
        if read == 0 {
            self.copy.flush()?;
        }
        Ok(read)
    }
}
