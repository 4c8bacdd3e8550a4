//! Opens history files, and explains why a file is not a history.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use encoding_rs::Encoding;
use highwater_common::shell::quote;
use highwater_history::{CheckError, LineError, ReadError, Source};
use serde_json::error::Category;

use crate::cli::diagnostic::{Diagnostic, one_line};
use crate::cli::error::CliError;
use crate::cli::input;

/// The number of leading bytes that identify the format of a file.
const SIGNATURE_BYTES: u64 = 16;
const FORMAT_HINT: &str =
    "write one JSON object per line in UTF-8, as shown in highwater verify --help";

/// Returns the source for a file, or for standard input if the path is `-`.
pub(super) fn source(path: &Path) -> Result<Source, CliError> {
    let name = input::display_name(path);
    if path == Path::new("-") {
        return Ok(Source::stream(name, input::decode_stream(io::stdin())));
    }
    // A pipe can be read only once.
    if !path.is_file() {
        return Ok(Source::file(path));
    }
    // The checker reports a file that cannot be read.
    let Ok((start, file)) = read_start(path) else {
        return Ok(Source::file(path));
    };
    if let Some(format) = input::binary_format(&start) {
        return Err(invalid(not_a_history(&name).because(format)));
    }
    // The checker would copy a stream, so it reads a file that needs no decoding itself.
    if Encoding::for_bom(&start).is_some() {
        let bytes = io::Cursor::new(start).chain(file);
        return Ok(Source::stream(name, input::decode_stream(bytes)));
    }
    if start.trim_ascii_start().starts_with(b"[") {
        return Err(invalid(
            not_a_history(&name)
                .because("it is a JSON array")
                .hint(format_args!(
                    "convert it to one object per line: jq -c '.[]' {}",
                    quote(&name)
                )),
        ));
    }
    Ok(Source::file(path))
}

fn read_start(path: &Path) -> io::Result<(Vec<u8>, File)> {
    let file = File::open(path)?;
    let mut start = Vec::new();
    (&file).take(SIGNATURE_BYTES).read_to_end(&mut start)?;
    Ok((start, file))
}

/// Returns the error for files that contain no requests. A worker that recorded nothing must not
/// pass verification.
pub(super) fn empty(files: &[PathBuf]) -> CliError {
    let what = match files {
        [file] => format!("{} is empty", input::display_name(file)),
        _ => format!("all {} files are empty", files.len()),
    };
    invalid(
        Diagnostic::new(format_args!("nothing to check: {what}"))
            .hint("check that the workers recorded their requests"),
    )
}

/// Converts a checker error. An invalid line gets a cause and a fix in plain words.
pub(super) fn explain(error: CheckError) -> CliError {
    let CheckError::Read { name, source } = error else {
        return error.into();
    };
    let diagnostic = not_a_history(&name);
    invalid(match &source {
        ReadError::Line {
            number,
            source: LineError::Syntax { source },
        } => {
            let (cause, hint) = explain_json(source);
            diagnostic
                .because(format_args!("line {number}: {cause}"))
                .hint(hint)
        }
        ReadError::Io { number, source } if source.kind() == io::ErrorKind::InvalidData => {
            diagnostic
                .because(format_args!("line {number} is not valid UTF-8"))
                .hint("save the file as UTF-8")
        }
        ReadError::TooLong { .. } => diagnostic.because(&source).hint(FORMAT_HINT),
        _ => diagnostic.because(one_line(&source)),
    })
}

/// Returns the cause of a JSON error within one line, and its fix.
fn explain_json(error: &serde_json::Error) -> (String, &'static str) {
    let text = error.to_string();
    let column = error.column();
    // The parser sees one line at a time, so its own line number is always 1.
    let message = text
        .rsplit_once(" at line ")
        .map_or(text.as_str(), |(message, _)| message);
    match error.classify() {
        Category::Eof => (
            "the JSON object is incomplete".to_owned(),
            "if the worker was killed while writing, delete the line and use --allow-gaps; \
             if objects span several lines, convert the file with jq -c",
        ),
        Category::Data => (
            message
                .replace("u64", "a non-negative integer")
                .replace("u32", "a non-negative integer")
                .replace("variant", "value"),
            FORMAT_HINT,
        ),
        Category::Syntax if message == "trailing characters" => (
            format!("more text follows the JSON object, at column {column}"),
            "end each object with a line break (LF or CRLF) and no comma",
        ),
        Category::Syntax | Category::Io => {
            (format!("invalid JSON at column {column}"), FORMAT_HINT)
        }
    }
}

fn not_a_history(name: &str) -> Diagnostic {
    Diagnostic::new(format_args!("{name} is not a valid history"))
}

fn invalid(diagnostic: Diagnostic) -> CliError {
    CliError::Input {
        code: "invalid_history",
        diagnostic,
    }
}
