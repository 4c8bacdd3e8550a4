//! `highwater sequence time`, and the text that describes a time layout.

use highwater_common::sequence::{SequenceName, TimeLayout};
use highwater_common::wire::SequenceBody;
use serde::Serialize;
use time::OffsetDateTime;

use super::Read;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater sequence time orders 256921234567890
  highwater sequence time orders 256921234567890 --json

The output is the time of the id's lease, in UTC. A client that buffers ids may
have used the id much later. The result has no meaning for an id that was
granted while the sequence was a counter or was ahead of the clock.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Name of a time-based sequence
    #[arg(value_name = "NAME")]
    sequence: SequenceName,
    /// An id of that sequence
    id: u64,
    #[command(flatten)]
    read: Read,
}

#[derive(Serialize)]
struct Report<'a> {
    time: &'a str,
    unix_ms: u64,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<(), CliError> {
    let name = &args.sequence;
    let status = args.read.status(name, output)?;
    let Some(layout) = status.time else {
        let text = format!("{name} is a counter, so its ids contain no time");
        let diagnostic =
            Diagnostic::new(&text).hint("pass a sequence that was created with --time");
        return Err(CliError::Usage { text, diagnostic });
    };
    let unix_ms = layout.unix_ms(args.id);
    let time = &to_utc(unix_ms).map_or_else(
        || AFTER_CALENDAR.to_owned(),
        |at| {
            let (hour, minute, second, millis) = at.to_hms_milli();
            format!(
                "{}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z",
                at.date()
            )
        },
    );
    output.data(time, &Report { time, unix_ms })
}

/// The text for a time that is too late for a date.
const AFTER_CALENDAR: &str = "after 9999";

fn to_utc(unix_ms: u64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000).ok()
}

/// Returns the layout of a time-based sequence, and the date on which it reaches `max_value`.
pub(in crate::cli) fn layout_and_end(status: &SequenceBody) -> Option<(TimeLayout, String)> {
    let layout = status.time?;
    let end = to_utc(layout.unix_ms(status.max_value.get()?));
    Some((
        layout,
        end.map_or_else(|| AFTER_CALENDAR.to_owned(), |at| at.date().to_string()),
    ))
}
