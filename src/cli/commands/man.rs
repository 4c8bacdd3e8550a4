//! `highwater man`: writes a man page for the program and for each subcommand.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory as _};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use serde_json::json;

use crate::cli::Cli;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater man ~/.local/share/man/man1
  man highwater-sequence-create";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Directory for the pages; created if it does not exist. Existing pages are replaced
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    fs::create_dir_all(&args.directory).map_err(|source| CliError::Write {
        path: args.directory.clone(),
        source,
    })?;
    let mut root = Cli::command().disable_help_subcommand(true);
    // Gives each subcommand its full name and the global options.
    root.build();
    let files = write_pages(&root, &[], &args.directory)?;
    output.data(files.join("\n"), &json!({ "files": files }))?;
    Ok(Exit::Ok)
}

/// Writes the pages of `command` and its subcommands, and returns their paths. `parents` names the
/// pages of the commands above it.
fn write_pages(
    command: &Command,
    parents: &[&str],
    directory: &Path,
) -> Result<Vec<String>, CliError> {
    let name = command.get_display_name().unwrap_or(command.get_name());
    let path = directory.join(format!("{name}.1"));
    let mut files = vec![path.display().to_string()];
    render(command, name, parents)
        .and_then(|page| fs::write(&path, page))
        .map_err(|source| CliError::Write { path, source })?;
    let parents = [parents, &[name]].concat();
    for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        files.extend(write_pages(subcommand, &parents, directory)?);
    }
    Ok(files)
}

fn render(command: &Command, name: &str, parents: &[&str]) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    // clap_mangen would reflow the examples into one paragraph, so they are rendered below.
    Man::new(command.clone().after_help(None::<&'static str>))
        .title(name.to_uppercase())
        // An empty date needs quotes, or the next field takes its place.
        .date("\"\"")
        .source(concat!("highwater ", env!("CARGO_PKG_VERSION")))
        .manual("Highwater Manual")
        .render(&mut page)?;
    let mut roff = Roff::new();
    if let Some(text) = command.get_after_help() {
        append_examples_and_notes(&mut roff, &text.to_string());
    }
    if !parents.is_empty() {
        roff.control("SH", ["SEE ALSO"]);
        let links = parents
            .iter()
            .flat_map(|parent| [roman(", "), bold(*parent), roman("(1)")]);
        roff.text(links.skip(1).collect::<Vec<_>>());
    }
    roff.to_writer(&mut page)?;
    Ok(page)
}

/// Appends the text that follows the options in the help. A paragraph with indented lines keeps its
/// layout.
fn append_examples_and_notes(roff: &mut Roff, text: &str) {
    let mut in_notes = false;
    for mut paragraph in text.split("\n\n") {
        if let Some(examples) = paragraph.strip_prefix("Examples:\n") {
            roff.control("SH", ["EXAMPLES"]);
            paragraph = examples;
        } else if in_notes || paragraph.starts_with(' ') {
            roff.control("PP", []);
        } else {
            roff.control("SH", ["NOTES"]);
            in_notes = true;
        }
        if paragraph.lines().any(|line| line.starts_with(' ')) {
            roff.control("EX", []);
            roff.text([roman(paragraph)]);
            roff.control("EE", []);
        } else {
            roff.text([roman(paragraph)]);
        }
    }
}
